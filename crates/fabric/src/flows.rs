//! Flow verdicts: decided once on the slow path, then cached.
//!
//! A verdict expires after a second. Recomputing it refreshes the MAC, connection and neighbour tables, so cache hits
//! touch none of them.
//! Invariant: no verdict outlives `invalidate`; an active flow is never evicted.

use super::headers::{FrameHeaders, FrameKey, IPV4, Mac};
use super::packet::FabricPacket;
use super::queues::{TrafficClass, UNKNOWN_UNICAST_QUEUE};
use super::router::NextHop;
use super::spanning_tree::{BRIDGE_GROUP_MAC, PortState};
use super::switch::{NODE_PEER, PortKind, PortPeer};
use super::{CACHED_FLOWS_MAX, ControlPlane, FabricDrop, leases, names};
use alloc::vec::Vec;
use core::net::SocketAddrV4;
use rayos_base::tenant::Tenant;
use rayos_base::time::{Duration, Instant};
use rayos_firewall::{PacketTuple, SeededHash};
use rayos_ip::nics::NIC_COUNT;
use rayos_socket::packet::Direction;

const VERDICT_TTL: Duration = Duration::from_secs(1);
const IDLE_AFTER: Duration = Duration::from_millis(250);
const BUCKETS: usize = 4 * CACHED_FLOWS_MAX;
const NO_SLOT: u16 = u16::MAX;

/// A packet's flow hash, and its cache slot if the flow is cached.
#[derive(Clone, Copy)]
pub struct FlowTag {
    pub hash: u32,
    slot: u16,
}

impl FlowTag {
    pub(super) const NONE: Self = Self {
        hash: 0,
        slot: NO_SLOT,
    };

    pub const fn is_cached(self) -> bool {
        self.slot != NO_SLOT
    }
}

#[derive(Clone)]
pub struct CachedFlow {
    pub key: FrameKey,
    hash: u32,
    next: u16,
    pub verdict: FlowVerdict,
    epoch: u64,
    expires_at: Instant,
    pub seen_at: Instant,
    pub packets: u64,
    pub bytes: u64,
    /// The number of frames sent. The next two fields record their latency on the data path.
    pub sent: u64,
    pub total_latency: Duration,
    pub max_latency: Duration,
}

pub struct FlowCache {
    pub seed: SeededHash,
    buckets: Vec<u16>,
    pub entries: Vec<CachedFlow>,
    epoch: u64,
    /// The next eviction candidate (the hand of the clock algorithm).
    hand: usize,
}

impl FlowCache {
    pub fn new(seed: SeededHash) -> Self {
        Self {
            seed,
            buckets: alloc::vec![NO_SLOT; BUCKETS],
            entries: Vec::with_capacity(CACHED_FLOWS_MAX),
            epoch: 0,
            hand: 0,
        }
    }

    pub const fn invalidate(&mut self) {
        self.epoch += 1;
    }

    #[inline]
    pub const fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Returns the flow's cached verdict if it is still valid. Does not count a packet.
    #[inline]
    pub fn verdict(&self, now: Instant, tag: FlowTag) -> Option<&FlowVerdict> {
        let flow = self.entries.get(usize::from(tag.slot))?;
        (flow.epoch == self.epoch && now < flow.expires_at).then_some(&flow.verdict)
    }

    #[inline]
    pub fn find(&self, key: &FrameKey) -> FlowTag {
        let hash = key.hash(self.seed);
        let mut slot = self.buckets[hash as usize % BUCKETS];
        while let Some(flow) = self.entries.get(usize::from(slot))
            && (flow.hash != hash || flow.key != *key)
        {
            slot = flow.next;
        }
        FlowTag { hash, slot }
    }

    /// Counts a packet; returns the verdict if it still holds.
    #[inline]
    pub fn on_packet(&mut self, now: Instant, tag: FlowTag, bytes: usize) -> Option<&FlowVerdict> {
        let flow = self.entries.get_mut(usize::from(tag.slot))?;
        flow.packets += 1;
        flow.bytes += bytes as u64;
        flow.seen_at = now;
        self.verdict(now, tag)
    }

    #[inline]
    pub fn on_sent(&mut self, tag: FlowTag, latency: Duration) {
        if let Some(flow) = self
            .entries
            .get_mut(usize::from(tag.slot))
            .filter(|it| it.hash == tag.hash)
        {
            flow.sent += 1;
            flow.total_latency = flow.total_latency.saturating_add(latency);
            flow.max_latency = flow.max_latency.max(latency);
        }
    }

