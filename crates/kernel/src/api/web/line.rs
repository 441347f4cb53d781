//! Builds a command line from the path, body and query of a request.
//!
//! Each word is quoted as a whole, so that no character in it can start another word, a filter or a command.

use crate::subsystem::Action;
use alloc::format;
use rayos_base::fixed::Text;
use rayos_base::limits::LINE_MAX;

/// The query parameter that appends a word. All others are options.
pub(super) const ARGUMENT_PARAMETER: &str = "arg";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ApiLineError {
    /// A percent sign not followed by two hexadecimal digits.
    Escape,
    NotText,
    ControlCharacter,
    TooLong,
    Query,
}

impl ApiLineError {
    pub const fn message(self) -> &'static str {
        match self {
            Self::Escape => "a percent sign in the URL must be followed by two hexadecimal digits",
            Self::NotText => "the arguments are not UTF-8 text",
            Self::ControlCharacter => "an argument contains a control character",
            Self::TooLong => "the command is too long",
            Self::Query => {
                "a query parameter must be arg=WORD, or an option of the command with its value; a flag takes true or false"
            }
        }
    }
}

pub type ApiCommandLine = Text<LINE_MAX>;

pub struct ApiQuery<'a> {
    pub text: &'a str,
    /// The action that the path names. Only its options are accepted, or `?_=1` would become data.
    pub action: Option<&'a Action>,
}

/// Builds the command from a path such as `net/ping/10.0.2.2`; each line of the body adds an argument, and so
/// does the query.
pub fn build(
    path: &str,
    query: Option<ApiQuery<'_>>,
    body: &[u8],
) -> Result<ApiCommandLine, ApiLineError> {
    let mut line = ApiCommandLine::new();
    let path = path.trim_suffix('/');
    for part in path.split('/') {
        add_encoded_word(&mut line, part)?;
    }
    let body = core::str::from_utf8(body).map_err(|_| ApiLineError::NotText)?;
    for word in body.lines() {
        add_word(&mut line, word)?;
    }
    if let Some(query) = query {
        add_query(&mut line, &query.text.replace('+', " "), query.action)?;
    }
    Ok(line)
}

/// Clients send parameters in any order, so options go after the arguments, but before `--`, which ends the options.
fn add_query(
    line: &mut ApiCommandLine,
    query: &str,
    action: Option<&Action>,
) -> Result<(), ApiLineError> {
    let pairs = query.split_terminator('&').map(|it| it.split_once('='));
    let arguments = pairs
        .clone()
        .flatten()
        .filter(|(name, _)| *name == ARGUMENT_PARAMETER);
    let mut words = arguments.map(|(_, word)| word).peekable();
    while let Some(word) = words.next_if(|word| *word != "--") {
        add_encoded_word(line, word)?;
    }
    for pair in pairs {
        let (name, value) = pair.ok_or(ApiLineError::Query)?;
        let option = format!("--{name}");
        match (action.and_then(|it| it.option_takes_value(&option)), value) {
            _ if name == ARGUMENT_PARAMETER => {}
            (Some(false), "false") => {}
            (Some(false), "true") => add_word(line, &option)?,
            (Some(true), _) => {
                add_word(line, &option).and_then(|()| add_encoded_word(line, value))?
            }
            _ => return Err(ApiLineError::Query),
        }
    }
    words.try_for_each(|word| add_encoded_word(line, word))
}

fn add_encoded_word(line: &mut ApiCommandLine, encoded: &str) -> Result<(), ApiLineError> {
    let mut bytes = [0; LINE_MAX];
    let length = percent_decode(encoded, &mut bytes)?;
    let word = core::str::from_utf8(&bytes[..length]).map_err(|_| ApiLineError::NotText)?;
    add_word(line, word)
}

/// Percent-decodes `part` (RFC 3986, 2.1) and returns the decoded length.
pub(super) fn percent_decode(part: &str, out: &mut [u8; LINE_MAX]) -> Result<usize, ApiLineError> {
    let mut bytes = part.bytes();
    let mut length = 0;
    while let Some(byte) = bytes.next() {
        let byte = match byte {
            b'%' => match (bytes.next().and_then(digit), bytes.next().and_then(digit)) {
                (Some(high), Some(low)) => high << 4 | low,
                _ => return Err(ApiLineError::Escape),
            },
            byte => byte,
        };
        *out.get_mut(length).ok_or(ApiLineError::TooLong)? = byte;
        length += 1;
    }
    Ok(length)
}

fn digit(byte: u8) -> Option<u8> {
    // A hex digit is below 16, so the cast is lossless.
    char::from(byte).to_digit(16).map(|digit| digit as u8)
}

