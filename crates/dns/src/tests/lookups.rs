//! Resolver behaviour that callers rely on.

use crate::limits::{DNS_ADDRESSES_MAX, DNS_CACHE_MAX, DNS_LOOKUPS_MAX};
use crate::rig::{
    FIRST_SERVER, NO_SUCH_NAME, OK, Rig, SECOND, a_record, build_reply, cname_record, encode_name,
};
use crate::{DnsError, DnsRecordType};
use core::net::{IpAddr, Ipv4Addr};
use rayos_socket::stream::Streams;
use std::format;
use std::vec::Vec;

const X: &str = "x.example";

/// Starts a lookup, and returns its result if that needs no reply from a server.
fn look_up(rig: &mut Rig, name: &str) -> Option<Result<crate::DnsAnswer, DnsError>> {
    let id = rig.resolve(name, DnsRecordType::A);
    rig.result(id)
}

fn address(last: u8) -> IpAddr {
    Ipv4Addr::new(192, 0, 2, last).into()
}

#[test]
fn an_answer_names_its_server_and_is_cached_for_its_ttl() {
    let mut rig = Rig::default();
    let id = rig.resolve(X, DnsRecordType::A);
    rig.wait(30);
    assert_eq!(rig.result(id), None);
    rig.answer_next(
        OK,
        &[
            a_record(X, 60, 1),
            a_record(X, 90, 2),
            a_record("y.example", 1, 3),
        ],
    );
    let answer = rig.result(id).unwrap().unwrap();
    assert_eq!(&answer.addresses[..], [address(1), address(2)]);
    assert_eq!(answer.server, Some(FIRST_SERVER));
    assert_eq!(answer.ttl.as_millis(), 60_000);
    assert_eq!(answer.took.as_millis(), 30);
    rig.wait(59_000);
    let cached = look_up(&mut rig, X).unwrap().unwrap();
    assert!(cached.is_cached && cached.ttl.as_millis() == 1_000);
    rig.wait(1_000);
    assert_eq!(look_up(&mut rig, X), None);
    assert_eq!((rig.wire.sent.len(), rig.wire.socket_count()), (1, 1));
}

#[test]
fn servers_are_tried_in_rotation_until_the_timeout() {
    let mut rig = Rig::default();
    let id = rig.resolve(X, DnsRecordType::A);
    let mut queried = Vec::new();
    let mut ids = Vec::new();
    for _ in 0..4 {
        let (_, server, question) = rig.next_query();
        queried.push(server);
        ids.push([question[0], question[1]]);
        rig.wait(2_000);
    }
    assert_eq!(queried, [FIRST_SERVER, SECOND, FIRST_SERVER, SECOND]);
    ids.dedup();
    assert_eq!(ids.len(), 4);
    assert_eq!(rig.result(id), Some(Err(DnsError::TimedOut)));
    assert_eq!(rig.wire.socket_count(), 0);
}

#[test]
fn a_server_that_refuses_is_followed_by_the_next() {
    for code in [1, 2, 4, 5] {
        let mut rig = Rig::default();
        let id = rig.resolve(X, DnsRecordType::A);
        rig.answer_next(0x8180 | code, &[]);
        rig.answer_next(OK, &[a_record(X, 60, 1)]);
        assert_eq!(rig.result(id).unwrap().unwrap().server, Some(SECOND));
        rig.servers.truncate(1);
        let id = rig.resolve("z.example", DnsRecordType::A);
        for _ in 0..3 {
            rig.answer_next(0x8180 | code, &[]);
        }
        assert_eq!(rig.result(id), Some(Err(DnsError::ServersFailed)));
    }
}

#[test]
fn aliases_are_followed_within_and_across_replies() {
    let mut rig = Rig::default();
    let id = rig.resolve(X, DnsRecordType::A);
    // The records are deliberately out of order.
    rig.answer_next(
        OK,
        &[
            a_record("c.example", 50, 1),
            cname_record("b.example", 40, "c.example"),
            cname_record(X, 70, "b.example"),
        ],
    );
    let answer = rig.result(id).unwrap().unwrap();
    assert_eq!(
        (answer.name.as_str(), answer.ttl.as_millis()),
        ("c.example", 40_000)
    );
    let id = rig.resolve("w.example", DnsRecordType::A);
    rig.answer_next(OK, &[cname_record("w.example", 9, "v.example")]);
    assert_eq!(rig.result(id), None);
    rig.answer_next(OK, &[a_record("v.example", 50, 2)]);
    let answer = rig.result(id).unwrap().unwrap();
    assert_eq!(
        (answer.addresses[0], answer.ttl.as_millis()),
        (address(2), 9_000)
    );
}

#[test]
fn endless_alias_chains_are_rejected() {
    let mut rig = Rig::default();
    let id = rig.resolve("n0.example", DnsRecordType::A);
    for index in 0..9 {
        let owner = format!("n{index}.example");
        let target = format!("n{}.example", index + 1);
        rig.answer_next(OK, &[cname_record(&owner, 60, &target)]);
    }
    assert_eq!(rig.result(id), Some(Err(DnsError::TooManyAliases)));
    let id = rig.resolve("a.example", DnsRecordType::A);
    rig.answer_next(
        OK,
        &[
            cname_record("a.example", 60, "b.example"),
            cname_record("b.example", 60, "a.example"),
        ],
    );
    assert_eq!(rig.result(id), None);
    assert_eq!(rig.resolver.counters.malformed, 1);
}

