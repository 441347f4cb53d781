//! The transmit path of a connection (RFC 9293, section 3.8).
//!
//! Retransmissions go first, then new data, then a pure ACK.

use crate::connection::{Connection, State, TcpContext, ip_and_tcp_bytes};
use crate::header::{HEADER_BYTES, HEADER_BYTES_MAX, Header, flags};
use crate::limits::TCP_OFFLOAD_BYTES_MAX;
use crate::receiver::AckDue;
use crate::segment::{OutgoingSegment, Route, SegmentSink, SendError};
use crate::sender::{Phase, TailProbe};
use crate::sequence::Sequence;
use crate::socket::TcpCloseReason;

/// The number of sends that one connection may make before it yields to the next.
const SENDS_PER_ROUND: usize = 4;

/// The result of `Connection::transmit`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum TransmitStatus {
    Done,
    /// The connection may have more to send, but yields to the others.
    More,
    /// The sink accepts no packets now.
    Busy,
}

/// A range of the stream to send.
#[derive(Clone, Copy, Debug)]
struct SendRange {
    start: Sequence,
    bytes: usize,
    has_fin: bool,
    reason: SendReason,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum SendReason {
    New,
    Lost,
    TailProbe,
}

impl Connection {
    pub(crate) fn transmit(
        &mut self,
        context: &mut TcpContext<'_>,
        sink: &mut dyn SegmentSink,
    ) -> TransmitStatus {
        let flow = self.flow;
        let source = Some(flow.local.address);
        let Some(route) = sink.route(flow.tenant, source, flow.remote.address) else {
            self.on_no_route(context);
            return TransmitStatus::Done;
        };
        self.set_route_mtu(context.now, route.mtu);
        match self.state {
            State::SynSent { .. } | State::SynReceived { .. } => self.send_syn(context, sink),
            State::TimeWait | State::Closed(_) => TransmitStatus::Done,
            _ => self.send_stream(context, sink, &route),
        }
    }

    fn on_no_route(&mut self, context: &mut TcpContext<'_>) {
        context.counters.sends_refused += 1;
        match self.state {
            State::SynSent { .. } => self.close_with(TcpCloseReason::Unreachable),
            State::SynReceived { .. } => {}
            // The timers will retry; the route may come back.
            _ => {
                self.receiver.ack_due = AckDue::No;
                self.sender.is_probe_due = false;
                self.sender.is_window_probe_due = false;
                self.sender
                    .arm_timers(context.now, self.mss(), self.has_sack);
            }
        }
    }

    fn send_syn(
        &mut self,
        context: &mut TcpContext<'_>,
        sink: &mut dyn SegmentSink,
    ) -> TransmitStatus {
        let now = context.now;
        let is_syn_ack = matches!(self.state, State::SynReceived { .. });
        let (State::SynSent { is_due: true, .. } | State::SynReceived { is_due: true, .. }) =
            self.state
        else {
            return TransmitStatus::Done;
        };

        let header = Header {
            sequence: self.initial_sequence,
            // Until the peer's SYN arrives, this and the echoed timestamp are zero.
            acknowledgement: self.receiver.next,
            flags: flags::SYN | if is_syn_ack { flags::ACK } else { 0 },
            window: self.syn_window,
            mss: Some(advertised_mss(self.mtu, self.flow.remote.address)),
            window_shift: (!is_syn_ack || self.receiver.window_shift > 0)
                .then_some(crate::connection::WINDOW_SHIFT),
            is_sack_permitted: self.has_sack,
            timestamps: self.timestamps(now),
            ..Header::default()
        };

        match send_control(self.flow, sink, &header, &[], context.counters) {
            Ok(()) => {}
            Err(SendError::Busy) => return TransmitStatus::Busy,
            Err(SendError::Forbidden) => {
                self.close_with(TcpCloseReason::Forbidden);
                return TransmitStatus::Done;
            }
            Err(SendError::Unreachable | SendError::TooLarge) => {
                self.soft_error = Some(TcpCloseReason::Unreachable);
            }
        }

        self.sender.last_sent = now;
        if let State::SynSent { is_due, retry_at } | State::SynReceived { is_due, retry_at } =
            &mut self.state
        {
            *is_due = false;
            *retry_at = now + self.sender.rtt.rto();
        }
        TransmitStatus::Done
    }

