//! Processing of incoming segments (RFC 9293 3.10.7, RFC 5961, RFC 7323).

use crate::connection::{Connection, State, TcpContext};
use crate::header::{Header, flags};
use crate::receiver::AckDue;
use crate::socket::{TcpCloseReason, TcpEvent};
use rayos_base::time::Instant;

impl Connection {
    /// Processes a segment. Returns a reset for the caller to send, if one is needed.
    pub(crate) fn on_segment(
        &mut self,
        context: &mut TcpContext<'_>,
        header: &Header,
        payload: &[u8],
    ) -> Option<Header> {
        if let State::SynSent { .. } = self.state {
            return self.on_syn_sent(context, header);
        }

        // In a simultaneous open, the peer's SYN-ACK repeats its SYN. Process only the ACK.
        let mut header = *header;
        let is_duplicate_syn = matches!(self.state, State::SynReceived { .. })
            && header.has(flags::SYN)
            && header.sequence + 1 == self.receiver.next;
        if is_duplicate_syn {
            header.flags &= !flags::SYN;
            header.sequence = header.sequence + 1;
        }

        if !self.validate(context, &header, payload) {
            return None;
        }
        self.last_received = context.now;
        self.keep_alive_probes = 0;
        if let Some(timestamps) = header.timestamps
            && self.has_timestamps
        {
            let value = timestamps.value;
            self.receiver
                .update_timestamp(context.now, header.sequence, value);
        }

        if let State::SynReceived { .. } = self.state {
            if header.acknowledgement != self.sender.unacked {
                context.counters.unacceptable += 1;
                return Some(reset_for(&header, payload.len()));
            }
            self.enter_established();
        }

        self.on_acknowledgement(context, &header, payload);
        if self.state.is_closed() {
            return None;
        }
        self.on_payload(context, &header, payload)
    }

    /// Checks timestamp, sequence number, flags and ACK. Returns whether processing continues.
    fn validate(&mut self, context: &mut TcpContext<'_>, header: &Header, payload: &[u8]) -> bool {
        let now = context.now;
        let is_reset = header.has(flags::RST);
        if let Some(timestamps) = header.timestamps
            && self.has_timestamps
            && !is_reset
            && self.receiver.is_old_timestamp(now, timestamps.value)
        {
            context.counters.old_timestamps += 1;
            self.ack_unacceptable(now, header, payload);
            return false;
        }

        let length = header.sequence_length(payload.len());
        if !self.receiver.is_acceptable(header.sequence, length) {
            if !is_reset {
                if !payload.is_empty() {
                    context.counters.duplicates += 1;
                }
                self.ack_unacceptable(now, header, payload);
            }
            return false;
        }

        if is_reset {
            self.on_reset(context, header);
            return false;
        }
        if header.has(flags::SYN) {
            self.challenge_ack(context);
            return false;
        }
        if !header.has(flags::ACK) {
            return false;
        }

        // An ACK for unsent or very old data may be a blind injection (RFC 5961, section 5).
        let sender = &self.sender;
        let oldest = sender.unacked - sender.window_max.max(1 << 16);
        let is_possible = !header.acknowledgement.is_after(sender.next)
            && !header.acknowledgement.is_before(oldest);
        if !is_possible && !self.state.is_opening() {
            context.counters.unacceptable += 1;
            self.challenge_ack(context);
            return false;
        }
        true
    }

    /// Acknowledges an unacceptable segment. A segment with data or a FIN always gets an ACK, because its sender is
    /// waiting. ACKs for other segments are rate-limited, to avoid ACK loops.
    fn ack_unacceptable(&mut self, now: Instant, header: &Header, payload: &[u8]) {
        if payload.is_empty() && !header.has(flags::FIN) {
            self.ack_rate_limited(now);
        } else {
            let end = header.sequence + payload.len();
            self.receiver.record_duplicate(header.sequence, end);
            self.receiver.ack_due = AckDue::Now;
        }
    }

    fn challenge_ack(&mut self, context: &mut TcpContext<'_>) {
        if self.ack_rate_limited(context.now) {
            context.counters.challenges_sent += 1;
        }
    }

    /// Handles a reset. The connection is closed only if the reset has exactly the expected sequence number.
    fn on_reset(&mut self, context: &mut TcpContext<'_>, header: &Header) {
        if header.sequence != self.receiver.next {
            self.challenge_ack(context);
            return;
        }
        context.counters.resets_received += 1;
        self.close_with(match self.state {
            State::SynReceived { .. } => TcpCloseReason::Refused,
            State::Closing | State::LastAck => TcpCloseReason::Finished,
            _ => TcpCloseReason::Reset,
        });
    }

    fn on_syn_sent(&mut self, context: &mut TcpContext<'_>, header: &Header) -> Option<Header> {
        let has_ack = header.has(flags::ACK);
        if has_ack && header.acknowledgement != self.sender.unacked {
            context.counters.unacceptable += 1;
            return (!header.has(flags::RST)).then(|| reset_for(header, 0));
        }
        if header.has(flags::RST) {
            if has_ack {
                context.counters.resets_received += 1;
                self.close_with(TcpCloseReason::Refused);
            }
            return None;
        }
        if !header.has(flags::SYN) {
            return None;
        }

        let now = context.now;
        let sent = self.sender.last_sent;
        self.apply_syn(now, header);
        self.last_received = now;

        // A SYN without an ACK is a simultaneous open.
        if !has_ack {
            self.state = State::SynReceived {
                is_due: true,
                retry_at: now,
            };
            return None;
        }

        // After a retransmission, it is unknown which SYN was answered (Karn's rule).
        if self.sender.rtt.backoff_count() == 0 {
            self.sender.rtt.add_sample(now, now.since(sent));
        }
        self.enter_established();
        self.receiver.ack_due = AckDue::Now;
        None
    }

