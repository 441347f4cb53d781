//! Stateless replies; limited in number, since any peer can trigger them.

use crate::flow::Flow;
use crate::header::Header;
use crate::limits::{TCP_REPLIES_MAX, TCP_RESETS_A_SECOND};
use alloc::collections::VecDeque;
use rayos_base::time::{Duration, Instant};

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
        match self.queue.len() < TCP_REPLIES_MAX / 2 {
            true => self.queue.push_back(reply),
            false => self.dropped += 1,
        }
    }

    /// Queues a reply to an unknown peer, subject to the per-second limit.
    pub(crate) fn push_rate_limited(&mut self, now: Instant, flow: Flow, header: Header) {
        if now.since(self.period_start) >= Duration::from_secs(1) {
            self.period_start = now;
            self.resets = 0;
        }
        if self.resets < TCP_RESETS_A_SECOND {
            self.resets += 1;
            self.push(flow, header);
        } else {
            self.dropped += 1;
        }
    }
}
