//! IPv4 between networks and to the outside: routes, NAT, port forwards.
//!
//! Routes and neighbours are those of the node's stack.
//!
//! Limits: a switch port may own only as many connection tracking entries as remain free, which is at most half the
//! table. Invariant: `replies` has exactly one entry for each connection.

use super::flows::{FlowAction, FlowVerdict, firewall_tuple_of};
use super::headers::{ECHO_REQUEST, FIN, FrameHeaders, Mac, RST, SYN, UDP_BYTES};
use super::packet::FabricPacket;
use super::rewrite::{self, TTL_OFFSET};
use super::spanning_tree::PortState;
use super::{ControlPlane, FabricDrop};
use alloc::collections::{BTreeMap, BTreeSet};
use core::net::{IpAddr, Ipv4Addr, SocketAddrV4};
use core::ops::Range;
use rayos_base::prng::Prng;
use rayos_base::tenant::Tenant;
use rayos_base::time::{Duration, Instant};
use rayos_firewall::PacketTuple;
pub use rayos_ip::forwarding::NatTuple;
use rayos_ip::forwarding::RoutedPacket;
use rayos_ip::transport::parse_quoted;
use rayos_ip::tx::{Hop, TxPath};
use rayos_socket::address::is_valid_source;
use rayos_socket::checksum::checksum;
use rayos_socket::packet::protocol::{ICMP, TCP, UDP};
use rayos_socket::packet::{Direction, EPHEMERAL_PORT_FIRST};
use serde::{Deserialize, Serialize};
use smoltcp::wire::{TcpPacket, TcpSeqNumber};

/// The ICMP type Destination Unreachable.
pub const UNREACHABLE: u8 = 3;
pub const TIME_EXCEEDED: u8 = 11;
const PARAMETER_PROBLEM: u8 = 12;

/// The lowest port used for NAT. The range ends where the node's own ephemeral ports begin.
pub(crate) const NAT_PORTS: Range<u16> = 16_384..EPHEMERAL_PORT_FIRST;
const NAT_PORT_TRIES: usize = 32;
const ESTABLISHED_TIMEOUT_S: u64 = 7440;
const CROWDED_TIMEOUT: Duration = Duration::from_secs(2);

/// A rule that forwards a port of the node's external address to a host in a virtual network.
#[derive(Clone, Copy, PartialEq)]
pub struct PortForward {
    pub protocol: u8,
    pub port: u16,
    pub to: SocketAddrV4,
}

/// The rewrite that routing applies to a flow's packets.
#[derive(Clone, Copy)]
pub struct NextHop {
    from: Mac,
    to: Mac,
    pub egress: InterfaceTuple,
    pub is_translated: bool,
    pub mtu: u16,
    /// The virtual network that the packets enter, if any.
    pub network: Option<u8>,
}

impl NextHop {
    /// Returns why the packet must be dropped, if its TTL has run out or it exceeds the MTU.
    #[inline]
    pub fn drop_reason(&self, headers: &FrameHeaders, packet: &FabricPacket) -> Option<FabricDrop> {
        if packet.frame.bytes()[headers.ip + TTL_OFFSET] <= 1 {
            return Some(FabricDrop::HopLimit);
        }
        (packet.wire_bytes() > headers.ip + usize::from(self.mtu)).then_some(FabricDrop::TooLarge)
    }

    #[inline]
    pub fn rewrite(&self, headers: &FrameHeaders, packet: &mut FabricPacket) {
        let open = packet.frame.pending.checksum_offsets();
        let is_partial = open.is_some_and(|(start, _)| start == headers.transport);
        let bytes = packet.frame.bytes_mut();
        rewrite::set_macs(bytes, self.from, self.to);
        rewrite::edit_ipv4(&mut bytes[headers.ip..], TTL_OFFSET, |old| old - 0x100);
        if self.is_translated {
            rewrite::translate(&mut bytes[headers.ip..], &self.egress.tuple, is_partial);
        }
    }
}

pub const fn ipv4(address: IpAddr) -> Option<Ipv4Addr> {
    match address {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    }
}

