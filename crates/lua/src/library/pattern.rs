//! Lua patterns (manual, 5.4.1): a backtracking matcher that can pause.
//!
//! A step looks at one pattern item and one byte of the subject, or compares one back reference.
//! As in Lua, a malformed item is an error only when a match reaches it, and a zero byte ends the pattern.

use alloc::vec::Vec;
use core::ops::Range;

const CAPTURES_MAX: usize = 32;
/// Quantifiers with an untried alternative. Lua 5.2 has the same limit.
const CHOICES_MAX: usize = 200;
/// Bytes between `[` and `]`.
const SET_SIZE_MAX: usize = 4096;

const TOO_COMPLEX: &str = "pattern too complex";
const BAD_CAPTURE: &str = "invalid capture index";

type Result<T> = core::result::Result<T, &'static str>;

#[derive(Clone)]
pub(super) enum Capture {
    Text(Range<usize>),
    Position(usize),
}

pub(super) enum Search {
    Found(Range<usize>),
    NotFound,
    Paused,
}

#[derive(Clone, Copy, Default)]
struct Cursor {
    /// Offset in the pattern.
    item: usize,
    /// Offset in the subject.
    at: usize,
    /// Repetitions of the current item, or the nesting within `%b`.
    count: usize,
    /// A bit for each capture whose `)` is still ahead.
    open: u32,
}

/// Where to go on after a mismatch.
struct Choice {
    cursor: Cursor,
    capture_count: usize,
    /// How many more bytes a greedy quantifier can give back.
    spare: usize,
}

#[derive(Default)]
pub(super) struct Matcher {
    /// Whether the pattern starts with a `^` that is an anchor.
    pub anchored: bool,
    start: usize,
    cursor: Cursor,
    captures: Vec<Capture>,
    choices: Vec<Choice>,
    steps: usize,
}

impl Matcher {
    pub(super) fn new(anchored: bool) -> Self {
        Self {
            anchored,
            ..Self::default()
        }
    }

    pub(super) fn restart(&mut self, start: usize) {
        self.start = start;
        self.cursor = Cursor {
            item: self.anchored.into(),
            at: start,
            count: 0,
            open: 0,
        };
        self.captures.clear();
        self.choices.clear();
    }

    /// Searches for about `steps_max` steps, and says how many it took.
    pub(super) fn search(
        &mut self,
        subject: &[u8],
        pattern: &[u8],
        steps_max: usize,
    ) -> (Result<Search>, usize) {
        self.steps = 0;
        let result = loop {
            self.steps += 1;
            if self.start > subject.len() {
                break Ok(Search::NotFound);
            } else if matches!(pattern.get(self.cursor.item), None | Some(0)) {
                break Ok(Search::Found(self.start..self.cursor.at));
            } else if self.steps > steps_max {
                break Ok(Search::Paused);
            }
            match self.step(subject, pattern) {
                Ok(true) => {}
                Ok(false) => self.backtrack(),
                Err(error) => break Err(error),
            }
        };
        (result, self.steps)
    }

    pub(super) fn capture_count(&self) -> usize {
        self.captures.len()
    }

    /// A capture of the match. If the pattern has none, the whole match is the first.
    pub(super) fn capture(&self, index: usize) -> Result<Capture> {
        match self.captures.get(index) {
            Some(_) if self.cursor.open >> index & 1 == 1 => Err("unfinished capture"),
            Some(capture) => Ok(capture.clone()),
            None if index == 0 => Ok(Capture::Text(self.start..self.cursor.at)),
            None => Err(BAD_CAPTURE),
        }
    }

    fn backtrack(&mut self) {
        let Some(choice) = self.choices.last_mut() else {
            return self.restart(if self.anchored {
                usize::MAX
            } else {
                self.start + 1
            });
        };
        self.cursor = choice.cursor;
        self.captures.truncate(choice.capture_count);
        if choice.spare == 0 {
            self.choices.pop();
        } else {
            choice.spare -= 1;
            choice.cursor.at -= 1;
        }
    }

    /// Returns false on a mismatch.
    fn step(&mut self, subject: &[u8], pattern: &[u8]) -> Result<bool> {
        let Cursor {
            item,
            at,
            count,
            open,
        } = self.cursor;
        let byte = subject.get(at).copied();

        match pattern[item..] {
            [b'(', ..] if self.captures.len() == CAPTURES_MAX => return Err("too many captures"),
            [b'(', b')', ..] => {
                self.captures.push(Capture::Position(at));
                self.advance(2, 0);
            }
            [b'(', ..] => {
                self.cursor.open |= 1 << self.captures.len();
                self.captures.push(Capture::Text(at..at));
                self.advance(1, 0);
            }
            [b')', ..] => {
                let index = open.checked_ilog2().ok_or("invalid pattern capture")?;
                if let Capture::Text(range) = &mut self.captures[index as usize] {
                    range.end = at;
                }
                self.cursor.open ^= 1 << index;
                self.advance(1, 0);
            }
            [b'$'] | [b'$', 0, ..] => {
                self.advance(1, 0);
                return Ok(byte.is_none());
            }
            [b'%', b'b', left @ 1..=255, right @ 1..=255, ..] => {
                self.cursor.count = match byte {
                    Some(byte) if byte == right && count > 0 => count - 1,
                    Some(byte) if byte == left => count + 1,
                    Some(_) if count > 0 => count,
                    _ => return Ok(false),
                };
                self.advance(if self.cursor.count == 0 { 4 } else { 0 }, 1);
            }
            [b'%', b'b', ..] => return Err("unbalanced pattern"),
            [b'%', b'f', b'[', ..] => {
                let set = self.class(&pattern[item + 2..])?;
                let previous = subject[..at].last().map_or(0, |byte| *byte);
                self.advance(2 + set.len(), 0);
                return Ok(!in_class(set, previous) && in_class(set, byte.unwrap_or(0)));
            }
            [b'%', b'f', ..] => return Err("missing '[' after '%f' in pattern"),
            [b'%', digit @ b'0'..=b'9', ..] => return self.back_reference(subject, digit),
            _ => return self.repeat(&pattern[item..], byte),
        }
        Ok(true)
    }

