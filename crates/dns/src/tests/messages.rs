//! Queries and replies: golden bytes, forgeries and malformed messages.

use crate::DnsRecordType::{A, Aaaa};
use crate::DomainName;
use crate::message::DnsReplyError::{Malformed, WrongId, WrongQuestion};
use crate::message::{self, DnsReply};
use crate::rig::{FIRST_SERVER, OK, Rig, SECOND, a_record, build_reply, cname_record};
use core::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use rayos_base::prng::Prng;

const X: &str = "x.example";

fn named(text: &str) -> DomainName {
    DomainName::parse(text).unwrap()
}

#[test]
fn a_query_matches_its_golden_bytes() {
    let query = message::build_query(0x1234, &named("Www.Example.com."), Aaaa);
    assert_eq!(
        &query[..],
        b"\x12\x34\x01\x00\x00\x01\x00\x00\x00\x00\x00\x00\x03www\x07example\x03com\x00\x00\x1c\x00\x01"
    );
}

#[test]
fn a_reply_with_pointers_is_read() {
    let reply = b"\x12\x34\x81\x80\x00\x01\x00\x02\x00\x00\x00\x00\
        \x03wWw\x07example\x03com\x00\x00\x01\x00\x01\
        \xc0\x0c\x00\x05\x00\x01\x00\x00\x00\x3c\x00\x04\x01b\xc0\x10\
        \xc0\x2d\x00\x01\x00\x01\x00\x00\x01\x2c\x00\x04\xc0\x00\x02\x07";

    let queried = named("www.example.com");
    let DnsReply::Addresses {
        name,
        addresses,
        omitted,
        ttl_secs,
    } = message::parse(reply, 0x1234, &queried, A).unwrap()
    else {
        panic!("no addresses");
    };
    assert_eq!(name.as_str(), "b.example.com");
    assert_eq!(&addresses[..], [IpAddr::V4(Ipv4Addr::new(192, 0, 2, 7))]);
    assert_eq!((omitted, ttl_secs), (0, 60));

    for (id, name, kind, error) in [
        (0x1235, &queried, A, WrongId),
        (0x1234, &queried, Aaaa, WrongQuestion),
        (0x1234, &named("x.com"), A, WrongQuestion),
    ] {
        assert_eq!(message::parse(reply, id, name, kind), Err(error));
    }

    for cut in 0..reply.len() {
        assert!(
            message::parse(&reply[..cut], 0x1234, &queried, A).is_err(),
            "cut at {cut}"
        );
    }
}

#[test]
fn an_ipv6_address_is_read() {
    let mut reply = message::build_query(7, &named("x"), Aaaa).to_vec();
    reply[2..4].copy_from_slice(b"\x81\x80");
    reply[7] = 1;
    reply.extend_from_slice(b"\xc0\x0c\x00\x1c\x00\x01\x00\x00\x00\x05\x00\x10");
    let address = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 9);
    reply.extend_from_slice(&address.octets());
    match message::parse(&reply, 7, &named("x"), Aaaa) {
        Ok(DnsReply::Addresses { addresses, .. }) => assert_eq!(addresses[0], IpAddr::V6(address)),
        other => panic!("{other:?}"),
    }
}

#[test]
fn names_are_checked() {
    for good in ["a", "a.b", "a-b.c_d.", "xn--bcher-kva.example"] {
        assert!(DomainName::parse(good).is_some(), "{good}");
    }
    let long = "a".repeat(64);
    let longer = ["a".repeat(63).as_str(); 4].join(".") + ".b";
    for bad in ["", ".", "a..b", ".a", "a b", "ä", "a/b", &long, &longer] {
        assert!(DomainName::parse(bad).is_none(), "{bad}");
    }
}

#[test]
fn forged_replies_are_counted_and_change_nothing() {
    let mut rig = Rig::default();
    let id = rig.resolve(X, A);
    let (socket, server, question) = rig.next_query();
    let good = build_reply(&question, OK, &[a_record(X, 60, 1)], &[]);
    rig.wire.build_reply(socket, SECOND, &good);
    let mut other_id = good.clone();
    other_id[1] ^= 1;
    rig.wire.build_reply(socket, server, &other_id);
    let mut other_name = good.clone();
    other_name[13] = b'y';
    rig.wire.build_reply(socket, server, &other_name);
    let mut no_reply = good.clone();
    no_reply[2] &= 0x7f;
    rig.wire.build_reply(socket, server, &no_reply);
    rig.wire
        .build_reply(socket, server, &good[..good.len() - 1]);
    rig.wire.build_reply(socket, server, &[]);
    rig.step();
    assert_eq!(rig.result(id), None);
    let counters = rig.resolver.counters;
    assert_eq!((counters.wrong_sender, counters.wrong_id), (1, 1));
    assert_eq!((counters.wrong_question, counters.malformed), (2, 2));
    rig.wire.build_reply(socket, FIRST_SERVER, &good);
    rig.step();
    assert!(rig.result(id).unwrap().is_ok());
}

#[test]
fn pointer_loops_and_false_counts_are_malformed() {
    let queried = DomainName::parse(X).unwrap();
    let question = message::build_query(7, &queried, A);
    let good = build_reply(&question, OK, &[], &[]);
    for tail in [
        // Compression pointers that point to themselves, forwards, and outside the message.
        &[0xc0, good.len() as u8][..],
        &[0xc0, good.len() as u8 + 2, 0xc0, good.len() as u8],
        &[0xff, 0xff],
        &[0x40, 0],
        &[0x80],
    ] {
        let mut bytes = good.clone();
        bytes[6..8].copy_from_slice(&1u16.to_be_bytes());
        bytes.extend_from_slice(tail);
        bytes.extend_from_slice(&[0; 20]);
        assert_eq!(message::parse(&bytes, 7, &queried, A), Err(Malformed));
    }
    let mut huge = good;
    huge[6..12].fill(0xff);
    assert_eq!(message::parse(&huge, 7, &queried, A), Err(Malformed));
}

#[test]
fn mutated_replies_do_not_panic() {
    let queried = DomainName::parse(X).unwrap();
    let question = message::build_query(7, &queried, A);
    let records = [
        cname_record(X, 60, "b.example"),
        a_record("b.example", 60, 1),
        a_record("b.example", 60, 2),
    ];
    let good = build_reply(&question, OK, &records, &[]);
    let mut prng = Prng::new(3);
    let mut read = 0;
    for _ in 0..100_000 {
        let mut bytes = good.clone();
        for _ in 0..=prng.below(4) {
            let at = prng.below(bytes.len() as u64) as usize;
            match prng.below(4) {
                0 => bytes[at] = prng.next_u64() as u8,
                1 => bytes[at] = 0xc0 | (prng.next_u64() as u8 & 1),
                2 => bytes.truncate(at.max(12)),
                _ => bytes.insert(at, prng.next_u64() as u8),
            }
        }
        read += usize::from(message::parse(&bytes, 7, &queried, A).is_ok());
    }
    assert!(read > 1_000);
}
