//! The line's text, its cursor and the cut buffer.
//!
//! A *cluster* is a character plus the zero-width characters that follow it. The cursor is always between clusters, and
//! edits act on whole ones. No line begins with a zero-width character.

use core::ops::Range;
use rayos_base::fixed::{Full, Text};
use rayos_base::limits::LINE_MAX;
use rayos_base::width::char_width;

/// The size of the longest cluster that can be transposed.
const SWAPPED_BYTES_MAX: usize = 64;

#[derive(Debug, Default)]
pub(crate) struct LineBuffer {
    text: Text<LINE_MAX>,
    cursor: usize,
    cut: Text<LINE_MAX>,
    /// Whether the last operation was a cut. If so, the next cut adds to the cut buffer.
    is_cutting: bool,
}

/// Direction of a deletion or cursor movement.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum EditDirection {
    Start,
    End,
}

/// Extent of a deletion or cursor movement.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum EditUnit {
    Cluster,
    /// A run of letters and digits.
    Word,
    /// A run of any characters other than blanks.
    Chunk,
    All,
}

impl LineBuffer {
    pub(crate) fn text(&self) -> &str {
        &self.text
    }

    pub(crate) const fn cursor(&self) -> usize {
        self.cursor
    }

    pub(crate) fn before_cursor(&self) -> &str {
        &self.text[..self.cursor]
    }

    pub(crate) fn after_cursor(&self) -> &str {
        &self.text[self.cursor..]
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.text.is_empty()
    }

    /// Replaces the whole line; the cursor goes to its end.
    pub(crate) fn set(&mut self, text: &str) {
        self.text.set_truncated(text);
        self.cursor = self.text.len();
        self.is_cutting = false;
    }

    /// Puts the cursor before the cluster that holds byte `at`.
    pub(crate) fn set_cursor(&mut self, at: usize) {
        let mut boundary = 0;
        while boundary < at {
            let next = self.next_boundary(boundary);
            if next > at {
                break;
            }
            boundary = next;
        }
        self.cursor = boundary;
        self.is_cutting = false;
    }

    /// Inserts text at the cursor. Fails if it does not fit or would start the line with a zero-width character.
    pub(crate) fn insert(&mut self, text: &str) -> Result<(), Full> {
        let joins = text.chars().next().is_some_and(|c| char_width(c) == 0);
        if joins && self.cursor == 0 {
            return Err(Full);
        }
        self.is_cutting = false;
        self.text.insert_str(self.cursor, text)?;
        self.cursor += text.len();
        Ok(())
    }

    pub(crate) fn insert_char(&mut self, character: char) -> Result<(), Full> {
        self.insert(character.encode_utf8(&mut [0; 4]))
    }

    /// Replaces `range` with `text`. The range must lie before the cursor. On failure, the line is unchanged.
    pub(crate) fn replace(&mut self, range: Range<usize>, text: &str) -> Result<(), Full> {
        if self.text.len() - range.len() + text.len() > LINE_MAX {
            return Err(Full);
        }
        self.cursor = range.start;
        self.text.remove_range(range);
        self.insert(text)
    }

    /// Moves the cursor by one `unit`. Returns whether it moved.
    pub(crate) fn move_cursor(&mut self, direction: EditDirection, unit: EditUnit) -> bool {
        let target = self.target(direction, unit);
        let has_moved = target != self.cursor;
        self.cursor = target;
        self.is_cutting = false;
        has_moved
    }

    /// Removes one `unit` of text at the cursor. Returns whether anything was removed.
    pub(crate) fn remove(&mut self, direction: EditDirection, unit: EditUnit) -> bool {
        let range = self.range(direction, unit);
        self.cursor = range.start;
        self.is_cutting = false;
        self.text.remove_range(range.clone());
        !range.is_empty()
    }

    /// Removes text and saves it for `paste`; consecutive cuts are joined in their original order.
    pub(crate) fn cut(&mut self, direction: EditDirection, unit: EditUnit) -> bool {
        if !self.is_cutting {
            self.cut.clear();
        }
        self.is_cutting = true;
        let range = self.range(direction, unit);
        let at = match direction {
            EditDirection::Start => 0,
            EditDirection::End => self.cut.len(),
        };
        let inserted = self.cut.insert_str(at, &self.text[range.clone()]);
        invariant!(inserted.is_ok(), "the cut text is longer than the line");
        self.cursor = range.start;
        self.text.remove_range(range.clone());
        !range.is_empty()
    }

    pub(crate) fn paste(&mut self) -> Result<(), Full> {
        self.is_cutting = false;
        self.text.insert_str(self.cursor, &self.cut)?;
        self.cursor += self.cut.len();
        Ok(())
    }

    /// Swaps the clusters on either side of the cursor. At the end of the line, swaps the last two clusters instead.
    /// Returns true on success.
    pub(crate) fn transpose(&mut self) -> bool {
        self.is_cutting = false;
        let second_start = if self.cursor == self.text.len() {
            self.previous_boundary(self.cursor)
        } else {
            self.cursor
        };
        let first_start = self.previous_boundary(second_start);
        let second_end = self.next_boundary(second_start);
        let mut second: Text<SWAPPED_BYTES_MAX> = Text::new();
        let is_short = second
            .push_str(&self.text[second_start..second_end])
            .is_ok();
        if first_start == second_start || !is_short {
            return false;
        }
        self.text.remove_range(second_start..second_end);
        let put_back = self.text.insert_str(first_start, &second);
        invariant!(put_back.is_ok(), "a line grew by a swap");
        self.cursor = second_end;
        true
    }

