//! Session keys and datagram counters between two nodes.

use crate::cipher;
use crate::datagram::{ClusterDatagram, DATAGRAM_BYTES_MAX, DatagramBody, SEALED_HEADER_BYTES};
use crate::noise::NoiseKeys;
use crate::payload::{SessionFrame, SessionPayload};
use crate::window::ReplayWindow;
use rayos_base::fixed::Vec;
use rayos_base::time::{Duration, Instant};
use rayos_socket::packet::Endpoint;

/// A session is rekeyed after this time, or after `DATAGRAMS_MAX` datagrams.
const REKEY_AFTER: Duration = Duration::from_secs(15 * 60);
const DATAGRAMS_MAX: u64 = 1 << 24;

pub(crate) type DatagramBytes = Vec<u8, DATAGRAM_BYTES_MAX>;

pub(crate) struct PeerSession {
    keys: NoiseKeys,
    /// The peer's boot ID.
    pub boot_id: u64,
    /// Source of the peer's newest datagram.
    pub address: Endpoint,
    since: Instant,
    next: u64,
    pub received: ReplayWindow,
}

impl PeerSession {
    pub(crate) fn new(now: Instant, keys: NoiseKeys, boot_id: u64, address: Endpoint) -> Self {
        Self {
            keys,
            boot_id,
            address,
            since: now,
            next: 0,
            received: ReplayWindow::default(),
        }
    }

    pub(crate) const fn id(&self) -> u32 {
        self.keys.id
    }

    /// Builds the next datagram, including acknowledgements, and returns it with its number.
    pub(crate) fn seal(
        &mut self,
        from: u8,
        to: u8,
        frame: SessionFrame<'_>,
    ) -> (u64, DatagramBytes) {
        let number = self.next;
        self.next += 1;
        let mut datagram = DatagramBytes::new();
        let body = DatagramBody::Sealed {
            session: self.keys.id,
            number,
            content: &[],
        };
        ClusterDatagram { from, to, body }.emit(&mut datagram);
        let received = self.received;
        SessionPayload { received, frame }.emit(&mut datagram);
        let (header, text) = datagram.split_at_mut(SEALED_HEADER_BYTES);
        let tag = cipher::seal(&self.keys.sending, number, header, text);
        let appended = datagram.extend_from_slice(&tag);
        invariant!(appended.is_ok(), "a sealed datagram is too long");
        (number, datagram)
    }

    /// Decrypts a whole datagram in place; `None` if authentication fails.
    pub(crate) fn open<'b>(&self, number: u64, datagram: &'b mut [u8]) -> Option<&'b [u8]> {
        let (header, sealed) = datagram.split_at_mut_checked(SEALED_HEADER_BYTES)?;
        cipher::open(&self.keys.receiving, number, header, sealed)
    }

    /// When new keys are due; a past time means immediately.
    pub(crate) fn rekey_at(&self) -> Instant {
        match self.next.max(self.received.end) < DATAGRAMS_MAX {
            true => self.since + REKEY_AFTER,
            false => Instant::ZERO,
        }
    }
}
