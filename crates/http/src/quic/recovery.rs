//! Loss detection, congestion control and pacing (RFC 9002).

use super::connection::{LEVELS, QuicConnection};
use super::frame::{Ack, QuicError};
use super::space::{ControlFrame, SentFrame};
use super::{DATAGRAM_BYTES, QuicShared};
use alloc::vec::Vec;
use rayos_base::time::{Duration, Instant};
use rayos_socket::cubic::Cubic;
use rayos_tls::quic::EncryptionLevel;

/// Timer granularity, in nanoseconds like the other times in `Congestion`.
const GRANULARITY: u64 = 1_000_000;
const INITIAL_RTT: u64 = 333_000_000;
/// A packet is declared lost when the highest acknowledged packet number exceeds its own by at least this much.
const PACKET_THRESHOLD: u64 = 3;
/// The number of packets that may be sent in a burst, without pacing.
const BURST: u64 = 10;
/// This many consecutive probe timeouts mean persistent congestion (7.6).
const PERSISTENT_CONGESTION_THRESHOLD: u32 = 3;

/// RTT estimate, congestion window and pacer of a path.
pub(crate) struct Congestion {
    cubic: Cubic,
    /// The shortest round-trip time seen; `None` until one has been measured.
    min_rtt: Option<u64>,
    latest_rtt: u64,
    smoothed_rtt: u64,
    rtt_variation: u64,
    /// Start of the recovery period. The loss of a packet sent earlier does not count as a new congestion event.
    recovery_since: Option<Instant>,
    round_since: Instant,
    /// When the pacer allows the next packet.
    pub next_at: Instant,
}

impl Congestion {
    pub(crate) fn new() -> Self {
        Self {
            cubic: Cubic::new(DATAGRAM_BYTES),
            min_rtt: None,
            latest_rtt: 0,
            smoothed_rtt: INITIAL_RTT,
            rtt_variation: INITIAL_RTT / 2,
            recovery_since: None,
            round_since: Instant::ZERO,
            next_at: Instant::ZERO,
        }
    }

    pub(crate) const fn window(&self) -> usize {
        self.cubic.window()
    }

    /// Records a sent packet in the pacer, which spreads one congestion window over half a round trip.
    pub(crate) fn on_sent(&mut self, now: Instant, bytes: usize) {
        let time_of = |bytes: usize| self.smoothed_rtt * bytes as u64 / (2 * self.window() as u64);
        let credit = (BURST * time_of(DATAGRAM_BYTES)).max(GRANULARITY);
        let earliest = Instant::from_nanos(now.as_nanos().saturating_sub(credit));
        self.next_at = self.next_at.max(earliest) + Duration::from_nanos(time_of(bytes));
    }

    fn update_rtt(&mut self, sample: u64, delay: u64) {
        let min_rtt = self.min_rtt.map_or(sample, |it| it.min(sample));
        self.latest_rtt = sample;
        if self.min_rtt.replace(min_rtt).is_none() {
            self.smoothed_rtt = sample;
            self.rtt_variation = sample / 2;
            self.next_at = Instant::ZERO;
            return;
        }
        let adjusted = sample
            .checked_sub(delay)
            .filter(|it| *it >= min_rtt)
            .unwrap_or(sample);
        self.rtt_variation = (3 * self.rtt_variation + self.smoothed_rtt.abs_diff(adjusted)) / 4;
        self.smoothed_rtt = (7 * self.smoothed_rtt + adjusted) / 8;
    }

    fn is_after_recovery(&self, sent_at: Instant) -> bool {
        self.recovery_since.is_none_or(|since| sent_at > since)
    }
}

impl QuicConnection {
    /// The probe timeout (PTO), without backoff.
    pub(super) fn probe_timeout(&self, level: EncryptionLevel) -> Duration {
        let delay = if level == EncryptionLevel::Application {
            self.peer.ack_delay_ms
        } else {
            0
        };
        let own =
            self.congestion.smoothed_rtt + (4 * self.congestion.rtt_variation).max(GRANULARITY);
        Duration::from_nanos(own).saturating_add(Duration::from_millis(delay))
    }

