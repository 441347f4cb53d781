//! The errors of a Compose file, in the order of their lines.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt::Display;

const ERRORS_MAX: usize = 100;
/// An error may quote the file.
const ERROR_BYTES_MAX: usize = 240;

#[derive(Debug, Default)]
pub struct ComposeErrors {
    /// A set, because services that share an anchor repeat its errors.
    by_line: BTreeSet<(usize, String)>,
    is_truncated: bool,
}

impl ComposeErrors {
    pub fn add(&mut self, line: usize, why: impl Display) {
        if self.by_line.len() == ERRORS_MAX {
            self.is_truncated = true;
            return;
        }
        let text = why.to_string();
        let start = &text[..text.floor_char_boundary(ERROR_BYTES_MAX)];
        self.by_line
            .insert((line, start.replace(char::is_control, " ")));
    }

    /// Returns the value, or records the error.
    pub fn check<T>(&mut self, line: usize, result: Result<T, impl Display>) -> Option<T> {
        result.map_err(|why| self.add(line, why)).ok()
    }

    pub fn has_line(&self, line: usize) -> bool {
        self.by_line.iter().any(|(known, _)| *known == line)
    }

    pub fn is_empty(&self) -> bool {
        self.by_line.is_empty()
    }

    /// An error that several lines have is named once.
    pub fn messages(&self) -> Vec<String> {
        let mut groups = Vec::<(&str, Vec<String>)>::new();
        for (line, text) in &self.by_line {
            match groups.iter_mut().find(|(known, _)| known == text) {
                Some((_, lines)) => lines.push(line.to_string()),
                None => groups.push((text, [line.to_string()].into())),
            }
        }
        let mut messages = Vec::new();
        for (text, lines) in groups {
            let noun = if lines.len() == 1 { "line" } else { "lines" };
            messages.push(format!("{noun} {}: {text}", lines.join(", ")));
        }
        if self.is_truncated {
            messages.push("further errors are not shown".into());
        }
        messages
    }
}