    /// Caches a verdict if a slot is available. A new entry starts with a packet count of 1, or 0 if `bytes` is 0.
    pub fn insert(
        &mut self,
        now: Instant,
        tag: &mut FlowTag,
        key: &FrameKey,
        bytes: usize,
        verdict: FlowVerdict,
    ) {
        let expires_at = if verdict.is_uncacheable {
            now
        } else {
            now + VERDICT_TTL
        };

        if let Some(flow) = self.entries.get_mut(usize::from(tag.slot)) {
            flow.verdict = verdict;
            flow.epoch = self.epoch;
            flow.expires_at = expires_at;
            return;
        }

        let Some(slot) = self.allocate_slot(now) else {
            return;
        };
        tag.slot = slot as u16;
        let bucket = &mut self.buckets[tag.hash as usize % BUCKETS];
        let next = *bucket;
        *bucket = tag.slot;

        let flow = CachedFlow {
            key: *key,
            hash: tag.hash,
            next,
            verdict,
            epoch: self.epoch,
            expires_at,
            seen_at: now,
            packets: if bytes > 0 { 1 } else { 0 },
            bytes: bytes as u64,
            sent: 0,
            total_latency: Duration::ZERO,
            max_latency: Duration::ZERO,
        };
        match self.entries.get_mut(slot) {
            Some(old) => *old = flow,
            None => self.entries.push(flow),
        }
    }