    fn send_stream(
        &mut self,
        context: &mut TcpContext<'_>,
        sink: &mut dyn SegmentSink,
        route: &Route,
    ) -> TransmitStatus {
        self.restart_after_idle(context);
        let receive_mss = self.receive_mss();
        if self.receiver.needs_window_update(context.pool, receive_mss) {
            self.receiver.ack_due = AckDue::Now;
        }

        for sends in 0..SENDS_PER_ROUND {
            let mut header = self.header(context);
            let options = header_bytes(&header) - HEADER_BYTES;
            let mss = self.mss_with(options);
            let batch_max = route
                .payload_bytes_max
                .clamp(mss, TCP_OFFLOAD_BYTES_MAX.max(mss));
            let Some(range) = self.next_range(mss, batch_max - batch_max % mss) else {
                return self.send_ack(context, sink, &header);
            };

            header.sequence = range.start;
            if range.has_fin {
                header.flags |= flags::FIN;
            }
            if range.start + range.bytes == self.sender.data_end() {
                header.flags |= flags::PSH;
            }

            match self.send_range(context, sink, &header, &range, mss) {
                TransmitStatus::Done => {}
                TransmitStatus::Busy if sends == 0 => return TransmitStatus::Busy,
                // This connection has had its turn, so the next free buffers go to the others.
                TransmitStatus::Busy | TransmitStatus::More => break,
            }
        }
        TransmitStatus::More
    }

    /// Builds the header for any segment but a SYN.
    fn header(&self, context: &TcpContext<'_>) -> Header {
        let mss = self.receive_mss();
        let mut header = Header {
            sequence: self.sender.next,
            acknowledgement: self.receiver.next,
            flags: flags::ACK,
            window: self.receiver.window(context.pool, mss),
            timestamps: self.timestamps(context.now),
            ..Header::default()
        };
        if self.has_sack {
            header.sack = self.receiver.sack_blocks();
        }
        header
    }

    /// Adjusts the congestion window, which may be stale after an idle period.
    fn restart_after_idle(&mut self, context: &TcpContext<'_>) {
        let sender = &mut self.sender;
        if sender.scoreboard.is_empty() && sender.unsent() > 0 {
            let idle = context.now.since(sender.last_sent);
            let rto = sender.rtt.rto();
            let mss = self.mss();
            self.sender.congestion.on_idle(idle, rto, mss);
        }
    }

    /// The next range to send, if any. `batch_max` is the largest payload of one send.
    fn next_range(&mut self, mss: usize, batch_max: usize) -> Option<SendRange> {
        let range = match self.sender.scoreboard.lost() {
            0 => self.new_range(mss, batch_max),
            _ => self.lost_range(mss, batch_max),
        };
        range.or_else(|| self.tail_probe(mss))
    }

    fn lost_range(&self, mss: usize, batch_max: usize) -> Option<SendRange> {
        let sender = &self.sender;
        let in_flight = sender.scoreboard.in_flight();
        let allowed = sender.congestion.window().saturating_sub(in_flight);
        if allowed < mss && in_flight > 0 {
            return None;
        }
        let sent = sender.scoreboard.first_lost()?;
        let max = batch_max.min((allowed / mss).max(1) * mss);
        Some(self.range(sent.start, sent.bytes().min(max), SendReason::Lost))
    }

    /// Picks a new or repeated segment as the tail loss probe (RFC 8985, section 7.3).
    fn tail_probe(&mut self, mss: usize) -> Option<SendRange> {
        if !self.sender.is_probe_due {
            return None;
        }
        self.sender.is_probe_due = false;
        let sender = &self.sender;
        let unsent = sender.unsent().min(mss);
        if unsent > 0 && unsent <= sender.usable_window() && sender.scoreboard.can_push() {
            return Some(self.range(sender.next, unsent, SendReason::TailProbe));
        }
        let mut ranges = sender.scoreboard.iter().rev();
        let last = ranges.find(|sent| sent.state != crate::scoreboard::RangeState::Sacked)?;
        let bytes = last.bytes().min(mss);
        Some(self.range(last.end - bytes, bytes, SendReason::TailProbe))
    }

    /// Builds the range that begins at `start` and covers `length` sequence numbers. The range may end with the FIN.
    fn range(&self, start: Sequence, length: usize, reason: SendReason) -> SendRange {
        let sender = &self.sender;
        let bytes = length.min(sender.data_end().saturating_since(start));
        let reaches_end = start + bytes == sender.data_end();
        let has_fin = if start.is_before(sender.next) {
            length > bytes
        } else {
            sender.is_finished && reaches_end
        };
        SendRange {
            start,
            bytes,
            has_fin,
            reason,
        }
    }

