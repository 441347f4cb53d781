//! One virtual network: its settings, state and switch tables.
//!
//! Limits: `PORT_ADDRESSES_MAX` per uplink. Nothing is evicted, so MAC flooding cannot displace known addresses.

use super::failover::NameServerFailover;
use super::headers::Mac;
use super::leases::LeasePool;
use super::queues::{PortQueues, RateShaper, TrafficClass};
use super::setup::NetworkSpec;
use super::spanning_tree::{PortRole, PortState, SpanningTree};
use super::tunnel::Tunnel;
use super::{Fabric, PORT_ADDRESSES_MAX};
use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;
use core::net::Ipv4Addr;
use rayos_base::sorted::SortedSet;
use rayos_base::time::{Duration, Instant};
use rayos_base::wall_clock::WallClock;
use rayos_ip::nics::NIC_COUNT;
use rayos_socket::address::Prefix;

/// The number of possible uplinks: one for each NIC and one for the tunnel.
pub const UPLINK_COUNT: usize = NIC_COUNT + 1;

pub const DEFAULT_AGEING: Duration = Duration::from_secs(300);
pub(super) const MIRROR_BYTES: usize = 128 << 10;
const FRAMES_MAX: usize = 1024;
/// The maximum number of bytes captured per frame. Only jumbo and TSO frames are longer.
const SNAP_BYTES: usize = 1600;
/// The pcap file header: nanosecond timestamps, version 2.4, no time zone, and Ethernet frames.
const FILE_HEADER: [u32; 6] = [0xa1b2_3c4d, 0x0004_0002, 0, 0, SNAP_BYTES as u32, 1];

/// The uplink index of a NIC or tunnel port.
pub fn uplink_of(port: usize) -> usize {
    port.min(NIC_COUNT)
}

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
    pub enum NetworkState {
        /// Nothing is connected.
        #[default]
        Created => "created",
        /// The spanning tree has not converged, or the overlay has no peer.
        Configuring => "configuring",
        Active => "active",
        Suspended => "suspended",
        /// The network has uplinks, and all of them are down.
        Failed => "failed",
        /// Deleted, but workloads are still attached.
        Deactivating => "deactivating",
        Destroyed => "destroyed",
    }
}

/// The node's interface in a network.
pub struct Gateway {
    pub port: usize,
    pub interface: usize,
    pub address: Ipv4Addr,
    pub subnet: Prefix,
    pub has_nat: bool,
    pub leases: Option<LeasePool>,
}

#[derive(Default)]
pub struct Switch {
    pub name: String,
    /// The options that cannot change while the network exists.
    pub spec: NetworkSpec,
    /// The state set by commands: active, suspended, deactivating or destroyed.
    pub admin_state: NetworkState,
    pub is_direct: bool,
    pub ageing: Duration,
    /// The rate limit for all traffic that enters the network.
    pub limit: RateShaper,
    pub addresses: MacTable,
    pub tree: Option<SpanningTree>,
    pub gateway: Option<Gateway>,
    pub tunnel: Option<Tunnel>,
    pub mirror: Option<MirrorRing>,
}

impl Switch {
    pub fn new(name: &str, admin_state: NetworkState) -> Self {
        Self {
            name: name.into(),
            admin_state,
            ageing: DEFAULT_AGEING,
            ..Self::default()
        }
    }

    pub fn exists(&self) -> bool {
        self.admin_state != NetworkState::Destroyed
    }

    pub const fn is_running(&self) -> bool {
        matches!(
            self.admin_state,
            NetworkState::Active | NetworkState::Deactivating
        )
    }

    pub fn has_containers(&self) -> bool {
        self.gateway
            .iter()
            .flat_map(|it| &it.leases)
            .any(LeasePool::has_containers)
    }

    pub fn mtu(&self) -> usize {
        1500 - self.tunnel.as_ref().map_or(0, Tunnel::overhead_bytes)
    }
}

impl Fabric {
    /// Whether a virtual machine or a container is attached.
    pub fn has_workloads(&self, network: usize) -> bool {
        self.switches[network].has_containers()
            || self
                .members(network)
                .any(|(_, it)| it.kind == PortKind::Workload && it.is_up)
    }

