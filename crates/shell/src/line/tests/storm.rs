//! Fuzz tests: a valid line still works after megabytes of random input.

use super::{PROMPT, Rig};
use crate::line::EditorEvent;
use crate::parse::{ParsedLine, TokenBuffer};
use rayos_base::prng::Prng;
use rayos_base::seeds::short_or_long;
use rayos_base::time::Duration;
use std::boxed::Box;
use std::string::String;
use std::vec::Vec;

/// The number of bytes that each of the six generators produces. Short test runs use a fifth as many.
const STORM_BYTES: usize = 1_750_000;
/// The number of input bytes between comparisons of the terminal with the editor.
const CHECK_INTERVAL: u64 = 5;

const LINES: &[&str] = &[
    "help",
    "status; mem status | where used > 10 | sort used desc | limit 3",
    "watch 0.5 cpu --json",
    "echo 'one two' \"three \\\" four\" five\\ six",
    "log | match \"disk 1\" | json",
    "threads | where name != idle|sort core",
    " ; ;; debug panic",
    "echo 日本語 e\u{301}té 😀 \u{200b}\u{200d}",
];
const COLUMNS: &[Option<u16>] = &[None, Some(12), Some(13), Some(40), Some(24), Some(100)];
const WIDE: &[char] = &[
    '日', 'é', '😀', '\u{301}', '\u{200d}', '\u{fe0f}', 'ᄀ', 'ᅡ', '\u{ad}',
];

/// Appends the next few bytes of input.
type Generator = fn(&mut Prng, &mut Vec<u8>);

fn pick<'a, T>(prng: &mut Prng, from: &'a [T]) -> &'a T {
    &from[prng.below(from.len() as u64) as usize]
}

fn random_bytes(prng: &mut Prng, out: &mut Vec<u8>) {
    let mut bytes = [0; 64];
    prng.fill(&mut bytes);
    out.extend_from_slice(&bytes);
}

fn mutated_lines(prng: &mut Prng, out: &mut Vec<u8>) {
    let mut line = pick(prng, LINES).as_bytes().to_vec();
    for _ in 0..prng.below(4) {
        let at = prng.below(line.len() as u64) as usize;
        match prng.below(4) {
            0 => line[at] = prng.next_u64() as u8,
            1 => drop(line.drain(at..)),
            2 => line.insert(at, *pick(prng, b"|;'\"\\ \t-=<>!")),
            _ => line.extend_from_slice(pick(prng, LINES).as_bytes()),
        }
        if line.is_empty() {
            return;
        }
    }
    out.extend_from_slice(&line);
    out.extend_from_slice(pick(prng, &["\r", "\n", "\r\n", "", "\t\t"]).as_bytes());
}

fn random_escapes(prng: &mut Prng, out: &mut Vec<u8>) {
    let length = if prng.one_in(500) {
        3000
    } else {
        prng.below(12)
    };
    out.push(0x1b);
    for _ in 0..length {
        out.push(*pick(
            prng,
            b"\x1b[[[OO]P_^X;;;0123456789?~ABCDHFMRabcdfm\\\x07\x9b\xc3 x",
        ));
    }
}

fn torn_utf8(prng: &mut Prng, out: &mut Vec<u8>) {
    let code = prng.below(0x11_0000) as u32;
    let character = match prng.below(3) {
        0 => *pick(prng, WIDE),
        1 => char::from_u32(code % 0x3000).unwrap_or('x'),
        _ => char::from_u32(code).unwrap_or('x'),
    };
    let mut bytes = [0; 4];
    let bytes = character.encode_utf8(&mut bytes).as_bytes();
    let torn = prng.below(bytes.len() as u64 + 3) as usize;
    out.extend_from_slice(&bytes[..torn.min(bytes.len())]);
    if prng.one_in(40) {
        out.push(*pick(prng, b"\r\x7f\x01\x0b"));
    }
}

/// Generates a paste of up to a third of a megabyte. Half of the pastes are bracketed, and some are never terminated.
fn pastes(prng: &mut Prng, out: &mut Vec<u8>) {
    let is_marked = prng.one_in(2);
    let has_lines = prng.one_in(2);
    if is_marked {
        out.extend_from_slice(b"\x1b[200~");
    }
    for _ in 0..1 << prng.below(14) {
        out.extend_from_slice(pick(prng, LINES).as_bytes());
        if has_lines {
            out.push(b'\n');
        }
    }
    if is_marked && prng.one_in(2) {
        out.extend_from_slice(b"\x1b[201~");
    }
}