/// Appends a word in single quotes. Any `'` in the word is put in double quotes instead.
fn add_word(line: &mut ApiCommandLine, word: &str) -> Result<(), ApiLineError> {
    if word.chars().any(char::is_control) {
        return Err(ApiLineError::ControlCharacter);
    }
    let mut add = |text: &str| line.push_str(text).map_err(|_| ApiLineError::TooLong);
    if is_plain(word) {
        // Leave a plain word unquoted for readability, since the response echoes the command.
        add(word)?;
        return add(" ");
    }
    for (index, segment) in word.split('\'').enumerate() {
        if index > 0 {
            add("\"'\"")?;
        }
        add("'")?;
        add(segment)?;
        add("'")?;
    }
    add(" ")
}

/// Whether the word needs no quoting.
fn is_plain(word: &str) -> bool {
    let is_literal = |byte: u8| byte.is_ascii_alphanumeric() || b"-._:/,=+@".contains(&byte);
    !word.is_empty() && word.bytes().all(is_literal) && !word.starts_with("--")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::subsystem::{ArgumentKind, READ_ONLY, flag, optional, read_only, sole_action};
    use ApiLineError::{ControlCharacter, Escape, NotText, Query, TooLong};

    fn line(target: &str, body: &str) -> Result<std::string::String, ApiLineError> {
        let (path, query) = target.split_once('?').unzip();
        const ACTION: Action = sole_action(
            &[
                flag("--force"),
                flag("--all"),
                optional("N", ArgumentKind::Text).named("--n"),
            ],
            READ_ONLY,
            read_only(|_, _, _| Ok(())),
        );
        let query = query.map(|text| ApiQuery {
            text,
            action: Some(&ACTION),
        });
        build(path.unwrap_or(target), query, body.as_bytes()).map(|line| line.trim_end().into())
    }

    #[test]
    fn plain_words_stay_as_they_are() {
        assert_eq!(line("mem/status", ""), Ok("mem status".into()));
        assert_eq!(line("mem/status/", ""), Ok("mem status".into()));
        assert_eq!(
            line("net/ping/fe80::1", "3\n"),
            Ok("net ping fe80::1 3".into())
        );
        assert_eq!(line("a/10.0.0.0%2F8", ""), Ok("a 10.0.0.0/8".into()));
    }

    #[test]
    fn everything_else_is_quoted() {
        assert_eq!(line("echo/a%20b", ""), Ok("echo 'a b'".into()));
        assert_eq!(line("echo/%3Breboot", ""), Ok("echo ';reboot'".into()));
        assert_eq!(line("echo/a'b", ""), Ok("echo 'a'\"'\"'b'".into()));
        assert_eq!(
            line("echo//x", "--json\n|limit 1"),
            Ok("echo '' x '--json' '|limit 1'".into())
        );
        assert_eq!(line("", ""), Ok("''".into()));
    }

    #[test]
    fn a_query_adds_arguments_and_options() {
        for (target, body, expected) in [
            ("a?", "", "a"),
            (
                "a?arg=c+d&arg=%2B&arg=&arg=false",
                "b",
                "a b 'c d' + '' false",
            ),
            ("a?n=false&arg=b&n=X=1", "", "a b '--n' false '--n' X=1"),
            ("a?force=true&all=false", "", "a '--force'"),
            ("a?arg=b&arg=--&arg=c&n=1", "", "a b '--n' 1 '--' c"),
            ("a?n=|b", "", "a '--n' '|b'"),
        ] {
            assert_eq!(line(target, body), Ok(expected.into()));
        }
        assert_eq!(line("a?force", ""), Err(Query));
        assert_eq!(line("a?_=1", ""), Err(Query));
        assert_eq!(line("a?n=%0a", ""), Err(ControlCharacter));
    }

    #[test]
    fn invalid_or_overlong_text_is_rejected() {
        assert_eq!(line("echo/%4", ""), Err(Escape));
        assert_eq!(line("echo/%zz", ""), Err(Escape));
        assert_eq!(line("echo/%ff", ""), Err(NotText));
        for control in ["%00", "%03", "%0a", "%0d", "%1b", "%7f", "%c2%9b"] {
            assert_eq!(
                line(&std::format!("echo/{control}"), ""),
                Err(ControlCharacter)
            );
        }
        assert_eq!(line("echo", "a\rb"), Err(ControlCharacter));
        assert_eq!(line(&"a".repeat(LINE_MAX + 1), ""), Err(TooLong));
        assert_eq!(line("echo", &"'".repeat(LINE_MAX / 2)), Err(TooLong));
    }
}
