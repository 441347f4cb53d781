//! Tab completion of the word at the cursor.
//!
//! Limits: at most `CANDIDATES_MAX` and `CANDIDATES_BYTES` are listed; all candidates count towards the common prefix.

use super::buffer::LineBuffer;
use super::display::TerminalWriter;
use crate::filter::FILTER_NAMES;
use crate::lexer::{LexerState, Token, TokenBuffer};
use crate::limits::{CANDIDATES_BYTES, CANDIDATES_MAX, WORDS_MAX};
use core::ops::Range;
use rayos_base::fixed::{Text, Vec};
use rayos_base::limits::LINE_MAX;
use rayos_base::width::{char_width, display_width};

/// The maximum width of a candidate listed in columns. Wider candidates are listed one per row.
const LISTED_CELLS_MAX: usize = 30;
const LIST_GAP: usize = 2;

/// The maximum number of bytes written when listing the candidates.
pub(crate) const LIST_BYTES_MAX: usize = CANDIDATES_BYTES
    + CANDIDATES_MAX * (LISTED_CELLS_MAX + LIST_GAP + "\r\n".len())
    + "... and 18446744073709551615 more\r\n".len();

/// A source of completions, supplied by the session.
pub trait Complete {
    /// Offers the words that may follow `words_before`. If `words_before` is empty, offers command names.
    fn candidates(&self, words_before: &[&str], prefix: &str, out: &mut Candidates<'_>);

    /// Offers the command's output columns, for `where` and `sort`.
    fn columns(&self, _command: &[&str], _prefix: &str, _out: &mut Candidates<'_>) {}
}

/// The result of pressing Tab.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Completion {
    Extended,
    /// There are several candidates, and their common prefix adds nothing to the typed word.
    Ambiguous,
    Nothing,
    /// The candidates are not available yet. The Tab key will be replayed when they are.
    Waiting,
}

type Words<'s> = Vec<&'s str, WORDS_MAX>;

/// The word at the cursor and the words before it.
struct CompletionTarget<'s> {
    /// Byte range of the word in the line, including quotes.
    typed: Range<usize>,
    prefix: &'s str,
    has_open_quote: bool,
    command: Words<'s>,
    /// The filter's words, if the cursor is after a `|`.
    filter: Option<Words<'s>>,
}

/// Completes the word before the cursor as far as it is unambiguous.
pub(crate) fn complete_word(buffer: &mut LineBuffer, complete: &dyn Complete) -> Completion {
    let mut scratch = TokenBuffer::default();
    let Some(target) = find_target(buffer.before_cursor(), &mut scratch) else {
        return Completion::Nothing;
    };
    let mut candidates = Candidates::new(target.prefix);
    target.collect_candidates(complete, &mut candidates);
    let common = candidates.common_prefix();
    if candidates.is_waiting {
        return Completion::Waiting;
    }
    if candidates.is_empty() {
        return Completion::Nothing;
    }
    // A directory does not complete the word, because an entry's name may follow.
    let is_whole = candidates.is_unique() && !common.ends_with('/');
    if !is_whole && common.len() == target.prefix.len() {
        return Completion::Ambiguous;
    }
    let Some(mut word) = quote(common, is_whole, target.has_open_quote) else {
        return Completion::Nothing;
    };
    if is_whole && !buffer.after_cursor().starts_with(' ') && word.push_str(" ").is_err() {
        return Completion::Nothing;
    }
    match buffer.replace(target.typed, &word) {
        Ok(()) => Completion::Extended,
        Err(_) => Completion::Nothing,
    }
}

