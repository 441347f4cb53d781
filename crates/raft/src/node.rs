//! A Raft node: its inputs, outputs and message dispatch.
//!
//! Each node derives its election timeout from the round-trip times that it measures. This is safe because the values
//! that others rely on are the same everywhere: the heartbeat interval, and the minimum time after a heartbeat during
//! which a voter rejects other candidates.

use crate::election::{Candidate, HardState};
use crate::follower::Follower;
use crate::leader::Leader;
use crate::memory_log::{LogLimits, RaftEntry, RaftLog};
use crate::message::{RaftMessage, RaftMessageBody};
use crate::persistence::{RaftRecord, RaftRecovery, RaftSnapshots};
use crate::status::{ElectionHistory, RaftCounters};
use crate::{
    EntryPayload, Index, LogPosition, Member, NodeId, RAFT_ENTRIES_MAX, RAFT_REPLIES_MAX,
    RaftSnapshot, Term, membership,
};
use alloc::boxed::Box;
use alloc::rc::Rc;
use alloc::{vec, vec::Vec};
use rayos_base::codec::DecodeError;
use rayos_base::fixed::Queue;
use rayos_base::pause::Pause;
use rayos_base::prng::Prng;
use rayos_base::time::{Duration, Instant};
use rayos_wal::Durable;

/// Maximum election timeout. Detecting a dead leader must not take longer than clients wait for a new one.
const TIMEOUT_MAX: Duration = Duration::from_secs(3);
/// The election timeout, as a multiple of the round-trip time. An election takes several round trips, and a retry waits
/// for at least one more.
const ROUND_TRIPS: u64 = 6;

pub struct Raft {
    pub(crate) me: Member,
    pub(crate) settings: RaftConfig,
    pub(crate) timing: RaftTiming,
    pub(crate) prng: Prng,
    pub(crate) hard_state: HardState,
    /// Latest durability token of the WAL.
    pub(crate) durable: Durable,
    pub(crate) log: RaftLog,
    pub(crate) snapshots: RaftSnapshots,
    pub(crate) commit: Index,
    /// Last index passed to the state machine.
    pub(crate) applied: Index,
    pub(crate) role: Role,
    /// When a follower or candidate starts the next election.
    pub(crate) election_deadline: Instant,
    /// Until this time, the node rejects vote requests that would replace the leader.
    pub(crate) lease_until: Instant,
    /// Whether this node knows that it has been removed. If so, it does not campaign until a leader contacts it.
    pub(crate) is_removed: bool,
    pub(crate) replies: Queue<(NodeId, RaftMessage), RAFT_REPLIES_MAX>,
    pub(crate) elections: ElectionHistory,
    pub(crate) counters: RaftCounters,
    /// Buffer for encoding records.
    pub(crate) scratch: Vec<u8>,
}

pub(crate) enum Role {
    Follower(Follower),
    Candidate(Candidate),
    Leader(Box<Leader>),
}

/// Start-up parameters of a node.
pub struct RaftStartup {
    pub node: NodeId,
    /// A random number that becomes the identity of an empty disk.
    pub new_identity: u64,
    pub seed: u64,
    pub settings: RaftConfig,
}

/// The next input for the state machine.
pub enum Committed {
    Entry(LogPosition, EntryPayload),
    /// Replaces all previously applied state.
    Snapshot(Rc<RaftSnapshot>),
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct RaftTiming {
    /// Lower bound of every node's timeout.
    timeout_min: Duration,
    /// This node's current timeout.
    timeout: Duration,
}

impl RaftTiming {
    /// Returns the heartbeat interval. It is short enough that losing two heartbeats does not trigger an election.
    pub(crate) const fn heartbeat_interval(&self) -> Duration {
        Duration::from_nanos(self.timeout_min.as_nanos() / 3)
    }

    /// How long a voter rejects other candidates after contact with the leader.
    pub(crate) const fn timeout(&self) -> Duration {
        self.timeout
    }

