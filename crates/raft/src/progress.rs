//! Replication progress and flow control of each peer.

use crate::memory_log::RaftLog;
use crate::message::{AppendEntries, AppendReject, AppendResponse, RaftMessageBody, SnapshotChunk};
use crate::snapshot::{RaftSnapshot, SnapshotReader};
use crate::{
    Index, LogPosition, Member, RAFT_BYTES_IN_FLIGHT_MAX, RAFT_CHUNKS_IN_FLIGHT_MAX,
    RAFT_MESSAGES_IN_FLIGHT_MAX,
};
use alloc::rc::Rc;
use alloc::vec::Vec;
use core::task::Poll;
use rayos_base::fixed::Queue;
use rayos_base::time::{Duration, Instant};

pub(crate) struct PeerProgress {
    pub member: Member,
    /// Highest index known to be durable on the peer.
    pub matched: Index,
    pub next: Index,
    pub state: ProgressState,
    /// Last commit index sent; the message may have been lost.
    sent_commit: Index,
    /// The index of the last entry in each unacknowledged message.
    pub in_flight: Queue<Index, RAFT_MESSAGES_IN_FLIGHT_MAX>,
    /// The stamp of the latest heartbeat sent to the peer.
    sent_stamp: u64,
    pub acked_stamp: u64,
    /// The heartbeat stamp that was current when the unanswered probe or chunk was sent.
    waiting_since: u64,
    pub round_trip: Option<Duration>,
    /// The identity of the peer's new disk, if the peer has lost its old disk.
    pub new_identity: Option<u64>,
    /// The request for a snapshot in the peer's latest response.
    pub snapshot_after: Option<Index>,
}

/// How a peer is sent entries. Unanswered messages to an active peer are resent with the next heartbeat.
pub(crate) enum ProgressState {
    /// Sends one message at a time, until the point where the logs match is found.
    Probe { is_waiting: bool },
    /// Sends entries in a pipeline, without waiting for responses.
    Replicate,
    /// Sends a snapshot, because the entries that the peer needs have been compacted or it has requested one.
    Snapshot(SnapshotTransfer),
}

pub(crate) struct SnapshotTransfer {
    reader: SnapshotReader,
    /// The number of chunks that the peer has, and the number that were sent.
    pub acked: u32,
    sent: u32,
    /// How many chunks may be unacknowledged. It is 0 after the last chunk or a failed read, until the next retry.
    window: u32,
    /// Whether the peer has taken chunks of a file since the last heartbeat.
    has_advanced: bool,
}

/// The leader state needed to build a message for any peer.
pub(crate) struct LeaderContext<'a> {
    pub log: &'a RaftLog,
    pub commit: Index,
    /// Stamp of the latest heartbeat.
    pub stamp: u64,
    /// A peer counts as active only if it has acknowledged a heartbeat since this stamp.
    pub active_since: u64,
    pub snapshot: Option<&'a Rc<RaftSnapshot>>,
}

impl PeerProgress {
    pub(crate) const fn new(member: Member, next: Index) -> Self {
        Self {
            member,
            matched: 0,
            next,
            state: ProgressState::Probe { is_waiting: false },
            sent_commit: 0,
            in_flight: Queue::new(),
            sent_stamp: 0,
            acked_stamp: 0,
            waiting_since: 0,
            round_trip: None,
            new_identity: None,
            snapshot_after: None,
        }
    }

    fn has_requested(&self, snapshot: &RaftSnapshot) -> bool {
        self.snapshot_after
            .is_some_and(|after| snapshot.at.index > after)
    }

    /// Returns whether the peer is active. The check allows for the round-trip time, because acknowledgements from a
    /// distant peer always arrive late.
    pub(crate) fn is_active(&self, since: u64) -> bool {
        self.acked_stamp + self.round_trip_nanos() >= since
    }

    fn round_trip_nanos(&self) -> u64 {
        self.round_trip.map_or(0, |span| span.as_nanos())
    }

    /// Whether the outstanding message is presumably lost rather than in flight.
    fn is_overdue(&self, context: &LeaderContext<'_>) -> bool {
        let is_late = context.stamp >= self.waiting_since + 2 * self.round_trip_nanos();
        is_late && self.is_active(context.active_since)
    }

