//! "Did you mean" suggestions: the known word closest to a mistyped one.

use crate::fixed::Vec;

/// The maximum length of a word that can be corrected. Longer words never match.
const WORD_CHARS_MAX: usize = 32;

type Row = [u8; WORD_CHARS_MAX + 1];

/// Returns the candidate with the smallest edit distance from `word`, if it is close enough.
///
/// Ties go to the first candidate. ASCII case is ignored.
pub fn closest_match<'a>(
    word: &str,
    candidates: impl IntoIterator<Item = &'a str>,
) -> Option<&'a str> {
    let word = letters(word)?;
    let allowed = allowed_edits(word.len());
    let mut best = None;
    let mut best_edits = allowed + 1;
    for candidate in candidates {
        let Some(letters) = letters(candidate) else {
            continue;
        };
        let edits = distance(&word, &letters);
        // A candidate that has nothing in common with the input is not a correction.
        if edits < best_edits && edits < word.len().max(letters.len()) {
            best_edits = edits;
            best = Some(candidate);
        }
    }
    best
}

/// Whether `word` is within one edit of `known`.
pub(crate) fn is_near(word: &str, known: &str) -> bool {
    word.len().abs_diff(known.len()) <= 1
        && letters(word)
            .zip(letters(known))
            .is_some_and(|(word, known)| distance(&word, &known) <= 1)
}

/// Returns the maximum edit distance for a word. It is lower for short words, which easily turn into other words.
const fn allowed_edits(length: usize) -> usize {
    match length {
        0..=4 => 1,
        5..=6 => 2,
        _ => 3,
    }
}

fn letters(word: &str) -> Option<Vec<char, WORD_CHARS_MAX>> {
    let mut letters = Vec::new();
    for letter in word.chars() {
        letters.push(letter.to_ascii_lowercase()).ok()?;
    }
    Some(letters)
}

/// The number of insertions, deletions, substitutions and transpositions between two words (restricted
/// Damerau-Levenshtein: no character is edited twice).
fn distance(from: &[char], to: &[char]) -> usize {
    let mut before_last: Row = [0; WORD_CHARS_MAX + 1];
    let mut last: Row = core::array::from_fn(|index| index as u8);
    for (i, letter) in from.iter().enumerate() {
        let mut row: Row = [0; WORD_CHARS_MAX + 1];
        row[0] = i as u8 + 1;
        for (j, other) in to.iter().enumerate() {
            let changed = last[j] + u8::from(letter != other);
            let mut edits = changed.min(last[j + 1] + 1).min(row[j] + 1);
            let is_swap = i > 0 && j > 0 && *letter == to[j - 1] && from[i - 1] == *other;
            if is_swap {
                edits = edits.min(before_last[j - 1] + 1);
            }
            row[j + 1] = edits;
        }
        before_last = last;
        last = row;
    }
    usize::from(last[to.len()])
}

#[cfg(test)]
mod tests {
    use super::*;

    const COMMANDS: [&str; 9] = [
        "help", "status", "version", "uptime", "cpu", "mem", "threads", "reboot", "log",
    ];

    #[test]
    fn typos_suggest_the_intended_command() {
        let cases = [
            ("staus", Some("status")),
            ("stauts", Some("status")),
            ("STATUS", Some("status")),
            ("hlep", Some("help")),
            ("cpus", Some("cpu")),
            ("pcu", Some("cpu")),
            ("rebot", Some("reboot")),
            ("thread", Some("threads")),
            ("xyzzy", None),
            ("lug", Some("log")),
            ("foo", None),
            ("", None),
            ("q", None),
            ("a_word_that_is_far_longer_than_any_command", None),
        ];
        for (word, expected) in cases {
            assert_eq!(closest_match(word, COMMANDS), expected, "{word}");
        }
    }

    #[test]
    fn distance_matches_textbook_examples() {
        let letters = |word: &str| word.chars().collect::<std::vec::Vec<_>>();
        for (from, to, edits) in [
            ("kitten", "sitting", 3),
            ("ab", "ba", 1),
            ("ca", "abc", 3),
            ("", "abc", 3),
            ("abc", "", 3),
            ("same", "same", 0),
        ] {
            assert_eq!(distance(&letters(from), &letters(to)), edits, "{from} {to}");
        }
    }
}
