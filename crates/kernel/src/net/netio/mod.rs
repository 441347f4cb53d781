//! The zero-copy data path between NICs, virtual networks and the stack.
//!
//! `path` receives frames in batches and looks up their flow. On a cache miss, `rayos_fabric` computes the
//! verdict. `egress` then applies the verdict. Nothing is allocated until first use.
//!
//! Invariant: a packet has one owner, and its memory returns to the NIC or pool that it came from.

pub(super) mod cores;
mod egress;
pub(super) mod path;
pub(super) mod pool;
mod routing;
mod services;
mod tick;

use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::measurement::{MeasurementVisitor, emit_counters};
use rayos_base::network_port::Frame;
use rayos_base::sorted::{SortedMap, SortedSet};
use rayos_base::time::{Clock, Instant};
use rayos_fabric::packet::{FabricPacket, PacketStore};
use rayos_fabric::queues::PortQueues;
use rayos_fabric::{Fabric, FabricDrop, PACKET_BUFFERS_MAX};
use rayos_ip::handoff::POOL_OWNER;
use rayos_ip::nics::NIC_COUNT;

counters! {
    /// Data path counters.
    pub(crate) struct PathCounters: "netio" {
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
pub(crate) struct NicState {
    /// The packets to pass to the device at the end of the batch.
    outbox: Vec<FabricPacket>,
    /// Number of frames in the outbox, plus the borrowed frames that the device has not returned yet.
    in_flight: usize,
    /// The number of lent frames last reported to the driver.
    reported_lent: usize,
    /// When the device became full and stopped sending.
    busy_since: Option<Instant>,
    pub is_polled: bool,
}

/// Settings by the name of their port, which gets them whenever it appears.
#[derive(Default)]
pub(crate) struct PortTuning {
    pub queues: SortedMap<String, PortQueues>,
    pub polled: SortedSet<String>,
}

pub(crate) struct Netio {
    pub fabric: Fabric,
    pub nics: [NicState; NIC_COUNT],
    pub tuning: PortTuning,
    pub store: PacketStore,
    pub cores: Vec<cores::ForwardingCore>,
    /// The flow cache epoch last published to the cores.
    cores_epoch: u64,
    /// The number of buffers that each NIC, and the pool, has lent to queues or devices. `lendable` holds the limits.
    pub lent: [usize; POOL_OWNER + 1],
    pub lendable: [usize; POOL_OWNER + 1],
    /// The frames of the current batch. It is empty between batches.
    batch: Vec<Frame>,
    returned: Vec<(u8, Frame)>,
    /// The clock used to measure flow latency and to enforce the time budget of a tick.
    clock: Clock,
    firewall_version: u64,
    /// Whether there is a network, a forwarding core, or a shaped or polled NIC.
    is_configured: bool,
    /// Leases may have changed since the last tick.
    leases_changed: bool,
    /// Whether work is left for the next tick.
    has_more: bool,
    serve_at: Option<Instant>,
    sweep_at: Instant,
    pub counters: PathCounters,
    drops: [u64; FabricDrop::ALL.len()],
}

impl Netio {
    pub(crate) fn new(seed: u64, clock: Clock, connections_max: usize) -> Self {
        Self {
            fabric: Fabric::new(seed, connections_max),
            nics: Default::default(),
            tuning: Default::default(),
            store: PacketStore::default(),
            cores: Vec::new(),
            cores_epoch: 0,
            lent: [0; POOL_OWNER + 1],
            // The rest of the pool is reserved for frames that are not queued.
            lendable: [PACKET_BUFFERS_MAX / 2; POOL_OWNER + 1],
            batch: Vec::new(),
            returned: Vec::new(),
            clock,
            firewall_version: 0,
            is_configured: false,
            leases_changed: false,
            has_more: false,
            serve_at: None,
            sweep_at: Instant::ZERO,
            counters: PathCounters::default(),
            drops: [0; FabricDrop::ALL.len()],
        }
    }

    pub(crate) fn is_in_use(&self) -> bool {
        self.is_configured || self.fabric.is_changed || self.lent.iter().any(|it| *it > 0)
    }

    pub(crate) fn drops(&self) -> impl Iterator<Item = (&'static str, u64)> {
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