    pub(crate) fn next_body(&mut self, context: &LeaderContext<'_>) -> Option<RaftMessageBody> {
        let &LeaderContext { log, snapshot, .. } = context;
        let is_heartbeat = self.sent_stamp < context.stamp;
        if is_heartbeat {
            self.sent_stamp = context.stamp;
            if self.is_overdue(context) {
                match &mut self.state {
                    ProgressState::Probe { is_waiting } => *is_waiting = false,
                    ProgressState::Snapshot(transfer) => transfer.retry_if_stalled(),
                    ProgressState::Replicate => {}
                }
            }
        }

        let previous = log.position_at(self.next - 1);
        let is_useful = match &self.state {
            // If the entries that follow this snapshot have been compacted, the peer needs a newer snapshot anyway. The
            // log's memory limit thus also limits how many snapshots are retained.
            ProgressState::Snapshot(transfer) => {
                let current = transfer.reader.snapshot();
                let is_replaced =
                    current.is_damaged() && snapshot.is_some_and(|it| it.at > current.at);
                log.position_at(current.at.index).is_some() && !is_replaced
            }
            _ => previous.is_some() && !snapshot.is_some_and(|it| self.has_requested(it)),
        };
        if !is_useful {
            self.state = ProgressState::Snapshot(SnapshotTransfer {
                reader: SnapshotReader::new(snapshot?.clone()),
                acked: 0,
                sent: 0,
                window: 1,
                has_advanced: false,
            });
            self.in_flight.clear();
        }

        if let ProgressState::Snapshot(transfer) = &mut self.state {
            return if is_heartbeat {
                // All logs match at index 0.
                Some(append(LogPosition::default(), context, Vec::new()))
            } else {
                let chunk = transfer.next_chunk()?;
                self.waiting_since = context.stamp;
                Some(chunk)
            };
        }

        let entries = if self.can_send(log) {
            log.batch_from(self.next)
        } else {
            Vec::new()
        };
        // Send a new commit index promptly: the peer's clients are waiting for it.
        let has_new_commit = matches!(self.state, ProgressState::Replicate)
            && self.sent_commit < context.commit.min(self.next - 1);
        if entries.is_empty() && !is_heartbeat && !has_new_commit {
            return None;
        }

        let mut context = LeaderContext { ..*context };
        match &mut self.state {
            ProgressState::Replicate => {
                if !is_heartbeat {
                    context.stamp = 0;
                }
                if !entries.is_empty() {
                    self.next += entries.len() as u64;
                    // Cannot fail: `can_send` has checked for space.
                    let _ = self.in_flight.push(self.next - 1);
                }
                self.sent_commit = context.commit.min(self.next - 1);
            }
            // While a probe is unanswered, heartbeats are still sent, but they carry no entries.
            ProgressState::Probe { is_waiting } if !*is_waiting => {
                *is_waiting = true;
                self.waiting_since = context.stamp;
            }
            ProgressState::Probe { .. } | ProgressState::Snapshot(_) => {}
        }
        Some(append(previous?, &context, entries))
    }

    fn can_send(&self, log: &RaftLog) -> bool {
        match self.state {
            ProgressState::Probe { is_waiting } => !is_waiting,
            ProgressState::Replicate => {
                let bytes = log.bytes_between(self.matched, self.next - 1);
                self.in_flight.free_space() > 0 && bytes < RAFT_BYTES_IN_FLIGHT_MAX as u64
            }
            ProgressState::Snapshot(_) => false,
        }
    }

    pub(crate) fn on_heartbeat_ack(&mut self, now: Instant, stamp: u64) {
        // Ignore stamps that were never sent.
        if self.acked_stamp < stamp && stamp <= self.sent_stamp {
            self.acked_stamp = stamp;
            self.round_trip = Some(now.since(Instant::from_nanos(stamp)));
        }
    }