    pub(super) fn on_ack(
        &mut self,
        level: EncryptionLevel,
        ack: Ack<'_>,
        shared: &mut QuicShared,
    ) -> Result<(), QuicError> {
        let now = shared.now;
        let space = &mut self.spaces[level as usize];
        (ack.largest < space.next_number).ok_or(QuicError::PROTOCOL)?;
        space.largest_acknowledged = space.largest_acknowledged.max(Some(ack.largest));

        // A Handshake packet may have waited at the peer for seconds, until a repeated ServerHello brought its keys.
        let largest = space.sent.get(&ack.largest);
        let sample = largest
            .filter(|it| level != EncryptionLevel::Handshake || it.at >= self.hello_sent_at)
            .map(|it| now.since(it.at));
        if let Some(sample) = sample {
            let delay_us = ack.delay.saturating_mul(1 << self.peer.delay_exponent);
            let delay_us = delay_us.min(self.peer.ack_delay_ms * 1000);
            self.congestion
                .update_rtt(sample.as_nanos(), delay_us * 1000);
        }

        let is_window_used = 2 * self.in_flight >= self.congestion.window();
        let mut grown = 0;
        let mut newest = None;
        for range in ack {
            while let Some(packet) = {
                let mut acknowledged = self.spaces[level as usize]
                    .sent
                    .extract_if(range.clone(), |_, _| true);
                acknowledged.next().map(|(_, packet)| packet)
            } {
                self.in_flight -= packet.bytes;
                grown += if self.congestion.is_after_recovery(packet.at) {
                    packet.bytes
                } else {
                    0
                };
                newest = newest.max(Some(packet.at));
                for carried in packet.frames {
                    self.on_delivered(level, carried, shared);
                }
            }
        }

        let Some(newest) = newest else {
            return Ok(());
        };
        if newest >= self.congestion.round_since {
            self.congestion.round_since = now;
            self.congestion.cubic.on_round();
        }

        let has_lost = self.detect_losses(level, shared);
        if has_lost && self.pto_count >= PERSISTENT_CONGESTION_THRESHOLD {
            self.congestion.cubic.set_window(2 * DATAGRAM_BYTES);
        } else if !has_lost && is_window_used && grown > 0 {
            let round_trip = Duration::from_nanos(self.congestion.smoothed_rtt);
            self.congestion
                .cubic
                .on_acknowledged(now, grown, DATAGRAM_BYTES, sample, round_trip);
        }

        if !self.must_probe() {
            self.pto_count = 0;
        }
        Ok(())
    }

    fn on_delivered(
        &mut self,
        level: EncryptionLevel,
        carried: SentFrame,
        shared: &mut QuicShared,
    ) {
        match carried {
            SentFrame::Crypto(range) => self.spaces[level as usize]
                .crypto_out
                .on_acknowledged(range),
            SentFrame::Stream(id, range, is_last) => {
                self.used_at = shared.now;
                self.streams.on_delivered(id, range, is_last, shared);
            }
            SentFrame::Control(ControlFrame::ResetStream(id)) => {
                self.streams.on_reset_delivered(id, shared)
            }
            SentFrame::Control(_) => {}
        }
    }

    pub(super) fn retransmit(&mut self, level: EncryptionLevel, carried: Vec<SentFrame>) {
        for carried in carried {
            match carried {
                SentFrame::Crypto(range) => self.spaces[level as usize].crypto_out.on_lost(range),
                SentFrame::Stream(id, range, is_last) => self.streams.on_lost(id, range, is_last),
                SentFrame::Control(ControlFrame::Ping) => {}
                SentFrame::Control(control) => _ = self.streams.controls.insert(control),
            }
        }
    }

    /// Detects lost packets. Returns whether the congestion window was reduced.
    fn detect_losses(&mut self, level: EncryptionLevel, shared: &mut QuicShared) -> bool {
        let delay =
            (self.congestion.smoothed_rtt.max(self.congestion.latest_rtt) * 9 / 8).max(GRANULARITY);
        let mut is_congested = false;
        loop {
            let space = &mut self.spaces[level as usize];
            let largest = space.largest_acknowledged.unwrap_or(0);
            space.loss_at = None;
            let Some(oldest) = space.sent.first_entry().filter(|it| *it.key() < largest) else {
                break;
            };
            let loss_at = oldest.get().at + Duration::from_nanos(delay);
            if loss_at > shared.now && oldest.key() + PACKET_THRESHOLD > largest {
                space.loss_at = Some(loss_at);
                break;
            }
            let packet = oldest.remove();
            shared.counters.packets_lost += 1;
            self.in_flight -= packet.bytes;
            is_congested |= self.congestion.is_after_recovery(packet.at);
            self.retransmit(level, packet.frames);
        }
        if is_congested {
            let cubic = &mut self.congestion.cubic;
            cubic.on_loss(DATAGRAM_BYTES);
            cubic.set_window(cubic.slow_start_threshold().unwrap_or(cubic.window()));
            self.congestion.recovery_since = Some(shared.now);
        }
        is_congested
    }

