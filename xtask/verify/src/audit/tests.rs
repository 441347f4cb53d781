//! Tests that genuine exports verify, and that tampered ones fail without a panic.

use std::fmt::Write;

use rayos_audit::{AuditTrail, Kind, Level, Outcome, TrailEvent, Verb};
use rayos_base::prng::Prng;
use rayos_base::seeds::short_or_long;
use rayos_base::subject::Subject;
use rayos_base::time::{Duration, Instant};

use super::{Export, verify_export};

const ODD: [&str; 14] = [
    "a",
    "Z",
    " ",
    "\"",
    "\\",
    "\n",
    "\0",
    "\u{1b}[2J",
    "é",
    "€",
    "\u{1f600}",
    "\u{202e}",
    "{}",
    "\\u0041",
];

fn pick<T: Copy>(random: &mut Prng, of: &[T]) -> T {
    of[random.below(of.len() as u64) as usize]
}

fn odd_text(random: &mut Prng) -> String {
    (0..random.below(50)).map(|_| pick(random, &ODD)).collect()
}

fn trail(random: &mut Prng, entries: u64) -> AuditTrail {
    let mut trail = AuditTrail::new(&random.next_u64().to_le_bytes());
    let subjects: Vec<Subject> = Subject::all().filter(|it| it.is_standard()).collect();
    for number in 0..entries {
        let kind = pick(random, Kind::ALL);
        let verb = pick(random, Verb::ALL);
        let event = TrailEvent::new(kind, verb, &odd_text(random))
            .with_level(pick(random, Level::ALL))
            .with_subject(pick(random, &subjects))
            .with_outcome(pick(random, Outcome::ALL))
            .with_text(format_args!("{}", odd_text(random)));
        trail.append(Instant::ZERO + Duration::from_secs(number * 2), event);
    }
    trail
}

fn page(trail: &AuditTrail, from: u64, bytes_max: usize) -> String {
    let mut text = String::new();
    trail.chain().export(from, bytes_max, &mut |line| {
        writeln!(text, "{line}").expect("a string takes all");
    });
    text
}

/// All pages, in order.
fn pages(trail: &AuditTrail, from: u64, bytes_max: usize) -> Vec<String> {
    let mut pages = Vec::new();
    let mut next = Some(from);
    while let Some(from) = next {
        let text = page(trail, from, bytes_max);
        next = Export::parse(&text).expect("it was just made").next;
        pages.push(text);
    }
    pages
}

fn verdict(text: &str) -> Result<String, String> {
    let export = Export::parse(text)?;
    verify_export(&export, None)
}

#[test]
fn pages_verify_alone_and_concatenated() {
    let mut random = Prng::new(1);
    let trail = trail(&mut random, 300);
    for bytes_max in [1, 4096, 1 << 30] {
        let pages = pages(&trail, 0, bytes_max);
        assert!(pages.iter().all(|page| verdict(page).is_ok()));
        let sizes = pages.iter().map(String::len);
        assert!(bytes_max == 1 || sizes.max() <= Some(bytes_max));
        let summary = verdict(&pages.concat()).expect("all pages hold");
        assert!(
            summary.contains("300 entries, from 0 up to 300"),
            "{summary}"
        );
    }
    let whole = page(&trail, 0, usize::MAX);
    assert!(whole.is_ascii() && whole.lines().count() == 302);
    let export = Export::parse(&whole).expect("it was just made");
    for sealed in trail.chain().iter() {
        let summary = verify_export(&export, Some(&sealed.hash)).expect("each hash is a point");
        let expected = format!("belongs to the first {} entries", sealed.entry.number + 1);
        assert!(summary.contains(&expected), "{summary}");
    }
    assert!(verify_export(&export, Some(&[7; 32])).is_err());
}

#[test]
fn an_answer_in_json_is_an_export_too() {
    let trail = trail(&mut Prng::new(2), 20);
    let text = page(&trail, 5, usize::MAX);
    let lines: Vec<&str> = text.lines().collect();
    let answer = serde_json::json!({
        "command": "audit export --from 5", "ok": true,
        "report": [{"kind": "text", "title": "", "lines": lines}],
    });
    let summary = verdict(&answer.to_string()).expect("the same in other clothes");
    assert!(summary.contains("15 entries, from 5 up to 20"), "{summary}");
    for invalid in [
        "",
        "{}",
        "[]",
        "hello",
        r#"{"report":[]}"#,
        "{\"report\":3}",
    ] {
        assert!(verdict(invalid).is_err(), "{invalid}");
    }
}

