//! Parses rules as typed; errors name the invalid word.

use super::*;
use crate::parser::{complete_rule, parse_rule};
use crate::*;
use rayos_base::prng::Prng;
use std::string::{String, ToString};
use std::vec::Vec;

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

#[test]
fn a_rule_is_shown_as_it_is_typed() {
    for line in [
        "allow tenant-* read,write device:*",
        "deny * * *",
        "audit level>=private look,execute command:device.*",
        "allow uid=4294967295 administer key:a",
        "deny a.b_c-1 delete volume:x/y:z@0",
    ] {
        assert_eq!(rule(line).to_string(), line);
    }
    let reordered = rule("allow api write,read file:a").to_string();
    assert_eq!(reordered, "allow api read,write file:a");
    let all = "allow api look,read,write,create,delete,execute,connect,administer *";
    assert_eq!(rule(all).to_string(), "allow api * *");
}

#[test]
fn displayed_rules_parse_back() {
    let mut prng = Prng::new(1);
    for _ in 0..5_000 {
        let any = any_rule(&mut prng);
        assert_eq!(rule(&any.to_string()), any);
    }
}

#[test]
fn a_leading_number_sets_the_position() {
    let parsed = parse_rule(&words("at 3 deny visitor read file:a")).unwrap();
    assert_eq!(parsed.number, Some(3));
    assert_eq!(parsed.rule, rule("deny visitor read file:a"));
}

#[test]
fn errors_quote_the_invalid_argument() {
    let long = "deny a read file:".to_string() + &"n".repeat(49);
    let cases = [
        (
            "at",
            "missing rule number after \"at\"; see security policies",
        ),
        (
            "at 257 deny",
            "invalid rule number \"257\"; use a number from 1 to 256",
        ),
        (
            "at 1 at",
            "invalid effect \"at\"; a rule starts with allow, deny or audit",
        ),
        (
            "deny",
            "missing subject; use a context such as tenant-1, level>=LEVEL, uid=UID, or *",
        ),
        (
            "deny a",
            "missing verbs; write, for example, read,write or *",
        ),
        (
            "deny a read",
            "missing object; write, for example, device:disk, file:* or *",
        ),
        (
            "deny uid=-1",
            "invalid uid \"-1\"; use a number from 0 to 4294967295",
        ),
        (
            "deny uid=+1",
            "invalid uid \"+1\"; use a number from 0 to 4294967295",
        ),
        ("deny a read,read", "duplicate verb \"read\""),
    ];
    for (line, expected) in cases {
        assert_eq!(
            parse_rule(&words(line)).unwrap_err().to_string(),
            expected,
            "{line}"
        );
    }

    for line in [
        "deny A",
        "deny **",
        "deny a*b",
        "deny level>=",
        "deny a *,read",
        "deny a read,",
        "deny a read file:",
        "deny a read :a",
        "deny a read *:a",
        "deny a read file:a*b",
        "deny a read file:ä",
        "deny a read file:a b",
        &long,
    ] {
        assert!(parse_rule(&words(line)).is_err(), "{line}");
    }
}

#[test]
fn random_lines_round_trip_or_are_rejected() {
    const TOKENS: [&str; 30] = [
        "allow",
        "deny",
        "audit",
        "at",
        "1",
        "0",
        "256",
        "tenant-*",
        "*",
        "**",
        "level>=",
        "private",
        "uid=",
        "7",
        "read",
        "write",
        ",",
        "read,write",
        "file:",
        "device:*",
        ":",
        "a",
        "ä",
        "\u{0}",
        "-",
        "key:a",
        "visitor",
        "administer",
        "99999999999999999999",
        "=",
    ];

    let mut prng = Prng::new(42);
    let mut read = 0;
    for _ in 0..200_000 {
        let typed = any_rule(&mut prng).to_string();
        let mut line = String::new();
        for word in typed.split(' ') {
            line.push_str(match prng.below(6) {
                0 => pick(&mut prng, &TOKENS),
                _ => word,
            });
            if !prng.one_in(20) {
                line.push(' ');
            }
        }

        let words = words(&line);
        complete_rule(&words, &mut |_| {});
        match parse_rule(&words) {
            Ok(parsed) => {
                assert_eq!(rule(&parsed.rule.to_string()), parsed.rule, "{line}");
                read += 1;
            }
            Err(error) => assert!(!error.to_string().is_empty()),
        }
    }

    assert!((10_000..190_000).contains(&read), "{read}");
}

#[test]
fn random_objects_owners_and_modes_round_trip_or_are_rejected() {
    let mut prng = Prng::new(43);
    for _ in 0..100_000 {
        let mut bytes = [0; 12];
        let length = prng.below(13) as usize;
        prng.fill(&mut bytes[..length]);
        for byte in &mut bytes {
            *byte = pick(
                &mut prng,
                &[*byte, b':', b'r', b'w', b'x', b'-', b'7', b'0'],
            );
        }

        let word = String::from_utf8_lossy(&bytes[..length]);
        if let Some(object) = ObjectName::parse(&word) {
            assert_eq!(ObjectName::parse(&object.to_string()), Some(object));
        }
        if let Some(owner) = Owner::parse(&word) {
            assert_eq!(Owner::parse(&owner.to_string()), Some(owner));
        }
        if let Some(mode) = PermissionMode::parse(&word) {
            assert_eq!(PermissionMode::parse(&mode.to_string()), Some(mode));
        }
    }

    for bits in 0..=0o777 {
        let mode = PermissionMode::from_bits(bits);
        assert_eq!(PermissionMode::parse(&mode.to_string()), Some(mode));
        assert_eq!(
            PermissionMode::parse(&std::format!("{bits:03o}")),
            Some(mode)
        );
    }
}

#[test]
fn every_completion_is_accepted() {
    let mut lines = std::vec![String::new()];
    for _ in 0..4 {
        let mut longer = Vec::new();
        for line in &lines {
            let words = words(line);
            let mut count = 0;
            complete_rule(&words, &mut |word| {
                count += 1;
                // These two need a number after them.
                if word != "at" && word != "uid=" {
                    longer.push(std::format!("{line} {word}"));
                }
            });
            assert!(count > 0, "{line}");
        }
        lines = longer;
    }
    assert!(lines.len() > 1_000);
    for line in lines {
        assert!(parse_rule(&words(&line)).is_ok(), "{line}");
    }
}

#[test]
fn a_command_s_name_has_dots_between_its_words() {
    assert_eq!(
        command_name("device quota set").to_string(),
        "device.quota.set"
    );
    assert_eq!(command_name("status").to_string(), "status");
}
