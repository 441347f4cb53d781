//! A packet number space and its keys (RFC 9000, 12.3 and 13).

use super::buffers::{QuicReceiveBuffer, QuicSendBuffer, RangeSet};
use super::frame;
use super::wire::{UnmaskedPacket, put_varints};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::mem::replace;
use core::ops::Range;
use rayos_base::time::{Duration, Instant};
use rayos_tls::quic::{KeyPair, PacketKey};

/// The maximum number of ranges in the set of received packet numbers. Packets below the oldest range count as
/// duplicates.
const RANGES_MAX: usize = 24;
/// How long an acknowledgement may be delayed. It is a little less than the 25 ms that peers expect.
const ACK_DELAY: Duration = Duration::from_millis(20);

/// A frame that is sent again, with the latest values, until it is acknowledged.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ControlFrame {
    Challenge,
    HandshakeDone,
    MaxStreams(usize),
    MaxStreamData(u64),
    ResetStream(u64),
    StopSending(u64),
    RetireId(u64),
    Ping,
}

#[derive(Clone, Debug)]
pub(crate) enum SentFrame {
    Crypto(Range<u64>),
    /// Stream id, byte range and FIN flag.
    Stream(u64, Range<u64>, bool),
    Control(ControlFrame),
}

/// An ack-eliciting packet in flight.
pub(crate) struct SentPacket {
    pub at: Instant,
    pub bytes: usize,
    pub frames: Vec<SentFrame>,
}

#[derive(Default)]
pub(crate) struct PacketSpace {
    /// The packet keys. They are `None` until the handshake has derived them, and after they are discarded.
    pub keys: Option<KeyPair>,
    pub update: Option<KeyUpdate>,
    pub crypto_in: QuicReceiveBuffer,
    pub crypto_out: QuicSendBuffer,
    pub next_number: u64,
    pub sent: BTreeMap<u64, SentPacket>,
    pub largest_acknowledged: Option<u64>,
    /// The time at which the oldest packet in flight will be declared lost. It is set only after a later packet is
    /// acknowledged.
    pub loss_at: Option<Instant>,
    /// The number of probe packets that may be sent regardless of the congestion window.
    pub probes: u8,
    received: RangeSet,
    forgotten_below: u64,
    largest_at: Instant,
    /// When an acknowledgement is due.
    pub ack_at: Option<Instant>,
}

/// The state of key updates. Both directions change their keys together (RFC 9001, 6).
pub(crate) struct KeyUpdate {
    pub phase: bool,
    /// The peer's keys for the previous and the next key phase.
    previous: Option<PacketKey>,
    next: PacketKey,
    /// The numbers of the first packets received and sent with the current keys.
    first_received: u64,
    pub first_sent: u64,
}

impl PacketSpace {
    pub(crate) fn enable_key_updates(&mut self) {
        self.update = self.keys.as_ref().map(|keys| KeyUpdate {
            phase: false,
            previous: None,
            next: keys.remote.packet.next_generation(),
            first_received: 0,
            first_sent: 0,
        });
    }

    pub(crate) fn update_keys(&mut self) {
        if let (Some(keys), Some(update)) = (&mut self.keys, &mut self.update) {
            keys.local.packet = keys.local.packet.next_generation();
            let after = update.next.next_generation();
            update.previous = Some(replace(
                &mut keys.remote.packet,
                replace(&mut update.next, after),
            ));
            update.phase = !update.phase;
            update.first_received = u64::MAX;
            update.first_sent = self.next_number;
        }
    }

    pub(crate) fn expected_number(&self) -> u64 {
        self.received.end()
    }

    /// Decrypts a packet. Returns the payload and whether it started a key update.
    pub(crate) fn open<'a>(&mut self, packet: UnmaskedPacket<'a>) -> Option<(&'a [u8], bool)> {
        let number = packet.number;
        let current = &self.keys.as_ref()?.remote.packet;
        let (payload, is_update) = match &self.update {
            Some(it) if packet.key_phase() != it.phase && number < it.first_received => {
                return Some((packet.open(it.previous.as_ref()?)?, false));
            }
            Some(it) if packet.key_phase() != it.phase => (packet.open(&it.next)?, true),
            _ => (packet.open(current)?, false),
        };
        if is_update {
            self.update_keys();
        }
        if let Some(update) = &mut self.update {
            update.first_received = update.first_received.min(number);
        }
        Some((payload, is_update))
    }

    pub(crate) fn is_duplicate(&self, number: u64) -> bool {
        number < self.forgotten_below || self.received.contains(number)
    }

    pub(crate) fn on_received(&mut self, now: Instant, number: u64, elicits_ack: bool) {
        if elicits_ack {
            // An ACK may be delayed only for a single in-order packet after the handshake (13.2.1).
            let may_wait =
                self.ack_at.is_none() && self.update.is_some() && number == self.expected_number();
            self.ack_at = Some(if may_wait { now + ACK_DELAY } else { now });
        }
        if number >= self.expected_number() {
            self.largest_at = now;
        }
        self.received.insert(number..number + 1);
        if self.received.0.len() > RANGES_MAX {
            self.forgotten_below = self.received.0.remove(0).end;
        }
    }

    pub(crate) fn put_ack(&self, now: Instant, out: &mut Vec<u8>) {
        let Some((top, others)) = self.received.0.split_last() else {
            return;
        };
        let delay = now.since(self.largest_at).as_micros() >> 3;
        put_varints(
            out,
            &[
                frame::ACK,
                top.end - 1,
                delay,
                others.len() as u64,
                top.end - top.start - 1,
            ],
        );
        let mut above = top.start;
        for range in others.iter().rev() {
            put_varints(out, &[above - range.end - 1, range.end - range.start - 1]);
            above = range.start;
        }
    }
}
