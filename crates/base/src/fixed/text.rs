//! Text of at most `N` bytes, truncated at a character boundary.

use super::Full;
use core::fmt;
use core::ops::{Deref, Range};

#[derive(Clone, PartialEq, Eq)]
pub struct Text<const N: usize> {
    inner: heapless::String<N>,
    is_truncated: bool,
}

impl<const N: usize> Text<N> {
    pub const fn new() -> Self {
        Self {
            inner: heapless::String::new(),
            is_truncated: false,
        }
    }

    /// Copies as much of `text` as fits; see `is_truncated`.
    pub fn truncated(text: &str) -> Self {
        let mut result = Self::new();
        result.push_truncated(text);
        result
    }

    /// Formats `arguments`, truncating to the capacity.
    pub fn format(arguments: fmt::Arguments<'_>) -> Self {
        let mut result = Self::new();
        // Writing to a `Text` truncates and never fails.
        let _ = fmt::write(&mut result, arguments);
        result
    }

    /// Adds all of `text`, or nothing.
    pub fn push_str(&mut self, text: &str) -> Result<(), Full> {
        self.inner.push_str(text).map_err(|_| Full)
    }

    /// Adds as many whole characters of `text` as fit.
    pub fn push_truncated(&mut self, text: &str) {
        for character in text.chars() {
            if self.is_truncated || self.inner.push(character).is_err() {
                self.is_truncated = true;
                return;
            }
        }
    }

    /// Inserts all of `text` at byte `at`, or nothing. `at` must be a character boundary.
    pub fn insert_str(&mut self, at: usize, text: &str) -> Result<(), Full> {
        self.inner.insert_str(at, text).map_err(|_| Full)
    }

    /// Removes the bytes in `range`, whose ends must be character boundaries.
    pub fn remove_range(&mut self, range: Range<usize>) {
        drop(self.inner.drain(range));
    }

    /// Removes the last character.
    pub fn pop(&mut self) -> Option<char> {
        self.inner.pop()
    }

    /// Replaces the whole text, truncating to the capacity.
    pub fn set_truncated(&mut self, text: &str) {
        self.clear();
        self.push_truncated(text);
    }

    pub fn as_str(&self) -> &str {
        &self.inner
    }

    pub const fn is_truncated(&self) -> bool {
        self.is_truncated
    }

    pub fn clear(&mut self) {
        self.inner.clear();
        self.is_truncated = false;
    }
}

impl<const N: usize> Default for Text<N> {
    fn default() -> Self {
        Self::new()
    }
}

impl<const N: usize> Deref for Text<N> {
    type Target = str;

    fn deref(&self) -> &str {
        &self.inner
    }
}

impl<const N: usize> fmt::Write for Text<N> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.push_truncated(text);
        Ok(())
    }
}

impl<const N: usize> fmt::Display for Text<N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.inner)
    }
}

impl<const N: usize> fmt::Debug for Text<N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_str(), f)
    }
}

impl<const N: usize> PartialEq<str> for Text<N> {
    fn eq(&self, other: &str) -> bool {
        self.as_str() == other
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncates_at_a_character_boundary() {
        let text: Text<4> = Text::truncated("aé€");
        assert_eq!((text.as_str(), text.is_truncated()), ("aé", true));
    }

    #[test]
    fn insertion_is_all_or_nothing() {
        let mut text: Text<6> = Text::truncated("a€");
        assert_eq!(text.insert_str(1, "bcd"), Err(Full));
        assert_eq!(text.insert_str(1, "bc"), Ok(()));
        assert_eq!(text.as_str(), "abc€");
        text.remove_range(1..3);
        assert_eq!(text.as_str(), "a€");
    }

    #[test]
    fn nothing_is_appended_after_truncation() {
        let text: Text<4> = Text::format(format_args!("{}{}", "abc€", "d"));
        assert_eq!(text.as_str(), "abc");
    }
}
