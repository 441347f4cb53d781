//! A scanner for JSON and a subset of YAML.
//!
//! It reports each key and scalar with its path. Anchors, tags, escapes and multi-line strings are not interpreted.

use alloc::vec::Vec;

const DEPTH_MAX: usize = 32;
const TOO_DEEP: YamlEvent<'_> = YamlEvent::Invalid("nested too deeply");

/// One step of the path from the root of a document to a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum YamlSegment<'a> {
    Key(&'a str),
    Index(usize),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum YamlEvent<'a> {
    /// A key of a mapping. It is the last segment of the path.
    Key,
    /// A value that is not empty, without its quotes.
    Scalar(&'a str),
    /// Invalid or unsupported syntax. The scan continues unless the visitor fails.
    Invalid(&'static str),
}

/// Passes every event and its path to `visit`. If that fails, returns the line number and the error.
pub fn scan<'a, E>(
    text: &'a str,
    visit: impl FnMut(&[YamlSegment<'a>], YamlEvent<'a>) -> Result<(), E>,
) -> Result<(), (usize, E)> {
    let mut scanner = Scanner {
        rest: text.trim_start_matches('\u{feff}'),
        path: Vec::new(),
        ranks: Vec::new(),
        visit,
    };
    while !scanner.rest.is_empty() {
        let before = &text[..text.len() - scanner.rest.len()];
        scanner
            .line()
            .map_err(|error| (before.split('\n').count(), error))?;
        scanner.skip_line();
    }
    Ok(())
}

struct Scanner<'a, V> {
    rest: &'a str,
    path: Vec<YamlSegment<'a>>,
    /// The nesting rank of each block-style segment. The rank is twice the segment's column. A list item ranks one
    /// higher, because it may start in the same column as its parent key.
    ranks: Vec<usize>,
    visit: V,
}

impl<'a, E, V: FnMut(&[YamlSegment<'a>], YamlEvent<'a>) -> Result<(), E>> Scanner<'a, V> {
    fn line(&mut self) -> Result<(), E> {
        let line = self.rest.split_once('\n').map_or(self.rest, |it| it.0);
        let column = |rest: &str| line.len() - rest.len();
        let mut value = line.trim_start_matches(' ');
        if is_blank(value.strip_prefix("---").unwrap_or(value)) {
            return Ok(());
        }
        if value.starts_with('\t') {
            return self.emit(YamlEvent::Invalid("indent with spaces, not with tabs"));
        }
        while let Some(item) = value.strip_prefix('-').filter(|it| is_break(it)) {
            self.enter(2 * column(value) + 1, None)?;
            value = item.trim_start();
        }
        let is_item = matches!(self.path.last(), Some(YamlSegment::Index(_)));
        if let Some((key, after)) = split_key(value) {
            self.enter(2 * column(value), Some(key))?;
            self.emit(YamlEvent::Key)?;
            value = after.trim_start();
        } else if !value.starts_with(['[', '{'])
            && (!is_item || self.ranks.last() > Some(&(2 * column(value))))
        {
            return self.emit(YamlEvent::Invalid(
                "a colon is missing, or the space after it",
            ));
        }
        if value.starts_with(['[', '{']) {
            self.rest = &self.rest[column(value)..];
            self.flow()?;
            value = self.rest.lines().next().unwrap_or_default();
        } else {
            self.emit(YamlEvent::Scalar(scalar(&mut value, &[])))?;
        }
        if is_blank(value) {
            Ok(())
        } else {
            self.emit(YamlEvent::Invalid("put the whole value in quotes"))
        }
    }

    /// Begins a key or list item in block style, and closes all open keys and items that are not its ancestors.
    fn enter(&mut self, rank: usize, key: Option<&'a str>) -> Result<(), E> {
        let depth = self.ranks.partition_point(|it| *it < rank).min(DEPTH_MAX);
        let segment = match (key, self.path.get(depth)) {
            (Some(key), _) => YamlSegment::Key(key),
            (None, Some(YamlSegment::Index(previous))) => YamlSegment::Index(previous + 1),
            (None, _) => YamlSegment::Index(0),
        };
        self.ranks.splice(depth.., [rank]);
        self.path.splice(depth.., [segment]);
        match depth {
            DEPTH_MAX => self.emit(TOO_DEEP),
            _ => Ok(()),
        }
    }

    /// Scans a list or a map in brackets, over any number of lines.
    fn flow(&mut self) -> Result<(), E> {
        let depth = self.path.len();
        let mut index = 0;
        if depth >= DEPTH_MAX {
            self.rest = "";
            return self.emit(TOO_DEEP);
        }
        self.rest = &self.rest[1..];
        self.path.push(YamlSegment::Index(index));
        loop {
            self.rest = self.rest.trim_start();
            match self.rest.chars().next() {
                None => return self.emit(YamlEvent::Invalid("a closing bracket is missing")),
                Some(']' | '}') => break,
                Some('#') => self.skip_line(),
                Some(',') => {
                    index += 1;
                    self.path[depth] = YamlSegment::Index(index);
                    self.rest = &self.rest[1..];
                }
                Some('[' | '{') => self.flow()?,
                Some(_) => {
                    let value = scalar(&mut self.rest, &[',', ']', '}', '\n']);
                    if let Some(tail) = self.rest.trim_start().strip_prefix(':') {
                        self.rest = tail;
                        self.path[depth] = YamlSegment::Key(value);
                        self.emit(YamlEvent::Key)?;
                    } else {
                        self.emit(YamlEvent::Scalar(value))?;
                    }
                }
            }
        }
        self.rest = &self.rest[1..];
        self.path.pop();
        Ok(())
    }

    fn skip_line(&mut self) {
        self.rest = self.rest.split_once('\n').map_or("", |it| it.1);
    }

    fn emit(&mut self, event: YamlEvent<'a>) -> Result<(), E> {
        match event {
            YamlEvent::Scalar("") => Ok(()),
            _ => (self.visit)(&self.path, event),
        }
    }
}

/// Whether the rest of a line is empty or a comment.
fn is_blank(rest: &str) -> bool {
    matches!(rest.trim_start().chars().next(), None | Some('#'))
}

fn is_break(rest: &str) -> bool {
    rest.chars().next().is_none_or(char::is_whitespace)
}

fn split_key(line: &str) -> Option<(&str, &str)> {
    let mut rest = line;
    let key = (!line.starts_with(['[', '{'])).then(|| scalar(&mut rest, &[]))?;
    Some((key, rest.trim_start().strip_prefix(':')?))
}

/// Takes a scalar and strips its quotes. An unquoted scalar ends at a comment, at the colon after a key, or at any
/// character in `ends`.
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
