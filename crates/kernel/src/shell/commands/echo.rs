//! `echo`: prints its arguments.

use crate::subsystem::*;
use rayos_base::report::Report;

pub(crate) const COMMANDS: CommandTable = &[command(
    Group::Shell,
    "echo",
    "print its arguments",
    "",
    &[sole_action(
        &[any_number_of("WORD", ArgumentKind::Text)],
        READ_ONLY,
        read_only(run),
    )],
)
.with_examples(&["echo hello"])];

fn run(call: &Call, _: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    report.text("").line(call.arguments.join(" ").as_str());
    Ok(())
}
