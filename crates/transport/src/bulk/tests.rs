//! Streams under message delay, reordering and loss.

use super::*;
use alloc::vec;
use rayos_base::prng::Prng;
use rayos_base::time::Duration;

struct Pair {
    now: Instant,
    nodes: [BulkStreams; 2],
    in_flight: Vec<(u8, Vec<u8>)>,
    loss_percent: u64,
    prng: Prng,
}

impl Pair {
    fn connected(seed: u64) -> (Self, BulkStreamId, BulkStreamId) {
        let nodes = [BulkStreams::new(0), BulkStreams::new(1 << 32)];
        let mut pair = Self {
            now: Instant::ZERO,
            nodes,
            in_flight: Vec::new(),
            loss_percent: 0,
            prng: Prng::new(seed),
        };
        let opened = pair.nodes[0]
            .open(pair.now, 1, BulkService::Machines)
            .unwrap();
        pair.tick();
        assert_eq!(pair.nodes[1].accept(BulkService::Containers), None);
        let accepted = pair.nodes[1].accept(BulkService::Machines).unwrap();
        (pair, opened, accepted)
    }

    fn tick(&mut self) {
        self.now = self.now + Duration::from_millis(10);
        for node in &mut self.nodes {
            let full = self.in_flight.len() + 32;
            let mut records = Vec::new();
            let link: &mut LinkSink<'_> = &mut |to, parts| match self.prng.below(3) {
                0 => Err(LinkSendError::NotConnected),
                1 => Err(LinkSendError::Busy),
                _ => {
                    records.push((to, parts.concat()));
                    Ok(())
                }
            };
            node.transmit(link, &mut |to, message| {
                let has_space = self.in_flight.len() < full;
                self.in_flight
                    .extend(has_space.then(|| (to, message.to_vec())));
                has_space
            });
            self.in_flight.append(&mut records);
        }
        for _ in 0..self.in_flight.len().div_ceil(2) {
            let index = self.prng.below(self.in_flight.len() as u64) as usize;
            let (to, message) = self.in_flight.swap_remove(index);
            if self.prng.below(100) >= self.loss_percent {
                self.nodes[usize::from(to)].on_message(self.now, 1 - to, &message);
            }
        }
        self.nodes.iter_mut().for_each(|node| node.step(self.now));
    }
}

#[test]
fn a_slow_reader_gets_all_bytes_in_order_and_then_the_end() {
    for seed in 0..20 {
        let (mut pair, writer, reader) = Pair::connected(seed);
        pair.loss_percent = seed;
        let mut bytes = vec![0; 500_000];
        pair.prng.fill(&mut bytes);
        let mut rest = &bytes[..];
        let mut read = Vec::new();
        let mut part = [0; 3000];
        while let Ok(count) = pair.nodes[1].read(reader, &mut part) {
            read.extend_from_slice(&part[..count]);
            match rest {
                [] => pair.nodes[0].close(writer),
                _ => rest = &rest[pair.nodes[0].write(writer, rest).unwrap()..],
            }
            assert!(bytes.len() - rest.len() - read.len() <= 2 * BULK_WINDOW_BYTES);
            assert!(pair.now < Instant::ZERO + Duration::from_secs(600));
            pair.tick();
        }
        assert!(read == bytes, "seed {seed}");
        assert!(pair.nodes[0].streams.is_empty());
    }
}

#[test]
fn an_idle_stream_lasts_until_the_other_node_is_silent() {
    let (mut pair, id, _) = Pair::connected(1);
    for (loss_percent, expected) in [(0, Ok(0)), (100, Err(BulkError::TimedOut))] {
        pair.loss_percent = loss_percent;
        (0..600).for_each(|_| pair.tick());
        assert_eq!(pair.nodes[0].read(id, &mut [0]), expected);
    }
}

#[test]
fn multiplexers_and_transfers_have_limits_of_their_own() {
    let mut streams = BulkStreams::new(0);
    let mut fill = |node, service| {
        core::iter::from_fn(|| streams.open(Instant::ZERO, node, service).ok()).count()
    };
    assert_eq!(fill(1, BulkService::Multiplexer), PEER_MULTIPLEXERS_MAX);
    assert_eq!(fill(1, BulkService::Files), BULK_STREAMS_MAX);
    assert_eq!(fill(2, BulkService::Multiplexer), PEER_MULTIPLEXERS_MAX);
}

#[test]
fn a_restart_closes_a_stream_and_so_does_a_service_that_does_not_accept() {
    let (mut pair, id, _) = Pair::connected(1);
    pair.nodes[1] = BulkStreams::new(2 << 32);
    let mut open = || pair.nodes[0].open(pair.now, 1, BulkService::Machines);
    let others: Vec<_> = (1..BULK_STREAMS_MAX).map(|_| open().unwrap()).collect();
    assert_eq!(open(), Err(BulkError::Full));
    (0..600).for_each(|_| pair.tick());
    assert!(pair.nodes[0].write(id, b"a").is_err());
    for id in others {
        assert_eq!(pair.nodes[0].write(id, b"a"), Err(BulkError::Closed));
    }
}