    /// A randomised election timeout, so that one node usually times out first.
    pub(crate) fn random_timeout(&self, prng: &mut Prng) -> Duration {
        let timeout = self.timeout.as_nanos();
        Duration::from_nanos(timeout + prng.below(timeout))
    }

    /// Delay before a pre-vote is retried. It is short, because a pre-vote takes one round trip and no disk write. A
    /// node that grants a pre-vote defers its own campaign by the same delay.
    pub(crate) fn retry_delay(&self, prng: &mut Prng) -> Duration {
        let min = self.timeout.as_nanos() / ROUND_TRIPS;
        Duration::from_nanos(min + prng.below(min))
    }

    /// A leader steps down after this long without a response from a majority.
    pub(crate) const fn quorum_timeout(&self) -> Duration {
        self.timeout.saturating_add(self.timeout)
    }
}

impl Raft {
    /// Creates a node from `recovery`, which must have replayed every record of the WAL.
    pub fn new(
        recovery: RaftRecovery,
        start: RaftStartup,
        now: Instant,
        durable: Durable,
    ) -> Result<Self, DecodeError> {
        let mut prng = Prng::new(start.seed);
        let identity = recovery.identity().unwrap_or(start.new_identity);
        let (hard_state, log, snapshots) = recovery.finish()?;
        let timing = RaftTiming {
            timeout_min: start.settings.election_timeout,
            timeout: start.settings.election_timeout,
        };

        let mut raft = Self {
            me: Member {
                node: start.node,
                identity,
            },
            settings: start.settings,
            timing,
            hard_state,
            durable,
            commit: log.base().index,
            log,
            snapshots,
            applied: 0,
            role: Role::Follower(Follower::default()),
            election_deadline: now + timing.random_timeout(&mut prng),
            // A lease granted before the restart may still be running.
            lease_until: now + timing.timeout(),
            prng,
            is_removed: false,
            replies: Queue::new(),
            elections: ElectionHistory::default(),
            counters: RaftCounters::default(),
            scratch: Vec::new(),
        };

        raft.expire_timer_if_sole_voter();
        if raft.membership().has_majority(|member| member == raft.me) {
            // No other node can lead and send a snapshot, so this node's data is all there is.
            raft.snapshots.request = None;
        } else if raft.snapshots.request.is_some() {
            // This node's own snapshot may hold the damage, so it is never loaded.
            raft.applied = raft.snapshot_index();
        }
        Ok(raft)
    }

    pub const fn local_member(&self) -> Member {
        self.me
    }

    pub const fn term(&self) -> Term {
        self.hard_state.term()
    }

    /// Last index passed to the state machine.
    pub const fn applied_index(&self) -> Index {
        self.applied
    }

    /// Whether committed entries wait to be applied.
    pub const fn has_unapplied(&self) -> bool {
        self.applied < self.commit
    }

    /// Returns whether the log is empty, which means that this node has not joined a cluster.
    ///
    /// The node may still have voted for a peer that is bootstrapping one.
    pub fn is_log_empty(&self) -> bool {
        self.log.last() == LogPosition::default()
    }

