//! Per-peer send queue, with loss recovery and congestion control.
//!
//! Limits: `CLUSTER_PEER_MESSAGES_MAX` queued messages, `CLUSTER_IN_FLIGHT_MAX` datagrams in flight.
//! Invariant: a message is held only until it is fully acknowledged or expires, which bounds the cost of an
//! unresponsive node.

use crate::session::{MessageFragment, ReplayWindow, WINDOW_SPAN, fragment_count, fragment_range};
use crate::{CLUSTER_IN_FLIGHT_MAX, CLUSTER_PEER_MESSAGES_MAX, ClusterChannel};
use rayos_base::fixed::{Queue, Vec};
use rayos_base::metric::Usage;
use rayos_base::time::{Duration, Instant};
use rayos_socket::packet_buffer::{PacketBuffer, PacketPools};
use rayos_socket::rtt::RttEstimator;

// The receiver's duplicate detection must cover all queued messages.
const _: () = assert!(CLUSTER_PEER_MESSAGES_MAX as u64 <= WINDOW_SPAN);

/// How long a queued message lives before it expires. By then, the sender has newer information anyway.
const MESSAGE_LIFETIME: Duration = Duration::from_secs(1);
/// Retransmission timeout until a round trip has been measured.
const INITIAL_RTO: Duration = Duration::from_millis(100);
/// The extra time that a busy peer is allowed for sending an acknowledgement.
const ACK_DELAY: Duration = Duration::from_millis(10);
/// A datagram is declared lost once the peer acknowledges one that was sent at least this many datagrams later (RFC
/// 9002 6.1.1).
const REORDERED_MAX: u64 = 3;
const INITIAL_WINDOW: usize = 16;
pub(crate) const WINDOW_MIN: usize = 4;

pub(crate) struct PeerSendQueue {
    queue: Queue<Outgoing, CLUSTER_PEER_MESSAGES_MAX>,
    next_message: u64,
    /// The datagrams in flight, sorted by number.
    in_flight: Vec<SentDatagram, CLUSTER_IN_FLIGHT_MAX>,
    /// Maximum number of datagrams in flight; shrinks on loss.
    congestion_window: usize,
    /// Datagrams acknowledged since the window last grew.
    acked_in_window: usize,
    /// The datagram number at which loss recovery ends. The loss of an earlier datagram does not shrink the window
    /// again.
    recovery_end: u64,
    timeouts: u32,
    /// The number and send time of a datagram that timed out. If the round-trip time has grown beyond the timeout, only
    /// such a datagram's late acknowledgement can measure it.
    overdue: Option<(u64, Instant)>,
    pub round_trip: RttEstimator,
    pub resent: u64,
    pub expired: u64,
}

struct Outgoing {
    number: u64,
    channel: ClusterChannel,
    expires_at: Instant,
    /// The message, or `None` once it has been acknowledged or has expired. An entry with `None` is removed when it
    /// reaches the front of the queue.
    message: Option<PacketBuffer>,
    /// A bitmap of the fragments that have yet to be sent.
    unsent: u64,
    unacked: u64,
}

struct SentDatagram {
    number: u64,
    at: Instant,
    /// The fragment that the datagram carried, or `None` for a ping.
    fragment: Option<FragmentId>,
}

#[derive(Clone, Copy)]
pub(crate) struct FragmentId {
    pub message: u64,
    pub index: u8,
}

impl Outgoing {
    /// Marks the fragments in `mask` as lost; returns how many must be resent.
    const fn mark_lost(&mut self, mask: u64) -> u64 {
        let missing = self.unacked & mask;
        self.unsent |= missing;
        missing.count_ones() as u64
    }

    const fn end(&mut self) {
        self.unsent = 0;
        self.unacked = 0;
    }
}

impl PeerSendQueue {
    pub(crate) fn backlog(&self) -> usize {
        self.queue.len()
    }

    pub(crate) fn long_backlog(&self) -> usize {
        let messages = self.queue.iter().filter_map(|it| it.message.as_ref());
        messages
            .filter(|it| fragment_count(it.bytes().len()) > 1)
            .count()
    }

    pub(crate) fn has_space(&self) -> bool {
        self.queue.free_space() > 0
    }

    /// Queues a message; the queue must not be full.
    pub(crate) fn push(&mut self, now: Instant, channel: ClusterChannel, message: PacketBuffer) {
        let all = u64::MAX >> (64 - fragment_count(message.bytes().len()));
        let pushed = self.queue.push(Outgoing {
            number: self.next_message,
            channel,
            expires_at: now + MESSAGE_LIFETIME,
            message: Some(message),
            unsent: all,
            unacked: all,
        });
        invariant!(pushed.is_ok(), "a message for a full queue");
        self.next_message += 1;
    }

