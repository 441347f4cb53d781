//! Environment files: `.env` and those of `env_file`.

use crate::interpolate::{Interpolator, Variables};
use alloc::format;
use alloc::string::String;

/// Adds the file's variables. In a raw file, quotes and dollar signs have no meaning.
pub(crate) fn parse(
    text: &str,
    is_raw: bool,
    interpolator: &mut Interpolator,
    variables: &mut Variables,
) -> Result<(), String> {
    let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n");
    let mut rest = text.trim_start();
    while !rest.is_empty() {
        let tail = parse_statement(rest, is_raw, interpolator, variables).map_err(|why| {
            let line = text[..text.len() - rest.len()].split('\n').count();
            format!("line {line}: {why}")
        })?;
        rest = tail.trim_start();
    }
    Ok(())
}

/// Returns the text after the statement.
fn parse_statement<'a>(
    text: &'a str,
    is_raw: bool,
    interpolator: &mut Interpolator,
    variables: &mut Variables,
) -> Result<&'a str, String> {
    if text.starts_with('#') {
        return Ok(split_line(text).1);
    }
    let text = text.trim_prefix("export ");
    let (name, rest) = text.split_at(text.find(['=', ':', '\n']).unwrap_or(text.len()));
    let name = name.trim();
    let is_allowed = |it: char| it.is_alphanumeric() || "_.-[]".contains(it);
    if name.is_empty() || !name.chars().all(is_allowed) {
        return Err("expected NAME=VALUE".into());
    }
    interpolator.charge(name.len())?;
    let Some(rest) = rest.strip_prefix(['=', ':']) else {
        if let Some(value) = interpolator.lookup(name, variables)? {
            variables.insert(name.into(), value);
        }
        return Ok(rest);
    };
    let (template, rest) = split_value(rest, is_raw).ok_or("the closing quote is missing")?;
    let value = interpolator.expand(&template, variables)?;
    variables.insert(name.into(), value);
    Ok(rest)
}

fn split_line(text: &str) -> (&str, &str) {
    text.split_once('\n').unwrap_or((text, ""))
}

/// Returns the value, in which literal dollar signs are doubled, and the text after it.
fn split_value(text: &str, is_raw: bool) -> Option<(String, &str)> {
    if is_raw {
        let (line, rest) = split_line(text);
        return Some((line.replace('$', "$$"), rest));
    }

    let text = text.trim_start_matches([' ', '\t']);
    let mut characters = text.chars();
    let Some(quote @ ('"' | '\'')) = characters.next() else {
        let (line, rest) = split_line(text);
        let value = line.split(" #").next()?;
        return Some((value.trim_end().into(), rest));
    };

    let mut value = String::new();
    loop {
        match characters.next()? {
            '\\' => match (quote, characters.next()?) {
                ('"', 'n') => value.push('\n'),
                ('"', 'r') => value.push('\r'),
                ('"', 't') => value.push('\t'),
                ('"', '\\') => value.push('\\'),
                ('"', '$') => value += "$$",
                (_, escaped) if escaped == quote => value.push(quote),
                (_, other) => value.extend(['\\', other]),
            },
            end if end == quote => break,
            other => value.push(other),
        }
    }

    if quote == '\'' {
        value = value.replace('$', "$$");
    }
    Some((value, characters.as_str()))
}
