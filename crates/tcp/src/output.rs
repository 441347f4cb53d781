//! The transmit loop: timers, replies, then connections in round-robin order.

use crate::Tcp;
use crate::connection::{clock_at, ip_and_tcp_bytes};
use crate::header::{Header, flags};
use crate::limits::{TCP_REPLIES_MAX, TCP_RESETS_PER_S};
use crate::outgoing::{TransmitStatus, advertised_mss, send_control};
use crate::segment::{SegmentSink, SendError};
use crate::socket::TcpEvent;
use crate::table::Flow;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use rayos_base::time::{Duration, Instant};

/// After this many `Busy` results in a row, the sink is considered full for all connections.
const BUSY_STREAK_MAX: usize = 16;
/// Maximum delay before a busy sink is retried.
const RETRY_AFTER: Duration = Duration::from_millis(10);
/// The maximum number of connections woken per tick after waiting for memory. There is rarely enough memory for more.
const WAKEUPS_PER_TICK: usize = 256;

impl Tcp {
    /// Sends everything that is due, serving connections round-robin, until the sink is busy.
    pub fn transmit(&mut self, now: Instant, sink: &mut dyn SegmentSink) {
        self.busy_since = None;
        self.now = now;
        self.expire(now);
        self.send_replies(now, sink);
        self.send_syn_acks(now, sink);
        self.transmit_connections(now, sink);
        self.wake_starved();
    }

    /// Wakes the writers that are waiting for memory, in order, once some has been freed.
    fn wake_starved(&mut self) {
        self.has_freed_memory = self.pool.take_wakeup();
        if self.has_freed_memory {
            self.starved_to_wake = self.starved.len();
        }
        self.has_freed_memory |= self.starved_to_wake > 0;
        for _ in 0..self.starved_to_wake.min(WAKEUPS_PER_TICK) {
            self.starved_to_wake -= 1;
            let Some(index) = self.starved.pop() else {
                return;
            };
            if let Some(connection) = self.table.get_mut(index)
                && connection.listener.is_none()
                && !connection.is_released
            {
                connection.notify(TcpEvent::Writable);
                self.notify_owner(index);
            }
        }
    }

    /// When `transmit` must next be called, even without input.
    pub fn next_deadline(&self) -> Option<Instant> {
        let has_work = self.send_queue.len() > 0
            || self.syn_ack_queue.len() > 0
            || !self.replies.queue.is_empty();
        let work = match self.busy_since {
            _ if self.has_freed_memory => Some(Instant::ZERO),
            Some(since) => Some(since + RETRY_AFTER),
            None => has_work.then_some(Instant::ZERO),
        };
        let all = [
            work,
            self.timers.next_deadline(),
            self.half_opens.timers.next_deadline(),
            self.time_waits.next_deadline(),
        ];
        all.into_iter().flatten().min()
    }

    fn expire(&mut self, now: Instant) {
        while let Some(index) = self.timers.pop_due(now) {
            if self
                .table
                .get(index)
                .is_some_and(|it| it.is_idle_expired(now))
            {
                self.on_idle_timeout(index);
                continue;
            }
            self.with_connection(now, index, |connection, context| {
                connection.on_deadline(context);
            });
        }
        while let Some(index) = self.half_opens.timers.pop_due(now) {
            if self.half_opens.on_deadline(index) {
                self.syn_ack_queue.push(index)
            } else {
                self.drop_half_open(index);
            }
        }
        while let Some(index) = self.time_waits.due(now) {
            self.remove_time_wait(index);
        }
    }

    fn send_replies(&mut self, now: Instant, sink: &mut dyn SegmentSink) {
        for _ in 0..self.replies.queue.len() {
            let mut reply = invariant!(some self.replies.queue.pop_front(), "length checked");
            if reply.header.has(flags::SYN) {
                // A SYN-ACK that carries a cookie takes its MSS from the route.
                let tenant = reply.flow.tenant;
                let local = reply.flow.local.address;
                let remote = reply.flow.remote.address;
                let route = sink.route(tenant, Some(local), remote);
                reply.header.mss = route.map(|it| advertised_mss(it.mtu, remote));
            }
            let sent = send_control(reply.flow, sink, &reply.header, &[], &mut self.counters);
            if sent == Err(SendError::Busy) {
                self.busy_since = Some(now);
                self.replies.requeue(reply);
            }
        }
    }