    fn range(&self, direction: EditDirection, unit: EditUnit) -> Range<usize> {
        let target = self.target(direction, unit);
        self.cursor.min(target)..self.cursor.max(target)
    }

    fn target(&self, direction: EditDirection, unit: EditUnit) -> usize {
        let step = |at| match direction {
            EditDirection::Start => self.previous_boundary(at),
            EditDirection::End => self.next_boundary(at),
        };
        let is_in_word = |c: char| match unit {
            EditUnit::Word => c.is_alphanumeric(),
            _ => c != ' ',
        };
        match (unit, direction) {
            (EditUnit::Cluster, _) => step(self.cursor),
            (EditUnit::All, EditDirection::Start) => 0,
            (EditUnit::All, EditDirection::End) => self.text.len(),
            (EditUnit::Word | EditUnit::Chunk, _) => {
                // Skip separators first, then the word.
                let mut at = self.skip(self.cursor, step, |c| !is_in_word(c));
                at = self.skip(at, step, is_in_word);
                at
            }
        }
    }

    /// Skips clusters whose first character satisfies `predicate`.
    fn skip(
        &self,
        mut at: usize,
        step: impl Fn(usize) -> usize,
        predicate: impl Fn(char) -> bool,
    ) -> usize {
        loop {
            let next = step(at);
            let first = self.text[at.min(next)..].chars().next();
            if next == at || !first.is_some_and(&predicate) {
                return at;
            }
            at = next;
        }
    }

    fn next_boundary(&self, at: usize) -> usize {
        let mut characters = self.text[at..].char_indices().skip(1);
        characters
            .find(|(_, character)| char_width(*character) > 0)
            .map_or(self.text.len(), |(offset, _)| at + offset)
    }

    fn previous_boundary(&self, at: usize) -> usize {
        let mut characters = self.text[..at].char_indices().rev();
        characters
            .find(|(_, character)| char_width(*character) > 0)
            .map_or(0, |(offset, _)| offset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn buffer(before: &str, after: &str) -> LineBuffer {
        let mut buffer = LineBuffer::default();
        buffer.set(&[before, after].concat());
        buffer.set_cursor(before.len());
        buffer
    }

    fn state(buffer: &LineBuffer) -> (&str, &str) {
        (buffer.before_cursor(), buffer.after_cursor())
    }

    #[test]
    fn the_cursor_steps_over_clusters_words_and_chunks() {
        use EditDirection::*;
        use EditUnit::*;
        let cases = [
            (("ab", "c"), Start, Cluster, ("a", "bc")),
            (("ae\u{301}", "c"), Start, Cluster, ("a", "e\u{301}c")),
            (("a", "日\u{200d}x"), End, Cluster, ("a日\u{200d}", "x")),
            (("", ""), Start, Cluster, ("", "")),
            (("a-b c-d ", "e"), Start, Word, ("a-b c-", "d e")),
            (("a-b c-d ", "e"), Start, Chunk, ("a-b ", "c-d e")),
            (("", " a1-b"), End, Word, (" a1", "-b")),
            (("", " e\u{301}e b"), End, Word, (" e\u{301}e", " b")),
            (("ab", "cd"), Start, All, ("", "abcd")),
            (("ab", "cd"), End, All, ("abcd", "")),
        ];
        for ((before, after), direction, unit, expected) in cases {
            let mut buffer = buffer(before, after);
            buffer.move_cursor(direction, unit);
            assert_eq!(state(&buffer), expected, "{before:?} {after:?} {unit:?}");
        }
    }

    #[test]
    fn cuts_in_a_row_come_back_as_one_text() {
        let mut buffer = buffer("one two three", " four");
        buffer.cut(EditDirection::Start, EditUnit::Chunk);
        buffer.cut(EditDirection::Start, EditUnit::Chunk);
        buffer.cut(EditDirection::End, EditUnit::All);
        assert_eq!(state(&buffer), ("one ", ""));
        assert_eq!(buffer.paste(), Ok(()));
        assert_eq!(state(&buffer), ("one two three four", ""));
        buffer.cut(EditDirection::Start, EditUnit::Word);
        assert_eq!(buffer.paste(), Ok(()));
        assert_eq!(state(&buffer), ("one two three four", ""));
    }

    #[test]
    fn swap_transposes_adjacent_clusters() {
        for (line, expected) in [
            (("ab", ""), Some(("ba", ""))),
            (("a", "bc"), Some(("ba", "c"))),
            (("e\u{301}", "日"), Some(("日e\u{301}", ""))),
            (("", "ab"), None),
            (("a", ""), None),
            (("", ""), None),
        ] {
            let mut buffer = buffer(line.0, line.1);
            assert_eq!(buffer.transpose(), expected.is_some(), "{line:?}");
            assert_eq!(state(&buffer), expected.unwrap_or(line));
        }
    }

    #[test]
    fn text_that_does_not_fit_changes_nothing() {
        let mut buffer = buffer(&"x".repeat(LINE_MAX - 1), "");
        assert_eq!(buffer.insert("é"), Err(Full));
        assert_eq!(buffer.replace(0..1, "abc"), Err(Full));
        assert_eq!(buffer.insert_char('y'), Ok(()));
        assert_eq!(buffer.text().len(), LINE_MAX);
        buffer.move_cursor(EditDirection::Start, EditUnit::All);
        assert_eq!(buffer.insert_char('\u{301}'), Err(Full));
    }
}