#[test]
fn negative_answers_are_cached_for_the_soa_ttl() {
    for (flags, failure) in [
        (NO_SUCH_NAME, DnsError::NoSuchName),
        (OK, DnsError::NoAddress),
    ] {
        let mut rig = Rig::default();
        let id = rig.resolve(X, DnsRecordType::A);
        let mut soa = [encode_name("ns.example"), encode_name("root.example")].concat();
        soa.extend_from_slice(&[0; 16]);
        soa.extend_from_slice(&10u32.to_be_bytes());
        let (socket, server, question) = rig.next_query();
        let bytes = build_reply(&question, flags, &[], &[("example", 6, 30, soa)]);
        rig.wire.build_reply(socket, server, &bytes);
        rig.step();
        assert_eq!(rig.result(id), Some(Err(failure)));
        rig.wait(9_999);
        assert_eq!(look_up(&mut rig, X), Some(Err(failure)));
        rig.wait(1);
        let id = rig.resolve(X, DnsRecordType::A);
        assert_eq!(rig.result(id), None);
        // Without an SOA record nothing is cached.
        rig.answer_next(flags, &[]);
        assert_eq!(rig.result(id), Some(Err(failure)));
        assert_eq!(look_up(&mut rig, X), None);
    }
}

#[test]
fn a_negative_answer_expires_with_its_alias() {
    let mut rig = Rig::default();
    rig.resolve(X, DnsRecordType::A);
    rig.answer_next(OK, &[cname_record(X, 1, "y.example")]);
    let (socket, server, question) = rig.next_query();
    let soa = [encode_name("ns"), encode_name("root"), [1; 20].into()].concat();
    let bytes = build_reply(&question, NO_SUCH_NAME, &[], &[("example", 6, 30, soa)]);
    rig.wire.build_reply(socket, server, &bytes);
    rig.step();
    assert_eq!(rig.resolver.cached_count(rig.now), 1);
    rig.wait(1_000);
    assert_eq!(rig.resolver.cached_count(rig.now), 0);
}

#[test]
fn a_truncated_reply_is_retried_over_tcp() {
    let mut rig = Rig::default();
    let id = rig.resolve(X, DnsRecordType::A);
    let (socket, server, question) = rig.next_query();
    rig.wire.build_reply(
        socket,
        server,
        &build_reply(&question, OK | 0x0200, &[], &[]),
    );
    rig.step();
    rig.step();

    let stream = rig.streams.accept(53).unwrap();
    let queried = rig.streams.take_received(stream);
    assert_eq!(queried[..2], (question.len() as u16).to_be_bytes());
    assert_eq!(queried[2..], question);

    let records: Vec<_> = (0..20).map(|last| a_record(X, 60, last)).collect();
    let bytes = build_reply(&queried[2..], OK, &records, &[]);
    let mut framed = (bytes.len() as u16).to_be_bytes().to_vec();
    framed.extend(bytes);
    for chunk in framed.chunks(7) {
        assert_eq!(rig.result(id), None);
        rig.streams.write(stream, chunk);
        rig.step();
    }

    let answer = rig.result(id).unwrap().unwrap();
    assert_eq!(answer.addresses.len(), DNS_ADDRESSES_MAX);
    assert_eq!(answer.omitted, 20 - DNS_ADDRESSES_MAX);

    rig.streams.release(stream);
    assert_eq!(
        (rig.streams.open_end_count(), rig.wire.socket_count()),
        (0, 0)
    );
    assert_eq!(rig.resolver.counters.by_tcp, 1);
}

#[test]
fn excess_lookups_are_refused_until_slots_are_released() {
    let mut rig = Rig::default();
    let ids: Vec<_> = (0..DNS_LOOKUPS_MAX)
        .map(|index| rig.resolve(&format!("n{index}"), DnsRecordType::A))
        .collect();
    let one = crate::DomainName::parse("one").unwrap();
    assert_eq!(
        rig.resolver.resolve(rig.now, &one, DnsRecordType::A),
        Err(DnsError::Full)
    );
    for id in &ids {
        rig.resolver.release(*id, &mut rig.wire, &mut rig.streams);
    }
    assert_eq!(
        (rig.wire.socket_count(), rig.resolver.next_deadline()),
        (0, None)
    );
    let fresh = rig.resolve("fresh", DnsRecordType::A);
    assert!(!ids.contains(&fresh) && rig.resolver.answer(ids[0]).is_none());
}

#[test]
fn the_cache_evicts_the_entry_that_expires_first() {
    let mut rig = Rig::default();
    for index in 0..=DNS_CACHE_MAX {
        let host = format!("n{index}");
        let id = rig.resolve(&host, DnsRecordType::A);
        rig.answer_next(OK, &[a_record(&host, 1000 + index as u32, 1)]);
        assert!(rig.result(id).unwrap().is_ok());
    }
    assert_eq!(rig.resolver.cached_count(rig.now), DNS_CACHE_MAX);
    assert_eq!(look_up(&mut rig, "n0"), None);
    assert!(look_up(&mut rig, "n1").is_some());
}

#[test]
fn localhost_needs_no_server() {
    let mut rig = Rig::default();
    assert_eq!(
        look_up(&mut rig, "localhost").unwrap().unwrap().addresses[0],
        IpAddr::V4(Ipv4Addr::LOCALHOST)
    );
    rig.servers.clear();
    assert_eq!(look_up(&mut rig, X), Some(Err(DnsError::NoServer)));
}

#[test]
fn tls_never_falls_back_to_plain_dns() {
    let mut rig = Rig::default();
    rig.resolver.tls_mode = rayos_socket::stream::TlsMode::Tls("dns.test".into());
    // The lookup fails because in-memory streams do not support TLS.
    let id = rig.resolve("example.com", DnsRecordType::A);
    assert!(rig.resolver.answer(id).is_some_and(Result::is_err));
    assert_eq!((rig.wire.sent.len(), rig.streams.open_end_count()), (0, 0));
}