    fn send_syn_acks(&mut self, now: Instant, sink: &mut dyn SegmentSink) {
        for _ in 0..self.syn_ack_queue.len() {
            let index = invariant!(some self.syn_ack_queue.pop(), "length checked");
            let Some(half_open) = self.half_opens.get_mut(index).filter(|it| it.is_due) else {
                continue;
            };
            let flow = half_open.flow;
            let route = sink.route(flow.tenant, Some(flow.local.address), flow.remote.address);
            let Some(route) = route else {
                self.counters.sends_refused += 1;
                self.drop_half_open(index);
                continue;
            };
            half_open.mtu = route.mtu.max(ip_and_tcp_bytes(flow.remote.address) + 88);
            let mss = advertised_mss(route.mtu, flow.remote.address);
            let header = half_open.syn_ack(clock_at(now, half_open.clock_offset), mss);
            match send_control(flow, sink, &header, &[], &mut self.counters) {
                Err(SendError::Busy) => {
                    self.busy_since = Some(now);
                    self.syn_ack_queue.push(index);
                }
                _ => self.half_opens.on_sent(index, now),
            }
        }
    }

    /// Serves connections round-robin until all are done or the sink is full. A connection that is waiting for
    /// neighbour resolution does not block the others.
    fn transmit_connections(&mut self, now: Instant, sink: &mut dyn SegmentSink) {
        let mut busy_streak = 0;
        while busy_streak < BUSY_STREAK_MAX.min(self.send_queue.len()) {
            let index = invariant!(some self.send_queue.pop(), "length checked");
            let Some(status) = self.transmit_one(now, index, sink) else {
                continue;
            };
            match status {
                TransmitStatus::Done => busy_streak = 0,
                TransmitStatus::More => {
                    busy_streak = 0;
                    self.send_queue.push(index);
                }
                TransmitStatus::Busy => {
                    busy_streak += 1;
                    self.busy_since = Some(now);
                    self.send_queue.push(index);
                }
            }
        }
    }

    fn transmit_one(
        &mut self,
        now: Instant,
        index: u16,
        sink: &mut dyn SegmentSink,
    ) -> Option<TransmitStatus> {
        let connection = self.table.get_mut(index)?;
        if connection.state.is_closed() {
            return None;
        }
        let mut context = crate::TcpContext {
            now,
            pool: &mut self.pool,
            counters: &mut self.counters,
        };
        let status = connection.transmit(&mut context, sink);
        if connection.state.is_closed() {
            self.on_closed(index);
        } else if let Some(deadline) = connection.deadline() {
            self.timers.arm(index, deadline);
        }
        Some(status)
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct StatelessReply {
    pub flow: Flow,
    pub header: Header,
}

pub(crate) struct ReplyQueue {
    pub queue: VecDeque<StatelessReply>,
    period_start: Instant,
    resets: usize,
    pub dropped: u64,
}

impl ReplyQueue {
    pub(crate) fn new() -> Self {
        Self {
            queue: VecDeque::with_capacity(TCP_REPLIES_MAX),
            period_start: Instant::ZERO,
            resets: 0,
            dropped: 0,
        }
    }

    pub(crate) fn push(&mut self, flow: Flow, header: Header) {
        if self.queue.len() < TCP_REPLIES_MAX {
            self.queue.push_back(StatelessReply { flow, header });
        } else {
            self.dropped += 1;
        }
    }

    /// Requeues a reply after the sink was busy. Half of the queue is reserved for new replies, because a flood from
    /// unreachable addresses would otherwise fill it permanently.
    pub(crate) fn requeue(&mut self, reply: StatelessReply) {
        if self.queue.len() < TCP_REPLIES_MAX / 2 {
            self.queue.push_back(reply);
        } else {
            self.dropped += 1;
        }
    }

    /// Queues a reply to an unknown peer, subject to the per-second limit.
    pub(crate) fn push_rate_limited(&mut self, now: Instant, flow: Flow, header: Header) {
        if now.since(self.period_start) >= Duration::from_secs(1) {
            self.period_start = now;
            self.resets = 0;
        }
        if self.resets < TCP_RESETS_PER_S {
            self.resets += 1;
            self.push(flow, header);
        } else {
            self.dropped += 1;
        }
    }
}

pub(crate) struct IndexQueue {
    queue: VecDeque<u16>,
    is_queued: Box<[bool]>,
}

impl IndexQueue {
    pub(crate) fn new(capacity: usize) -> Self {
        Self {
            queue: VecDeque::with_capacity(capacity),
            is_queued: alloc::vec![false; capacity].into_boxed_slice(),
        }
    }

    /// Appends `index` to the queue, unless it is already queued.
    pub(crate) fn push(&mut self, index: u16) {
        if !core::mem::replace(&mut self.is_queued[usize::from(index)], true) {
            self.queue.push_back(index);
        }
    }

    pub(crate) fn pop(&mut self) -> Option<u16> {
        let index = self.queue.pop_front()?;
        self.is_queued[usize::from(index)] = false;
        Some(index)
    }

    pub(crate) fn first(&self) -> Option<u16> {
        self.queue.front().copied()
    }

    pub(crate) fn len(&self) -> usize {
        self.queue.len()
    }
}