impl ControlPlane<'_> {
    /// The path to a unicast host other than this node.
    pub fn path_to(&self, address: Ipv4Addr, on: Option<u8>) -> Option<TxPath> {
        let path = self.stack.path(
            self.now,
            Tenant::KERNEL,
            None,
            address.into(),
            on.map(usize::from),
        )?;
        (matches!(path.hop, Hop::Neighbour(_)) && is_valid_source(address.into())).then_some(path)
    }

    /// Routes a packet that was sent to an interface's MAC address. Returns `None` if the node's own stack should
    /// handle the packet.
    pub(super) fn route(
        &mut self,
        interface: usize,
        headers: &FrameHeaders,
        packet: &mut FabricPacket,
        target: Option<SocketAddrV4>,
        verdict: &mut FlowVerdict,
    ) -> Result<Option<FlowAction>, FabricDrop> {
        let ingress = InterfaceTuple::new(interface as u8, headers.key.tuple());
        let known = match (headers.key.protocol, headers.flags) {
            _ if headers.key.is_fragment => None,
            (ICMP, UNREACHABLE | TIME_EXCEEDED | PARAMETER_PROBLEM) => {
                let message = &mut packet.frame.bytes_mut()[headers.transport..headers.end];
                self.fabric.connections.translate_error(ingress, message)
            }
            _ => self
                .fabric
                .connections
                .on_reply(self.now, ingress, headers.flags),
        };

        if let Some(egress) = known {
            self.note_name_server_answer(egress, verdict);
        }

        let egress = match known {
            Some(egress) => egress,
            None => match self.open(ingress, headers, packet, target) {
                Ok(Some(egress)) => egress,
                Ok(None) => return Ok(None),
                Err(reason) => {
                    self.fabric.connections.close(ingress);
                    return Err(reason);
                }
            },
        };
        self.next_hop(ingress.tuple, egress, verdict).map(Some)
    }

    /// Keeps a switch port with its name server, if the reply `egress` answers a query that the gateway has forwarded.
    fn note_name_server_answer(&mut self, egress: InterfaceTuple, verdict: &mut FlowVerdict) {
        let fabric = &mut *self.fabric;
        let gateway = fabric.gateway_at(egress.interface.into());
        let resolver = gateway.map(|(_, it)| SocketAddrV4::new(it.address, super::names::PORT));
        if resolver == Some(egress.tuple.from)
            && let Some(query) = fabric.connections.entries.get(&egress.reversed())
            && let Some(port) = fabric.ports.get_mut(usize::from(query.owner))
        {
            port.failover.on_answer();
            // An answer that took the fast path would count as missing.
            verdict.is_uncacheable = true;
        }
    }

    /// Checks that the connection is allowed, tracks it and returns its egress tuple.
    fn open(
        &mut self,
        ingress: InterfaceTuple,
        headers: &FrameHeaders,
        packet: &FabricPacket,
        target: Option<SocketAddrV4>,
    ) -> Result<Option<InterfaceTuple>, FabricDrop> {
        let interface = usize::from(ingress.interface);
        let mut tuple = ingress.tuple;
        let outside = self.stack.uplink_interface();
        let fabric = &*self.fabric;

        let owner = self
            .stack
            .interfaces
            .find_by_address(Tenant::KERNEL, (*tuple.to.ip()).into());
        let is_for_external_address = owner == Some(interface) && owner == outside;
        let forward = if is_for_external_address {
            fabric
                .forwards
                .iter()
                .find(|it| (it.protocol, it.port) == (tuple.protocol, tuple.to.port()))
        } else {
            None
        };
        match target.or(forward.map(|it| it.to)) {
            Some(to) => tuple.to = to,
            None if owner.is_some() => return Ok(None),
            None => {}
        }

        let gateway = fabric.gateway_at(interface).map(|(_, it)| it);
        let is_routed =
            |path: &TxPath| forward.is_some() || fabric.has_route(interface, path.interface);
        let is_masqueraded =
            |path: &TxPath| gateway.is_some_and(|it| it.has_nat) && Some(path.interface) == outside;
        let Some(path) = self
            .path_to(*tuple.to.ip(), None)
            .filter(|it| is_routed(it) || is_masqueraded(it))
        else {
            // Leave packets from a NIC to the stack: they may be DHCP offers for an address that is not assigned yet.
            return match gateway {
                Some(_) => Err(FabricDrop::NoRoute),
                None => Ok(None),
            };
        };
        let is_masqueraded = is_masqueraded(&path);

        // Check the reverse path: a reply must leave by the interface on which the packet arrived.
        let reverse_path = self.path_to(*tuple.from.ip(), None);
        if reverse_path.is_none_or(|it| it.interface != interface) {
            return Err(FabricDrop::SpoofedSource);
        }

        let firewall_tuple = firewall_tuple_of(&headers.key, interface).map(|firewall_tuple| {
            match fabric.gateway_at(path.interface) {
                Some(_) => firewall_tuple,
                None => PacketTuple {
                    direction: Direction::Out,
                    interface: path.interface,
                    ..firewall_tuple
                },
            }
        });
        self.check_firewall(firewall_tuple, packet)?;

        if is_masqueraded {
            tuple
                .from
                .set_ip(ipv4(path.source).ok_or(FabricDrop::NoRoute)?);
        }

        let egress = InterfaceTuple::new(path.interface as u8, tuple);
        let tracked = match (tuple.protocol, headers.flags, headers.key.is_fragment) {
            (TCP | UDP, _, false) | (ICMP, ECHO_REQUEST, false) => {
                let random = is_masqueraded.then_some((&mut self.stack.prng, NAT_PORTS));
                self.fabric.connections.on_request(
                    self.now,
                    headers.key.origin.port,
                    headers.flags,
                    ingress,
                    egress,
                    random,
                )
            }
            _ => Err(FabricDrop::Untranslatable),
        };

        // Untranslated packets pass even if they cannot be tracked.
        if tuple == ingress.tuple {
            return Ok(Some(egress));
        }
        Ok(Some(InterfaceTuple::new(egress.interface, tracked?)))
    }

    fn next_hop(
        &mut self,
        tuple: NatTuple,
        egress: InterfaceTuple,
        verdict: &mut FlowVerdict,
    ) -> Result<FlowAction, FabricDrop> {
        let path = self
            .path_to(*egress.tuple.to.ip(), Some(egress.interface))
            .ok_or(FabricDrop::NoRoute)?;
        let stack = &mut *self.stack;
        let (Some(interface), Hop::Neighbour(next)) =
            (stack.interfaces.get(path.interface), path.hop)
        else {
            return Err(FabricDrop::NoRoute);
        };

        let to = stack
            .neighbours
            .cached_mac(self.now, path.interface, next)
            .map(|it| Mac::from_bytes(it.0));
        let gateway = if to.is_some() {
            self.fabric.gateway_at(path.interface)
        } else {
            None
        };

        verdict.hop = Some(NextHop {
            from: Mac::from_bytes(interface.mac.0),
            to: to.unwrap_or_default(),
            egress,
            is_translated: egress.tuple != tuple,
            mtu: path.mtu as u16,
            network: gateway.map(|(network, _)| network as u8),
        });
        verdict.is_uncacheable |= to.is_none();

        match (to, gateway, interface.port()) {
            (None, ..) => Ok(FlowAction::Resolve),
            (_, _, Some(nic)) => Ok(FlowAction::Wire(nic as u8)),
            (Some(to), Some((network, gateway)), _)
                if self.fabric.port_state(gateway.port) == PortState::Forwarding =>
            {
                verdict.vlan = self.fabric.ports[gateway.port]
                    .settings
                    .untagged
                    .ok_or(FabricDrop::Vlan)?;
                self.switch(network, gateway.port, to, verdict)
            }
            _ => Err(FabricDrop::Blocked),
        }
    }
}