    fn allocate_slot(&mut self, now: Instant) -> Option<usize> {
        if self.entries.len() < CACHED_FLOWS_MAX {
            return Some(self.entries.len());
        }
        self.hand = (self.hand + 1) % CACHED_FLOWS_MAX;
        let flow = &self.entries[self.hand];
        let hash = flow.hash;
        let next = flow.next;
        if now < flow.seen_at + IDLE_AFTER {
            return None;
        }
        let mut link = &mut self.buckets[hash as usize % BUCKETS];
        while usize::from(*link) != self.hand {
            let slot = usize::from(*link);
            link = &mut self.entries[slot].next;
        }
        *link = next;
        Some(self.hand)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FlowAction {
    Drop(FabricDrop),
    /// Send on a switch port.
    Port(PortPeer),
    /// Send on all ports reachable from this ingress port.
    Flood(u8),
    /// Send on a NIC, whether or not it belongs to a switch.
    Wire(u8),
    /// Deliver to the node's interfaces on this NIC.
    Stack(u8),
    /// Deliver to the network's spanning tree, DHCP server or DNS server.
    Service,
    /// Remove the tunnel headers.
    Decapsulate,
    /// Pass to the stack, which must resolve the next hop's MAC address.
    Resolve,
}

#[derive(Clone, Copy)]
pub struct FlowVerdict {
    pub action: FlowAction,
    /// The egress VLAN; 0 if the frame crosses no switch.
    pub vlan: u16,
    pub queue: u8,
    /// The traffic class to write into the packet's DSCP field, if any.
    pub mark: Option<TrafficClass>,
    pub hop: Option<NextHop>,
    /// Whether this multicast frame is also copied from the node to the wire, or from the wire to the node.
    pub is_shared: bool,
    /// The verdict applies to this packet only.
    pub is_uncacheable: bool,
}

impl ControlPlane<'_> {
    /// Decides what happens to a frame and to the rest of its flow, and caches the verdict.
    pub fn compute_verdict(
        &mut self,
        headers: &FrameHeaders,
        packet: &mut FabricPacket,
    ) -> FlowVerdict {
        let mut verdict = FlowVerdict {
            action: FlowAction::Service,
            vlan: 0,
            queue: TrafficClass::from_dscp(headers.key.dscp).queue(),
            mark: None,
            hop: None,
            is_shared: false,
            is_uncacheable: headers.bypasses_cache,
        };
        let action = match headers.key.origin.index() {
            ..NIC_COUNT => self.decide_at_nic(headers, packet, &mut verdict),
            _ => self.decide_in_switch(headers, packet, &mut verdict),
        };
        verdict.action = action.unwrap_or_else(FlowAction::Drop);
        self.fabric.flows.insert(
            self.now,
            &mut packet.metadata.flow,
            &headers.key,
            packet.frame.len(),
            verdict,
        );
        verdict
    }

    fn decide_at_nic(
        &mut self,
        headers: &FrameHeaders,
        packet: &mut FabricPacket,
        verdict: &mut FlowVerdict,
    ) -> Result<FlowAction, FabricDrop> {
        let key = &headers.key;
        let origin = headers.key.origin;
        let is_member = self.fabric.ports[origin.index()].network.is_some();
        verdict.is_shared =
            is_member && key.to.is_multicast() && key.vlan == 0 && key.to != BRIDGE_GROUP_MAC;

        if origin.peer == NODE_PEER {
            let mut switched = *verdict;
            let action = self.decide_in_switch(headers, packet, &mut switched);
            if verdict.is_shared || matches!(action, Ok(FlowAction::Port(_) | FlowAction::Stack(_)))
            {
                *verdict = switched;
                return action;
            }
            verdict.is_uncacheable = switched.is_uncacheable;
            return Ok(FlowAction::Wire(origin.port));
        }

        let addressed = if key.vlan == 0 {
            self.interface_with_mac(origin.index(), key.to)
        } else {
            None
        };
        match addressed {
            Some(interface) if self.is_tunnelled(interface, key) => {
                self.check_firewall(firewall_tuple_of(key, interface), packet)?;
                Ok(FlowAction::Decapsulate)
            }
            Some(interface) if key.ether_type == IPV4 => {
                let routed = self.route(interface, headers, packet, None, verdict)?;
                Ok(routed.unwrap_or(FlowAction::Stack(origin.port)))
            }
            None if is_member => self.decide_in_switch(headers, packet, verdict),
            _ => Ok(FlowAction::Stack(origin.port)),
        }
    }

    fn decide_in_switch(
        &mut self,
        headers: &FrameHeaders,
        packet: &mut FabricPacket,
        verdict: &mut FlowVerdict,
    ) -> Result<FlowAction, FabricDrop> {
        let key = &headers.key;
        let from = headers.key.origin.index();
        let port = &self.fabric.ports[from];
        let network = port.network.ok_or(FabricDrop::Blocked)?;

        // A switch without STP forwards BPDUs, so that other bridges detect loops.
        let is_bpdu = key.to == BRIDGE_GROUP_MAC && port.is_uplink();
        if is_bpdu && self.fabric.switches[network].tree.is_some() {
            return Ok(FlowAction::Service);
        }
        let is_link_local = key.to.0 & !0xf == BRIDGE_GROUP_MAC.0;
        if is_link_local && !is_bpdu {
            return Err(FabricDrop::Local);
        }

        verdict.vlan = port.settings.vlan_of(key.vlan).ok_or(FabricDrop::Vlan)?;
        verdict.mark = port.settings.class;
        verdict.queue = verdict.mark.map_or(verdict.queue, TrafficClass::queue);
        self.admit(network, key, verdict.vlan)?;

        if key.origin.peer != NODE_PEER {
            if let Some(action) = self.decide_at_gateway(network, headers, packet, verdict)? {
                return Ok(action);
            }
            let gateway = self.fabric.switches[network].gateway.as_ref();
            let interface = self.interface_of(from).or(gateway.map(|it| it.interface));
            self.check_firewall(
                firewall_tuple_of(key, interface.unwrap_or(usize::MAX)),
                packet,
            )?;
        }

        self.switch(network, from, key.to, verdict)
    }

    /// Validates the source address and the port state, and learns the address.
    fn admit(&mut self, network: usize, key: &FrameKey, vlan: u16) -> Result<(), FabricDrop> {
        let fabric = &mut *self.fabric;
        let from = key.origin.index();
        let is_uplink = fabric.ports[from].is_uplink();
        let expected_owner = if is_uplink { None } else { Some(from) };
        if key.from.is_multicast()
            || key.from == Mac(0)
            || fabric.owner_of(network, key.from) != expected_owner
        {
            return Err(FabricDrop::SpoofedSource);
        }
        let state = fabric.port_state(from);
        let at = if from < NIC_COUNT {
            PortPeer::at(from)
        } else {
            key.origin
        };
        let addresses = &mut fabric.switches[network].addresses;
        if is_uplink && state != PortState::Discarding {
            let has_moved = addresses.learn(self.now, (vlan, key.from), at);
            if has_moved {
                fabric.flows.invalidate();
            }
        }
        if state != PortState::Forwarding {
            return Err(FabricDrop::Blocked);
        }
        Ok(())
    }

    /// Computes the verdict for a frame addressed to the gateway. Returns `None` for any other frame.
    fn decide_at_gateway(
        &mut self,
        network: usize,
        headers: &FrameHeaders,
        packet: &mut FabricPacket,
        verdict: &mut FlowVerdict,
    ) -> Result<Option<FlowAction>, FabricDrop> {
        let key = &headers.key;
        let fabric = &*self.fabric;
        let gateway = fabric.switches[network].gateway.as_ref();
        let Some(gateway) =
            gateway.filter(|it| fabric.can_forward(key.origin.index(), it.port, verdict.vlan))
        else {
            return Ok(None);
        };

        let interface = gateway.interface;
        let own = FlowAction::Port(PortPeer::at(gateway.port));
        let is_addressed = fabric.ports[gateway.port].mac == Some(key.to);
        let mut target = None;
        match key.udp_port() {
            Some(leases::SERVER_PORT)
                if gateway.leases.is_some() && (is_addressed || key.to == Mac::BROADCAST) =>
            {
                return Ok(Some(FlowAction::Service));
            }
            _ if !is_addressed || key.ether_type != IPV4 => return Ok(None),
            Some(names::PORT) if *key.tuple().to.ip() == gateway.address => {
                verdict.is_uncacheable = true;
                let is_external = names::NameQuery::parse(headers.datagram(&packet.frame))
                    .is_some_and(|it| !it.is_local());
                if is_external
                    && gateway.has_nat
                    && let Some(server) =
                        self.fabric.choose_name_server(self.now, key.origin.index())
                {
                    target = Some(SocketAddrV4::new(server, names::PORT));
                } else {
                    return Ok(Some(FlowAction::Service));
                }
            }
            _ => {}
        }

        let routed = self.route(interface, headers, packet, target, verdict)?;
        Ok(Some(routed.unwrap_or(own)))
    }

    /// Decides how to switch a frame from port `from` to the address `to`, within the verdict's VLAN.
    pub(super) fn switch(
        &self,
        network: usize,
        from: usize,
        to: Mac,
        verdict: &mut FlowVerdict,
    ) -> Result<FlowAction, FabricDrop> {
        let Some(at) = self.fabric.locate(network, verdict.vlan, to) else {
            if !to.is_multicast() {
                verdict.queue = UNKNOWN_UNICAST_QUEUE;
                verdict.is_uncacheable = true;
            }
            return Ok(FlowAction::Flood(from as u8));
        };
        match at.index() {
            port if port == from => Err(FabricDrop::Local),
            port if !self.fabric.can_forward(from, port, verdict.vlan) => Err(FabricDrop::Blocked),
            port if self.is_for_node(port, verdict.vlan, to) => Ok(FlowAction::Stack(at.port)),
            _ => Ok(FlowAction::Port(at)),
        }
    }

    /// Whether the node's own stack would accept a frame for `to` if it arrived on port `index`.
    pub fn is_for_node(&self, index: usize, vlan: u16, to: Mac) -> bool {
        let port = &self.fabric.ports[index];
        port.kind == PortKind::Nic
            && port.settings.untagged == Some(vlan)
            && (to.is_multicast() || self.interface_with_mac(index, to).is_some())
    }

    fn interface_with_mac(&self, nic: usize, mac: Mac) -> Option<usize> {
        let mut all = self.stack.interfaces.iter();
        let (index, _) =
            all.find(|(_, it)| it.port() == Some(nic) && Mac::from_bytes(it.mac.0) == mac)?;
        Some(index)
    }

    pub(super) fn interface_of(&self, nic: usize) -> Option<usize> {
        let mut all = self.stack.interfaces.iter();
        let (index, _) = all.find(|(_, it)| it.port() == Some(nic) && it.is_primary)?;
        Some(index)
    }

    pub(super) fn check_firewall(
        &mut self,
        tuple: Option<PacketTuple>,
        packet: &FabricPacket,
    ) -> Result<(), FabricDrop> {
        let Some(tuple) = tuple else {
            return Ok(());
        };
        let firewall = &mut self.stack.firewall;
        if !firewall.may_forward(self.now, &tuple, packet.frame.len()) {
            return Err(FabricDrop::Firewall);
        }
        Ok(())
    }
}

/// The firewall tuple of an IP packet that arrives on `interface`.
pub(super) fn firewall_tuple_of(key: &FrameKey, interface: usize) -> Option<PacketTuple> {
    key.addresses().map(|[source, destination]| PacketTuple {
        direction: Direction::In,
        interface,
        tenant: Tenant::KERNEL,
        source,
        destination,
        protocol: key.protocol,
        source_port: key.ports[0],
        destination_port: key.ports[1],
    })
}