    fn enter_established(&mut self) {
        self.state = if self.sender.is_finished {
            State::FinWait1
        } else {
            State::Established
        };
        self.sender.rtt.reset_backoff();
        self.notify(TcpEvent::Opened);
    }

    fn on_acknowledgement(
        &mut self,
        context: &mut TcpContext<'_>,
        header: &Header,
        payload: &[u8],
    ) {
        let ack = header.acknowledgement;
        let (is_window_update, is_wider) = self.update_window(header);
        let advances = ack.is_after(self.sender.unacked);
        let is_duplicate_ack = !advances
            && ack == self.sender.unacked
            && payload.is_empty()
            && !is_window_update
            && !header.has(flags::FIN);
        let needs_processing =
            advances || !header.sack.as_slice().is_empty() || (is_duplicate_ack && !self.has_sack);

        if self.sender.persist_at.is_some() {
            self.sender.window_probes_unanswered = 0;
            if is_wider {
                self.sender.window_probes = 0;
            }
        }

        if !needs_processing || ack.is_before(self.sender.unacked) {
            return;
        }

        let acknowledged = ack.since(self.sender.unacked);
        let negotiated = self.negotiated();
        self.sender
            .on_acknowledgement(context, header, negotiated, is_duplicate_ack);
        if advances {
            self.on_progress(context.now, acknowledged);
            if self.sender.was_low && self.sender.is_writable(context.pool) {
                self.sender.was_low = false;
                self.notify(TcpEvent::Writable);
            }
            if self.sender.is_fin_acked() {
                self.on_fin_acked();
            }
        }
    }

    /// Updates the send window. Returns whether it changed and whether it grew.
    fn update_window(&mut self, header: &Header) -> (bool, bool) {
        let sender = &mut self.sender;
        let (sequence, ack) = sender.last_window_update;
        let is_newer = sequence.is_before(header.sequence)
            || (sequence == header.sequence && !header.acknowledgement.is_before(ack));
        if !is_newer || header.acknowledgement.is_before(sender.unacked) {
            return (false, false);
        }
        let window = usize::from(header.window) << sender.window_shift;
        let before = core::mem::replace(&mut sender.window, window);
        sender.window_max = sender.window_max.max(window);
        sender.last_window_update = (header.sequence, header.acknowledgement);
        (before != window, window > before)
    }

    fn on_fin_acked(&mut self) {
        match self.state {
            State::FinWait1 => self.state = State::FinWait2,
            State::Closing => self.enter_time_wait(),
            State::LastAck => self.close_with(TcpCloseReason::Finished),
            _ => {}
        }
    }

    fn enter_time_wait(&mut self) {
        self.state = State::TimeWait;
        self.notify(TcpEvent::Closed);
    }

    fn on_payload(
        &mut self,
        context: &mut TcpContext<'_>,
        header: &Header,
        payload: &[u8],
    ) -> Option<Header> {
        let has_fin = header.has(flags::FIN);
        if payload.is_empty() && !has_fin {
            return None;
        }
        let end = header.sequence + payload.len();
        if self.is_released && end.is_after(self.receiver.next) && !self.receiver.is_ended {
            // The data will never be read, so reset the connection (RFC 2525, section 2.17).
            self.close_with(TcpCloseReason::Aborted);
            return Some(self.reset());
        }
        let mss = self.receive_mss();
        let has_advanced = self
            .receiver
            .receive(context, header.sequence, payload, has_fin, mss);
        if !has_advanced {
            return None;
        }
        self.on_progress(context.now, payload.len());
        self.notify(TcpEvent::Readable);
        if self.receiver.is_ended {
            self.on_fin();
        }
        None
    }

    fn on_fin(&mut self) {
        match self.state {
            State::Established => self.state = State::CloseWait,
            State::FinWait1 => self.state = State::Closing,
            State::FinWait2 => self.enter_time_wait(),
            _ => {}
        }
    }

    /// Builds the reset that aborts this connection.
    pub(crate) fn reset(&self) -> Header {
        Header {
            sequence: self.sender.next,
            acknowledgement: self.receiver.next,
            flags: flags::RST | flags::ACK,
            ..Header::default()
        }
    }
}

/// Builds the reset for a segment that belongs to no connection (RFC 9293, section 3.10.7.1).
pub(crate) fn reset_for(header: &Header, payload: usize) -> Header {
    if header.has(flags::ACK) {
        return Header {
            sequence: header.acknowledgement,
            flags: flags::RST,
            ..Header::default()
        };
    }
    Header {
        acknowledgement: header.sequence + header.sequence_length(payload),
        flags: flags::RST | flags::ACK,
        ..Header::default()
    }
}