fn editing_keys(prng: &mut Prng, out: &mut Vec<u8>) {
    const KEYS: &[&str] = &[
        "\x01",
        "\x02",
        "\x05",
        "\x06",
        "\x07",
        "\x08",
        "\x0b",
        "\x0c",
        "\x0e",
        "\x10",
        "\x12",
        "\x14",
        "\x15",
        "\x17",
        "\x19",
        "\x7f",
        "\x04",
        "\t",
        "\t\t",
        "\r",
        "\x1bb",
        "\x1bf",
        "\x1bd",
        "\x1b\x7f",
        "\x1b[A",
        "\x1b[B",
        "\x1b[C",
        "\x1b[D",
        "\x1b[H",
        "\x1b[F",
        "\x1b[3~",
        "\x1b[1;5C",
        "\x1b[1;5D",
        "\x1b[200~a\nb\x1b[201~",
    ];

    match prng.below(6) {
        0 | 1 => out.extend_from_slice(pick(prng, KEYS).as_bytes()),
        2 => out.extend_from_slice(pick(prng, WIDE).encode_utf8(&mut [0; 4]).as_bytes()),
        3 => out.extend_from_slice(pick(prng, LINES).as_bytes()),
        _ => out.push(b' ' + prng.below(95) as u8),
    }
}

/// Feeds generated input in chunks, occasionally checking that a valid line still works.
fn run_storm(seed: u64, generate: Generator) {
    let mut prng = Prng::new(seed);
    let mut bytes = Vec::new();
    let round_bytes = short_or_long(STORM_BYTES / 5, STORM_BYTES) / COLUMNS.len();
    for columns in COLUMNS {
        let mut rig = Rig::new(*columns);
        let mut typed = 0;
        while typed < round_bytes {
            bytes.clear();
            generate(&mut prng, &mut bytes);
            bytes.truncate(round_bytes);
            typed += bytes.len();
            feed(&mut prng, &mut rig, &bytes);
            if prng.one_in(200) {
                check_valid_line(&mut rig);
            }
        }
        check_valid_line(&mut rig);
        assert!(rig.max_output > PROMPT.len());
    }
}

fn feed(prng: &mut Prng, rig: &mut Rig, bytes: &[u8]) {
    for byte in bytes {
        rig.type_byte(*byte);
        if prng.one_in(CHECK_INTERVAL) {
            rig.check();
        }
        if prng.one_in(100) {
            rig.wait(Duration::from_millis(prng.below(80)));
            rig.check();
        }
        if prng.one_in(1000) {
            rig.interject("disk 1 is gone");
            rig.check();
        }
    }
}

fn check_valid_line(rig: &mut Rig) {
    assert_eq!(rig.type_byte(3), Some(EditorEvent::Interrupt));
    rig.type_bytes(b"echo still here");
    rig.check();
    assert_eq!(rig.type_byte(b'\r'), Some(EditorEvent::Line));
    assert_eq!(rig.last_line, "echo still here");
    rig.check();
    let (before, after) = rig.terminal.around_cursor();
    assert_eq!(
        before.trim_end(),
        PROMPT.trim_end().repeat(usize::from(!before.is_empty()))
    );
    assert_eq!(after.trim_end(), "");
}

#[test]
fn random_bytes_leave_a_prompt() {
    run_storm(1, random_bytes);
}

#[test]
fn mutated_command_lines_leave_a_prompt() {
    run_storm(2, mutated_lines);
}

#[test]
fn random_escape_sequences_leave_a_prompt() {
    run_storm(3, random_escapes);
}

#[test]
fn torn_characters_leave_a_prompt() {
    run_storm(4, torn_utf8);
}

#[test]
fn pasted_megabytes_leave_a_prompt() {
    run_storm(5, pastes);
}

#[test]
fn random_editing_keys_leave_a_prompt() {
    run_storm(6, editing_keys);
}

/// Quotes words so that they parse back unchanged.
fn quoted(words: &[&str]) -> String {
    let mut line = String::new();
    for word in words {
        line += &std::format!("'{}' ", word.replace('\'', "'\\''"));
    }
    line
}

#[test]
fn the_parser_survives_any_input_and_parsed_words_round_trip() {
    let mut prng = Prng::new(7);
    let mut scratch = [Box::<TokenBuffer>::default(), Box::<TokenBuffer>::default()];
    let [first, second] = &mut scratch;
    let mut typed = 0;
    let mut understood = 0;

    while typed < STORM_BYTES {
        let mut bytes = Vec::new();
        for _ in 0..=prng.below(4) {
            match prng.below(4) {
                0 => random_bytes(&mut prng, &mut bytes),
                1 => torn_utf8(&mut prng, &mut bytes),
                _ => mutated_lines(&mut prng, &mut bytes),
            }
        }
        typed += bytes.len();

        let text = String::from_utf8_lossy(&bytes);
        let text = if prng.one_in(4) {
            text.into()
        } else {
            text.replace(char::is_control, " ")
        };

        let line = match ParsedLine::parse(&text, first) {
            Ok(line) => line,
            Err(error) => {
                assert!(!std::format!("{error}").is_empty());
                continue;
            }
        };

        for command in line.commands() {
            understood += 1;
            assert!(text.contains(command.source));
            let again = quoted(command.words);
            let Ok(again) = ParsedLine::parse(&again, second) else {
                assert!(again.len() > rayos_base::limits::LINE_MAX, "{again}");
                continue;
            };
            let again: Vec<_> = again.commands().collect();
            assert!(again[0].words == command.words || command.words[0] == "watch");
        }
    }

    assert!(
        understood > 1000,
        "only {understood} commands were understood"
    );
}
