//! A bulk stream between two transports, with TCP links that work or fail.

use super::SECOND;
use super::simulation::Simulation;
use crate::ClusterChannel;
use crate::bulk::{BULK_WINDOW_BYTES, BulkService, BulkStreams};
use crate::link::DataLinks;
use rayos_base::time::Duration;
use rayos_socket::stream::memory::MemoryStreams;

const STREAM_BYTES: usize = 6 * BULK_WINDOW_BYTES;

struct Pair {
    sim: Simulation,
    tcp: MemoryStreams,
    links: [DataLinks; 2],
    bulk: [BulkStreams; 2],
    ignores_offers: bool,
}

impl Pair {
    fn new() -> Self {
        let mut sim = Simulation::new(1, 2);
        sim.run_for(SECOND);
        Self {
            sim,
            tcp: MemoryStreams::default(),
            links: Default::default(),
            bulk: [0, 1 << 32].map(BulkStreams::new),
            ignores_offers: false,
        }
    }

    fn tick(&mut self) {
        for (at, transport) in self.sim.nodes.iter_mut().enumerate() {
            self.bulk[at].send(self.sim.now, transport, &mut self.links[at], &mut self.tcp);
        }
        self.sim.run_for(Duration::from_millis(10));
        for (at, transport) in self.sim.nodes.iter_mut().enumerate() {
            let now = self.sim.now;
            let links = &mut self.links[at];
            if self.ignores_offers {
                transport.next_message(ClusterChannel::Links);
            }
            if !links.is_idle(transport) {
                links.step(now, transport, &mut self.tcp);
                self.bulk[at].receive_links(now, links, &mut self.tcp);
            }
            self.bulk[at].receive(now, transport);
        }
    }

    /// Sends a stream, with `fault` in its second half. Returns the number of bytes sent as datagrams.
    fn transfer(&mut self, fault: fn(&mut Self)) -> usize {
        let start = self.sim.now;
        let mut bytes = vec![0; STREAM_BYTES];
        self.sim.prng.fill(&mut bytes);
        let writer = self.bulk[0].open(start, 2, BulkService::Machines).unwrap();
        self.tick();
        let reader = self.bulk[1].accept(BulkService::Machines).unwrap();
        let mut written = 0;
        let mut read = 0;
        let mut copy = vec![0; STREAM_BYTES];
        while read < STREAM_BYTES {
            written += self.bulk[0].write(writer, &bytes[written..]).unwrap();
            self.tick();
            read += self.bulk[1].read(reader, &mut copy[read..]).unwrap();
            if read > STREAM_BYTES / 2 {
                fault(self);
            }
            // A stopped container waits no longer for its migration.
            assert!(self.sim.now < start + Duration::from_secs(2));
        }
        assert!(copy == bytes);
        self.sim.nodes[0].peers[0].counters.sent_bytes as usize
    }
}

#[test]
fn a_long_stream_takes_a_link_that_closes_when_it_is_unused() {
    let mut pair = Pair::new();
    assert!(pair.transfer(|_| {}) < STREAM_BYTES / 2);
    assert_eq!(pair.tcp.open_end_count(), 2);
    pair.sim.run_for(Duration::from_secs(60));
    pair.tick();
    assert_eq!(pair.tcp.open_end_count(), 0);
    assert!((0..2).all(|at| pair.links[at].is_idle(&pair.sim.nodes[at])));
}

#[test]
fn a_node_without_links_gets_datagrams() {
    let mut pair = Pair::new();
    pair.ignores_offers = true;
    assert!(pair.transfer(|_| {}) > STREAM_BYTES);
}

#[test]
fn a_stream_goes_on_in_datagrams_before_its_stalled_link_is_given_up() {
    let mut pair = Pair::new();
    pair.transfer(|it| it.tcp.window = 0);
    assert_eq!(pair.links[0].outbound_count(), 1);
    (0..200).for_each(|_| pair.tick());
    assert_eq!(pair.links[0].outbound_count(), 0);
}

#[test]
fn a_link_ends_when_either_node_restarts() {
    for restarted in 0..2 {
        let mut pair = Pair::new();
        pair.transfer(|_| {});
        pair.sim.restart(restarted);
        pair.links[restarted] = DataLinks::default();
        pair.sim.run_for(Duration::from_secs(10));
        pair.tick();
        assert!(pair.sim.all_have_joined());
        assert!(pair.links[1 - restarted].is_idle(&pair.sim.nodes[1 - restarted]));
    }
}

#[test]
fn records_keep_their_order_when_jobs_are_slow_or_fail() {
    let mut pair = Pair::new();
    let channel = ClusterChannel::Diststore;
    let lengths = [64 << 10, 10, 64 << 10].repeat(6);
    let messages: Vec<_> = (0_u8..)
        .zip(lengths)
        .map(|(byte, length)| vec![byte; length])
        .collect();
    let mut unsent = messages.iter().peekable();
    let mut received = Vec::new();
    let mut jobs = [0; 2];
    for round in 0..300 {
        if round % 3 == 0 {
            for (count, links) in jobs.iter_mut().zip(&pair.links) {
                *count += links.offload.run_jobs(round % 2 == 0);
            }
        }
        pair.tick();
        let [sender, receiver] = &mut pair.links;
        let tcp = &mut pair.tcp;
        receiver.receive(tcp, channel, true, &mut |_, it| received.push(it.to_vec()));
        let now = pair.sim.now;
        unsent.next_if(|it| sender.send(now, tcp, 2, channel, &[it.as_slice()]).is_ok());
    }
    assert!(received == messages);
    assert_eq!(jobs, [12, 12]);
}
