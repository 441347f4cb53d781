//! Parses the arguments of `cap`: subjects, capabilities, constraints.

use crate::subsystem::*;
use core::num::NonZeroU64;
use rayos_base::capability::{Capability, CapabilitySet, Constraints, GrantRequest, PortRange};
use rayos_base::options::{self, Choice};
use rayos_base::quantity::{Quantity, parse_duration};
use rayos_base::subject::Subject;
use rayos_base::time::Duration;
use rayos_base::unit::Unit;

type ParseResult<T> = Result<T, Failure>;

fn invalid(what: &'static str, word: &str, usage: &'static str) -> Failure {
    Failure::malformed(format_args!("invalid {what} \"{}\"; {usage}", shown(word)))
}

/// Parses `SUBJECT CAPABILITIES TTL [CONSTRAINT...]`.
pub fn parse_grant(arguments: &[&str]) -> ParseResult<GrantRequest> {
    let word = |index: usize| arguments.get(index).copied().unwrap_or_default();
    Ok(GrantRequest {
        to: parse_subject(word(0))?,
        capabilities: parse_capabilities(word(1))?,
        time_to_live: parse_ttl(word(2))?,
        constraints: parse_constraints(arguments.get(3..).unwrap_or_default())?,
    })
}

pub fn parse_subject(word: &str) -> ParseResult<Subject> {
    Subject::parse(word).ok_or_else(|| {
        invalid(
            "subject",
            word,
            "use kernel, tenant-NUMBER, serial, screen, display, console, ssh, api or visitor",
        )
    })
}

/// Names separated by commas or bars, `all`, or `none`.
pub fn parse_capabilities(word: &str) -> ParseResult<CapabilitySet> {
    match word {
        "all" => return Ok(CapabilitySet::ALL),
        "none" => return Ok(CapabilitySet::NONE),
        _ => {}
    }
    let mut set = CapabilitySet::NONE;
    for name in word.split([',', '|']) {
        let capability = Capability::parse(name).ok_or_else(|| {
            invalid(
                "capability",
                name,
                "use NET, DISK_R, DISK_W, GPU, INPUT, CONSOLE_R, CONSOLE_W, AUDIT or ADMIN",
            )
        })?;
        set = set.with(capability);
    }
    Ok(set)
}

fn parse_ttl(word: &str) -> ParseResult<Duration> {
    let usage = "use a number with a unit, such as 30s, 10min or 2h";
    parse_duration(word).ok_or_else(|| invalid("time to live", word, usage))
}

const CONSTRAINTS: &[Choice<Constraints>] = choices! { it, word;
    "ports=" "PORT or FIRST-LAST" => it.ports = Some(parse_ports(word)?);
    "bandwidth=" "bytes per second above 0, such as 1MiB" =>
        it.bandwidth_bytes_per_s = Some(NonZeroU64::new(Quantity::parse(word, Unit::Bytes)?.whole()?)?);
    "concurrency=" "a number above 0" => it.concurrency = Some(word.parse().ok()?);
};

pub const CONSTRAINT: ArgumentKind =
    ArgumentKind::Phrase(|words, offer| options::complete_unused(words, &[CONSTRAINTS], offer));

fn parse_constraints(arguments: &[&str]) -> ParseResult<Constraints> {
    let mut constraints = Constraints::NONE;
    options::read(arguments, &[CONSTRAINTS], &mut constraints)?;
    for (index, word) in arguments.iter().enumerate() {
        let (name, _) = options::split(word);
        if arguments[..index].iter().any(|it| it.starts_with(name)) {
            return Err(invalid(
                "constraint",
                word,
                "each kind can be given only once",
            ));
        }
    }
    Ok(constraints)
}

fn parse_ports(word: &str) -> Option<PortRange> {
    let (low, high) = word.split_once('-').unwrap_or((word, word));
    PortRange::new(low.parse().ok()?, high.parse().ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::string::ToString;

    #[test]
    fn valid_arguments_are_parsed() {
        let request = parse_grant(&["tenant-3", "net,disk_r", "1.5h", "ports=80-443"]);
        let request = request.ok().unwrap();
        assert_eq!(request.to.to_string(), "tenant-3");
        assert_eq!(request.capabilities.to_string(), "NET|DISK_R");
        assert_eq!(request.time_to_live, Duration::from_secs(5_400));
        assert_eq!(request.constraints.to_string(), "ports=80-443");
        let all = ["concurrency=4", "ports=22", "bandwidth=1KiB"];
        let constraints = parse_constraints(&all).ok().unwrap();
        let text = "ports=22 bandwidth=1024 concurrency=4";
        assert_eq!(constraints.to_string(), text);
        for (word, seconds) in [("30s", 30), ("10m", 600), ("10min", 600), ("2d", 172_800)] {
            let time = parse_ttl(word).ok();
            assert_eq!(time, Some(Duration::from_secs(seconds)), "{word}");
        }
    }

    #[test]
    fn invalid_arguments_are_rejected() {
        for word in [
            "",
            "5",
            "s",
            "-3s",
            "5x",
            "99999999999d",
            "1e3s",
            "\u{e9}m",
            "m",
        ] {
            assert!(parse_ttl(word).is_err(), "{word}");
        }
        for word in ["ports", "ports=", "ports=0", "ports=9-8", "ports=1-65536"] {
            assert!(parse_constraints(&[word]).is_err(), "{word}");
        }
        for word in [
            "bandwidth=0",
            "concurrency=0",
            "concurrency=-1",
            "speed=3",
            "",
        ] {
            assert!(parse_constraints(&[word]).is_err(), "{word}");
        }
        let twice = parse_constraints(&["ports=1", "ports=2"]).err().unwrap();
        assert!(twice.text.contains("only once"));
        assert!(parse_capabilities("NET,").is_err() && parse_subject("bob").is_err());
    }
}
