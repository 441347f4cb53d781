//! `echo`: repeats its words.

use crate::subsystem::*;
use core::fmt;
use rayos_base::report::Report;

pub const ROWS: Rows = &[command(
    Group::Shell,
    "echo",
    "print its arguments",
    "",
    &[only(&[any_number_of("WORD", Word::Text)], LOOK, look(run))],
)];

fn run(call: &Call<'_>, _: &Around, report: &mut Report) -> Result<(), Failure> {
    report
        .text("")
        .line(format_args!("{}", Words(call.arguments)));
    Ok(())
}

/// Words with a blank between them.
struct Words<'a>(&'a [&'a str]);

impl fmt::Display for Words<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, word) in self.0.iter().enumerate() {
            let separator = if index == 0 { "" } else { " " };
            write!(f, "{separator}{word}")?;
        }
        Ok(())
    }
}
