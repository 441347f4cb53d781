//! Lines, tables and sizes for the user.

use std::fmt::Display;
use std::io::Write;
use std::path::Path;

use rayos_base::failure::Failure;

/// Receives the answer of a command, with its warnings.
pub struct Output<'a>(pub &'a mut dyn Write);

impl Output<'_> {
    pub(crate) fn line(&mut self, text: impl Display) {
        // A closed pipe must not end an extraction of hours.
        let _ = writeln!(self.0, "{}", printable(&text.to_string()));
    }

    pub(crate) fn warn(&mut self, text: impl Display) {
        self.line(format_args!("warning: {text}"));
    }

    pub(crate) fn table<const N: usize>(&mut self, columns: [&str; N], mut rows: Vec<[String; N]>) {
        const WIDTH_MAX: usize = 80;
        rows.insert(0, columns.map(String::from));
        let widths: [usize; N] = std::array::from_fn(|column| {
            let widths = rows.iter().map(|row| row[column].chars().count());
            widths.max().unwrap_or(0).min(WIDTH_MAX)
        });

        for row in rows {
            let cells = row.iter().zip(widths);
            let line = String::from_iter(cells.map(|(cell, width)| format!("{cell:width$}  ")));
            self.line(line.trim_end());
        }
    }
}

/// Replaces control characters, with which the names in a hostile source could command the terminal.
pub fn printable(text: &str) -> String {
    text.replace(char::is_control, "?")
}

/// Makes an error name its file.
pub(crate) fn at_path<E: Display>(path: &Path) -> impl Fn(E) -> Failure {
    move |error| format!("{}: {error}", path.display()).into()
}