/// An interface index, and the addresses and ports that a connection's packets have on that interface.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct InterfaceTuple<I = u8> {
    pub interface: I,
    pub tuple: NatTuple,
}

impl<I: Copy + Ord> InterfaceTuple<I> {
    pub(super) const fn new(interface: I, tuple: NatTuple) -> Self {
        Self { interface, tuple }
    }

    pub(super) const fn reversed(self) -> Self {
        Self::new(self.interface, self.tuple.reversed())
    }
}

#[derive(Clone, Copy)]
pub struct RoutedConnection<I = u8> {
    pub egress: InterfaceTuple<I>,
    /// The switch port that opened the connection.
    owner: u8,
    has_seen_reply: bool,
    /// Whether a FIN was seen from the initiator and from the responder.
    is_closed: [bool; 2],
    unanswered_queries: u8,
    /// Whether no more packets are expected: TCP has closed, or each DNS query has its answer.
    pub(super) is_finished: bool,
    pub expires: Instant,
    last_seen: Instant,
    /// The sequence numbers that the initiator and the responder expect, as far as `follow` has seen.
    pub(super) acknowledged: [TcpSeqNumber; 2],
}

/// The state of an unfinished `RoutedConnection`, for another node.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct FlowState {
    owner: u8,
    has_seen_reply: bool,
    is_closed: [bool; 2],
    timeout_s: u16,
    acknowledged: [i32; 2],
}