    pub fn kind_of(&self, network: usize) -> &'static str {
        match &self.switches[network] {
            switch if switch.is_direct => "direct",
            switch if switch.tunnel.is_some() => "overlay",
            _ if self.members(network).any(|(_, it)| it.is_uplink()) => "bridged",
            _ => "isolated",
        }
    }

    pub fn state_of(&self, network: usize) -> NetworkState {
        let switch = &self.switches[network];
        let mut ports = self.members(network).map(|(_, it)| it);
        let mut uplinks = ports.clone().filter(|it| it.is_uplink()).peekable();
        let mut tree = switch.tree.iter().flat_map(|it| &it.ports);
        if switch.admin_state != NetworkState::Active {
            switch.admin_state
        } else if uplinks.peek().is_some() && uplinks.all(|it| !it.is_up) {
            NetworkState::Failed
        } else if tree
            .any(|it| it.role == PortRole::Designated && it.state != PortState::Forwarding)
            || switch.tunnel.as_ref().is_some_and(|it| it.peers.is_empty())
        {
            NetworkState::Configuring
        } else if switch.has_containers()
            || ports.any(|it| it.is_up && it.kind != PortKind::Gateway)
        {
            NetworkState::Active
        } else {
            NetworkState::Created
        }
    }

    pub fn port_state(&self, index: usize) -> PortState {
        let port = &self.ports[index];
        let Some(network) = port.network else {
            return PortState::Discarding;
        };
        let switch = &self.switches[network];
        if !switch.is_running() || !port.is_up {
            return PortState::Discarding;
        }
        match &switch.tree {
            Some(tree) if port.is_uplink() => tree.ports[uplink_of(index)].state,
            _ => PortState::Forwarding,
        }
    }

    /// Whether a frame in `vlan` may be forwarded between the two ports.
    pub fn can_forward(&self, from: usize, to: usize, vlan: u16) -> bool {
        use PortKind::{Gateway, Tunnel};
        let one = &self.ports[from];
        let other = &self.ports[to];
        // Never forward between the gateway and the tunnel: every node of an overlay has an identical gateway that
        // serves only local hosts.
        from != to
            && one.network == other.network
            && !matches!(
                (one.kind, other.kind),
                (Gateway, Tunnel) | (Tunnel, Gateway)
            )
            && other.settings.vlans().any(|it| it == vlan)
            && self.port_state(to) == PortState::Forwarding
    }

    /// Returns the port of the workload or gateway that has this MAC address.
    pub fn owner_of(&self, network: usize, mac: Mac) -> Option<usize> {
        self.members(network)
            .find(|(_, it)| it.mac == Some(mac))
            .map(|(index, _)| index)
    }

    pub(super) fn locate(&self, network: usize, vlan: u16, mac: Mac) -> Option<PortPeer> {
        if let Some(port) = self.owner_of(network, mac) {
            return Some(PortPeer::at(port));
        }
        let (at, _) = self.switches[network].addresses.entries.get(&(vlan, mac))?;
        Some(*at)
    }

    pub fn vlans_of(&self, network: usize) -> SortedSet<u16> {
        self.members(network)
            .flat_map(|(_, it)| it.settings.vlans())
            .collect()
    }

    /// The network whose gateway is this interface of the node.
    pub(super) fn gateway_at(&self, interface: usize) -> Option<(usize, &Gateway)> {
        let mut all = self
            .networks()
            .filter_map(|(index, it)| Some((index, it.gateway.as_ref()?)));
        all.find(|(_, it)| it.interface == interface)
    }
}

#[derive(Default)]
pub struct MacTable {
    /// Where and when each MAC address was last seen, keyed by VLAN and address.
    pub entries: BTreeMap<(u16, Mac), (PortPeer, Instant)>,
    pub counts: [usize; UPLINK_COUNT],
    pub refused: u64,
}

impl MacTable {
    /// Records where an address was seen. Returns whether it has moved from somewhere else.
    pub fn learn(&mut self, now: Instant, key: (u16, Mac), at: PortPeer) -> bool {
        let has_moved = match self.entries.get_mut(&key) {
            Some((known, seen)) if *known == at => {
                *seen = now;
                return false;
            }
            Some((known, _)) => {
                self.counts[uplink_of(known.index())] -= 1;
                self.entries.remove(&key);
                true
            }
            None => false,
        };
        let count = &mut self.counts[uplink_of(at.index())];
        if *count < PORT_ADDRESSES_MAX {
            *count += 1;
            self.entries.insert(key, (at, now));
        } else {
            self.refused += 1;
        }
        has_moved
    }

    pub fn remove_if(&mut self, is_stale: impl Fn(PortPeer, Instant) -> bool) {
        for (_, (at, _)) in self
            .entries
            .extract_if(.., |_, (at, seen)| is_stale(*at, *seen))
        {
            self.counts[uplink_of(at.index())] -= 1;
        }
    }
}

/// The source or destination of a frame: a port, and a peer on it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PortPeer {
    pub port: u8,
    /// The index of a tunnel peer, or `NODE_PEER`.
    pub peer: u8,
}

/// The peer index of the node's own stack, which acts like one more host on a NIC's link.
pub const NODE_PEER: u8 = u8::MAX;

impl PortPeer {
    #[inline]
    pub const fn at(port: usize) -> Self {
        Self::with_peer(port, 0)
    }

    #[inline]
    pub const fn with_peer(port: usize, peer: u8) -> Self {
        Self {
            port: port as u8,
            peer,
        }
    }

    #[inline]
    pub const fn index(self) -> usize {
        self.port as usize
    }
}

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
    pub enum PortKind {
        #[default]
        Nic => "uplink",
        Workload => "workload",
        Gateway => "gateway",
        Tunnel => "tunnel",
    }
}

