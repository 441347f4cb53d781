//! Tests of rule parsing, display and error messages.

use super::any_rule;
use crate::parser::{RuleSyntax, complete, parse_packet, parse_rule};
use rayos_base::prng::Prng;
use std::string::{String, ToString};
use std::vec::Vec;

fn args(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

fn error(line: &str) -> String {
    parse_rule(&args(line)).unwrap_err().to_string()
}

#[test]
fn a_rule_is_shown_as_it_is_typed() {
    let cases = [
        (
            "deny tcp from any to any port 23",
            "deny tcp from any to any port 23",
        ),
        (
            "allow udp from 10.0.0.0/8 source-port 1000-2000 to any port 53 in tenant 2",
            "allow in udp from 10.0.0.0/8 source-port 1000-2000 to any port 53 tenant 2",
        ),
        ("reject any", "reject any from any to any"),
        ("deny in", "deny in any from any to any"),
        ("deny from fd00::/8", "deny any from fd00::/8 to any"),
        (
            "allow protocol 50 out interface 3 to ::1/128",
            "allow out protocol 50 from any to ::1 interface 3",
        ),
    ];
    for (typed, shown) in cases {
        assert_eq!(parse_rule(&args(typed)).unwrap().rule.to_string(), shown);
    }
}

#[test]
fn port_always_means_the_destination_port() {
    let expected = "allow in tcp from 10.0.0.0/8 to any port 22";
    for typed in [
        "allow in tcp from 10.0.0.0/8 port 22",
        "allow in tcp from 10.0.0.0/8 to any port 22",
        "allow port 22 in tcp from 10.0.0.0/8",
    ] {
        assert_eq!(parse_rule(&args(typed)).unwrap().rule.to_string(), expected);
    }
}

#[test]
fn displayed_rules_parse_back() {
    let mut prng = Prng::new(11);
    let mut read = 0;
    for _ in 0..2_000 {
        let rule = any_rule(&mut prng);
        // The parser rejects rules that no packet can match.
        if let Ok(new) = parse_rule(&args(&rule.to_string())) {
            assert_eq!(new.rule, rule);
            read += 1;
        }
    }
    assert!(read > 800, "{read}");
}

#[test]
fn at_sets_the_rule_number() {
    let new = parse_rule(&args("deny tcp at 7 from any")).unwrap();
    assert_eq!(new.number, Some(7));
}

#[test]
fn errors_quote_the_word_and_suggest_a_fix() {
    let cases = [
        ("", "missing rule; for example: deny in tcp port 23"),
        (
            "drop tcp",
            "unknown action \"drop\"; use allow, deny or reject",
        ),
        ("deny", "missing condition; \"any\" matches every packet"),
        (
            "deny tpc",
            "unexpected \"tpc\"; use in, out, a protocol, from, source-port, to, port, tenant, interface or at",
        ),
        (
            "deny tcp udp",
            "unexpected \"udp\"; the rule already has this condition",
        ),
        (
            "deny from 1.2.3",
            "invalid address \"1.2.3\"; use one like 10.0.2.15 or fd00::1, or a network like 10.0.0.0/8",
        ),
        (
            "deny from 1.2.3.4/33",
            "invalid address \"1.2.3.4/33\"; use one like 10.0.2.15 or fd00::1, or a network like 10.0.0.0/8",
        ),
        (
            "deny from 10.1.2.3/8",
            "\"10.1.2.3/8\" has host bits set; use 10.0.0.0/8",
        ),
        ("deny from", "missing address; \"any\" matches all"),
        (
            "deny port 99999",
            "invalid port \"99999\"; use 0 to 65535, or a range like 1000-2000",
        ),
        (
            "deny source-port 20-10",
            "invalid port \"20-10\"; use 0 to 65535, or a range like 1000-2000",
        ),
        (
            "deny tcp from any port 5 to any port 23",
            "\"port\" is given twice; it is the destination's port, source-port is the sender's",
        ),
        ("deny to any port", "missing port number"),
        (
            "deny tcp tenant 256",
            "invalid tenant \"256\"; use 0 to 255",
        ),
        ("deny tcp at 0", "invalid rule number \"0\"; use 1 to 2048"),
        ("deny icmp port 1", "only tcp and udp have ports"),
        (
            "deny from 10.0.0.1 to fd00::1",
            "source and destination must both be IPv4 or both be IPv6",
        ),
        (
            "deny icmp from fd00::1",
            "icmp is for IPv4 and icmpv6 for IPv6",
        ),
        (
            "deny protocol 256",
            "invalid protocol number \"256\"; use 0 to 255",
        ),
    ];

    for (line, expected) in cases {
        assert_eq!(error(line), expected, "{line}");
    }
}

#[test]
fn a_test_packet_must_be_fully_specified() {
    let line = "in tcp from 1.2.3.4 source-port 5 to 10.0.2.15 port 23";
    let facts = parse_packet(&args(line)).unwrap();
    assert_eq!((facts.source_port, facts.destination_port), (5, 23));
    assert_eq!((facts.protocol, facts.tcp_flags), (6, 2));
    let cases = [
        (
            "tcp from 1.2.3.4 to 1.2.3.5",
            "missing direction; use in or out",
        ),
        (
            "in from 1.2.3.4 to 1.2.3.5",
            "missing protocol; use tcp, udp, icmp, icmpv6 or protocol NUMBER",
        ),
        ("in tcp to 1.2.3.5", "missing \"from ADDRESS\""),
        ("in tcp from 1.2.3.5", "missing \"to ADDRESS\""),
        (
            "in tcp from any to 1.2.3.4",
            "invalid address \"any\"; use one like 10.0.2.15 or fd00::1, or a network like 10.0.0.0/8",
        ),
        (
            "in any from 1.2.3.4 to 1.2.3.4",
            "unexpected \"any\"; use in, out, a protocol, from, source-port, to, port, tenant, interface or at",
        ),
    ];
    for (line, expected) in cases {
        let error = parse_packet(&args(line)).unwrap_err();
        assert_eq!(error.to_string(), expected, "{line}");
    }
}

#[test]
fn completion_lists_the_valid_next_keywords() {
    let offered = |form, line| {
        let mut all = Vec::new();
        complete(form, &args(line), &mut |word| all.push(word));
        all.join(" ")
    };
    assert_eq!(offered(RuleSyntax::Rule, ""), "allow deny reject");
    assert_eq!(
        offered(RuleSyntax::Rule, "deny tcp from any"),
        "in out source-port to port tenant interface at"
    );
    assert_eq!(offered(RuleSyntax::Rule, "deny tcp from"), "any");
    assert_eq!(offered(RuleSyntax::Packet, "in tcp from"), "");
    assert_eq!(
        offered(RuleSyntax::Packet, ""),
        "in out tcp udp icmp icmpv6 protocol from source-port to port tenant interface"
    );
    assert_eq!(offered(RuleSyntax::Rule, "deny nonsense"), "");
}

#[test]
fn random_input_does_not_panic() {
    let mut prng = Prng::new(5);
    let known = args(
        "allow deny reject in out tcp udp icmp icmpv6 any from to port source-port tenant interface at \
         protocol 10.0.0.0/8 ::/0 1.2.3.4 23 1-2 - / :: 4294967296 é 0 /8 10.0.0.1/ -1",
    );
    let mut read = 0;
    for _ in 0..200_000 {
        let count = prng.below(12);
        let line: Vec<_> = (0..count)
            .map(|_| known[prng.below(known.len() as u64) as usize])
            .collect();
        read += u32::from(parse_rule(&line).is_ok());
        let _ = parse_packet(&line);
        complete(RuleSyntax::Rule, &line, &mut |word| {
            assert!(!word.is_empty())
        });
    }
    assert!(read > 100, "{read}");
}
