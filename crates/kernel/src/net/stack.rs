//! The state of the stack below TCP.

use super::conflict::Conflicts;
use super::counters::{DropReason, Protocols};
use super::fabric::Junction;
use super::floating::Floating;
use super::gathering::Gathering;
use super::interface::{Interfaces, LOOPBACK};
use super::neighbours::Neighbours;
use super::path_mtu::PathMtus;
use super::ping::Pings;
use super::reassembly::Reassembly;
use super::routes::Routes;
use super::stations::Stations;
use super::udp::Udp;
use rayos_base::limits::{
    DATAGRAM_BYTES_MAX, ICMP_ERRORS_PER_S, LOOPBACK_FRAME_BYTES, LOOPBACK_FRAMES_MAX,
    REASSEMBLIES_MAX,
};
use rayos_base::prng::Prng;
use rayos_base::tenant::Tenant;
use rayos_base::token_bucket::TokenBucket;
use rayos_firewall::Firewall;
use rayos_socket::carrier::{Carrier, OwnFrames, OwnMemory};
use rayos_socket::packet::Direction;

use alloc::boxed::Box;
use alloc::collections::VecDeque;

pub const ETHERNET_HEADER_BYTES: usize = 14;
/// Long frames that incoming fragments cannot take: what we send has to be cut, too.
const LONG_FRAMES_FOR_SENDING: usize = 2;

pub struct Stack {
    pub interfaces: Interfaces,
    pub neighbours: Neighbours,
    pub conflicts: Conflicts,
    pub routes: Routes,
    pub floating: Floating,
    pub paths: PathMtus,
    pub reassembly: Reassembly,
    pub udp: Udp,
    pub pings: Box<Pings>,
    pub firewall: Firewall,
    pub stations: Stations,
    pub junction: Junction,
    pub gathering: Gathering,
    pub own: OwnMemory,
    /// Frames on their way from the machine to itself.
    pub loopback: VecDeque<(Tenant, Carrier)>,
    pub protocols: Protocols,
    /// Bounds the ICMP errors that we send.
    pub icmp_errors: TokenBucket,
    pub icmp_errors_withheld: u64,
    pub prng: Prng,
    pub next_identification: u32,
}

impl Stack {
    /// Takes all the memory that it will ever use. The seed must be secret.
    pub fn new(seed: u64, memory_bytes: u64) -> Self {
        let mut prng = Prng::new(seed);
        let mut firewall = Firewall::new(prng.next_u64(), memory_bytes);
        firewall.set_inside(LOOPBACK, true);
        let long_frames = REASSEMBLIES_MAX + LONG_FRAMES_FOR_SENDING;
        Self {
            interfaces: Interfaces::new(LOOPBACK_FRAME_BYTES - ETHERNET_HEADER_BYTES),
            neighbours: Neighbours::new(prng.next_u64()),
            conflicts: Conflicts::default(),
            routes: Routes::default(),
            floating: Floating::default(),
            paths: PathMtus::default(),
            reassembly: Reassembly::default(),
            udp: Udp::default(),
            pings: Box::default(),
            firewall,
            stations: Stations::default(),
            junction: Junction::default(),
            gathering: Gathering::default(),
            own: OwnMemory {
                short: OwnFrames::new(LOOPBACK_FRAMES_MAX, LOOPBACK_FRAME_BYTES),
                long: OwnFrames::new(long_frames, DATAGRAM_BYTES_MAX),
            },
            loopback: VecDeque::with_capacity(LOOPBACK_FRAMES_MAX),
            protocols: Protocols::default(),
            icmp_errors: TokenBucket::new(ICMP_ERRORS_PER_S as u64, ICMP_ERRORS_PER_S as u64),
            icmp_errors_withheld: 0,
            next_identification: prng.next_u64() as u32,
            prng,
        }
    }

    pub fn count_drop(&mut self, interface: usize, direction: Direction, reason: DropReason) {
        if let Some(interface) = self.interfaces.get_mut(interface) {
            match direction {
                Direction::In => interface.counters.received_drops.count(reason),
                Direction::Out => interface.counters.sent_drops.count(reason),
            }
        }
    }

    pub const fn identification(&mut self) -> u32 {
        self.next_identification = self.next_identification.wrapping_add(1);
        self.next_identification
    }
}
