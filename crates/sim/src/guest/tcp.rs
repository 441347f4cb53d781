//! A small TCP (RFC 9293) with one segment in flight. smoltcp's sockets cannot be saved, and so could not migrate.

use super::vcpu::Cpu;
use serde::{Deserialize, Serialize};
use smoltcp::wire::{TcpControl, TcpRepr, TcpSeqNumber};
use std::time::Duration;

const SEGMENT_BYTES_MAX: usize = 1200;
const RTO_MIN: Duration = Duration::from_millis(200);
const RTO_MAX: Duration = Duration::from_secs(4);
/// A connection ends when a segment has not been acknowledged for this long.
const USER_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum TcpState {
    SynSent,
    SynReceived,
    Established,
    /// The peer has closed its side. This side follows once it has sent all its data.
    LastAck,
    Closed,
}

#[derive(Serialize, Deserialize)]
struct InFlight {
    /// The length in sequence numbers.
    length: usize,
    first_sent_at: Duration,
    retransmit_at: Duration,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Connection {
    pub state: TcpState,
    pub received: Vec<u8>,
    /// The bytes that the peer has not acknowledged, whether they have been sent or not.
    pub unacknowledged: Vec<u8>,
    send_unacknowledged: i32,
    receive_next: i32,
    in_flight: Option<InFlight>,
    must_acknowledge: bool,
}

impl Connection {
    pub const fn connect(initial_sequence: u32) -> Self {
        Self {
            state: TcpState::SynSent,
            received: Vec::new(),
            unacknowledged: Vec::new(),
            send_unacknowledged: initial_sequence.cast_signed(),
            receive_next: 0,
            in_flight: None,
            must_acknowledge: false,
        }
    }

    pub fn accept(initial_sequence: u32, syn: &TcpRepr) -> Self {
        Self {
            state: TcpState::SynReceived,
            receive_next: (syn.seq_number + 1).0,
            ..Self::connect(initial_sequence)
        }
    }

    pub fn on_segment(&mut self, segment: &TcpRepr) {
        if segment.control == TcpControl::Rst {
            self.state = TcpState::Closed;
            return;
        }

        let send_next = self.send_next();
        if segment.ack_number == Some(send_next)
            && let Some(acknowledged) = self.in_flight.take()
        {
            self.send_unacknowledged = send_next.0;
            self.on_acknowledged(acknowledged.length, segment);
        }
        if self.state == TcpState::SynSent || segment.segment_len() == 0 {
            return;
        }

        self.must_acknowledge = true;
        if segment.seq_number.0 == self.receive_next {
            self.received.extend(segment.payload);
            self.receive_next = (segment.seq_number + segment.segment_len()).0;
            if segment.control == TcpControl::Fin {
                self.state = TcpState::LastAck;
            }
        }
    }

    fn on_acknowledged(&mut self, length: usize, segment: &TcpRepr) {
        match self.state {
            TcpState::SynSent => {
                self.receive_next = (segment.seq_number + 1).0;
                self.state = TcpState::Established;
            }
            TcpState::SynReceived => self.state = TcpState::Established,
            _ if self.unacknowledged.is_empty() => self.state = TcpState::Closed,
            _ => drop(self.unacknowledged.drain(..length)),
        }
    }

    fn send_next(&self) -> TcpSeqNumber {
        let length = self.in_flight.as_ref().map_or(0, |it| it.length);
        TcpSeqNumber(self.send_unacknowledged) + length
    }

    /// Returns the segment to send now. Its ports are not set.
    pub fn next_segment(&mut self, cpu: &mut Cpu) -> Option<TcpRepr<'_>> {
        let must_acknowledge = std::mem::take(&mut self.must_acknowledge);
        let (control, length) = match self.state {
            TcpState::Closed => return None,
            TcpState::SynSent | TcpState::SynReceived => (TcpControl::Syn, 1),
            TcpState::LastAck if self.unacknowledged.is_empty() => (TcpControl::Fin, 1),
            _ => (TcpControl::Psh, self.unacknowledged.len()),
        };
        let is_due = match &self.in_flight {
            Some(in_flight) => cpu.is_due(in_flight.retransmit_at),
            None => length > 0,
        };
        if !is_due {
            return must_acknowledge.then(|| self.segment(TcpControl::None, self.send_next(), 0));
        }

        let in_flight = self.in_flight.get_or_insert(InFlight {
            length: length.min(SEGMENT_BYTES_MAX),
            first_sent_at: cpu.now,
            retransmit_at: cpu.now,
        });
        let waited = cpu.now - in_flight.first_sent_at;
        if waited >= USER_TIMEOUT {
            cpu.wake_at(cpu.now);
            return Some(self.abort());
        }
        in_flight.retransmit_at = cpu.now + waited.clamp(RTO_MIN, RTO_MAX);
        cpu.wake_at(in_flight.retransmit_at);

        let payload_bytes = in_flight.length - control.len();
        let first = TcpSeqNumber(self.send_unacknowledged);
        Some(self.segment(control, first, payload_bytes))
    }

    /// Ends the connection, and returns the reset for the peer.
    pub fn abort(&mut self) -> TcpRepr<'_> {
        self.state = TcpState::Closed;
        self.segment(TcpControl::Rst, self.send_next(), 0)
    }

    fn segment(
        &self,
        control: TcpControl,
        first: TcpSeqNumber,
        payload_bytes: usize,
    ) -> TcpRepr<'_> {
        let has_peer = self.state != TcpState::SynSent;
        TcpRepr {
            src_port: 0,
            dst_port: 0,
            control,
            seq_number: first,
            ack_number: has_peer.then_some(TcpSeqNumber(self.receive_next)),
            window_len: u16::MAX,
            window_scale: None,
            max_seg_size: None,
            sack_permitted: false,
            sack_ranges: [None; 3],
            timestamp: None,
            payload: &self.unacknowledged[..payload_bytes],
        }
    }
}

/// Returns the reset for a segment that belongs to no connection (RFC 9293, 3.10.7.1).
pub(super) fn reset_for(segment: &TcpRepr) -> TcpRepr<'static> {
    TcpRepr {
        control: TcpControl::Rst,
        seq_number: segment.ack_number.unwrap_or_default(),
        ack_number: Some(segment.seq_number + segment.segment_len()),
        window_scale: None,
        max_seg_size: None,
        sack_permitted: false,
        payload: &[],
        ..*segment
    }
}
