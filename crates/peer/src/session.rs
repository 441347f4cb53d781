//! A pair of keys between two nodes, and the numbers used with them.

use crate::cipher;
use crate::content::{Content, Part};
use crate::datagram::{Body, DATAGRAM_BYTES_MAX, Repr, SEALED_START};
use crate::noise::Keys;
use crate::window::Window;
use rayos_base::fixed::Vec;
use rayos_base::time::{Duration, Instant};
use rayos_socket::packet::Endpoint;

/// New keys come after that time, or after so many datagrams.
const LIFE: Duration = Duration::from_secs(15 * 60);
const DATAGRAMS_MAX: u64 = 1 << 24;

pub type Bytes = Vec<u8, DATAGRAM_BYTES_MAX>;

pub struct Session {
    keys: Keys,
    /// The other side's boot.
    pub identity: u64,
    /// Where its newest datagram came from.
    pub address: Endpoint,
    since: Instant,
    next: u64,
    pub received: Window,
}

impl Session {
    pub fn new(now: Instant, keys: Keys, identity: u64, address: Endpoint) -> Self {
        Self {
            keys,
            identity,
            address,
            since: now,
            next: 0,
            received: Window::default(),
        }
    }

    pub const fn name(&self) -> u32 {
        self.keys.name
    }

    /// The next datagram with its number; it confirms what has come.
    pub fn seal(&mut self, from: u8, to: u8, part: Part<'_>) -> (u64, Bytes) {
        let number = self.next;
        self.next += 1;
        let mut datagram = Bytes::new();
        let body = Body::Sealed {
            session: self.keys.name,
            number,
            content: &[],
        };
        Repr { from, to, body }.emit(&mut datagram);
        let received = self.received;
        Content { received, part }.emit(&mut datagram);
        let (header, text) = datagram.split_at_mut(SEALED_START);
        let tag = cipher::seal(&self.keys.sending, number, header, text);
        let kept = datagram.extend_from_slice(&tag);
        invariant!(kept.is_ok(), "a sealed datagram is too long");
        (number, datagram)
    }

    /// Decrypts a whole datagram in its place; `None` for one that the other side did not seal.
    pub fn open<'b>(&self, number: u64, datagram: &'b mut [u8]) -> Option<&'b [u8]> {
        let (header, sealed) = datagram.split_at_mut_checked(SEALED_START)?;
        cipher::open(&self.keys.receiving, number, header, sealed)
    }

    /// When new keys are needed; the past is at once.
    pub fn worn_at(&self) -> Instant {
        match self.next.max(self.received.end) < DATAGRAMS_MAX {
            true => self.since + LIFE,
            false => Instant::ZERO,
        }
    }
}
