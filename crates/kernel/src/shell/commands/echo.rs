//! `echo`: prints its arguments.

use crate::subsystem::*;
use core::fmt;
use rayos_base::report::Report;

pub const ROWS: CommandTable = &[command(
    Group::Shell,
    "echo",
    "print its arguments",
    "",
    &[only(
        &[any_number_of("WORD", ArgumentKind::Text)],
        READ_ONLY,
        read_only(run),
    )],
)];

fn run(call: &Call<'_>, _: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    report
        .text("")
        .line(format_args!("{}", SpaceSeparated(call.arguments)));
    Ok(())
}

struct SpaceSeparated<'a>(&'a [&'a str]);

impl fmt::Display for SpaceSeparated<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, word) in self.0.iter().enumerate() {
            let separator = if index == 0 { "" } else { " " };
            write!(f, "{separator}{word}")?;
        }
        Ok(())
    }
}
