//! Connection tracking and NAT for routed traffic.
//!
//! Limits: a switch port may own as many entries as remain free, so at most half the table.
//! Invariant: `replies` has exactly one entry for each connection.

use super::drop_reason::FabricDrop;
use super::headers::{FIN, RST, SYN};
use alloc::collections::BTreeMap;
use core::net::SocketAddrV4;
use rayos_base::prng::Prng;
use rayos_base::time::{Duration, Instant};
use rayos_socket::packet::EPHEMERAL_PORT_FIRST;
use rayos_socket::packet::protocol::TCP;

/// NAT ports range from here up to the node's own ephemeral ports.
const NAT_PORT_FIRST: u16 = 16_384;
const NAT_PORT_TRIES: usize = 32;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct NatTuple {
    pub protocol: u8,
    pub from: SocketAddrV4,
    pub to: SocketAddrV4,
}

impl NatTuple {
    pub const fn reversed(self) -> Self {
        Self {
            from: self.to,
            to: self.from,
            ..self
        }
    }
}

/// An interface, and the tuple that packets have on it.
pub type InterfaceTuple = (u8, NatTuple);

pub struct RoutedConnection {
    pub egress: InterfaceTuple,
    /// The switch port that opened the connection.
    owner: u8,
    has_seen_reply: bool,
    /// Whether a FIN was seen from the initiator and from the responder.
    is_closed: [bool; 2],
    pub expires: Instant,
}

impl RoutedConnection {
    fn on_packet(&mut self, now: Instant, is_reply: bool, flags: u8) {
        let is_tcp = self.egress.1.protocol == TCP;
        if is_tcp && flags & SYN != 0 && !is_reply {
            (self.has_seen_reply, self.is_closed) = (false, [false; 2]);
        }
        self.has_seen_reply |= is_reply;
        self.is_closed[usize::from(is_reply)] |= is_tcp && flags & FIN != 0;
        let timeout_s = match self.is_closed {
            [true, true] => 5,
            _ if is_tcp && flags & RST != 0 => 5,
            // A spoofed SYN gets a SYN-ACK too, so keep the timeout short.
            _ if !self.has_seen_reply || is_tcp && flags & SYN != 0 => 30,
            // Minimum timeouts from RFC 5382 and RFC 4787.
            [false, false] if is_tcp => 7440,
            _ => 120,
        };
        self.expires = now + Duration::from_secs(timeout_s);
    }
}

pub struct Conntrack {
    /// Keyed by the ingress tuple of the first packet.
    pub entries: BTreeMap<InterfaceTuple, RoutedConnection>,
    replies: BTreeMap<InterfaceTuple, InterfaceTuple>,
    owned: [u16; 1 << u8::BITS],
    pub capacity: usize,
}

impl Conntrack {
    pub const fn new(capacity: usize) -> Self {
        Self {
            entries: BTreeMap::new(),
            replies: BTreeMap::new(),
            owned: [0; 1 << u8::BITS],
            capacity,
        }
    }

    /// The egress tuple for a packet in either direction, without refreshing the entry.
    pub fn peek(&self, ingress: InterfaceTuple) -> Option<InterfaceTuple> {
        let reply = self.replies.get(&ingress).map(|it| reversed(*it));
        reply.or_else(|| Some(self.entries.get(&ingress)?.egress))
    }

    /// Tracks a reply and returns its egress tuple; `None` if the packet is not a reply.
    pub fn on_reply(
        &mut self,
        now: Instant,
        ingress: InterfaceTuple,
        flags: u8,
    ) -> Option<InterfaceTuple> {
        let first = self.replies.get(&ingress)?;
        self.entries.get_mut(first)?.on_packet(now, true, flags);
        Some(reversed(*first))
    }

    /// Tracks a packet from the initiator and returns its egress tuple. With `random`, a NAT source port is allocated.
    pub fn on_request(
        &mut self,
        now: Instant,
        owner: u8,
        flags: u8,
        ingress: InterfaceTuple,
        mut egress: InterfaceTuple,
        random: Option<&mut Prng>,
    ) -> Result<NatTuple, FabricDrop> {
        let route = |(interface, tuple): InterfaceTuple| (interface, *tuple.from.ip(), tuple.to);
        if let Some(known) = self
            .entries
            .get_mut(&ingress)
            .filter(|it| route(it.egress) == route(egress))
        {
            known.on_packet(now, false, flags);
            return Ok(known.egress.1);
        }
        self.close(ingress);
        if usize::from(self.owned[usize::from(owner)]) >= self.capacity - self.entries.len() {
            return Err(FabricDrop::ConnectionsFull);
        }
        let is_free = |egress| !self.replies.contains_key(&reversed(egress));
        let has_port = match random {
            None => is_free(egress),
            Some(prng) => (0..NAT_PORT_TRIES).any(|_| {
                let above = prng.below((EPHEMERAL_PORT_FIRST - NAT_PORT_FIRST).into());
                egress.1.from.set_port(NAT_PORT_FIRST + above as u16);
                is_free(egress)
            }),
        };
        if !has_port {
            return Err(FabricDrop::ConnectionsFull);
        }
        let mut new = RoutedConnection {
            egress,
            owner,
            has_seen_reply: false,
            is_closed: [false; 2],
            expires: now,
        };
        new.on_packet(now, false, flags);
        self.entries.insert(ingress, new);
        self.replies.insert(reversed(egress), ingress);
        self.owned[usize::from(owner)] += 1;
        Ok(egress.1)
    }

    pub fn close(&mut self, ingress: InterfaceTuple) {
        if let Some(old) = self.entries.remove(&ingress) {
            self.replies.remove(&reversed(old.egress));
            self.owned[usize::from(old.owner)] -= 1;
        }
    }

    pub fn close_if(&mut self, should_close: impl Fn(&InterfaceTuple, &RoutedConnection) -> bool) {
        self.entries.retain(|ingress, it| {
            let should_close = should_close(ingress, it);
            if should_close {
                self.replies.remove(&reversed(it.egress));
                self.owned[usize::from(it.owner)] -= 1;
            }
            !should_close
        });
    }
}

const fn reversed((interface, tuple): InterfaceTuple) -> InterfaceTuple {
    (interface, tuple.reversed())
}
