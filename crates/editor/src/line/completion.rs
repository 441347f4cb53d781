//! Tab completion of the word at the cursor.

use super::buffer::LineBuffer;
use super::candidates::Candidates;
use crate::filter::FILTER_NAMES;
use crate::lexer::{LexerState, Token, TokenBuffer};
use crate::limits::WORDS_MAX;
use core::ops::Range;
use rayos_base::fixed::{Text, Vec};
use rayos_base::limits::LINE_MAX;

/// A source of completions, supplied by the session.
pub trait Complete {
    /// Offers the words that may follow `words_before`; command names if that is empty.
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
    /// The candidates are pending; the key will be replayed.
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
pub(crate) fn extend(buffer: &mut LineBuffer, complete: &dyn Complete) -> Completion {
    let mut scratch = TokenBuffer::default();
    let Some(target) = find_target(buffer.before_cursor(), &mut scratch) else {
        return Completion::Nothing;
    };
    let mut candidates = Candidates::new(target.prefix);
    target.collect_candidates(complete, &mut candidates);
    let common = candidates.common();
    if candidates.is_waiting() {
        return Completion::Waiting;
    }
    if candidates.is_empty() {
        return Completion::Nothing;
    }
    // A directory may be followed by an entry's name.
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

#[cfg(test)]
mod tests {
    use super::*;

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
            assert_eq!(extend(&mut buffer, &TestCompleter), completion, "{line}");
            assert_eq!(buffer.before_cursor(), expected, "{line}");
        }
    }

    #[test]
    fn text_after_the_cursor_is_unchanged() {
        let mut buffer = LineBuffer::default();
        buffer.set("he mem");
        buffer.set_cursor(2);
        assert_eq!(extend(&mut buffer, &TestCompleter), Completion::Extended);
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
        assert_eq!(extend(&mut buffer, &TestCompleter), Completion::Nothing);
        assert_eq!(buffer.text(), line);
    }
}