    /// Whether a client must send a probe to unblock a server that has not validated the client's address (6.2.2.1).
    fn must_probe(&self) -> bool {
        let handshake = &self.spaces[EncryptionLevel::Handshake as usize];
        self.is_client && !self.is_confirmed && handshake.largest_acknowledged.is_none()
    }

    /// Returns the next time to declare a packet lost or to send a probe, along with the encryption level concerned.
    pub(super) fn recovery_deadline(&self) -> Option<(Instant, EncryptionLevel)> {
        let spaces = self.spaces.iter().zip(LEVELS);
        let loss = spaces
            .clone()
            .filter_map(|(it, level)| Some((it.loss_at?, level)))
            .min();
        if loss.is_some()
            || self
                .amplification_credit
                .is_some_and(|it| it < DATAGRAM_BYTES)
        {
            return loss;
        }

        let after = |sent_at: Instant, level| {
            let wait = self
                .probe_timeout(level)
                .as_nanos()
                .saturating_mul(1 << self.pto_count.min(20));
            (sent_at + Duration::from_nanos(wait), level)
        };

        let probed = spaces
            .clone()
            .filter(|(_, level)| *level != EncryptionLevel::Application || self.is_confirmed);
        let probe = probed
            .filter_map(|(it, level)| Some(after(it.sent.last_key_value()?.1.at, level)))
            .min();
        probe.or_else(|| {
            let (_, level) = spaces.take(2).rfind(|(it, _)| it.keys.is_some())?;
            Some(after(self.sent_at.filter(|_| self.must_probe())?, level))
        })
    }

    pub(super) fn on_recovery_deadline(&mut self, level: EncryptionLevel, shared: &mut QuicShared) {
        if self.spaces[level as usize].loss_at.is_some() {
            self.detect_losses(level, shared);
            return;
        }
        self.pto_count += 1;
        shared.counters.probe_timeouts += 1;
        self.queue_probes(level);
        // The spaces share the backoff, so probing them in turns would quadruple each one's interval (6.2.4).
        for other in [EncryptionLevel::Initial, EncryptionLevel::Handshake] {
            if other != level && !self.spaces[other as usize].sent.is_empty() {
                self.queue_probes(other);
            }
        }
    }

    fn queue_probes(&mut self, level: EncryptionLevel) {
        self.spaces[level as usize].probes = 2;
        let oldest = self.spaces[level as usize].sent.values().take(2);
        self.retransmit(level, oldest.flat_map(|it| it.frames.clone()).collect());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::quic::frame::QuicFrame;
    use crate::quic::space::SentPacket;
    use crate::quic::wire::QuicReader;
    use crate::quic::{Quic, QuicPath};
    use core::net::{IpAddr, Ipv4Addr};
    use rayos_socket::packet::Endpoint;

    const ACK_OF_PACKET_0: &[u8] = &[0x02, 0, 0, 0, 0];

    /// Returns the RTT sample of a packet that is acknowledged at 100 ms. The last hello was sent at 50 ms.
    fn sample_ms(level: EncryptionLevel, sent_ms: u64) -> Option<u64> {
        let at = |millis| Instant::ZERO + Duration::from_millis(millis);
        let endpoint = Endpoint::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 443);
        let path = QuicPath {
            local: endpoint,
            remote: endpoint,
        };
        let mut quic = Quic::new([1; 32], 1 << 30);
        let serial = quic.connect(path, "node.example".into()).unwrap();
        quic.shared.now = at(100);
        let connection = &mut quic.slots.get_mut(&serial).unwrap().connection;
        connection.hello_sent_at = at(50);
        connection.in_flight = DATAGRAM_BYTES;
        let packet = SentPacket {
            at: at(sent_ms),
            bytes: DATAGRAM_BYTES,
            frames: Vec::new(),
        };
        let space = &mut connection.spaces[level as usize];
        space.sent.insert(0, packet);
        space.next_number = 1;

        let mut reader = QuicReader::over(ACK_OF_PACKET_0);
        let Ok(QuicFrame::Ack(ack)) = QuicFrame::parse(&mut reader) else {
            panic!("not an ACK frame");
        };
        connection.on_ack(level, ack, &mut quic.shared).unwrap();
        connection.congestion.min_rtt.map(|it| it / 1_000_000)
    }

    #[test]
    fn only_a_handshake_packet_sent_before_the_last_hello_gives_no_rtt_sample() {
        assert_eq!(sample_ms(EncryptionLevel::Handshake, 40), None);
        assert_eq!(sample_ms(EncryptionLevel::Handshake, 50), Some(50));
        assert_eq!(sample_ms(EncryptionLevel::Handshake, 60), Some(40));
        assert_eq!(sample_ms(EncryptionLevel::Initial, 40), Some(60));
    }
}
