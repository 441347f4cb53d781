//! A session's command history, in one fixed-size buffer.
//!
//! Limits: `HISTORY_MAX` lines, `HISTORY_BYTES` bytes; the oldest are evicted.

use crate::limits::{HISTORY_BYTES, HISTORY_MAX};
use rayos_base::fixed::{Text, Vec};
use rayos_base::limits::LINE_MAX;
use rayos_base::token;

#[derive(Debug, Default)]
pub struct History {
    /// The concatenated lines, oldest first.
    text: Text<HISTORY_BYTES>,
    lengths: Vec<u16, HISTORY_MAX>,
    evicted: u64,
}

impl History {
    /// Adds a line unless it is empty, begins with whitespace, or repeats the previous line. Secret settings are
    /// redacted, because other users may read the history later.
    pub(crate) fn add(&mut self, line: &str) {
        let redacted: Text<{ 2 * LINE_MAX }>;
        let line = if token::contains_secret(line) {
            redacted = token::redacted(line);
            &redacted
        } else {
            line
        };
        if line.is_empty() || line.starts_with([' ', '\t']) || self.get(0) == Some(line) {
            return;
        }
        if line.len() > HISTORY_BYTES {
            self.evicted += 1;
            return;
        }
        while self.lengths.is_full() || self.text.len() + line.len() > HISTORY_BYTES {
            self.evict_oldest();
        }
        let stored =
            self.text.push_str(line).is_ok() && self.lengths.push(line.len() as u16).is_ok();
        invariant!(stored, "the history is still full after eviction");
    }

    fn evict_oldest(&mut self) {
        if let Some(length) = self.lengths.remove(0) {
            self.text.remove_range(0..length.into());
            self.evicted += 1;
        }
    }

    /// Returns a line by its `age`, where 0 is the newest line.
    pub(crate) fn get(&self, age: usize) -> Option<&str> {
        self.newest_first().nth(age)
    }

    pub(crate) fn newest_first(&self) -> impl Iterator<Item = &str> {
        let mut end = self.text.len();
        self.lengths.iter().rev().map(move |length| {
            let line = &self.text[end - usize::from(*length)..end];
            end -= line.len();
            line
        })
    }

    /// The lines in the order that `history` lists them.
    pub fn oldest_first(&self) -> impl Iterator<Item = &str> {
        let mut start = 0;
        self.lengths.iter().map(move |length| {
            let line = &self.text[start..start + usize::from(*length)];
            start += line.len();
            line
        })
    }

    pub fn len(&self) -> usize {
        self.lengths.len()
    }

    pub fn is_empty(&self) -> bool {
        self.lengths.is_empty()
    }

    /// Number of lines dropped for lack of space.
    pub const fn evicted_count(&self) -> u64 {
        self.evicted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_that_was_typed_is_not_remembered() {
        let mut history = History::default();
        history.add("echo token=correct-horse tpm-owner=battery-staple");
        let stored = history.get(0).unwrap();
        assert_eq!(stored, "echo token=(hidden) tpm-owner=(hidden)");
    }
    use std::string::String;
    use std::vec::Vec as StdVec;

    fn lines(history: &History) -> StdVec<String> {
        history.oldest_first().map(String::from).collect()
    }

    #[test]
    fn repeated_and_space_prefixed_lines_are_skipped() {
        let mut history = History::default();
        for line in ["a", "a", "", " secret", "b", "a"] {
            history.add(line);
        }
        assert_eq!(lines(&history), ["a", "b", "a"]);
        assert_eq!(
            history.newest_first().collect::<StdVec<_>>(),
            ["a", "b", "a"]
        );
        assert_eq!((history.get(1), history.get(3)), (Some("b"), None));
    }

    #[test]
    fn the_oldest_lines_are_evicted() {
        let mut history = History::default();
        for number in 0..HISTORY_MAX + 2 {
            history.add(&std::format!("line {number}"));
        }
        assert_eq!((history.len(), history.evicted_count()), (HISTORY_MAX, 2));
        assert_eq!(history.oldest_first().next(), Some("line 2"));
        history.add(&"x".repeat(HISTORY_BYTES - 1));
        assert_eq!(history.len(), 1);
        history.add("y");
        assert_eq!(history.len(), 2);
        history.add("é");
        assert_eq!(lines(&history), ["y", "é"]);
    }
}
