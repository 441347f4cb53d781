//! Docker's spellings of booleans, sizes, durations, commands and paths.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::str::FromStr;
use core::time::Duration;

pub(crate) type Parsed<T> = Result<T, &'static str>;

pub fn boolean(text: &str) -> Parsed<bool> {
    match &*text.to_ascii_lowercase() {
        "true" | "yes" | "y" | "on" => Ok(true),
        "false" | "no" | "n" | "off" => Ok(false),
        _ => Err("expected true or false"),
    }
}

pub(crate) fn number<T: FromStr>(text: &str) -> Parsed<T> {
    text.parse().or(Err("expected a number"))
}

/// As in YAML 1.1, a leading zero makes it octal.
pub(crate) fn file_mode(text: &str) -> Parsed<u32> {
    let radix = if text.starts_with('0') { 8 } else { 10 };
    u32::from_str_radix(text.trim_start_matches("0o"), radix)
        .or(Err("expected a mode, such as 0755"))
}

fn is_decimal(character: char) -> bool {
    character.is_ascii_digit() || character == '.'
}

fn split_decimal(text: &str) -> Option<(f64, &str)> {
    let rest = text.trim_start_matches(is_decimal);
    Some((text.strip_suffix(rest)?.parse().ok()?, rest))
}

pub fn size(text: &str) -> Parsed<u64> {
    rayos_init_protocol::binary_size(text).ok_or("expected a size, such as 512m")
}

/// Parses a duration such as `10s` or `1m30s`.
pub fn duration(mut text: &str) -> Parsed<Duration> {
    const INVALID: &str = "expected a duration, such as 1m30s";
    if text == "0" {
        return Ok(Duration::ZERO);
    }
    let mut nanos = 0.0;
    loop {
        let (count, rest) = split_decimal(text).ok_or(INVALID)?;
        let (unit, rest) = rest.split_at(rest.find(is_decimal).unwrap_or(rest.len()));
        let unit_nanos = match unit {
            "ns" => 1.0,
            "us" | "µs" => 1e3,
            "ms" => 1e6,
            "s" => 1e9,
            "m" => 60e9,
            "h" => 3600e9,
            _ => return Err(INVALID),
        };
        nanos += count * unit_nanos;
        if rest.is_empty() {
            return Ok(Duration::from_nanos((nanos + 0.5) as u64));
        }
        text = rest;
    }
}

/// Splits a command into words. Unlike in a shell, a backslash in double quotes escapes any character.
pub fn words(text: &str) -> Parsed<Vec<String>> {
    const INVALID: &str = "the command ends inside quotes or after a backslash";

    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut quote = None;
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        if quote.is_none() && character.is_ascii_whitespace() {
            words.extend(word.take());
            continue;
        }

        let word = word.get_or_insert_default();
        match (quote, character) {
            (None | Some('"'), '\\') => match characters.next().ok_or(INVALID)? {
                'n' => word.push('\n'),
                't' => word.push('\t'),
                other => word.push(other),
            },
            (None, '"' | '\'') => quote = Some(character),
            // Docker silently drops the rest of the command.
            (None, ';' | '&' | '|' | '<' | '>') => {
                return Err("no shell runs this command; write sh -c '...', or quote ; & | < >");
            }
            _ if quote == Some(character) => quote = None,
            _ => word.push(character),
        }
    }

    if quote.is_some() {
        return Err(INVALID);
    }
    words.extend(word);
    Ok(words)
}

/// Quotes a word for `words` and for a probe, if necessary.
pub fn quote_word(word: &str) -> String {
    if word.is_empty() || word.contains(|it: char| it.is_whitespace() || "\"',\\;&|<>".contains(it))
    {
        format!("'{}'", word.replace('\'', r#"'"'"'"#))
    } else {
        word.into()
    }
}

pub fn join_words(words: &[String]) -> String {
    Vec::from_iter(words.iter().map(|it| quote_word(it))).join(" ")
}

/// Resolves `path` against `directory`. In the result, `..` can only be at the start.
pub fn join_path(directory: &str, path: &str) -> String {
    let is_relative = !path.starts_with(['/', '~']) && !directory.is_empty();
    let whole = if is_relative {
        format!("{directory}/{path}")
    } else {
        path.into()
    };
    let mut parts = Vec::new();
    for part in whole.split('/') {
        match part {
            "" | "." => {}
            ".." if parts.last().is_some_and(|it| *it != "..") => {
                parts.pop();
            }
            _ => parts.push(part),
        }
    }
    let root = if whole.starts_with('/') { "/" } else { "" };
    format!("{root}{}", parts.join("/"))
}
