//! Demultiplexing of incoming segments.
//!
//! A segment goes to a connection, a half-open entry, a TIME-WAIT entry or a listener, if any matches.

use crate::Tcp;
use crate::connection::{Connection, State};
use crate::half_open::HalfOpen;
use crate::header::{Header, flags};
use crate::incoming::reset_for;
use crate::segment::IncomingSegment;
use crate::sequence::Sequence;
use crate::socket::TcpCloseReason;
use crate::table::{Flow, FlowSlot};
use rayos_base::time::Instant;

impl Tcp {
    pub fn on_segment(&mut self, now: Instant, arrival: &IncomingSegment<'_>) {
        self.counters.segments_received += 1;
        self.now = now;
        let flow = arrival.flow;
        let payload = arrival.payload;
        let (Ok(header), false) = (Header::parse(arrival.header), has_invalid_endpoint(&flow))
        else {
            self.counters.malformed += 1;
            return;
        };
        let hash = self.flows.hash(&flow);
        match self.lookup(hash, &flow) {
            Some(FlowSlot::Connection(index)) => self.deliver(now, index, flow, &header, payload),
            Some(FlowSlot::HalfOpen(index)) => self.on_half_open(now, index, &header, payload),
            Some(FlowSlot::TimeWait(index)) => self.on_time_wait(now, index, &header, payload),
            None => self.on_unknown_flow(now, flow, &header, payload),
        }
    }

    pub(crate) fn lookup(&self, hash: u32, flow: &Flow) -> Option<FlowSlot> {
        self.flows.find(hash, |slot| {
            let other = match slot {
                FlowSlot::Connection(index) => self.table.get(index).map(|it| &it.flow),
                FlowSlot::HalfOpen(index) => self.half_opens.get(index).map(|it| &it.flow),
                FlowSlot::TimeWait(index) => self.time_waits.get(index).map(|it| &it.flow),
            };
            other == Some(flow)
        })
    }

    fn on_unknown_flow(&mut self, now: Instant, flow: Flow, header: &Header, payload: &[u8]) {
        if header.has(flags::RST) {
            return;
        }
        match self.listeners.find(&flow) {
            Some(listener) if header.has(flags::ACK) => {
                self.on_cookie_ack(now, flow, listener, header, payload);
            }
            Some(listener) => {
                if header.has(flags::SYN) && !header.has(flags::FIN) {
                    self.on_syn(now, flow, listener, header);
                }
            }
            None => {
                let reset = reset_for(header, payload.len());
                self.replies.push_rate_limited(now, flow, reset);
            }
        }
    }

    /// Accepts an ACK that carries a valid SYN cookie; otherwise sends a reset.
    fn on_cookie_ack(
        &mut self,
        now: Instant,
        flow: Flow,
        listener: u16,
        header: &Header,
        payload: &[u8],
    ) {
        match self.check_cookie(now, flow, listener, header) {
            Some(known) => {
                self.counters.cookies_accepted += 1;
                self.admit(now, &known, header, payload);
            }
            None => {
                let reset = reset_for(header, payload.len());
                self.replies.push_rate_limited(now, flow, reset);
            }
        }
    }

    /// Answers a SYN with a half-open entry, or with a cookie if that table is full.
    fn on_syn(&mut self, now: Instant, flow: Flow, listener: u16, header: &Header) {
        let has_capacity = self
            .listeners
            .get(listener)
            .is_some_and(|it| it.has_capacity());
        if !has_capacity {
            self.counters.backlog_full += 1;
            return;
        }

        if self.half_opens.is_full() {
            self.syns_answered += 1;
            self.send_cookie(now, flow, header);
            return;
        }

        let group = self.secret.peer_group(flow.remote.address);
        if self.table.is_full() && self.eviction_candidate(now, group).is_none() {
            self.counters.connections_refused += 1;
            return;
        }

        let half_open = HalfOpen {
            flow,
            listener,
            syn: *header,
            initial_sequence: self.initial_sequence(now, &flow),
            clock_offset: self.clock_offset(&flow),
            window: self.initial_window(group),
            mtu: 0,
            sent: now,
            was_retransmitted: false,
            is_due: true,
            retries: 0,
        };
        if let Some(index) = self.half_opens.insert(half_open) {
            self.syns_answered += 1;
            let hash = self.flows.hash(&flow);
            self.flows.insert(hash, FlowSlot::HalfOpen(index));
            self.syn_ack_queue.push(index);
        }
    }

    pub(crate) fn drop_half_open(&mut self, index: u16) -> Option<HalfOpen> {
        let half_open = self.half_opens.remove(index)?;
        let hash = self.flows.hash(&half_open.flow);
        self.flows.remove(hash, FlowSlot::HalfOpen(index));
        Some(half_open)
    }