    fn new_range(&self, mss: usize, batch_max: usize) -> Option<SendRange> {
        let sender = &self.sender;
        if !sender.scoreboard.can_push() {
            return None;
        }
        let unsent = sender.unsent();
        if unsent == 0 {
            return sender
                .is_fin_pending()
                .then(|| self.range(sender.next, 0, SendReason::New));
        }
        let bytes = self.new_bytes(mss, batch_max, unsent)?;
        Some(self.range(sender.next, bytes, SendReason::New))
    }

    /// Returns how many bytes of new data may be sent now (RFC 9293, section 3.8.6.2.1).
    fn new_bytes(&self, mss: usize, batch_max: usize, unsent: usize) -> Option<usize> {
        let sender = &self.sender;
        let in_flight = sender.scoreboard.in_flight();
        let allowed = sender.congestion.window().saturating_sub(in_flight);
        let window = sender.usable_window();
        let limit = allowed.min(window).min(batch_max);
        if limit >= unsent {
            return self.nagle_bytes(mss, unsent);
        }
        let is_forced = sender.is_window_probe_due && window > 0;
        if limit < mss {
            // Send into a small window only if it is at least half of the largest window that the peer has advertised.
            let is_worth_it = window <= allowed && 2 * window >= sender.window_max && window > 0;
            return (is_forced || (is_worth_it && sender.scoreboard.is_empty()))
                .then(|| window.min(unsent).min(mss));
        }
        // Consider waiting for more ACKs to open the window, because with segmentation offload one large send is
        // cheaper than several small ones.
        let is_worth_waiting = batch_max > mss
            && in_flight > 0
            && sender.phase == Phase::Open
            && limit < batch_max.min(sender.congestion.window() / 4);
        (!is_worth_waiting).then(|| limit - limit % mss)
    }

    /// Returns how many bytes Nagle's algorithm allows to be sent (RFC 896, Minshall's variant).
    ///
    /// A short final segment is held back while another short segment is in flight, unless the stream is shut down.
    fn nagle_bytes(&self, mss: usize, unsent: usize) -> Option<usize> {
        let sender = &self.sender;
        let short = unsent % mss;
        let has_short_in_flight = sender.short_end.is_after(sender.unacked);
        let waits = short > 0 && has_short_in_flight && self.options.nagle && !sender.is_finished;
        if waits {
            (unsent > mss).then(|| unsent - short)
        } else {
            Some(unsent)
        }
    }

    fn send_range(
        &mut self,
        context: &mut TcpContext<'_>,
        sink: &mut dyn SegmentSink,
        header: &Header,
        range: &SendRange,
        mss: usize,
    ) -> TransmitStatus {
        let offset = range.start.since(self.sender.unacked);
        let pool = &*context.pool;
        let (slices, count) = self.sender.ring.slices(pool, offset, range.bytes);
        let result = send_to_sink(self.flow, sink, header, &slices[..count], mss);

        match result {
            Err(SendError::Busy) => {
                self.sender.is_probe_due |= range.reason == SendReason::TailProbe;
                return TransmitStatus::Busy;
            }
            Err(_) => context.counters.sends_refused += 1,
            Ok(0) => {}
            Ok(unsent) => {
                let sent = SendRange {
                    bytes: range.bytes - unsent,
                    has_fin: false,
                    ..*range
                };
                self.on_sent(context, &sent, mss);
                return TransmitStatus::More;
            }
        }

        self.on_sent(context, range, mss);
        TransmitStatus::Done
    }

