//! Streams arrive intact and in order over a faulty link.

use super::simulation::{LinkConditions, Simulation};
use crate::{ConnectionId, Tcp};
use rayos_base::prng::Prng;
use rayos_base::seeds::short_or_long;
use rayos_base::time::Duration;
use std::vec::Vec;

/// Writes a stream of its own and reads the other side's.
struct Peer {
    id: ConnectionId,
    sending: Prng,
    receiving: Prng,
    block: Vec<u8>,
    written: usize,
    to_write: usize,
    read: usize,
    expected: Vec<u8>,
    is_done: bool,
}

const BLOCK: usize = 4096;

impl Peer {
    fn new(id: ConnectionId, seeds: (u64, u64), to_write: usize) -> Self {
        Self {
            id,
            sending: Prng::new(seeds.0),
            receiving: Prng::new(seeds.1),
            block: Vec::new(),
            written: 0,
            to_write,
            read: 0,
            expected: Vec::new(),
            is_done: false,
        }
    }

    fn act(&mut self, tcp: &mut Tcp) {
        while self.written < self.to_write {
            if self.block.is_empty() {
                self.block
                    .resize(BLOCK.min(self.to_write - self.written), 0);
                self.sending.fill(&mut self.block);
            }
            let count = tcp.write(self.id, &self.block);
            self.block.drain(..count);
            self.written += count;
            if count == 0 {
                break;
            }
        }
        if self.written == self.to_write {
            tcp.shutdown(self.id);
        }

        while let bytes @ [_, ..] = tcp.readable(self.id) {
            while self.expected.len() < bytes.len() {
                let mut block = [0; BLOCK];
                self.receiving.fill(&mut block);
                self.expected.extend_from_slice(&block);
            }
            let count = bytes.len();
            assert!(self.expected[..count] == *bytes, "bytes were changed");
            self.expected.drain(..count);
            self.read += count;
            tcp.consume(self.id, count);
        }

        let status = tcp.status(self.id).unwrap();
        assert_eq!(status.end.and_then(|end| end.error_message()), None);
        self.is_done = status.is_end_of_stream && status.is_flushed;
    }
}

/// Sends `bytes` each way and prints the simulated time and the counters.
fn transfer(sim: &mut Simulation, bytes: [usize; 2]) {
    let took = transfer_with(sim, bytes, |_, _| {});
    std::println!("{bytes:?} bytes in {took}: {:?}", sim.sides[0].counters);
}

/// Like `transfer`, but calls `before_step` with the server's connection before each step.
fn transfer_with(
    sim: &mut Simulation,
    bytes: [usize; 2],
    before_step: fn(&mut Simulation, &mut ConnectionId),
) -> Duration {
    let (client, server) = sim.open();
    let start = sim.now;
    let mut peers = [
        Peer::new(client, (11, 22), bytes[0]),
        Peer::new(server, (22, 11), bytes[1]),
    ];

    let deadline = sim.now + Duration::from_secs(20_000);
    loop {
        before_step(sim, &mut peers[1].id);
        for (peer, tcp) in peers.iter_mut().zip(&mut sim.sides) {
            peer.act(tcp);
        }
        if peers.iter().all(|peer| peer.is_done) {
            break;
        }
        assert!(sim.step(deadline), "the transfer stands still");
    }

    let took = sim.now.since(start);
    assert_eq!((peers[0].read, peers[1].read), (bytes[1], bytes[0]));

    for (peer, tcp) in peers.iter().zip(&mut sim.sides) {
        tcp.release(peer.id);
    }
    sim.run_for(Duration::from_secs(200));
    assert_eq!(sim.sides.each_ref().map(Tcp::in_use), [[0; 4]; 2]);
    took
}

fn lossy(lost: u64) -> LinkConditions {
    LinkConditions {
        jitter: Duration::from_millis(2),
        lost,
        duplicated: 5,
        ..LinkConditions::default()
    }
}

#[test]
fn a_bulk_transfer_is_intact_without_loss() {
    let bytes = short_or_long(10 << 20, 100 << 20);
    let mut sim = Simulation::new(1, LinkConditions::default());
    sim.is_checked = false;
    transfer(&mut sim, [bytes, bytes]);
    assert_eq!(sim.sides[0].view().counters.segments_retransmitted, 0);
}

#[test]
fn a_bulk_transfer_survives_five_percent_loss_with_reordering() {
    let bytes = short_or_long(10 << 20, 100 << 20);
    let mut sim = Simulation::new(2, lossy(50));
    sim.is_checked = false;
    transfer(&mut sim, [bytes, bytes]);
}

#[test]
fn invariants_hold_under_all_link_faults() {
    for seed in 0..6 {
        let conditions = LinkConditions {
            refused: 50,
            departure_bytes_max: [1460, 65_000][seed as usize % 2],
            is_coalesced: seed % 3 == 2,
            ..lossy([0, 50, 200][seed as usize % 3])
        };
        let mut sim = Simulation::new(seed, conditions);
        transfer(&mut sim, [300_000, 100_000]);
    }
}

#[test]
fn a_transfer_survives_twenty_percent_loss() {
    let mut sim = Simulation::new(4, lossy(200));
    sim.is_checked = false;
    transfer(&mut sim, [1 << 20, 1 << 20]);
}

