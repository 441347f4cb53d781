//! Tests of responders that share an in-memory link.

use super::*;
use rayos_dns::message::build_query;

fn host(number: u8, is_eager: bool) -> MdnsResponder {
    let mut host = MdnsResponder::new("rayos", is_eager, number.into());
    host.set_addresses(Instant::ZERO, [(1, [10, 0, 0, number].into())].into_iter());
    host
}

fn query(name: &str) -> Vec<u8> {
    build_query(0, &DomainName::parse(name).unwrap(), DnsRecordType::A).to_vec()
}

fn question() -> Vec<u8> {
    query("RayOS.local")
}

/// Runs the responders until none has anything left to send. Returns the messages sent.
fn run_until_idle(hosts: &mut [MdnsResponder], now: &mut Instant) -> Vec<(Instant, Vec<u8>)> {
    let mut all = Vec::new();
    while let Some((at, index)) = (0..hosts.len())
        .filter_map(|it| Some((hosts[it].next_deadline()?, it)))
        .min()
    {
        *now = at.max(*now);
        let known = all.len();
        hosts[index].step(*now, &mut |_, bytes| all.push((*now, bytes.to_vec())));
        for (_, bytes) in &all[known..] {
            for other in (0..hosts.len()).filter(|it| *it != index) {
                hosts[other].receive(*now, 1, PORT, bytes);
            }
        }
        assert!(all.len() < 2000, "they never agree");
    }
    all
}

fn names(hosts: &[MdnsResponder]) -> Vec<&str> {
    hosts.iter().map(|it| it.claimed_name().unwrap()).collect()
}

#[test]
fn nothing_is_sent_before_a_question_and_no_answer_before_three_probes() {
    let mut hosts = [host(2, false)];
    let mut now = Instant::ZERO;
    hosts[0].receive(now, 1, PORT, &query("rayosx.local"));
    assert_eq!(run_until_idle(&mut hosts, &mut now), []);
    assert_eq!(hosts[0].receive(now, 1, 40_000, &question()), None);
    let sent = run_until_idle(&mut hosts, &mut now);
    let times = sent
        .iter()
        .map(|(at, bytes)| (at.since(sent[0].0).as_millis(), bytes[2] >> 7));
    assert_eq!(
        times.collect::<Vec<_>>(),
        [(0, 0), (250, 0), (500, 0), (750, 1), (1750, 1)]
    );
    let expected = b"\0\0\x84\0\0\0\0\x01\0\0\0\x01\x05rayos\x05local\0\0\x01\x80\x01\0\0\0\x78\0\x04\x0a\0\0\x02\
        \xc0\x0c\0\x2f\x80\x01\0\0\0\x78\0\x05\xc0\x0c\0\x01\x40";
    assert_eq!(sent[4].1, expected);
    let legacy = hosts[0].receive(now, 1, 40_000, &question()).unwrap();
    assert!(legacy.ends_with(b"\0\0\0\x0a\0\x04\x0a\0\0\x02"));
}

#[test]
fn hosts_that_start_together_get_different_names_and_keep_them() {
    let mut hosts: Vec<_> = (1..=8).map(|it| host(it, true)).collect();
    let mut now = Instant::ZERO;
    run_until_idle(&mut hosts, &mut now);
    let before: Vec<String> = names(&hosts).into_iter().map(String::from).collect();
    let distinct: alloc::collections::BTreeSet<_> = before.iter().collect();
    assert_eq!((distinct.len(), before[7].as_str()), (8, "rayos.local"));
    hosts.push(host(200, true));
    run_until_idle(&mut hosts, &mut now);
    assert_eq!(names(&hosts)[..8], before);
    assert_eq!(names(&hosts)[8], "rayos-9.local");
}

#[test]
fn joining_two_links_resolves_a_name_conflict() {
    let mut hosts = [host(1, true), host(2, true)];
    let mut now = Instant::ZERO;
    hosts
        .chunks_mut(1)
        .for_each(|alone| _ = run_until_idle(alone, &mut now));
    hosts[0].receive(now, 1, PORT, &question());
    run_until_idle(&mut hosts, &mut now);
    assert_eq!(names(&hosts), ["rayos.local", "rayos-2.local"]);
}

#[test]
fn answers_are_rate_limited_and_known_answers_suppressed() {
    let mut hosts = [host(2, true)];
    let mut now = Instant::ZERO;
    let answer = run_until_idle(&mut hosts, &mut now).pop().unwrap().1;
    let start = now;
    let mut with_known_answer = [&question(), &answer[12..39]].concat();
    with_known_answer[7] = 1;
    hosts[0].receive(now, 1, PORT, &with_known_answer);
    assert_eq!(run_until_idle(&mut hosts, &mut now), []);
    (0..100).for_each(|_| _ = hosts[0].receive(now, 1, PORT, &question()));
    assert_eq!(
        run_until_idle(&mut hosts, &mut now),
        [(start + SECOND, answer)]
    );
}

#[test]
fn service_names_are_skipped_and_malformed_messages_counted() {
    let mut hosts = [host(2, true)];
    let mut now = Instant::ZERO;
    let mut prng = Prng::new(1);
    let answer = run_until_idle(&mut hosts, &mut now).pop().unwrap().1;
    let both = [
        &b"\0\0\0\0\0\x02\0\0\0\0\0\0\x03a b\0\0\x0c\0\x01"[..],
        &question()[12..],
    ]
    .concat();
    hosts[0].receive(now, 1, PORT, &both);
    assert_eq!(run_until_idle(&mut hosts, &mut now).len(), 1);
    for _ in 0..20_000 {
        let mut noise = if prng.one_in(2) {
            both.clone()
        } else {
            answer.clone()
        };
        let index = prng.below(noise.len() as u64) as usize;
        noise[index] = prng.below(256) as u8;
        noise.truncate(prng.below(100) as usize);
        hosts[0].receive(now, 1, PORT + prng.below(2) as u16, &noise);
    }
    run_until_idle(&mut hosts, &mut now);
    assert!(hosts[0].counters.malformed > 0 && hosts[0].claimed_name().is_some());
}
