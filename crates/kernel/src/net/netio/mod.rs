//! Virtual networks: switches, a router, tunnels and queues on one data path.
//!
//! `path` receives frames in batches and looks up their flow. On a cache miss, `flows` and `router` compute the
//! verdict. `egress` then applies the verdict. Nothing is allocated until first use.
//!
//! Invariant: a packet has one owner, and its memory returns to the NIC or pool that it came from.

mod bench;
pub(super) mod commands;
mod cores;
mod egress;
mod flows;
mod headers;
mod leases;
mod legacy;
pub mod names;
mod packet;
mod path;
mod queues;
mod reconcile;
mod resources;
mod rewrite;
mod router;
mod services;
mod setup;
mod shaping;
pub mod spanning_tree;
mod subsystem;
mod switch;
pub(crate) mod tunnel;

pub use packet::FabricHandoff;
pub use queues::PORT_QUEUES;
pub(super) use reconcile::NETWORKS;
pub use setup::NetworkAttachment;
pub(super) use shaping::NETIO;

use alloc::vec::Vec;
use core::net::Ipv4Addr;
use flows::FlowCache;
use packet::{FabricPacket, PacketStore};
use path::FabricDrop;
use rayos_base::measurement::{MeasurementVisitor, emit_counters};
use rayos_base::network_port::Frame;
use rayos_base::time::{Clock, Instant};
use rayos_firewall::SeededHash;
use router::{Conntrack, PortForward};
use switch::{PortKind, Switch, SwitchPort};

limits! {
    /// Virtual networks per node.
    VIRTUAL_NETWORKS_MAX = 8;
    /// Ports per virtual network, not counting its gateway.
    SWITCH_PORTS_MAX = 16;
    /// VLANs per virtual network.
    VLANS_MAX = 16;
    /// MAC addresses that a switch learns per port. Frames for unknown addresses are flooded.
    PORT_ADDRESSES_MAX = 1024;
    /// Packets that can be queued. The same number of buffers exists for frames not received by a NIC.
    PACKET_BUFFERS_MAX = 512;
    /// Flows whose forwarding decision is cached. Packets of other flows take the slow path.
    CACHED_FLOWS_MAX = 1024;
    /// Rules that forward a port of the node into a virtual network.
    PORT_FORWARDS_MAX = 64;
    /// Peers per overlay network.
    OVERLAY_PEERS_MAX = 64;
}

/// The number of ports reserved for the node's NICs, which come first. The stack sees the gateway of network `n` as
/// port `NIC_COUNT + n`.
pub const NIC_COUNT: usize = rayos_drivers::limits::NETWORK_PORTS_MAX;
/// The value of `FabricPacket::owner` for buffers that come from the pool rather than from a NIC.
pub const POOL_OWNER: usize = NIC_COUNT;

const _: () = assert!(NIC_COUNT + VIRTUAL_NETWORKS_MAX * (SWITCH_PORTS_MAX + 1) < u8::MAX as usize);

counters! {
    /// Data path counters.
    struct PathCounters: "netio" {
        /// Frames that entered the data path.
        frames,
        /// Batches of frames received from NICs.
        batches,
        /// Forwarding decisions that were computed because the flow was not in the cache.
        decisions,
        /// Frames sent to all ports of a VLAN.
        flooded,
        /// Bytes copied for flooding, mirroring, segmentation and virtual machine I/O.
        copied_bytes,
    }
}

/// Per-NIC state of the data path.
#[derive(Default)]
struct NicState {
    /// The packets to pass to the device at the end of the batch.
    outbox: Vec<FabricPacket>,
    /// Number of frames in the outbox, plus the borrowed frames that the device has not returned yet.
    in_flight: usize,
    /// The number of lent frames last reported to the driver.
    reported_lent: usize,
    /// When the device became full and stopped sending.
    busy_since: Option<Instant>,
    is_polled: bool,
}

pub struct Fabric {
    ports: Vec<SwitchPort>,
    switches: Vec<Switch>,
    nics: [NicState; NIC_COUNT],
    tuning: shaping::PortTuning,
    store: PacketStore,
    cores: Vec<cores::ForwardingCore>,
    /// The flow cache epoch last published to the cores.
    cores_epoch: u64,
    flows: FlowCache,
    connections: Conntrack,
    forwards: Vec<PortForward>,
    /// The pairs of interfaces between which packets are routed. In each pair, the lower index comes first.
    routes: Vec<(usize, usize)>,
    /// The upstream DNS server, for names outside the virtual networks.
    name_server: Option<Ipv4Addr>,
    /// The number of buffers that each NIC, and the pool, has lent to queues or devices. `lendable` holds the limits.
    lent: [usize; POOL_OWNER + 1],
    lendable: [usize; POOL_OWNER + 1],
    /// The frames of the current batch. It is empty between batches.
    batch: Vec<Frame>,
    returned: Vec<(u8, Frame)>,
    /// The clock used to measure flow latency and to enforce the time budget of a tick.
    clock: Clock,
    firewall_version: u64,
    /// Whether there is a network, a forwarding core, or a shaped or polled NIC.
    is_configured: bool,
    /// Settings or links have changed, and `DataPath::reconfigure` has not run yet.
    is_changed: bool,
    /// Leases may have changed since the last tick.
    leases_changed: bool,
    /// Whether work is left for the next tick.
    has_more: bool,
    serve_at: Option<Instant>,
    sweep_at: Instant,
    counters: PathCounters,
    drops: [u64; FabricDrop::ALL.len()],
}

impl Fabric {
    fn new(seed: u64, clock: Clock, connections_max: usize) -> Self {
        Self {
            ports: (0..NIC_COUNT)
                .map(|_| SwitchPort::new(PortKind::Nic, ""))
                .collect(),
            switches: Vec::new(),
            nics: Default::default(),
            tuning: Default::default(),
            store: PacketStore::new(),
            cores: Vec::new(),
            cores_epoch: 0,
            flows: FlowCache::new(SeededHash::new(seed)),
            connections: Conntrack::new(connections_max),
            forwards: Vec::new(),
            routes: Vec::new(),
            name_server: None,
            lent: [0; POOL_OWNER + 1],
            // The rest of the pool is reserved for frames that are not queued.
            lendable: [PACKET_BUFFERS_MAX / 2; POOL_OWNER + 1],
            batch: Vec::new(),
            returned: Vec::new(),
            clock,
            firewall_version: 0,
            is_configured: false,
            is_changed: true,
            leases_changed: false,
            has_more: false,
            serve_at: None,
            sweep_at: Instant::ZERO,
            counters: PathCounters::default(),
            drops: [0; FabricDrop::ALL.len()],
        }
    }

    fn has_route(&self, one: usize, other: usize) -> bool {
        self.routes.contains(&(one.min(other), one.max(other)))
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

    fn drops(&self) -> impl Iterator<Item = (&'static str, u64)> {
        FabricDrop::ALL
            .into_iter()
            .map(FabricDrop::name)
            .zip(self.drops)
    }

    pub(super) fn visit_measurements(&self, visit: &mut MeasurementVisitor<'_>) {
        self.counters.visit(&[], visit);
        let dropped = ("netio_dropped", "Frames that the data path has dropped.");
        emit_counters(dropped, "reason", self.drops(), visit);
    }
}