    /// Records the range as in flight, even if the sink rejected it.
    fn on_sent(&mut self, context: &mut TcpContext<'_>, range: &SendRange, mss: usize) {
        let now = context.now;
        let segments = range.bytes.div_ceil(mss).max(1) as u64;
        let counters = &mut *context.counters;
        counters.transmissions += 1;
        counters.segments_sent += segments;
        counters.bytes_sent += range.bytes as u64;

        let end = range.start + range.bytes + usize::from(range.has_fin);
        let smoothed = self.sender.rtt.smoothed().unwrap_or_default();
        let sender = &mut self.sender;
        if sender.scoreboard.is_empty() {
            sender.rto_start = now;
        }
        sender
            .scoreboard
            .spill_if_busy(&mut context.pool.sent_ranges);

        let is_new = range.start == sender.next;
        if is_new {
            sender
                .scoreboard
                .push(range.start, end, now, smoothed.as_nanos() / 16);
            sender.next = end;
            sender.has_sent_fin |= range.has_fin;
            if !range.bytes.is_multiple_of(mss) {
                sender.short_end = end;
            }
        } else {
            sender.scoreboard.mark_retransmitted(range.start, end, now);
            counters.segments_retransmitted += segments;
        }

        if range.reason == SendReason::TailProbe {
            counters.tail_probes += 1;
            sender.rto_start = now;
            sender.tail_probe = Some(TailProbe {
                end,
                was_retransmission: !is_new,
            });
        }
        if let Phase::Recovery { sent, .. } = &mut sender.phase {
            *sent += range.bytes;
        }

        sender.last_sent = now;
        sender.is_window_probe_due = false;
        sender.window_probes = 0;
        sender.window_probes_unanswered = 0;

        let receive_mss = self.receive_mss();
        self.receiver.on_ack_sent(context.pool, receive_mss);
        let mss = self.mss();
        let has_sack = self.has_sack;
        self.sender.arm_timers(now, mss, has_sack);
    }

    /// Sends a pure ACK or a window probe, if one is due.
    fn send_ack(
        &mut self,
        context: &mut TcpContext<'_>,
        sink: &mut dyn SegmentSink,
        header: &Header,
    ) -> TransmitStatus {
        let is_probe = self.sender.is_window_probe_due;
        if self.receiver.ack_due == AckDue::Now || is_probe {
            let mut header = *header;
            let mut payload: &[&[u8]] = &[];
            if is_probe {
                // The peer acknowledges any segment with an old sequence number (RFC 9293, section 3.8.6.1). Include
                // one byte, because ACKs for empty segments are rate-limited (RFC 5961, section 7).
                header.sequence = self.sender.unacked - 1;
                payload = &[&[0]];
            }

            let sent = send_control(self.flow, sink, &header, payload, context.counters);
            if sent == Err(SendError::Busy) {
                return TransmitStatus::Busy;
            }

            if is_probe {
                self.sender.is_window_probe_due = false;
                context.counters.window_probes += 1;
            }
            let receive_mss = self.receive_mss();
            self.receiver.on_ack_sent(context.pool, receive_mss);
        }

        let mss = self.mss();
        let has_sack = self.has_sack;
        if self.sender.scoreboard.is_empty() {
            self.sender.arm_timers(context.now, mss, has_sack);
        }
        TransmitStatus::Done
    }
}

/// Sends and counts a control segment. If the sink rejects the segment, it is treated as lost.
pub(crate) fn send_control(
    flow: crate::table::Flow,
    sink: &mut dyn SegmentSink,
    header: &Header,
    payload: &[&[u8]],
    counters: &mut crate::TcpCounters,
) -> Result<(), SendError> {
    let result = send_to_sink(flow, sink, header, payload, 1).map(drop);
    match result {
        Ok(()) => {
            counters.transmissions += 1;
            counters.segments_sent += 1;
            counters.resets_sent += u64::from(header.has(flags::RST));
        }
        Err(SendError::Busy) => {}
        Err(_) => counters.sends_refused += 1,
    }
    result
}

/// Passes a segment, or a batch of segments, to the sink.
fn send_to_sink(
    flow: crate::table::Flow,
    sink: &mut dyn SegmentSink,
    header: &Header,
    payload: &[&[u8]],
    mss: usize,
) -> Result<usize, SendError> {
    let mut buffer = [0; HEADER_BYTES_MAX];
    sink.send(&OutgoingSegment {
        flow,
        header: header.emit(flow.local.port, flow.remote.port, &mut buffer),
        payload,
        segment_bytes: mss,
    })
}

/// The MSS to advertise for a route with this MTU.
pub(crate) fn advertised_mss(mtu: usize, remote: core::net::IpAddr) -> u16 {
    let bytes = mtu.saturating_sub(ip_and_tcp_bytes(remote)).max(88);
    u16::try_from(bytes).unwrap_or(u16::MAX)
}

/// Length of the header as written by `emit`.
fn header_bytes(header: &Header) -> usize {
    let mut bytes = HEADER_BYTES;
    if header.timestamps.is_some() {
        bytes += crate::header::TIMESTAMPS_BYTES;
    }
    match header.sack.as_slice().len() {
        0 => bytes,
        blocks => bytes + 4 + 8 * blocks.min(crate::header::SACK_BLOCKS_SENT_MAX),
    }
}