#[test]
fn lines_that_are_missing_doubled_or_moved_are_named() {
    let trail = trail(&mut Prng::new(3), 40);
    let text = page(&trail, 0, usize::MAX);
    let lines: Vec<&str> = text.lines().collect();
    // Entry n is at line index n + 1.
    for number in 0..40 {
        let mut dropped = lines.clone();
        dropped.remove(number + 1);
        let finding = verdict(&dropped.join("\n")).expect_err("one is missing");
        assert_eq!(finding, format!("entry {number} is missing"));
        let mut doubled = lines.clone();
        doubled.insert(number + 1, lines[number + 1]);
        let finding = verdict(&doubled.join("\n")).expect_err("one is there twice");
        let named = format!("an extra entry {number} was inserted after entry {number}");
        assert_eq!(finding, named);
        if number > 0 {
            let mut moved = lines.clone();
            moved.swap(number, number + 1);
            let finding = verdict(&moved.join("\n")).expect_err("two changed places");
            let before = number - 1;
            assert_eq!(
                finding,
                format!("entry {number} is in the place of entry {before}")
            );
        }
    }
}

#[test]
fn pages_that_are_missing_or_of_another_trail_are_found() {
    let mut random = Prng::new(4);
    let one = trail(&mut random, 90);
    let other = trail(&mut random, 90);
    let pages_of = |trail| pages(trail, 0, 8192);
    let one = pages_of(&one);
    let other = pages_of(&other);
    assert!(one.len() > 3);
    for missing in 1..one.len() - 1 {
        let mut pages = one.clone();
        pages.remove(missing);
        let finding = verdict(&pages.concat()).expect_err("a page is missing");
        assert!(finding.contains("missing"), "{finding}");
        let mut pages = one.clone();
        pages[missing].clone_from(&other[missing]);
        assert!(verdict(&pages.concat()).is_err());
    }
}

#[test]
fn no_byte_of_an_export_can_be_changed() {
    let trail = trail(&mut Prng::new(5), 6);
    let text = page(&trail, 2, usize::MAX);
    for at in 0..text.len() - 1 {
        for change in [1, 2, 4, 8, 16, 32] {
            let mut bytes = text.clone().into_bytes();
            bytes[at] ^= change;
            let Ok(changed) = String::from_utf8(bytes) else {
                continue;
            };
            // Whitespace around a line is insignificant.
            if changed.lines().map(str::trim).eq(text.lines()) {
                continue;
            }
            assert!(verdict(&changed).is_err(), "byte {at}: {changed}");
        }
    }
}

#[test]
fn corrupt_exports_are_rejected_without_a_panic() {
    let mut random = Prng::new(6);
    let trail = trail(&mut random, 30);
    let text = pages(&trail, 0, 4096).concat();
    let good: Vec<&str> = text.lines().collect();
    let mut passed = 0;
    let rounds = short_or_long(2_000, 10_000);
    for _ in 0..rounds {
        let mut bytes = text.clone().into_bytes();
        for _ in 0..=random.below(4) {
            corrupt(&mut random, &mut bytes);
        }
        let corrupted = String::from_utf8_lossy(&bytes);
        if verdict(&corrupted).is_ok() {
            let lines = corrupted.lines().map(str::trim);
            let lines: Vec<&str> = lines.filter(|line| !line.is_empty()).collect();
            // An export that still verifies contains only genuine lines.
            let odd = lines.iter().find(|line| !good.contains(line));
            assert_eq!(odd, None);
            passed += 1;
        }
    }
    assert!(passed < rounds / 10, "{passed}");
}

/// Changes a bit, a byte or a run of bytes, or puts in numbers that overflow.
fn corrupt(random: &mut Prng, bytes: &mut Vec<u8>) {
    let length = bytes.len() as u64;
    let at = random.below(length.max(1)) as usize;
    let end = (at + random.below(400) as usize).min(bytes.len());

    match random.below(6) {
        0 if at < bytes.len() => bytes[at] ^= 1 << random.below(8),
        1 if at < bytes.len() => bytes[at] = random.next_u64() as u8,
        2 => drop(bytes.drain(at.min(end)..end)),
        3 => {
            let run: Vec<u8> = bytes[at.min(end)..end].to_vec();
            let to = random.below(length.max(1)) as usize;
            bytes.splice(to..to, run);
        }
        4 => {
            let odd: [&[u8]; 5] = [
                b"18446744073709551615",
                b"-1",
                b"1e999",
                b"null",
                b"[[[[[[[",
            ];
            bytes.splice(at..at, pick(random, &odd).to_vec());
        }
        _ => {
            let digits = bytes.iter().skip(at).position(u8::is_ascii_digit);
            if let Some(digit) = digits {
                bytes[at + digit] = b'0' + random.below(10) as u8;
            }
        }
    }
}
