//! Virtual networks: switches, a router, tunnels and queues on one data path.
//!
//! `path` takes frames in batches and looks up their flow; `decide` and `router` find the verdict
//! of a flow that has none; `egress` carries it out. Nothing of this exists until it is used.
//!
//! Invariant: a packet has one owner, and its memory returns to the card or pool that it came from.

mod addresses;
mod bench;
pub mod bpdu;
mod classes;
mod codel;
pub(super) mod commands;
mod connections;
mod containers;
mod cores;
mod decide;
mod egress;
mod flows;
mod headers;
mod junction;
mod kept;
mod leases;
mod loss;
mod mirror;
pub mod names;
mod packet;
mod path;
mod port;
mod queues;
mod rewrite;
mod router;
mod services;
mod setup;
mod shortcut;
mod spanning_tree;
mod switch;
pub mod tunnel;
mod turn;
mod upkeep;

pub use classes::LANES;
pub use containers::NetworkSeat;
pub use junction::Junction;

use alloc::vec::Vec;
use connections::Connections;
use core::net::Ipv4Addr;
use flows::FlowCache;
use loss::Loss;
use packet::{Packet, PacketStore};
use port::{PortKind, SwitchPort};
use rayos_base::measurement::{Visit, count_each};
use rayos_base::network_port::Frame;
use rayos_base::time::{Clock, Instant};
use rayos_firewall::Hash;
use router::PortForward;
use switch::Switch;

limits! {
    /// Virtual networks of a node.
    VIRTUAL_NETWORKS_MAX = 8;
    /// Ports of a virtual network, besides its gateway.
    SWITCH_PORTS_MAX = 16;
    /// VLANs of a virtual network.
    VLANS_MAX = 16;
    /// Hardware addresses that a switch learns at one port; frames for others are flooded.
    PORT_ADDRESSES_MAX = 1024;
    /// Packets that wait in queues; also the buffers for frames that come from no card.
    PACKET_BUFFERS_MAX = 512;
    /// Flows whose verdict is cached; packets of others are decided one by one.
    CACHED_FLOWS_MAX = 1024;
    /// Routed and translated connections; fewer on machines with little memory.
    ROUTED_CONNECTIONS_MAX = 8192;
    /// Ports of the node that lead into virtual networks.
    PORT_FORWARDS_MAX = 64;
    /// Other machines in an overlay.
    OVERLAY_PEERS_MAX = 64;
}

/// The first ports are the node's cards. For the stack, the gateway of network `n` is port `CARDS + n`.
pub const CARDS: usize = rayos_base::limits::NETWORK_PORTS_MAX;
/// The home of memory that belongs to no card.
pub const POOL: usize = CARDS;

const _: () = assert!(CARDS + VIRTUAL_NETWORKS_MAX * (SWITCH_PORTS_MAX + 1) < u8::MAX as usize);

counters! {
    /// What the data path has done.
    struct PathCounters: "netio" {
        /// Frames that entered the data path.
        frames,
        /// Batches taken from cards.
        batches,
        /// Verdicts that were not in the cache.
        decisions,
        /// Frames sent to all ports of a VLAN.
        flooded,
        /// Bytes copied: for flooding, mirrors and segments, and to and from virtual machines.
        copied_bytes,
    }
}

/// What the data path knows of a card besides its port.
#[derive(Default)]
struct Card {
    /// For the device, at the end of the batch.
    outbox: Vec<Packet>,
    /// Frames in the outbox, and borrowed ones in the device.
    in_flight: usize,
    /// How many lent frames the driver knows of.
    known_lent: usize,
    /// Since when the device has been full without sending anything.
    busy_since: Option<Instant>,
    is_polled: bool,
}

pub struct Fabric {
    ports: Vec<SwitchPort>,
    switches: Vec<Switch>,
    cards: [Card; CARDS],
    store: PacketStore,
    cores: Vec<cores::ForwardingCore>,
    /// The epoch of the flow cache that the cores know.
    cores_epoch: u64,
    flows: FlowCache,
    connections: Connections,
    forwards: Vec<PortForward>,
    /// Pairs of interfaces between which packets are routed, the lower one first.
    routes: Vec<(usize, usize)>,
    /// Answers the names that no network knows.
    name_server: Option<Ipv4Addr>,
    /// Frames of each home that wait in queues or in cards, and how many may.
    lent: [usize; POOL + 1],
    lendable: [usize; POOL + 1],
    /// Empty between batches.
    batch: Vec<Frame>,
    returned: Vec<(u8, Frame)>,
    /// For the latency of flows, and the end of a turn.
    clock: Clock,
    firewall_version: u64,
    /// Is there a network, a forwarding core, or a card that is shaped or polled?
    is_configured: bool,
    /// Settings or links have changed, and `Path::settle` has not run yet.
    is_changed: bool,
    /// Leases may have changed since the last tick.
    has_leased: bool,
    /// The next tick has work.
    has_more: bool,
    serve_at: Option<Instant>,
    sweep_at: Instant,
    counters: PathCounters,
    losses: [u64; Loss::ALL.len()],
}

impl Fabric {
    fn new(seed: u64, clock: Clock, connections_max: usize) -> Self {
        Self {
            ports: (0..CARDS)
                .map(|_| SwitchPort::new(PortKind::Card, ""))
                .collect(),
            switches: Vec::new(),
            cards: Default::default(),
            store: PacketStore::new(),
            cores: Vec::new(),
            cores_epoch: 0,
            flows: FlowCache::new(Hash::new(seed)),
            connections: Connections::new(connections_max),
            forwards: Vec::new(),
            routes: Vec::new(),
            name_server: None,
            lent: [0; POOL + 1],
            // The rest of the pool is for frames that need not wait.
            lendable: [PACKET_BUFFERS_MAX / 2; POOL + 1],
            batch: Vec::new(),
            returned: Vec::new(),
            clock,
            firewall_version: 0,
            is_configured: false,
            is_changed: true,
            has_leased: false,
            has_more: false,
            serve_at: None,
            sweep_at: Instant::ZERO,
            counters: PathCounters::default(),
            losses: [0; Loss::ALL.len()],
        }
    }

    fn is_in_use(&self) -> bool {
        self.is_configured || self.is_changed || self.lent.iter().any(|it| *it > 0)
    }

    /// The ports of a network, with their numbers.
    fn members(&self, network: usize) -> impl Iterator<Item = (usize, &SwitchPort)> + Clone {
        self.ports
            .iter()
            .enumerate()
            .filter(move |(_, it)| it.network == Some(network))
    }

    /// The networks that exist, with their numbers.
    fn networks(&self) -> impl Iterator<Item = (usize, &Switch)> {
        self.switches
            .iter()
            .enumerate()
            .filter(|(_, it)| it.exists())
    }

    fn losses(&self) -> impl Iterator<Item = (&'static str, u64)> {
        Loss::ALL.into_iter().map(Loss::name).zip(self.losses)
    }

    pub(super) fn visit_measurements(&self, visit: &mut Visit<'_>) {
        self.counters.visit(&[], visit);
        let dropped = ("netio_dropped", "Frames that the data path has dropped.");
        count_each(dropped, "reason", self.losses(), visit);
    }
}