/// Calls `visit` with the candidates for the word before the cursor, if completion is possible there.
pub(crate) fn with_candidates(
    before: &str,
    complete: &dyn Complete,
    visit: impl FnOnce(&Candidates<'_>),
) {
    let mut scratch = TokenBuffer::default();
    if let Some(target) = find_target(before, &mut scratch) {
        let mut candidates = Candidates::new(target.prefix);
        target.collect_candidates(complete, &mut candidates);
        visit(&candidates);
    }
}

impl CompletionTarget<'_> {
    fn collect_candidates(&self, complete: &dyn Complete, out: &mut Candidates<'_>) {
        let command = match &self.command[..] {
            ["watch"] => return,
            ["watch", _, command @ ..] => command,
            command => command,
        };
        match self.filter.as_deref() {
            None => complete.candidates(command, self.prefix, out),
            Some([]) => FILTER_NAMES.iter().for_each(|name| out.offer(name)),
            Some(["where" | "sort"]) => complete.columns(command, self.prefix, out),
            Some(["sort", _]) => out.offer("desc"),
            Some(_) => {}
        }
    }
}

fn find_target<'s>(before: &str, scratch: &'s mut TokenBuffer) -> Option<CompletionTarget<'s>> {
    let ending = scratch.tokenize(before).ok()?;
    if matches!(ending, LexerState::InBackslash { .. }) {
        return None;
    }

    let text = scratch.text();
    let mut tokens = scratch.tokens();
    let mut typed = before.len()..before.len();
    let mut prefix = "";
    if let Some((Token::Word { text: word, raw }, others)) = tokens.split_last()
        && raw.end == before.len()
    {
        typed = raw.clone();
        prefix = &text[word.clone()];
        tokens = others;
    }

    let mut command = Words::new();
    let mut filter = None;
    for token in tokens {
        match token {
            Token::Semicolon { .. } => {
                command.clear();
                filter = None;
            }
            Token::Bar { .. } => filter = Some(Words::new()),
            Token::JsonFlag { .. } => {}
            Token::Word { text: word, .. } => {
                let words = filter.as_mut().unwrap_or(&mut command);
                words.push(&text[word.clone()]).ok()?;
            }
        }
    }

    Some(CompletionTarget {
        typed,
        prefix,
        has_open_quote: ending != LexerState::Normal,
        command,
        filter,
    })
}