    /// Handles a message whose sender the transport has authenticated as `from`.
    pub fn receive(&mut self, now: Instant, from: NodeId, bytes: &[u8]) -> Result<(), DecodeError> {
        let message = RaftMessage::parse(bytes).inspect_err(|_| self.counters.unreadable += 1)?;
        let RaftMessage { term, body, .. } = message;
        let from = Member {
            node: from,
            identity: message.from,
        };

        if message.to != self.me.identity {
            self.counters.misdirected += 1;
            if body != RaftMessageBody::WrongIdentity {
                self.reply(from, RaftMessageBody::WrongIdentity);
            }
            return Ok(());
        }

        match body {
            RaftMessageBody::RequestVote { kind, last } => {
                self.on_request_vote(now, from, term, kind, last)
            }
            RaftMessageBody::PreVoteGranted | RaftMessageBody::VoteGranted(_) => {
                self.on_vote(now, from, term, &body)
            }
            RaftMessageBody::Rejected => self.on_rejected(now, term),
            RaftMessageBody::Removed(through) => self.on_removed(now, term, through),
            RaftMessageBody::AppendEntries(append) if self.follow(now, from, term) => {
                self.on_append(append)
            }
            RaftMessageBody::SnapshotChunk(chunk) if self.follow(now, from, term) => {
                self.on_chunk(now, from, chunk)
            }
            RaftMessageBody::TimeoutNow if self.follow(now, from, term) => self.on_timeout_now(now),
            RaftMessageBody::AppendEntries(_)
            | RaftMessageBody::SnapshotChunk(_)
            | RaftMessageBody::TimeoutNow => {}
            RaftMessageBody::AppendResponse(response) => {
                self.on_append_response(now, from, term, &response)
            }
            RaftMessageBody::ChunkAck { index, next } => {
                if let Some(peer) = self.peer(from, term) {
                    peer.on_chunk_ack(index, next);
                }
            }
            RaftMessageBody::WrongIdentity => self.on_wrong_identity(from),
        }
        Ok(())
    }

    /// Handles expired timers and work that was waiting for the disk.
    pub fn step(&mut self, now: Instant, durable: Durable) {
        self.durable = durable;
        self.step_receiving(now);
        self.step_saving(now);
        match &self.role {
            Role::Leader(_) => return self.step_leader(now),
            Role::Candidate(_) => self.count_own_vote(now),
            Role::Follower(_) => {}
        }
        if now >= self.election_deadline {
            self.on_election_timeout(now);
        }
    }

    /// Excludes the time for which this node was paused from the election timeout and the quorum check.
    ///
    /// The read lease is not extended, because it is measured from when heartbeats were sent.
    pub fn on_pause(&mut self, pause: Pause) {
        pause.extend_deadline(&mut self.election_deadline);
        pause.extend_deadline(&mut self.lease_until);
        let acked = Instant::from_nanos(self.quorum_acked_stamp());
        if let Role::Leader(leader) = &mut self.role {
            leader.on_pause(pause, acked);
        }
    }

    /// When `step` must next run, even without input.
    pub fn next_deadline(&self) -> Instant {
        match &self.role {
            Role::Leader(leader) => leader.next_deadline(),
            _ => self.election_deadline,
        }
    }

    /// The next message to send. Messages are derived from the state, so none pile up for a slow or dead node, and lost
    /// ones are soon resent.
    pub fn next_message(&mut self) -> Option<(NodeId, RaftMessage)> {
        if let Some(reply) = self.replies.pop() {
            return Some(reply);
        }
        let (to, body) = match &self.role {
            Role::Follower(_) => self.next_response(),
            Role::Candidate(_) => self.next_vote_request(),
            Role::Leader(_) => self.next_to_peer(),
        }?;
        let term = match body {
            // A pre-vote carries the next term, which this node has not entered.
            RaftMessageBody::RequestVote {
                kind: crate::CampaignKind::PreVote,
                ..
            } => self.term() + 1,
            _ => self.term(),
        };
        Some((to.node, self.message(to, term, body)))
    }

    const fn message(&self, to: Member, term: Term, body: RaftMessageBody) -> RaftMessage {
        let from = self.me.identity;
        let to = to.identity;
        RaftMessage {
            from,
            to,
            term,
            body,
        }
    }

    /// Queues a reply to any node, not necessarily the leader.
    pub(crate) fn reply(&mut self, to: Member, body: RaftMessageBody) {
        self.reply_in(self.term(), to, body);
    }

    pub(crate) fn reply_in(&mut self, term: Term, to: Member, body: RaftMessageBody) {
        let message = self.message(to, term, body);
        // If the queue is full, drop the reply. Raft tolerates lost messages.
        if self.replies.push((to.node, message)).is_err() {
            self.counters.replies_dropped += 1;
        }
    }

