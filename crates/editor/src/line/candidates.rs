//! Completion candidates: their common prefix and their listing.
//!
//! Limits: at most `CANDIDATES_MAX` and `CANDIDATES_BYTES` are listed; all candidates count towards the common prefix.

use super::terminal_writer::TerminalWriter;
use crate::limits::{CANDIDATES_BYTES, CANDIDATES_MAX};
use rayos_base::fixed::{Text, Vec};
use rayos_base::limits::LINE_MAX;
use rayos_base::width::{char_cells, text_cells};

/// Wider candidates are listed one per row.
const LISTED_CELLS_MAX: usize = 30;
const LIST_GAP: usize = 2;

/// Maximum output of one listing.
pub(crate) const LIST_BYTES_MAX: usize = CANDIDATES_BYTES
    + CANDIDATES_MAX * (LISTED_CELLS_MAX + LIST_GAP + "\r\n".len())
    + "... and 18446744073709551615 more\r\n".len();

/// Collects the offered words that begin with the typed prefix.
#[derive(Default)]
pub struct Candidates<'p> {
    prefix: &'p str,
    common: Text<LINE_MAX>,
    text: Text<CANDIDATES_BYTES>,
    ends: Vec<u16, CANDIDATES_MAX>,
    unlisted: u64,
    is_waiting: bool,
}

impl<'p> Candidates<'p> {
    pub(crate) fn new(prefix: &'p str) -> Self {
        Self {
            prefix,
            ..Self::default()
        }
    }

    /// Marks the candidates as pending; the completer replays the key once it has them.
    pub const fn wait(&mut self) {
        self.is_waiting = true;
    }

    pub(crate) const fn is_waiting(&self) -> bool {
        self.is_waiting
    }

    /// The part of the word typed so far.
    pub const fn prefix(&self) -> &'p str {
        self.prefix
    }

    /// Adds a candidate, if it begins with the prefix.
    pub fn offer(&mut self, candidate: &str) {
        let has_valid_start = candidate.starts_with(self.prefix)
            && candidate.chars().next().is_some_and(|c| char_cells(c) > 0);
        let is_typable = candidate.len() < LINE_MAX && !candidate.contains(char::is_control);
        if !has_valid_start || !is_typable || self.iter().any(|other| other == candidate) {
            return;
        }
        if self.is_empty() {
            self.common.set_truncated(candidate);
        } else {
            let same = common_bytes(&self.common, candidate);
            self.common.remove_range(same..self.common.len());
        }
        let end = self.text.len() + candidate.len();
        if self.ends.is_full() || self.text.push_str(candidate).is_err() {
            self.unlisted += 1;
            return;
        }
        let pushed = self.ends.push(end as u16);
        invariant!(pushed.is_ok(), "a list that was not full is full");
    }

    pub fn is_empty(&self) -> bool {
        self.ends.is_empty() && self.unlisted == 0
    }

    pub(crate) fn is_unique(&self) -> bool {
        self.ends.len() == 1 && self.unlisted == 0
    }

    /// The common prefix of all candidates; the whole word if there is only one.
    pub fn common(&self) -> &str {
        &self.common
    }

    pub fn iter(&self) -> impl Iterator<Item = &str> {
        let mut start = 0;
        self.ends.iter().map(move |end| {
            let candidate = &self.text[start..usize::from(*end)];
            start = usize::from(*end);
            candidate
        })
    }

    /// Writes the candidates in columns, ending every row. Paths show only their last component.
    pub(crate) fn list(&self, columns: usize, writer: &mut TerminalWriter<'_>) {
        let hidden = self.prefix.rfind('/').map_or(0, |end| end + 1);
        let listed = || self.iter().map(|candidate| &candidate[hidden..]);
        let widest = listed().map(text_cells).max().unwrap_or(0);
        let per_row = match widest {
            0..=LISTED_CELLS_MAX => ((columns - 1) / (widest + LIST_GAP)).max(1),
            _ => 1,
        };
        let mut rest = self.ends.len();
        for (index, candidate) in listed().enumerate() {
            rest -= 1;
            writer.text(candidate);
            if rest == 0 || (index + 1) % per_row == 0 {
                writer.new_row();
            } else {
                writer.blanks(widest + LIST_GAP - text_cells(candidate));
            }
        }
        if self.unlisted > 0 {
            writer.text("... and ");
            writer.number(self.unlisted);
            writer.text(" more");
            writer.new_row();
        }
    }
}

fn common_bytes(one: &str, other: &str) -> usize {
    let same = one.chars().zip(other.chars()).take_while(|(a, b)| a == b);
    same.map(|(character, _)| character.len_utf8()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::line::Output;

    fn listed(candidates: &Candidates<'_>, columns: usize) -> std::string::String {
        let mut out = std::boxed::Box::new(Output::new());
        let mut writer = TerminalWriter::new(&mut out);
        candidates.list(columns, &mut writer);
        out.iter().map(|byte| char::from(*byte)).collect()
    }

    #[test]
    fn the_common_prefix_covers_unlisted_candidates() {
        let mut candidates = Candidates::new("th");
        for number in 0..CANDIDATES_MAX + 5 {
            candidates.offer(&std::format!("threads{number}"));
        }
        candidates.offer("other");
        candidates.offer("threads1");
        assert_eq!(candidates.common(), "threads");
        candidates.offer("thrift");
        assert_eq!(candidates.common(), "thr");
        assert!(listed(&candidates, 80).ends_with("\r\n... and 6 more\r\n"));
    }

    #[test]
    fn a_list_has_columns_and_stays_in_the_bound() {
        let mut candidates = Candidates::new("");
        for name in ["mem", "status", "help"] {
            candidates.offer(name);
        }
        assert_eq!(listed(&candidates, 80), "mem     status  help\r\n");
        assert_eq!(listed(&candidates, 20), "mem     status\r\nhelp\r\n");
        let mut candidates = Candidates::new("");
        for number in 0..100 {
            candidates.offer(&std::format!("{number:030}"));
        }
        assert!(listed(&candidates, 80).len() <= LIST_BYTES_MAX);
    }

    #[test]
    fn untypable_candidates_are_ignored() {
        let mut candidates = Candidates::new("");
        candidates.offer("a\x1b[2J");
        candidates.offer("\u{301}");
        candidates.offer("");
        assert!(candidates.is_empty());
    }
}