#[derive(Clone, PartialEq)]
pub struct PortSettings {
    /// The VLAN of frames without a tag.
    pub untagged: Option<u16>,
    pub tagged: Vec<u16>,
    /// The traffic class given to incoming packets, regardless of their DSCP.
    pub class: Option<TrafficClass>,
    /// The ingress rate limit.
    pub limit: RateShaper,
}

impl Default for PortSettings {
    fn default() -> Self {
        Self {
            untagged: Some(1),
            tagged: Vec::new(),
            class: None,
            limit: RateShaper::default(),
        }
    }
}

impl PortSettings {
    pub fn vlans(&self) -> impl Iterator<Item = u16> {
        self.untagged.into_iter().chain(self.tagged.iter().copied())
    }

    /// Returns the VLAN of a frame that arrives with `tag`, or `None` if the port does not accept such frames.
    pub(super) fn vlan_of(&self, tag: u16) -> Option<u16> {
        match tag {
            0 => self.untagged,
            _ => self.tagged.contains(&tag).then_some(tag),
        }
    }
}

#[derive(Default)]
pub struct SwitchPort {
    pub kind: PortKind,
    pub name: String,
    /// The network to which the port belongs. Except for a NIC, `None` means that the slot is free.
    pub network: Option<usize>,
    /// The only source address that a workload or gateway may use.
    pub mac: Option<Mac>,
    pub is_up: bool,
    /// Whether a command configured the port. Such a port remains while its workload is off.
    pub is_persistent: bool,
    pub settings: PortSettings,
    pub queues: PortQueues,
    pub capabilities: PortCapabilities,
    /// Whether the port's traffic is shaped. This is derived from the settings and cached for the fast path.
    pub is_shaped: bool,
    pub is_monitored: bool,
    pub is_direct: bool,
    /// The port at the other end, if this port is in a running network that connects two ports directly.
    pub partner: Option<usize>,
    pub failover: NameServerFailover,
    pub received: u64,
    pub sent: u64,
    pub dropped: u64,
}

/// The MTU and offloads that a port supports.
#[derive(Clone, Copy, Default)]
pub struct PortCapabilities {
    pub mtu: usize,
    pub completes_checksums: bool,
    pub segments_bytes_max: usize,
}

impl SwitchPort {
    pub fn new(kind: PortKind, name: &str) -> Self {
        let is_local = kind != PortKind::Tunnel;
        Self {
            kind,
            name: name.into(),
            is_up: matches!(kind, PortKind::Gateway | PortKind::Tunnel),
            queues: PortQueues::new(),
            capabilities: PortCapabilities {
                mtu: u16::MAX.into(),
                completes_checksums: is_local,
                segments_bytes_max: if is_local { usize::MAX } else { 0 },
            },
            ..Self::default()
        }
    }

    /// Whether the port can lead to many hosts and to other switches.
    #[inline]
    pub const fn is_uplink(&self) -> bool {
        matches!(self.kind, PortKind::Nic | PortKind::Tunnel)
    }
}

pub struct MirrorRing {
    /// Timestamp and original length of each frame.
    frames: VecDeque<(Instant, usize)>,
    bytes: VecDeque<u8>,
}

impl Default for MirrorRing {
    fn default() -> Self {
        Self {
            frames: VecDeque::with_capacity(FRAMES_MAX),
            bytes: VecDeque::with_capacity(MIRROR_BYTES),
        }
    }
}

impl MirrorRing {
    /// Captures a frame. Returns the number of bytes stored.
    pub fn record(&mut self, now: Instant, frame: &[u8]) -> usize {
        let captured = &frame[..frame.len().min(SNAP_BYTES)];
        while (self.frames.len() == FRAMES_MAX || self.bytes.len() + captured.len() > MIRROR_BYTES)
            && let Some((_, length)) = self.frames.pop_front()
        {
            self.bytes.drain(..length.min(SNAP_BYTES));
        }
        self.frames.push_back((now, frame.len()));
        self.bytes.extend(captured);
        captured.len()
    }

    /// Exports a pcap file. Timestamps count from boot if the wall clock is not set.
    pub fn pcap(&self, clock: &WallClock) -> Vec<u8> {
        let mut file = FILE_HEADER.map(u32::to_le_bytes).concat();
        let mut bytes = self.bytes.iter();
        for &(at, length) in &self.frames {
            let nanos = clock.at(at).map_or(at.as_nanos(), |it| it.as_nanos());
            let captured = length.min(SNAP_BYTES);
            let head = [
                nanos / 1_000_000_000,
                nanos % 1_000_000_000,
                captured as u64,
                length as u64,
            ];
            file.extend(head.map(|it| (it as u32).to_le_bytes()).as_flattened());
            file.extend(bytes.by_ref().take(captured));
        }
        file
    }
}