#[test]
fn reordering_alone_is_not_taken_for_loss() {
    let conditions = LinkConditions {
        jitter: Duration::from_millis(3),
        rate: Some(20_000_000),
        queue: Duration::from_millis(200),
        ..LinkConditions::default()
    };
    let mut sim = Simulation::new(5, conditions);
    sim.is_checked = false;
    transfer(&mut sim, [4 << 20, 0]);
    let counters = sim.sides[0].view().counters;
    assert!(counters.segments_retransmitted * 20 < counters.segments_sent);
}

/// Compare this with Go-back-N, which times out and resends a whole window after each loss. With a loss rate p of 5 %
/// and a window of W segments, its efficiency is at most 1 / (1 - p + W p).
#[test]
fn retransmissions_barely_exceed_losses() {
    let bytes = 4 << 20;
    let mut sim = Simulation::new(
        6,
        LinkConditions {
            lost: 50,
            ..LinkConditions::default()
        },
    );
    sim.is_checked = false;
    transfer(&mut sim, [bytes, 0]);
    let counters = sim.sides[0].view().counters;
    let again = counters.segments_retransmitted as f64 / counters.segments_sent as f64;
    assert!(again < 0.07, "{again} of all segments were sent again");
    assert!(counters.timeouts < 12, "{} time-outs", counters.timeouts);
}

#[test]
fn a_transfer_completes_with_little_memory() {
    let mut sim = Simulation::with_memory(7, lossy(20), [4 * 8192, 2 * 8192]);
    transfer(&mut sim, [400_000, 50_000]);
}

#[test]
fn a_transfer_resumes_after_an_outage() {
    let mut sim = Simulation::new(8, LinkConditions::default());
    let (client, server) = sim.open();
    let sent = sim.sides[0].write(client, &[7; 100_000]);
    sim.run_for(Duration::from_millis(12));
    sim.wire.is_cut = true;
    sim.run_for(Duration::from_secs(20));
    sim.wire.is_cut = false;
    let deadline = sim.now + Duration::from_secs(60);
    let mut read = 0;
    while read < sent {
        assert!(sim.step(deadline));
        read += sim.sides[1].drain(server);
    }
    assert!(sim.sides[0].view().counters.timeouts >= 3);
}

/// Two streams share a slow link and its queue.
#[test]
fn two_streams_share_a_link_fairly() {
    let conditions = LinkConditions {
        rate: Some(2_500_000),
        delay: Duration::from_millis(10),
        jitter: Duration::from_nanos(50_000),
        ..LinkConditions::default()
    };
    let mut sim = Simulation::new(9, conditions);
    sim.is_checked = false;
    let pairs = [sim.open(), sim.open()];

    let block = [1; 16_384];
    let mut counted = [0_u64; 2];
    let begin = sim.now + Duration::from_secs(5);
    let end = sim.now + Duration::from_secs(65);
    while sim.step(end) {
        for (index, (client, server)) in pairs.iter().enumerate() {
            while sim.sides[0].write(*client, &block) > 0 {}
            let count = sim.sides[1].readable(*server).len();
            sim.sides[1].consume(*server, count);
            if sim.now >= begin {
                counted[index] += count as u64;
            }
        }
    }

    let total = counted[0] + counted[1];
    let fairness =
        (total * total) as f64 / (2.0 * (counted[0].pow(2) as f64 + counted[1].pow(2) as f64));
    std::println!("shares {counted:?}, Jain's index {fairness:.3}");
    assert!(fairness > 0.9, "one takes all: {counted:?}");
    assert!(total > 60 * 2_500_000 * 85 / 100, "the line is not full");
}

#[test]
fn a_connection_survives_save_and_restore_at_any_point() {
    for seed in 0..60 {
        let mut sim = Simulation::new(seed, lossy(seed));
        transfer_with(&mut sim, [seed as usize * 2_000, 60_000], |sim, id| {
            if sim.wire.prng.one_in(20)
                && let Some(saved) = sim.sides[1].save_connection(sim.now, *id)
            {
                *id = sim.sides[1].restore_connection(sim.now, &saved).unwrap();
            }
        });
    }
}

#[test]
fn a_port_moves_with_connections_that_are_opening_waiting_or_closing() {
    let mut sim = Simulation::new(1, LinkConditions::default());
    let client = sim.connect();
    let (_, port) = sim.sides[0].endpoints(client).unwrap();
    sim.sides[0].write(client, b"question");
    for step in 0..40 {
        sim.run_for(Duration::from_millis(3));
        if step == 20 {
            let tcp = &mut sim.sides[1];
            let server = tcp.accept(sim.listener).unwrap();
            assert_eq!(tcp.readable(server), b"question");
            tcp.write(server, b"answer");
            tcp.release(server);
        }
        let saved = sim.sides[1].save_port(sim.now, port);
        [_, sim.sides[1]] =
            Simulation::with_memory(1, LinkConditions::default(), [1 << 20; 2]).sides;
        sim.sides[1].restore_port(sim.now, &saved);
    }
    let tcp = &sim.sides[0];
    assert_eq!(tcp.readable(client), b"answer");
    assert_eq!(tcp.status(client).unwrap().state.name(), "close-wait");
}