    fn on_half_open(&mut self, now: Instant, index: u16, header: &Header, payload: &[u8]) {
        let half_open = invariant!(some self.half_opens.get_mut(index), "found by lookup");
        let next = half_open.syn.sequence + 1;

        if header.has(flags::RST) {
            if header.sequence == next {
                self.counters.resets_received += 1;
                self.drop_half_open(index);
            }
            return;
        }

        if header.has(flags::SYN) {
            // This is a retransmitted or new SYN. A peer that does not recognise our SYN-ACK answers with a reset,
            // after which its next SYN is accepted.
            half_open.is_due = true;
            half_open.was_retransmitted = true;
            self.syn_ack_queue.push(index);
            return;
        }

        if !header.has(flags::ACK) {
            return;
        }
        let is_old = match (half_open.syn.timestamps, header.timestamps) {
            (Some(first), Some(now)) => {
                Sequence::new(now.value).is_before(Sequence::new(first.value))
            }
            _ => false,
        };
        let is_in_window = !header.sequence.is_before(next)
            && !header
                .sequence
                .is_after(next + usize::from(half_open.window));

        let known = *half_open;
        if is_old || !is_in_window {
            self.counters.unacceptable += 1;
        } else if header.acknowledgement == known.initial_sequence + 1 {
            // If there is no capacity, both sides treat the segment as lost and retransmit.
            self.admit(now, &known, header, payload);
        } else {
            // The ACK may be for a cookie sent before this entry existed.
            self.on_cookie_ack(now, known.flow, known.listener, header, payload);
        }
    }

    /// Creates the connection after the final ACK of the handshake, if there is capacity.
    fn admit(&mut self, now: Instant, half_open: &HalfOpen, header: &Header, payload: &[u8]) {
        let Some(listener) = self.listeners.get(half_open.listener) else {
            return;
        };
        let has_capacity = listener.has_capacity();
        let timeout = listener.idle_timeout;
        if !has_capacity {
            self.counters.backlog_full += 1;
            return;
        }
        let flow = half_open.flow;
        let group = self.secret.peer_group(flow.remote.address);
        if !self.ensure_slot(now, group) {
            return;
        }
        let hash = self.flows.hash(&flow);
        let mut connection = Connection::passive_open(now, hash, half_open, group);
        connection.idle_timeout = timeout;
        let Some(index) = self.table.insert(connection) else {
            return;
        };
        if let Some(FlowSlot::HalfOpen(old)) = self.lookup(hash, &flow) {
            self.drop_half_open(old);
        }
        self.flows.insert(hash, FlowSlot::Connection(index));
        self.inbound.insert(group, index);
        self.counters.connections_accepted += 1;
        self.maybe_enqueue(index);
        self.deliver(now, index, flow, header, payload);
    }

    /// Passes a segment to its connection. If the connection answers with a reset, queues the reset.
    #[inline]
    fn deliver(&mut self, now: Instant, index: u16, flow: Flow, header: &Header, payload: &[u8]) {
        let reply = self.with_connection(now, index, |connection, context| {
            connection.on_segment(context, header, payload)
        });
        if let Some(Some(reset)) = reply {
            self.replies.push(flow, reset);
        }
    }

    fn on_time_wait(&mut self, now: Instant, index: u16, header: &Header, payload: &[u8]) {
        let time_wait = *invariant!(some self.time_waits.get(index), "found by lookup");
        if header.has(flags::RST) {
            // RFC 1337: a late reset must not end TIME-WAIT.
            return;
        }
        if time_wait.allows_reuse(header) && self.listeners.find(&time_wait.flow).is_some() {
            self.remove_time_wait(index);
            self.on_unknown_flow(now, time_wait.flow, header, payload);
            return;
        }
        if header.sequence_length(payload.len()) > 0 {
            if header.has(flags::FIN) {
                self.time_waits.restart(now, index);
            }
            let reply = time_wait.ack(now);
            self.replies.push_rate_limited(now, time_wait.flow, reply);
        }
    }

    /// Handles an ICMP report that packets larger than `mtu` cannot reach `remote`. It is ignored unless the quoted
    /// `sequence` is in flight.
    pub fn on_path_mtu(&mut self, now: Instant, flow: Flow, sequence: u32, mtu: usize) {
        if let Some(index) = self.find_quoted(&flow, sequence) {
            self.with_connection(now, index, |connection, _| {
                connection.reduce_path_mtu(now, mtu)
            });
        }
    }

    /// Handles an ICMP report that `remote` is unreachable. `end` is the close reason if the connection fails as a
    /// result.
    pub fn on_unreachable(&mut self, now: Instant, flow: Flow, sequence: u32, end: TcpCloseReason) {
        let Some(index) = self.find_quoted(&flow, sequence) else {
            return;
        };
        self.with_connection(now, index, |connection, _| {
            connection.soft_error = Some(end);
            // An established connection survives these messages (RFC 5927, section 4); a connection attempt fails at
            // once (RFC 5461, section 4.1).
            if matches!(connection.state, State::SynSent { .. }) {
                connection.close_with(end);
            }
        });
    }

    /// Finds the connection that an ICMP error refers to. The connection must have `sequence` in flight, so an attacker
    /// cannot forge an error just by guessing the endpoints.
    fn find_quoted(&self, flow: &Flow, sequence: u32) -> Option<u16> {
        let hash = self.flows.hash(flow);
        let Some(FlowSlot::Connection(index)) = self.lookup(hash, flow) else {
            return None;
        };
        let connection = self.table.get(index)?;
        let sequence = Sequence::new(sequence);
        let sender = &connection.sender;
        let is_in_flight = if connection.state.is_opening() {
            sequence == connection.initial_sequence
        } else {
            !sequence.is_before(sender.unacked) && sequence.is_before(sender.next)
        };
        is_in_flight.then_some(index)
    }
}

/// Whether the flow has a port or address that no TCP endpoint can have.
fn has_invalid_endpoint(flow: &Flow) -> bool {
    let address = flow.remote.address;
    flow.local.port == 0
        || flow.remote.port == 0
        || address.is_unspecified()
        || address.is_multicast()
        || flow.local.address.is_multicast()
        || address == core::net::IpAddr::V4(core::net::Ipv4Addr::BROADCAST)
}