impl<I: Copy + Ord> RoutedConnection<I> {
    pub(super) fn save(&self) -> FlowState {
        FlowState {
            owner: self.owner,
            has_seen_reply: self.has_seen_reply,
            is_closed: self.is_closed,
            timeout_s: (self.expires.since(self.last_seen).as_millis() / 1000) as u16,
            acknowledged: self.acknowledged.map(|it| it.0),
        }
    }

    pub(super) fn is_established(&self) -> bool {
        self.expires == self.last_seen + Duration::from_secs(ESTABLISHED_TIMEOUT_S)
    }

    fn on_packet(&mut self, now: Instant, is_reply: bool, flags: u8) {
        let is_tcp = self.egress.tuple.protocol == TCP;
        if is_tcp && flags & SYN != 0 && !is_reply {
            self.has_seen_reply = false;
            self.is_closed = [false; 2];
        }
        self.has_seen_reply |= is_reply;

        if is_tcp && flags & FIN != 0 {
            let [by_initiator, by_responder] = &mut self.is_closed;
            if is_reply {
                *by_responder = true;
            } else {
                *by_initiator = true;
            }
        }

        if is_tcp {
            let is_last_ack = self.is_closed == [true; 2] && flags & FIN == 0;
            self.is_finished = is_last_ack || flags & RST != 0;
        } else if self.egress.tuple.to.port() == super::names::PORT {
            let change = if is_reply { -1 } else { 1 };
            self.unanswered_queries = self.unanswered_queries.saturating_add_signed(change);
            self.is_finished = self.unanswered_queries == 0;
        }

        let timeout_s = match self.is_closed {
            [true, true] => 5,
            _ if is_tcp && flags & RST != 0 => 5,
            // The handshake is incomplete. Keep the timeout short, because even a spoofed SYN gets a SYN-ACK.
            _ if !self.has_seen_reply || is_tcp && flags & SYN != 0 => 30,
            // Minimum timeouts from RFC 5382 and RFC 4787.
            [false, false] if is_tcp => ESTABLISHED_TIMEOUT_S,
            _ => 120,
        };
        self.last_seen = now;
        self.expires = now + Duration::from_secs(timeout_s);
    }
}

pub struct Conntrack<I = u8> {
    /// The connections, keyed by the ingress tuple of their first packet.
    pub entries: BTreeMap<InterfaceTuple<I>, RoutedConnection<I>>,
    replies: BTreeMap<InterfaceTuple<I>, InterfaceTuple<I>>,
    owned: [u16; 1 << u8::BITS],
    /// The number of connections for each owner and source address that has any.
    sources: BTreeMap<(u8, Ipv4Addr), u16>,
    pub capacity: usize,
}

impl<I: Copy + Ord> Conntrack<I> {
    pub(super) const fn new(capacity: usize) -> Self {
        Self {
            entries: BTreeMap::new(),
            replies: BTreeMap::new(),
            owned: [0; 1 << u8::BITS],
            sources: BTreeMap::new(),
            capacity,
        }
    }

    /// The egress tuple for a packet in either direction, without refreshing the entry.
    pub(super) fn peek(&self, ingress: InterfaceTuple<I>) -> Option<InterfaceTuple<I>> {
        let reply = self.replies.get(&ingress).map(|it| it.reversed());
        reply.or_else(|| Some(self.entries.get(&ingress)?.egress))
    }

    pub(super) fn is_reply(&self, ingress: InterfaceTuple<I>) -> bool {
        self.replies.contains_key(&ingress)
    }

    /// Tracks a reply and returns its egress tuple; `None` if the packet is not a reply.
    pub(super) fn on_reply(
        &mut self,
        now: Instant,
        ingress: InterfaceTuple<I>,
        flags: u8,
    ) -> Option<InterfaceTuple<I>> {
        let first = self.replies.get(&ingress)?;
        self.entries.get_mut(first)?.on_packet(now, true, flags);
        Some(first.reversed())
    }