/// Quotes `word` if needed, leaving the quote open if the word is incomplete.
fn quote(word: &str, is_whole: bool, has_open_quote: bool) -> Option<Text<LINE_MAX>> {
    let mut typed = Text::new();
    let is_special = |c: char| matches!(c, ' ' | '|' | ';' | '"' | '\'' | '\\');
    if !word.contains(is_special) && (is_whole || !has_open_quote) {
        typed.push_str(word).ok()?;
        return Some(typed);
    }
    typed.push_str("\"").ok()?;
    for character in word.chars() {
        if matches!(character, '"' | '\\') {
            typed.push_str("\\").ok()?;
        }
        typed.push_str(character.encode_utf8(&mut [0; 4])).ok()?;
    }
    if is_whole {
        typed.push_str("\"").ok()?;
    }
    Some(typed)
}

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

    /// Records that the candidates are not available yet. The completer replays the Tab key when they are.
    pub const fn set_pending(&mut self) {
        self.is_waiting = true;
    }

    /// The part of the word typed so far.
    pub const fn prefix(&self) -> &'p str {
        self.prefix
    }

    /// Adds a candidate, if it begins with the prefix.
    pub fn offer(&mut self, candidate: &str) {
        let has_valid_start = candidate.starts_with(self.prefix)
            && candidate.chars().next().is_some_and(|c| char_width(c) > 0);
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

    /// Returns the common prefix of all candidates. With a single candidate, this is the whole word.
    pub fn common_prefix(&self) -> &str {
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

    /// Writes the candidates in columns, with a line break after every row. Only the last component of a path is shown.
    pub(crate) fn list(&self, columns: usize, writer: &mut TerminalWriter<'_>) {
        let hidden = self.prefix.rfind('/').map_or(0, |end| end + 1);
        let listed = || self.iter().map(|candidate| &candidate[hidden..]);
        let widest = listed().map(display_width).max().unwrap_or(0);
        let per_row = match widest {
            0..=LISTED_CELLS_MAX => ((columns - 1) / (widest + LIST_GAP)).max(1),
            _ => 1,
        };
        let mut rest = self.ends.len();
        for (index, candidate) in listed().enumerate() {
            rest -= 1;
            writer.write_text(candidate);
            if rest == 0 || (index + 1) % per_row == 0 {
                writer.new_row();
            } else {
                let padding = widest + LIST_GAP - display_width(candidate);
                writer.format(format_args!("{:padding$}", ""));
            }
        }
        if self.unlisted > 0 {
            writer.format(format_args!("... and {} more", self.unlisted));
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

    struct TestCompleter;

    impl Complete for TestCompleter {
        fn candidates(&self, words_before: &[&str], _prefix: &str, out: &mut Candidates<'_>) {
            let known: &[&str] = match words_before {
                [] => &["help", "mem", "status", "start", "echo"],
                ["mem"] => &["status", "pools"],
                ["echo"] => &["two words", "two times", "a\"b", "it's"],
                _ => &[],
            };
            known.iter().for_each(|word| out.offer(word));
        }

        fn columns(&self, command: &[&str], _prefix: &str, out: &mut Candidates<'_>) {
            if command == ["mem", "pools"] {
                ["name", "used"].iter().for_each(|column| out.offer(column));
            }
        }
    }

    #[test]
    fn a_word_is_completed_as_far_as_it_is_certain() {
        use Completion::*;
        let cases = [
            ("h", Extended, "help "),
            ("st", Extended, "sta"),
            ("sta", Ambiguous, "sta"),
            ("stat", Extended, "status "),
            ("x", Nothing, "x"),
            ("", Ambiguous, ""),
            ("mem s", Extended, "mem status "),
            ("mem --json p", Extended, "mem --json pools "),
            ("help; mem p", Extended, "help; mem pools "),
            ("watch 2 mem p", Extended, "watch 2 mem pools "),
            ("watch ", Nothing, "watch "),
            ("echo t", Extended, "echo \"two "),
            ("echo \"two t", Extended, "echo \"two times\" "),
            ("echo two\\ w", Extended, "echo \"two words\" "),
            ("echo 'two w", Extended, "echo \"two words\" "),
            ("echo a", Extended, "echo \"a\\\"b\" "),
            ("echo i", Extended, "echo \"it's\" "),
            ("echo '", Ambiguous, "echo '"),
            ("echo \\", Nothing, "echo \\"),
            ("mem pools | w", Extended, "mem pools | where "),
            ("mem pools | where u", Extended, "mem pools | where used "),
            ("mem pools|sort n", Extended, "mem pools|sort name "),
            (
                "mem pools|sort name d",
                Extended,
                "mem pools|sort name desc ",
            ),
            ("mem pools|limit ", Nothing, "mem pools|limit "),
        ];

        for (line, completion, expected) in cases {
            let mut buffer = LineBuffer::default();
            buffer.set(line);
            assert_eq!(
                complete_word(&mut buffer, &TestCompleter),
                completion,
                "{line}"
            );
            assert_eq!(buffer.before_cursor(), expected, "{line}");
        }
    }

    #[test]
    fn text_after_the_cursor_is_unchanged() {
        let mut buffer = LineBuffer::default();
        buffer.set("he mem");
        buffer.set_cursor(2);
        assert_eq!(
            complete_word(&mut buffer, &TestCompleter),
            Completion::Extended
        );
        assert_eq!(
            (buffer.before_cursor(), buffer.after_cursor()),
            ("help", " mem")
        );
    }

    #[test]
    fn a_completed_word_that_does_not_fit_is_left_as_it_was() {
        let mut buffer = LineBuffer::default();
        let line = std::format!("{};h", "x".repeat(LINE_MAX - 3));
        buffer.set(&line);
        assert_eq!(
            complete_word(&mut buffer, &TestCompleter),
            Completion::Nothing
        );
        assert_eq!(buffer.text(), line);
    }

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
        assert_eq!(candidates.common_prefix(), "threads");
        candidates.offer("thrift");
        assert_eq!(candidates.common_prefix(), "thr");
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
