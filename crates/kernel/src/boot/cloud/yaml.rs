//! Reads the scalars of YAML or JSON with their paths, such as `peers/0`.
//!
//! Unsupported syntax (anchors, tags, multi-line strings) is skipped, because most of a cloud-config is meant for other
//! software.
//!
//! Limits: scalars with a path longer than `PATH_BYTES_MAX`, or after the first `SCALARS_MAX`, are skipped.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

const PATH_BYTES_MAX: usize = 128;
const SCALARS_MAX: usize = 2048;
const DEPTH_MAX: usize = 16;

pub type Scalars<'a> = Vec<(String, &'a str)>;

/// A key or a list item that is open.
struct Level {
    /// Twice the column, plus one for a list item: a list may be in the same column as its key.
    rank: usize,
    path: String,
    items: usize,
}

pub fn scalars(text: &str) -> Scalars<'_> {
    let (mut found, mut open, mut rest) = (Scalars::new(), Vec::<Level>::new(), text);
    while !rest.is_empty() {
        let (line, tail) = rest.split_once('\n').unwrap_or((rest, ""));
        let mut value = line.trim_start_matches(' ');
        if !value.starts_with('#') && !value.trim_end().is_empty() {
            while let Some(item) = value.strip_prefix('-').filter(|it| is_break(it)) {
                enter(&mut open, 2 * (line.len() - value.len()) + 1, None);
                value = item.trim_start();
            }
            if let Some((key, after)) = split_key(value) {
                enter(&mut open, 2 * (line.len() - value.len()), Some(key));
                value = after.trim_start();
            } else if open.last().is_some_and(|it| it.rank % 2 == 0)
                && !value.starts_with(['[', '{'])
            {
                value = "";
            }
            let path = open.last().map_or("", |it| &it.path);
            if value.starts_with(['[', '{']) {
                rest = &rest[line.len() - value.len()..];
                flow(&mut rest, path, 0, &mut found);
                rest = rest.split_once('\n').map_or("", |(_, next)| next);
                continue;
            }
            add(&mut found, path, scalar(&mut value, &[]));
        }
        rest = tail;
    }
    found
}

fn is_break(rest: &str) -> bool {
    rest.chars().next().is_none_or(char::is_whitespace)
}

fn split_key(line: &str) -> Option<(&str, &str)> {
    let mut rest = line;
    let key = (!line.starts_with(['[', '{'])).then(|| scalar(&mut rest, &[]))?;
    Some((key, rest.trim_start().strip_prefix(':')?))
}

fn enter(open: &mut Vec<Level>, rank: usize, key: Option<&str>) {
    open.truncate(open.partition_point(|it| it.rank < rank).min(DEPTH_MAX));
    let path = match (open.last_mut(), key) {
        (Some(parent), Some(key)) => join(&parent.path, key),
        (Some(parent), None) => {
            parent.items += 1;
            join(&parent.path, &(parent.items - 1).to_string())
        }
        (None, key) => join("", key.unwrap_or("-")),
    };
    open.push(Level {
        rank,
        path,
        items: 0,
    });
}

fn join(path: &str, key: &str) -> String {
    match path {
        _ if path.len() + key.len() >= PATH_BYTES_MAX => "?".into(),
        "" => key.into(),
        _ => format!("{path}/{key}"),
    }
}

fn add<'a>(found: &mut Scalars<'a>, path: &str, value: &'a str) {
    if !value.is_empty() && found.len() < SCALARS_MAX {
        found.push((path.into(), value));
    }
}

/// Takes a scalar, without its quotes. A plain one ends at a comment, at the colon of a key, or at one of `ends`.
fn scalar<'a>(rest: &mut &'a str, ends: &[char]) -> &'a str {
    let text = *rest;
    if let Some(quote) = text.chars().next().filter(|it| matches!(it, '"' | '\'')) {
        let inner = &text[1..];
        let is_end = |at: &usize| quote == '\'' || !inner[..*at].ends_with('\\');
        let end = inner.match_indices(quote).map(|(at, _)| at).find(is_end);
        *rest = end.map_or("", |at| &inner[at + 1..]);
        return &inner[..end.unwrap_or(inner.len())];
    }
    let is_end = |(at, letter): &(usize, char)| match letter {
        ':' => is_break(&text[at + 1..]),
        '#' => *at == 0 || text[..*at].ends_with([' ', '\t']),
        _ => ends.contains(letter),
    };
    let (value, tail) = text.split_at(
        text.char_indices()
            .find(is_end)
            .map_or(text.len(), |it| it.0),
    );
    *rest = tail;
    value.trim_end()
}

/// Takes a list or a map in brackets, over any number of lines.
fn flow<'a>(rest: &mut &'a str, path: &str, depth: usize, found: &mut Scalars<'a>) {
    *rest = &rest[1..];
    let (mut index, mut key) = (0, None::<&str>);
    loop {
        *rest = rest.trim_start();
        let item_path = || join(path, &key.map_or(index.to_string(), str::to_string));
        match rest.chars().next() {
            None => return,
            Some(']' | '}') => return *rest = &rest[1..],
            Some('#') => *rest = rest.split_once('\n').map_or("", |(_, next)| next),
            Some(',') => (*rest, index, key) = (&rest[1..], index + 1, None),
            Some('[' | '{') if depth < DEPTH_MAX => flow(rest, &item_path(), depth + 1, found),
            Some('[' | '{') => *rest = "",
            Some(_) => {
                let value = scalar(rest, &[',', ']', '}', '\n']);
                match rest.trim_start().strip_prefix(':') {
                    Some(tail) => (*rest, key) = (tail, Some(value)),
                    None => add(found, &item_path(), value),
                }
            }
        }
    }
}
