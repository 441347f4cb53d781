//! The glob patterns of `KEYS`, `SCAN` and `PSUBSCRIBE`.
//!
//! Patterns support `*`, `?`, `[a-z]` and `[^a]`. A backslash escapes the next character.

use crate::entry::{VISIT_WORK, WorkBudget};
use crate::error::RedisError;
use alloc::vec::Vec;

/// Maximum length of a pattern or a channel name; longer ones would let a client keep a node busy.
pub(crate) const PATTERN_BYTES_MAX: usize = 256;

pub const fn check_length(pattern: &[u8]) -> Result<(), RedisError> {
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err(RedisError::Other(
            "ERR patterns and names of channels have at most 256 bytes",
        ));
    }
    Ok(())
}

/// The work units charged for each pattern byte that is compared.
const STEP_WORK: usize = 4;

/// Whether `text` matches `pattern`. Each step is charged to `budget`, and the number of steps is at most the product
/// of the two lengths.
pub fn is_match(
    mut pattern: &[u8],
    mut text: &[u8],
    budget: &WorkBudget,
) -> Result<bool, RedisError> {
    // Backtracking point: the pattern after the last star, and the text last tried against it.
    let mut retry = None;
    loop {
        budget.charge(STEP_WORK)?;
        if let Some(tail) = pattern.strip_prefix(b"*") {
            if tail.is_empty() {
                return Ok(true);
            }
            pattern = tail;
            retry = Some((tail, text));
            continue;
        }

        let Some((&byte, rest)) = text.split_first() else {
            return Ok(pattern.is_empty());
        };
        if let Some(tail) = match_one(pattern, byte, budget) {
            pattern = tail;
            text = rest;
            continue;
        }

        let Some((tail, [_, later @ ..])) = retry else {
            return Ok(false);
        };
        pattern = tail;
        text = later;
        retry = Some((tail, later));
    }
}

/// Matches `byte` against the pattern's first element, and returns the rest of the pattern.
fn match_one<'a>(pattern: &'a [u8], byte: u8, budget: &WorkBudget) -> Option<&'a [u8]> {
    let (is_match, tail) = match pattern {
        [b'?', tail @ ..] => (true, tail),
        [b'[', class @ ..] => {
            let (is_match, tail) = match_class(class, byte);
            budget.record(STEP_WORK * (class.len() - tail.len()));
            (is_match, tail)
        }
        [b'\\', literal, tail @ ..] | [literal, tail @ ..] => (*literal == byte, tail),
        [] => return None,
    };
    is_match.then_some(tail)
}

/// Returns the names that match.
pub(crate) fn filter<'a>(
    pattern: &[u8],
    names: impl Iterator<Item = &'a [u8]>,
    budget: &WorkBudget,
) -> Result<Vec<&'a [u8]>, RedisError> {
    check_length(pattern)?;
    let mut matching = Vec::new();
    for name in names {
        budget.charge(VISIT_WORK)?;
        matching.extend(is_match(pattern, name, budget)?.then_some(name));
    }
    Ok(matching)
}

/// Matches `byte` against a character class. As in Redis, an unclosed class runs to the end of the pattern.
fn match_class(class: &[u8], byte: u8) -> (bool, &[u8]) {
    let (is_negated, mut rest) = match class {
        [b'^', rest @ ..] => (true, rest),
        rest => (false, rest),
    };
    let mut is_in = false;
    loop {
        let (low, high);
        (low, high, rest) = match rest {
            [b'\\', literal, rest @ ..] => (*literal, *literal, rest),
            [b']', rest @ ..] => return (is_in != is_negated, rest),
            [from, b'-', to, rest @ ..] => (*from.min(to), *from.max(to), rest),
            [literal, rest @ ..] => (*literal, *literal, rest),
            [] => return (is_in != is_negated, rest),
        };
        is_in |= (low..=high).contains(&byte);
    }
}