    /// The next input for the state machine, in log order.
    pub fn next_committed(&mut self) -> Option<Committed> {
        if let Some(snapshot) = self.unapplied_snapshot().cloned() {
            self.applied = snapshot.at.index;
            self.snapshots.request = None;
            return Some(Committed::Snapshot(snapshot));
        }
        if self.applied == self.commit {
            return None;
        }
        let index = self.applied + 1;
        let entry = self.log.entry(index)?;
        let position = LogPosition {
            term: entry.term,
            index,
        };
        self.applied = index;
        Some(Committed::Entry(position, entry.payload.clone()))
    }

    /// The snapshot that `next_committed` will yield next. A caller that needs several ticks to load it does so first.
    pub fn unapplied_snapshot(&self) -> Option<&Rc<RaftSnapshot>> {
        let latest = self.snapshots.latest.as_ref();
        let after = self.requested_after().unwrap_or(self.applied);
        latest.filter(|snapshot| snapshot.at.index > after)
    }

    /// Whether the state machine has to load a snapshot file before it can go on.
    pub fn is_loading_file(&self) -> bool {
        self.unapplied_snapshot().is_some_and(|it| !it.is_inline())
    }

    /// Whether a read of that file has failed. The node then asks the leader for a snapshot, and still tries its own.
    pub fn has_unreadable_snapshot(&self) -> bool {
        self.unapplied_snapshot().is_some_and(|it| it.is_damaged())
    }

    /// A committed entry that is still in the log, whether it was applied or not.
    pub fn peek_committed(&self, index: Index) -> Option<&EntryPayload> {
        let entry = self.log.entry(index).filter(|_| index <= self.commit)?;
        Some(&entry.payload)
    }

    /// Returns the records that a new `RaftRecovery` needs to restore this node's durable state.
    ///
    /// They can replace all earlier records of this Raft group. For that, no snapshot may be in the process of being
    /// saved, and `persist` must not be called until the returned records are written.
    pub fn to_records(&self) -> Vec<RaftRecord> {
        let identity = self.me.identity;
        let vote = self.hard_state.vote();
        let mut records = vec![RaftRecord::Vote { identity, vote }];
        if let Some(snapshot) = &self.snapshots.latest {
            let chunks = (0..).zip(snapshot.inline_chunks().iter().cloned());
            records.extend(chunks.map(|(number, bytes)| RaftRecord::Chunk { number, bytes }));
            records.push(RaftRecord::end_of(snapshot, true));
        }
        let mut first = self.snapshot_index() + 1;
        while first <= self.log.last().index {
            let entries = self.log.batch_from(first);
            let count = entries.len() as u64;
            records.push(RaftRecord::Entries { first, entries });
            first += count;
        }
        records.extend(self.requested_after().map(RaftRecord::Corrupt));
        records
    }

    /// Sets the log's memory limit.
    ///
    /// The caller must keep `uncommitted_bytes` below a quarter of every member's limit.
    pub const fn set_log_bytes_max(&mut self, bytes: usize) {
        self.settings.log_bytes_max = bytes;
    }

    /// The size to which the log grows before it is compacted. It follows the size of the snapshot, so that rewriting
    /// the snapshot costs about as much as writing the log did, as far as `log_bytes_max` allows.
    pub(crate) fn log_target_bytes(&self) -> u64 {
        let snapshot = self.snapshots.latest.as_ref().map_or(0, |it| it.bytes);
        let wanted = (self.settings.log_bytes_min as u64).max(snapshot.saturating_mul(2));
        wanted.min(self.settings.log_bytes_max as u64)
    }