    /// Tracks a packet from the connection's initiator, and returns its egress tuple. If `random` is given, it is used
    /// to pick a NAT source port.
    pub(super) fn on_request(
        &mut self,
        now: Instant,
        owner: u8,
        flags: u8,
        ingress: InterfaceTuple<I>,
        mut egress: InterfaceTuple<I>,
        random: Option<(&mut Prng, Range<u16>)>,
    ) -> Result<NatTuple, FabricDrop> {
        let route = |it: InterfaceTuple<I>| (it.interface, *it.tuple.from.ip(), it.tuple.to);
        if let Some(known) = self
            .entries
            .get_mut(&ingress)
            .filter(|it| route(it.egress) == route(egress))
        {
            known.on_packet(now, false, flags);
            return Ok(known.egress.tuple);
        }

        self.close(ingress);
        if !self.has_room(owner, 0) {
            return Err(FabricDrop::ConnectionsFull);
        }

        let is_free = |egress: InterfaceTuple<I>| !self.replies.contains_key(&egress.reversed());
        let mut has_port = false;
        if let Some((prng, ports)) = random {
            for _ in 0..NAT_PORT_TRIES {
                let above = prng.below(ports.len() as u64);
                egress.tuple.from.set_port(ports.start + above as u16);
                has_port = is_free(egress);
                if has_port {
                    break;
                }
            }
        } else {
            has_port = is_free(egress);
        }
        if !has_port {
            return Err(FabricDrop::ConnectionsFull);
        }

        let mut new = RoutedConnection {
            egress,
            owner,
            has_seen_reply: false,
            is_closed: [false; 2],
            unanswered_queries: 0,
            is_finished: false,
            expires: now,
            last_seen: now,
            acknowledged: Default::default(),
        };
        new.on_packet(now, false, flags);

        self.insert(ingress, new);
        Ok(egress.tuple)
    }

    fn insert(&mut self, ingress: InterfaceTuple<I>, new: RoutedConnection<I>) {
        self.entries.insert(ingress, new);
        self.replies.insert(new.egress.reversed(), ingress);
        self.owned[usize::from(new.owner)] += 1;
        let source = (new.owner, *ingress.tuple.from.ip());
        *self.sources.entry(source).or_default() += 1;
    }

    /// Inserts a connection that is open already, and so is not subject to its owner's share. Returns `None` if the
    /// table is full, or if one of the connection's tuples is taken.
    fn try_insert(&mut self, ingress: InterfaceTuple<I>, new: RoutedConnection<I>) -> Option<()> {
        let is_full = self.entries.len() >= self.capacity.min(u16::MAX.into());
        let is_taken = self.entries.contains_key(&ingress)
            || self.replies.contains_key(&new.egress.reversed());
        (!is_full && !is_taken).then(|| self.insert(ingress, new))
    }

    /// Adds a connection that another node has saved.
    pub(super) fn restore(
        &mut self,
        now: Instant,
        ingress: InterfaceTuple<I>,
        egress: InterfaceTuple<I>,
        state: FlowState,
    ) -> Option<()> {
        let new = RoutedConnection {
            egress,
            owner: state.owner,
            has_seen_reply: state.has_seen_reply,
            is_closed: state.is_closed,
            unanswered_queries: 0,
            is_finished: false,
            expires: now + Duration::from_secs(state.timeout_s.into()),
            last_seen: now,
            acknowledged: state.acknowledged.map(TcpSeqNumber),
        };
        self.try_insert(ingress, new)
    }

    /// Gives the connection at `old` other tuples. If they are taken, changes nothing and returns `None`.
    pub(super) fn reroute(
        &mut self,
        old: InterfaceTuple<I>,
        ingress: InterfaceTuple<I>,
        egress: InterfaceTuple<I>,
    ) -> Option<()> {
        let flow = *self.entries.get(&old)?;
        self.close(old);
        let inserted = self.try_insert(ingress, RoutedConnection { egress, ..flow });
        if inserted.is_none() {
            self.insert(old, flow);
        }
        inserted
    }

    /// Replaces a connection by one that ends at `middle` and one that begins there. If that is not possible, changes
    /// nothing and returns `None`.
    pub(super) fn split(
        &mut self,
        ingress: InterfaceTuple<I>,
        middle: InterfaceTuple<I>,
    ) -> Option<()> {
        let flow = *self.entries.get(&ingress)?;
        self.reroute(ingress, ingress, middle)?;
        let inserted = self.try_insert(middle, flow);
        if inserted.is_none() {
            self.reroute(ingress, ingress, flow.egress);
        }
        inserted
    }