    fn back_reference(&mut self, subject: &[u8], digit: u8) -> Result<bool> {
        let index = usize::from(digit.wrapping_sub(b'1'));
        let closed = self
            .captures
            .get(index)
            .filter(|_| self.cursor.open >> index & 1 == 0);
        let Capture::Text(range) = closed.ok_or(BAD_CAPTURE)? else {
            return Ok(false);
        };
        let text = &subject[range.clone()];
        let rest = &subject[self.cursor.at..];
        self.steps += text.len() / 16;
        self.advance(2, text.len());
        Ok(rest.starts_with(text))
    }

    /// A step of a character class with its quantifier, if any.
    fn repeat(&mut self, pattern: &[u8], byte: Option<u8>) -> Result<bool> {
        let Cursor {
            item, at, count, ..
        } = self.cursor;
        let class = self.class(pattern)?;
        let matches = byte.is_some_and(|byte| in_class(class, byte));
        let next = item + class.len() + 1;

        match (pattern.get(class.len()), matches) {
            (Some(b'*' | b'+'), true) => {
                self.cursor.count += 1;
                self.cursor.at += 1;
                return Ok(true);
            }
            (Some(b'+'), false) if count == 0 => return Ok(false),
            (Some(&quantifier @ (b'*' | b'+')), false) => {
                self.cursor.count = 0;
                if let Some(spare) = count.checked_sub(1 + usize::from(quantifier == b'+')) {
                    self.push_choice(next, at - 1, spare)?;
                }
            }
            (Some(b'?'), true) => {
                self.push_choice(next, at, 0)?;
                self.cursor.at += 1;
            }
            (Some(b'-'), true) => self.push_choice(item, at + 1, 0)?,
            (Some(b'?' | b'-'), false) => {}
            _ => {
                self.advance(class.len(), 1);
                return Ok(matches);
            }
        }
        self.cursor.item = next;
        Ok(true)
    }

    fn advance(&mut self, in_pattern: usize, in_subject: usize) {
        self.cursor.item += in_pattern;
        self.cursor.at += in_subject;
    }

    fn push_choice(&mut self, item: usize, at: usize, spare: usize) -> Result<()> {
        if self.choices.len() == CHOICES_MAX {
            return Err(TOO_COMPLEX);
        }
        let cursor = Cursor {
            item,
            at,
            ..self.cursor
        };
        self.choices.push(Choice {
            cursor,
            capture_count: self.captures.len(),
            spare,
        });
        Ok(())
    }

    /// The character class with which `pattern` starts.
    fn class<'a>(&mut self, pattern: &'a [u8]) -> Result<&'a [u8]> {
        let first = match pattern {
            [b'%'] | [b'%', 0, ..] => return Err("malformed pattern (ends with '%')"),
            [b'%', ..] => return Ok(&pattern[..2]),
            [b'[', b'^', ..] => 2,
            [b'[', ..] => 1,
            _ => return Ok(&pattern[..1]),
        };
        let mut end = first;
        while end < SET_SIZE_MAX {
            self.steps += 1;
            end += match pattern[end..] {
                [] | [0, ..] => return Err("malformed pattern (missing ']')"),
                [b']', ..] if end > first => return Ok(&pattern[..=end]),
                [b'%', 1..=255, ..] => 2,
                _ => 1,
            };
        }
        Err(TOO_COMPLEX)
    }
}

fn in_class(class: &[u8], byte: u8) -> bool {
    match class {
        [b'%', name] => in_named_class(*name, byte),
        [b'[', b'^', set @ .., _] => !in_set(set, byte),
        [b'[', set @ .., _] => in_set(set, byte),
        _ => class[0] == b'.' || class[0] == byte,
    }
}

fn in_set(mut set: &[u8], byte: u8) -> bool {
    let mut found = false;
    while !found {
        (found, set) = match set {
            [] => break,
            [b'%', name, rest @ ..] => (in_named_class(*name, byte), rest),
            [low, b'-', high, rest @ ..] => ((*low..=*high).contains(&byte), rest),
            [member, rest @ ..] => (*member == byte, rest),
        };
    }
    found
}

fn in_named_class(name: u8, byte: u8) -> bool {
    let member = match name.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | b'\t'..=b'\r'),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return name == byte,
    };
    member == name.is_ascii_lowercase()
}
