//! `watch SECONDS COMMAND`: a prefix that the parser strips.

use crate::subsystem::*;
use rayos_base::report::Report;

pub(crate) const COMMANDS: CommandTable = &[command(
    Group::Shell,
    "watch",
    "repeat a command until a key is pressed",
    "SECONDS is from 0.1 to 86400.",
    &[sole_action(
        &[
            required("SECONDS", ArgumentKind::Text),
            required("COMMAND", ArgumentKind::Command),
        ],
        READ_ONLY,
        read_only(run),
    )],
)
.with_examples(&["watch 2 ps"])];

/// Runs only for a misplaced `watch`, because the parser strips a valid one.
fn run(_: &Call, _: &KernelContext, _: &mut Report) -> Result<(), Failure> {
    let text = format_args!("watch must be the first word of a command");
    Err(Failure::malformed(text))
}