    /// Routes an ICMP error to the source of the quoted packet, and undoes NAT in the quote (RFC 5508).
    pub(super) fn translate_error(
        &self,
        ingress: InterfaceTuple<I>,
        message: &mut [u8],
    ) -> Option<InterfaceTuple<I>> {
        let quoted = parse_quoted(message.get(UDP_BYTES..)?)?;
        let port = if quoted.protocol == ICMP {
            0
        } else {
            quoted.destination_port
        };
        let reply = NatTuple {
            protocol: quoted.protocol,
            from: SocketAddrV4::new(ipv4(quoted.destination)?, port),
            to: SocketAddrV4::new(ipv4(quoted.source)?, quoted.source_port),
        };

        let egress = self.peek(InterfaceTuple::new(ingress.interface, reply))?;
        let translated = egress.tuple;
        let mut outer = ingress.tuple;
        if reply.to.ip() != outer.to.ip() || checksum(message) != 0 {
            return None;
        }

        rewrite::translate(&mut message[UDP_BYTES..], &translated.reversed(), false);
        rewrite::put_be16(message, 2, 0);
        rewrite::put_be16(message, 2, checksum(message));

        outer.to.set_ip(*translated.to.ip());
        if translated.from.ip() != reply.from.ip() {
            outer.from.set_ip(*translated.from.ip());
        }
        Some(InterfaceTuple::new(egress.interface, outer))
    }

    /// Tracks a packet of a known connection, in either direction, and returns its egress tuple.
    pub(super) fn follow(
        &mut self,
        now: Instant,
        ingress: InterfaceTuple<I>,
        packet: RoutedPacket<'_>,
    ) -> Option<InterfaceTuple<I>> {
        let is_reply = !self.entries.contains_key(&ingress);
        let first = if is_reply {
            *self.replies.get(&ingress)?
        } else {
            ingress
        };
        let connection = self.entries.get_mut(&first)?;
        if ingress.tuple.protocol == TCP {
            let segment = TcpPacket::new_unchecked(packet.header);
            if segment.ack() {
                connection.acknowledged[usize::from(is_reply)] = segment.ack_number();
            } else if segment.syn() && connection.is_closed == [true; 2] {
                // The ports are used again, for a connection that needs its own decision.
                self.close(first);
                return None;
            }
        }
        connection.on_packet(now, is_reply, packet.flags());
        Some(if is_reply {
            first.reversed()
        } else {
            connection.egress
        })
    }

    pub(super) fn source_count(&self, owner: u8, source: Ipv4Addr) -> usize {
        self.sources
            .get(&(owner, source))
            .map_or(0, |it| usize::from(*it))
    }

    /// Whether the owner may open another connection, if `reserve` entries are not for it.
    pub(super) fn has_room(&self, owner: u8, reserve: usize) -> bool {
        usize::from(self.owned[usize::from(owner)]) + reserve < self.capacity - self.entries.len()
    }

    /// Removes expired entries, but established connections only if their source is short of room. Such a source also
    /// loses its other entries early.
    pub(super) fn sweep(&mut self, now: Instant, has_room: fn(&Self, u8, Ipv4Addr) -> bool) {
        let sources = self.sources.keys().copied();
        let crowded: BTreeSet<_> = sources
            .filter(|&(owner, source)| !has_room(self, owner, source))
            .collect();
        self.close_if(|ingress, it| {
            let is_crowded = crowded.contains(&(it.owner, *ingress.tuple.from.ip()));
            match (is_crowded, it.is_established()) {
                (false, true) => false,
                (true, false) => it.last_seen + CROWDED_TIMEOUT <= now,
                _ => it.expires <= now,
            }
        });
    }

    pub(super) fn close(&mut self, ingress: InterfaceTuple<I>) {
        if let Some(old) = self.entries.remove(&ingress) {
            self.release(ingress, &old);
        }
    }

    fn release(&mut self, ingress: InterfaceTuple<I>, old: &RoutedConnection<I>) {
        self.replies.remove(&old.egress.reversed());
        self.owned[usize::from(old.owner)] -= 1;
        let source = (old.owner, *ingress.tuple.from.ip());
        if let Some(count @ 2..) = self.sources.remove(&source) {
            self.sources.insert(source, count - 1);
        }
    }

    pub fn close_if(
        &mut self,
        should_close: impl Fn(&InterfaceTuple<I>, &RoutedConnection<I>) -> bool,
    ) {
        let mut entries = core::mem::take(&mut self.entries);
        for (ingress, old) in entries.extract_if(.., |key, it| should_close(key, it)) {
            self.release(ingress, &old);
        }
        self.entries = entries;
    }
}