    /// Makes room for a new entry. Returns whether it may be appended.
    pub(crate) fn reserve(&mut self, entry: &RaftEntry) -> bool {
        // Nothing can be compacted until a new leader has committed an entry, so there must be room for that one.
        let is_follower = matches!(self.role, Role::Follower(_));
        let is_new_term = is_follower && self.log.term_at(self.commit) != Some(self.term());
        let limit = |max: usize| if is_new_term { max + max / 2 } else { max };
        let limits = LogLimits {
            compactable: self.compactable_index(),
            target_bytes: self.log_target_bytes(),
            bytes_max: limit(self.settings.log_bytes_max) as u64,
            entries_max: limit(RAFT_ENTRIES_MAX),
        };
        let is_throttled = self.snapshots.is_throttled && self.applied != self.snapshot_index();
        !is_throttled && self.log.reserve(entry, &limits)
    }

    /// The memory that the log and the inline snapshot use.
    pub fn memory_bytes(&self) -> u64 {
        self.log.bytes() + self.inline_snapshot_bytes()
    }

    pub fn uncommitted_bytes(&self) -> u64 {
        self.log.bytes_between(self.commit, self.log.last().index)
    }

    /// Whether the last membership change is complete and committed.
    pub fn has_stable_membership(&self) -> bool {
        let (index, members) = self.log.members();
        index <= self.commit && !members.is_joint()
    }

    /// Adapts the timeout to the current round-trip times; `None` marks an unreachable node.
    pub fn update_timeout(&mut self, round_trip: impl Fn(NodeId) -> Option<Duration>) {
        let (_, members) = self.log.members();
        // Invert the times, because the quorum function finds the highest value and the shortest time is needed.
        let inverted = |member: Member| {
            if member == self.me {
                u64::MAX
            } else {
                round_trip(member.node).map_or(0, |span| u64::MAX - span.as_nanos())
            }
        };
        let needed = match membership::quorum_value(members, inverted) {
            // No majority is reachable, so no election can succeed; keep the timeout.
            0 => self.timing.timeout.as_nanos(),
            inverted => (u64::MAX - inverted).saturating_mul(ROUND_TRIPS),
        };
        let needed = Duration::from_nanos(needed).min(TIMEOUT_MAX);
        self.timing.timeout = needed.max(self.timing.timeout_min);
    }
}

#[derive(Clone, Copy, Debug)]
pub struct RaftConfig {
    /// The minimum time without contact from the leader before a follower campaigns. It is the same on all nodes.
    ///
    /// The actual wait is random and up to twice as long. `RaftTiming` extends it on slow networks.
    pub election_timeout: Duration,
    /// Whether reads are served without a heartbeat round. Such reads are up to date only if no voter's clock jumps or
    /// runs more than 10% faster than the leader's.
    pub has_lease_reads: bool,
    /// The bounds of the log's memory. Its size follows that of the snapshot, and a snapshot is due at half of it.
    pub log_bytes_min: usize,
    pub log_bytes_max: usize,
    /// The maximum size of all inline snapshots of a node, not counting one that is being replaced.
    pub inline_bytes_max: usize,
    /// The size of the largest snapshot that is accepted from a leader.
    pub snapshot_bytes_max: usize,
}

impl Default for RaftConfig {
    fn default() -> Self {
        Self {
            election_timeout: Duration::from_millis(150),
            has_lease_reads: false,
            log_bytes_min: 4 << 20,
            log_bytes_max: 4 << 20,
            inline_bytes_max: 32 << 20,
            snapshot_bytes_max: 32 << 20,
        }
    }
}

impl RaftConfig {
    /// Returns the size of the largest entry that always fits. It allows for the log not being compacted until it is
    /// half full.
    pub const fn entry_bytes_max(&self) -> usize {
        const HEADERS_BYTES_MAX: usize = 256;
        (self.log_bytes_min / 2).saturating_sub(HEADERS_BYTES_MAX)
    }

    /// Duration of the read lease. It is shorter than any voter's timeout, whatever round trips that voter measures.
    pub(crate) fn lease(&self) -> Duration {
        Duration::from_nanos(self.election_timeout.as_nanos() / 10 * 9)
    }
}
