//! Responders on one link in memory.

use super::*;
use rayos_dns::message::query;

fn host(number: u8, is_eager: bool) -> Responder {
    let mut host = Responder::new("rayos", is_eager, number.into());
    host.set_addresses(Instant::ZERO, [(1, [10, 0, 0, number].into())].into_iter());
    host
}

fn question() -> Vec<u8> {
    query(0, &Name::parse("RayOS.local").unwrap(), Kind::A).to_vec()
}

/// Runs until all are quiet, and returns what was sent.
fn settle(hosts: &mut [Responder], now: &mut Instant) -> Vec<(Instant, Vec<u8>)> {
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
                hosts[other].receive(*now, (1, PORT), bytes);
            }
        }
        assert!(all.len() < 2000, "they never agree");
    }
    all
}

fn names(hosts: &[Responder]) -> Vec<&str> {
    hosts.iter().map(|it| it.claimed().unwrap()).collect()
}

#[test]
fn nothing_is_sent_before_a_question_and_no_answer_before_three_probes() {
    let (mut hosts, mut now) = ([host(2, false)], Instant::ZERO);
    let other = query(0, &Name::parse("rayosx.local").unwrap(), Kind::A);
    hosts[0].receive(now, (1, PORT), &other);
    assert_eq!(settle(&mut hosts, &mut now), []);
    assert_eq!(hosts[0].receive(now, (1, 40_000), &question()), None);
    let sent = settle(&mut hosts, &mut now);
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
    let legacy = hosts[0].receive(now, (1, 40_000), &question()).unwrap();
    assert!(legacy.ends_with(b"\0\0\0\x0a\0\x04\x0a\0\0\x02"));
}

#[test]
fn hosts_that_start_together_get_different_names_and_keep_them() {
    let (mut hosts, mut now): (Vec<_>, _) =
        ((1..=8).map(|it| host(it, true)).collect(), Instant::ZERO);
    settle(&mut hosts, &mut now);
    let before: Vec<String> = names(&hosts).into_iter().map(String::from).collect();
    let distinct: alloc::collections::BTreeSet<_> = before.iter().collect();
    assert_eq!((distinct.len(), before[7].as_str()), (8, "rayos.local"));
    hosts.push(host(200, true));
    settle(&mut hosts, &mut now);
    assert_eq!(names(&hosts)[..8], before);
    assert_eq!(names(&hosts)[8], "rayos-9.local");
}

#[test]
fn of_two_owners_on_links_that_are_joined_one_gives_way() {
    let (mut hosts, mut now) = ([host(1, true), host(2, true)], Instant::ZERO);
    hosts
        .chunks_mut(1)
        .for_each(|alone| _ = settle(alone, &mut now));
    hosts[0].receive(now, (1, PORT), &question());
    settle(&mut hosts, &mut now);
    assert_eq!(names(&hosts), ["rayos.local", "rayos-2.local"]);
}

#[test]
fn a_flood_gets_one_answer_a_second_and_a_known_answer_none() {
    let (mut hosts, mut now) = ([host(2, true)], Instant::ZERO);
    let answer = settle(&mut hosts, &mut now).pop().unwrap().1;
    let (start, mut knowing) = (now, [&question(), &answer[12..39]].concat());
    knowing[7] = 1;
    hosts[0].receive(now, (1, PORT), &knowing);
    assert_eq!(settle(&mut hosts, &mut now), []);
    (0..100).for_each(|_| _ = hosts[0].receive(now, (1, PORT), &question()));
    assert_eq!(settle(&mut hosts, &mut now), [(start + SECOND, answer)]);
}

#[test]
fn names_of_services_are_passed_over_and_noise_is_counted() {
    let (mut hosts, mut now, mut prng) = ([host(2, true)], Instant::ZERO, Prng::new(1));
    let answer = settle(&mut hosts, &mut now).pop().unwrap().1;
    let both = [
        &b"\0\0\0\0\0\x02\0\0\0\0\0\0\x03a b\0\0\x0c\0\x01"[..],
        &question()[12..],
    ]
    .concat();
    hosts[0].receive(now, (1, PORT), &both);
    assert_eq!(settle(&mut hosts, &mut now).len(), 1);
    for _ in 0..20_000 {
        let mut noise = if prng.one_in(2) {
            both.clone()
        } else {
            answer.clone()
        };
        let place = prng.below(noise.len() as u64) as usize;
        noise[place] = prng.below(256) as u8;
        noise.truncate(prng.below(100) as usize);
        hosts[0].receive(now, (1, PORT + prng.below(2) as u16), &noise);
    }
    settle(&mut hosts, &mut now);
    assert!(hosts[0].counters.malformed > 0 && hosts[0].claimed().is_some());
}