    pub(crate) fn on_append_response(&mut self, response: &AppendResponse, log: &RaftLog) {
        let verified = response.verified;
        let stored = response.stored.get();
        if verified.max(stored) > log.last().index {
            return;
        }

        self.matched = self.matched.max(stored);
        self.snapshot_after = response.snapshot_after;
        while self
            .in_flight
            .front()
            .is_some_and(|last| *last <= self.matched)
        {
            self.in_flight.pop();
        }

        if let ProgressState::Snapshot(transfer) = &self.state {
            let snapshot = transfer.reader.snapshot();
            if snapshot.at.index <= self.matched && !self.has_requested(snapshot) {
                self.probe_from(self.matched + 1, false);
            }
            return;
        }

        self.next = self.next.max(self.matched + 1);
        match response.reject {
            Some(AppendReject::Mismatch { previous, hint }) if self.is_current_reject(previous) => {
                let same = log
                    .last_possible_match(hint)
                    .min(previous.saturating_sub(1));
                self.probe_from(same.max(self.matched) + 1, false);
            }
            Some(AppendReject::Mismatch { .. }) => {}
            Some(AppendReject::Full) => self.probe_from(verified.max(self.matched) + 1, true),
            None if matches!(self.state, ProgressState::Probe { .. })
                && verified + 1 >= self.next =>
            {
                self.next = verified + 1;
                self.state = ProgressState::Replicate;
            }
            None => {}
        }
    }

    /// Whether a rejection is current rather than a response to an old message.
    const fn is_current_reject(&self, previous: Index) -> bool {
        match self.state {
            ProgressState::Probe { .. } => previous + 1 == self.next,
            _ => self.matched < previous && previous < self.next,
        }
    }

    fn probe_from(&mut self, next: Index, is_waiting: bool) {
        self.next = next;
        self.state = ProgressState::Probe { is_waiting };
        self.in_flight.clear();
    }

    pub(crate) fn on_chunk_ack(&mut self, index: Index, next: u32) {
        if let ProgressState::Snapshot(transfer) = &mut self.state
            && transfer.reader.snapshot().at.index == index
            && next <= transfer.chunks()
        {
            transfer.on_ack(next);
        }
    }
}

fn append(
    previous: LogPosition,
    context: &LeaderContext<'_>,
    entries: Vec<crate::RaftEntry>,
) -> RaftMessageBody {
    RaftMessageBody::AppendEntries(AppendEntries {
        previous,
        commit: context.commit,
        stamp: context.stamp,
        entries,
    })
}

impl SnapshotTransfer {
    pub(crate) fn chunks(&self) -> u32 {
        self.reader.snapshot().chunks
    }

    fn on_ack(&mut self, next: u32) {
        if next == self.acked {
            return;
        }
        let is_forward = next > self.acked;
        // Nodes with inline snapshots may have only two buffers for long messages.
        let is_pipelined = is_forward && !self.reader.snapshot().is_inline();
        self.sent = if is_forward {
            self.sent.max(next)
        } else {
            next
        };
        self.acked = next;
        self.has_advanced = is_pipelined;
        self.window = if next == self.chunks() {
            0
        } else if is_pipelined {
            (self.window + 1).min(RAFT_CHUNKS_IN_FLIGHT_MAX as u32)
        } else {
            1
        };
    }

    /// Goes back to the first unacknowledged chunk, because the peer drops the chunks after a lost one.
    fn retry_if_stalled(&mut self) {
        if !core::mem::take(&mut self.has_advanced) {
            self.sent = self.acked;
            self.window = 1;
        }
    }

    fn next_chunk(&mut self) -> Option<RaftMessageBody> {
        // After the last chunk, a retry sends an empty chunk to ask whether the peer has received them all.
        let end = (self.acked + self.window).min(self.chunks().max(self.acked + 1));
        if self.sent >= end {
            return None;
        }
        self.reader.seek(self.sent);
        let Poll::Ready(read) = self.reader.poll_chunk() else {
            return None;
        };
        let bytes = read.inspect_err(|_| self.window = 0).ok()?;
        self.sent += 1;
        let snapshot = self.reader.snapshot();
        Some(RaftMessageBody::SnapshotChunk(SnapshotChunk {
            at: snapshot.at,
            number: self.sent - 1,
            count: snapshot.chunks,
            members: snapshot.members.clone(),
            bytes: bytes.unwrap_or_default(),
        }))
    }
}
