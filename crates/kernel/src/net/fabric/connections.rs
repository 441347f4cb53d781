//! Routed connections, and what their addresses and ports are translated to.
//!
//! Limits: a port may open as many connections as it leaves free, so half of them at most.
//! Invariant: `replies` has exactly one entry for each connection.

use super::headers::{FIN, RST, SYN};
use super::loss::Loss;
use alloc::collections::BTreeMap;
use core::net::SocketAddrV4;
use rayos_base::prng::Prng;
use rayos_base::time::{Duration, Instant};
use rayos_socket::packet::CLIENT_PORT_FIRST;
use rayos_socket::packet::protocol::TCP;

/// Translated ports lie between this one and those of the node's own connections.
const NAT_PORT_FIRST: u16 = 16_384;
const NAT_PORT_TRIES: usize = 32;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Ends {
    pub protocol: u8,
    pub from: SocketAddrV4,
    pub to: SocketAddrV4,
}

impl Ends {
    pub const fn reversed(self) -> Self {
        Self {
            from: self.to,
            to: self.from,
            ..self
        }
    }
}

/// An interface, and the ends that packets have there.
pub type Crossing = (u8, Ends);

pub struct RoutedConnection {
    pub leaves: Crossing,
    /// The port that has opened it.
    owner: u8,
    is_answered: bool,
    /// Whether the opener has closed it, and the other side.
    is_closed: [bool; 2],
    pub expires: Instant,
}

impl RoutedConnection {
    fn on_packet(&mut self, now: Instant, is_reply: bool, flags: u8) {
        let is_tcp = self.leaves.1.protocol == TCP;
        if is_tcp && flags & SYN != 0 && !is_reply {
            (self.is_answered, self.is_closed) = (false, [false; 2]);
        }
        self.is_answered |= is_reply;
        self.is_closed[usize::from(is_reply)] |= is_tcp && flags & FIN != 0;
        let lasts = match self.is_closed {
            [true, true] => 5,
            _ if is_tcp && flags & RST != 0 => 5,
            // A handshake from a false address gets an answer too, but nothing follows.
            _ if !self.is_answered || is_tcp && flags & SYN != 0 => 30,
            // RFC 5382 and RFC 4787 ask for these.
            [false, false] if is_tcp => 7440,
            _ => 120,
        };
        self.expires = now + Duration::from_secs(lasts);
    }
}

pub struct Connections {
    /// By how their first packet arrived.
    pub all: BTreeMap<Crossing, RoutedConnection>,
    replies: BTreeMap<Crossing, Crossing>,
    owned: [u16; 1 << u8::BITS],
    pub capacity: usize,
}

impl Connections {
    pub const fn new(capacity: usize) -> Self {
        Self {
            all: BTreeMap::new(),
            replies: BTreeMap::new(),
            owned: [0; 1 << u8::BITS],
            capacity,
        }
    }

    /// How a packet of either direction leaves.
    pub fn peek(&self, arrives: Crossing) -> Option<Crossing> {
        let reply = self.replies.get(&arrives).map(|it| reversed(*it));
        reply.or_else(|| Some(self.all.get(&arrives)?.leaves))
    }

    /// How a packet leaves, if it is a reply.
    pub fn on_reply(&mut self, now: Instant, arrives: Crossing, flags: u8) -> Option<Crossing> {
        let first = self.replies.get(&arrives)?;
        self.all.get_mut(first)?.on_packet(now, true, flags);
        Some(reversed(*first))
    }

    /// The ends with which a packet of the opener leaves. With `random`, its port is chosen.
    pub fn on_request(
        &mut self,
        now: Instant,
        (owner, flags): (u8, u8),
        (arrives, mut leaves): (Crossing, Crossing),
        random: Option<&mut Prng>,
    ) -> Result<Ends, Loss> {
        let way = |(interface, ends): Crossing| (interface, *ends.from.ip(), ends.to);
        if let Some(known) = self
            .all
            .get_mut(&arrives)
            .filter(|it| way(it.leaves) == way(leaves))
        {
            known.on_packet(now, false, flags);
            return Ok(known.leaves.1);
        }
        self.close(arrives);
        if usize::from(self.owned[usize::from(owner)]) >= self.capacity - self.all.len() {
            return Err(Loss::ConnectionsFull);
        }
        let is_free = |leaves| !self.replies.contains_key(&reversed(leaves));
        let has_port = match random {
            None => is_free(leaves),
            Some(prng) => (0..NAT_PORT_TRIES).any(|_| {
                let above = prng.below((CLIENT_PORT_FIRST - NAT_PORT_FIRST).into());
                leaves.1.from.set_port(NAT_PORT_FIRST + above as u16);
                is_free(leaves)
            }),
        };
        if !has_port {
            return Err(Loss::ConnectionsFull);
        }
        let mut new = RoutedConnection {
            leaves,
            owner,
            is_answered: false,
            is_closed: [false; 2],
            expires: now,
        };
        new.on_packet(now, false, flags);
        self.all.insert(arrives, new);
        self.replies.insert(reversed(leaves), arrives);
        self.owned[usize::from(owner)] += 1;
        Ok(leaves.1)
    }

    pub fn close(&mut self, arrives: Crossing) {
        if let Some(old) = self.all.remove(&arrives) {
            self.replies.remove(&reversed(old.leaves));
            self.owned[usize::from(old.owner)] -= 1;
        }
    }

    pub fn close_all(&mut self, is_over: impl Fn(&Crossing, &RoutedConnection) -> bool) {
        self.all.retain(|arrives, it| {
            let is_over = is_over(arrives, it);
            if is_over {
                self.replies.remove(&reversed(it.leaves));
                self.owned[usize::from(it.owner)] -= 1;
            }
            !is_over
        });
    }
}

const fn reversed((interface, ends): Crossing) -> Crossing {
    (interface, ends.reversed())
}