    /// The next fragment to send, if the congestion window allows.
    pub(crate) fn next_fragment(&self) -> Option<MessageFragment<'_>> {
        if self.in_flight.len() >= self.congestion_window {
            return None;
        }
        let outgoing = self.queue.iter().find(|outgoing| outgoing.unsent != 0)?;
        let bytes = outgoing.message.as_ref()?.bytes();
        let index = outgoing.unsent.trailing_zeros() as u8;
        Some(MessageFragment {
            channel: outgoing.channel,
            message: outgoing.number,
            index,
            total: bytes.len() as u32,
            bytes: &bytes[fragment_range(bytes.len(), index)],
        })
    }

    /// Records that datagram `number` was sent, with a fragment or as a ping.
    pub(crate) fn on_sent(&mut self, now: Instant, number: u64, fragment: Option<FragmentId>) {
        if let Some(fragment) = fragment
            && let Some(outgoing) = find(&mut self.queue, fragment.message)
        {
            outgoing.unsent &= !(1 << fragment.index);
        }
        let at = now;
        // The push can fail only for a ping, which need not be tracked.
        let _ = self.in_flight.push(SentDatagram {
            number,
            at,
            fragment,
        });
    }

    /// Processes the peer's acknowledgements.
    pub(crate) fn on_ack(
        &mut self,
        now: Instant,
        received: &ReplayWindow,
        memory: &mut PacketPools,
    ) {
        let mut acked = 0;
        let mut newest = None;
        let mut lost = None;
        let queue = &mut self.queue;
        let resent = &mut self.resent;
        self.in_flight.retain(|sent| {
            let outgoing = sent
                .fragment
                .and_then(|fragment| find(queue, fragment.message));
            let bit = sent.fragment.map_or(0, |fragment| 1 << fragment.index);
            if received.contains(sent.number) == Some(true) {
                acked += 1;
                newest = Some(sent.at);
                if let Some(outgoing) = outgoing {
                    outgoing.unacked &= !bit;
                    outgoing.unsent &= !bit;
                }
                return false;
            }

            let is_lost = sent.number + REORDERED_MAX < received.end;
            if let (true, Some(outgoing)) = (is_lost, outgoing) {
                lost = Some(sent.number);
                *resent += outgoing.mark_lost(bit);
            }
            !is_lost
        });

        if let Some((_, at)) = self
            .overdue
            .take_if(|it| received.contains(it.0) == Some(true))
        {
            newest = newest.or(Some(at));
        }
        if let Some(at) = newest {
            self.round_trip.add_sample(now, now.since(at));
            self.timeouts = 0;
            self.grow(acked);
        }

        if lost.is_some_and(|number| number >= self.recovery_end) {
            self.recovery_end = received.end;
            self.shrink();
        }
        self.release(memory);
    }

    /// Grows the congestion window by one datagram each time a full window has been acknowledged (additive increase).
    fn grow(&mut self, acked: usize) {
        self.acked_in_window += acked;
        if self.acked_in_window >= self.congestion_window {
            self.acked_in_window = 0;
            self.congestion_window = (self.congestion_window + 1).min(CLUSTER_IN_FLIGHT_MAX);
        }
    }

    fn shrink(&mut self) {
        self.congestion_window = (self.congestion_window / 2).max(WINDOW_MIN);
    }

    /// Expires old messages and handles the retransmission timeout.
    pub(crate) fn step(&mut self, now: Instant, memory: &mut PacketPools) {
        for outgoing in self.queue.iter_mut() {
            if outgoing.expires_at <= now && outgoing.unacked != 0 {
                outgoing.end();
                self.expired += 1;
            }
        }
        self.release(memory);
        if self.resend_at().is_some_and(|at| at <= now) {
            self.timeouts += 1;
            self.shrink();
            let first = self.in_flight.first().map(|sent| (sent.number, sent.at));
            let overdue = self.overdue.filter(|(_, at)| now < *at + MESSAGE_LIFETIME);
            self.resend_all();
            self.overdue = overdue.or(first);
        }
    }

    /// Treats all datagrams in flight as lost.
    pub(crate) fn resend_all(&mut self) {
        for sent in &self.in_flight {
            if let Some(fragment) = sent.fragment
                && let Some(outgoing) = find(&mut self.queue, fragment.message)
            {
                self.resent += outgoing.mark_lost(1 << fragment.index);
            }
        }
        self.in_flight.clear();
        self.overdue = None;
    }

    /// Drops all messages, because their recipient is gone.
    pub(crate) fn clear(&mut self, memory: &mut PacketPools) {
        self.queue.iter_mut().for_each(Outgoing::end);
        self.in_flight.clear();
        self.release(memory);
    }

    fn release(&mut self, memory: &mut PacketPools) {
        for outgoing in self.queue.iter_mut() {
            if outgoing.unacked == 0
                && let Some(message) = outgoing.message.take()
            {
                memory.release(message);
            }
        }
        while self
            .queue
            .front()
            .is_some_and(|first| first.message.is_none())
        {
            self.queue.pop();
        }
    }

    fn resend_at(&self) -> Option<Instant> {
        let first = self.in_flight.first()?;
        let once = match self.round_trip.smoothed() {
            Some(span) => {
                Duration::from_nanos(span.as_nanos().saturating_mul(3)).saturating_add(ACK_DELAY)
            }
            None => INITIAL_RTO,
        };
        Some(first.at + once.doubled(self.timeouts.min(5)))
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let expires_at = self.queue.front().map(|first| first.expires_at);
        expires_at.into_iter().chain(self.resend_at()).min()
    }

    pub(crate) fn usage(&self) -> Usage {
        self.queue.occupancy("CLUSTER_PEER_MESSAGES_MAX")
    }
}

impl Default for PeerSendQueue {
    fn default() -> Self {
        Self {
            queue: Queue::new(),
            next_message: 0,
            in_flight: Vec::new(),
            congestion_window: INITIAL_WINDOW,
            acked_in_window: 0,
            recovery_end: 0,
            timeouts: 0,
            overdue: None,
            round_trip: RttEstimator::default(),
            resent: 0,
            expired: 0,
        }
    }
}

fn find(
    queue: &mut Queue<Outgoing, CLUSTER_PEER_MESSAGES_MAX>,
    number: u64,
) -> Option<&mut Outgoing> {
    queue.iter_mut().find(|outgoing| outgoing.number == number)
}
