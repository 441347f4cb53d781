//! This node's replica of the store, and its Raft instance.
//!
//! A replica stops applying the log at an entry that has crashed the kernel twice, but still votes and stores entries.
//! An operator's decision to skip the bad entry is itself a log entry. Every replica therefore skips the bad entry,
//! except that a replica that has already applied it stops.

use super::backup::Backup;
use super::consistency::ConsistencyChecks;
use super::log_repair::MAJORITY_PROVEN_AFTER;
use super::message::ProposalId;
use super::snapshots::{SnapshotLoad, SnapshotWrite};
use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::cell::OnceCell;
use rayos_base::codec::DecodeError;
use rayos_base::crash_guard::CrashGuard;
use rayos_base::failure::Failure;
use rayos_base::time::{Duration, Instant};
use rayos_raft::proposal::{SKIP, is_check, skip_target};
use rayos_raft::{Committed, DedupTable, EntryPayload, Index, Raft};
use rayos_redis::STORE_WORK_SLICE;
use rayos_redis::clients::RedisClients;
use rayos_redis::entry::{self, EntryError};
use rayos_redis::sharding::{Blob, ShardResponse};
use rayos_redis::state::{EntryOutcome, RestoreError, StoreState};

/// How often a stopped replica gives up leadership. If all replicas have stopped, one of them must lead for long enough
/// to accept `raft skip`.
const STEP_DOWN_PERIOD: Duration = Duration::from_secs(60);
/// The same for a replica that needs another leader's snapshot, and after a transfer that has failed.
const STEP_DOWN_RETRY: Duration = Duration::from_secs(1);
/// The longest wait between two slices of a script.
const SCRIPT_REST_MAX: Duration = Duration::from_millis(5);

pub struct Replica {
    pub raft: Raft,
    pub state: StoreState,
    pub(super) dedup: DedupTable,
    pub(super) checks: ConsistencyChecks,
    /// Responses to the operations that this node has applied as leader.
    pub responses: Vec<(ProposalId, ShardResponse)>,
    /// The shard operation whose script is paused, and whether this node has to respond to it.
    paused_operation: Option<(ProposalId, bool)>,
    /// When the latest entry or slice of a script began, and when the next slice may.
    slice_began: Instant,
    resume_at: OnceCell<Instant>,
    pub(super) writing: Option<SnapshotWrite>,
    /// How many snapshots in a row an entry has abandoned.
    pub(super) abandoned_snapshots: u32,
    pub(super) served_reads: u64,
    /// The work since the last snapshot began, which a reboot would repeat.
    pub(super) replay_work: usize,
    pub(super) loading: Option<Box<SnapshotLoad>>,
    /// The backup in progress.
    pub backup: Option<Backup>,
    /// Why the replica has stopped applying committed entries.
    pub error: Option<ApplyError>,
    crash_guard: &'static CrashGuard,
    /// The indexes of the entries to skip. They are found by looking ahead through the committed entries, as far as
    /// index `scanned`.
    pub(super) skips: BTreeSet<Index>,
    scanned: Index,
    /// When, and in which term, it last tried to give up leadership.
    last_step_down: Option<(Instant, u64)>,
    /// Since when the current leader is known, and its term.
    leader_since: Option<(Instant, u64)>,
}

/// Why a replica cannot apply an entry without diverging from the others.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ApplyError {
    #[error("an entry cannot be read: {0}")]
    Decode(#[from] DecodeError),
    #[error("an entry cannot be executed: {0}")]
    Entry(#[from] EntryError),
    #[error("a snapshot cannot be read: {0}")]
    Snapshot(#[from] RestoreError),
    #[error("entry {0} crashed this node twice; reboot to retry, or see raft skip")]
    EntryCrashed(Index),
    #[error("snapshot {0} crashed this node twice; reboot with more memory or a newer kernel")]
    SnapshotCrashed(Index),
    /// This replica has applied an entry that the others skip.
    #[error("this node applied entry {0}, which the others skip; reboot it")]
    Diverged(Index),
    #[error("this node's data differs from the majority's at entry {0}; it is being rebuilt")]
    Corrupt(Index),
}

/// The result of applying one committed entry.
pub enum ApplyOutcome {
    Executed(EntryOutcome),
    /// A script needs more slices.
    Paused,
    /// The entry that was paused is done, with these replies.
    Resumed(EntryOutcome, Vec<u8>),
    Nothing,
}

impl Replica {
    pub fn new(raft: Raft, crash_guard: &'static CrashGuard) -> Self {
        Self {
            error: raft.requested_after().map(ApplyError::Corrupt),
            raft,
            state: StoreState::default(),
            dedup: DedupTable::default(),
            checks: ConsistencyChecks::default(),
            paused_operation: None,
            slice_began: Instant::ZERO,
            resume_at: OnceCell::new(),
            writing: None,
            abandoned_snapshots: 0,
            served_reads: 0,
            replay_work: 0,
            loading: None,
            responses: Vec::new(),
            backup: None,
            crash_guard,
            skips: BTreeSet::new(),
            scanned: 0,
            last_step_down: None,
            leader_since: None,
        }
    }

    pub fn is_leader(&self) -> bool {
        self.raft.leader_node() == Some(self.raft.local_member().node)
    }

    /// Whether `state` reflects the applied entries, and more can follow.
    pub fn is_serving(&self) -> bool {
        self.error.is_none() && !self.raft.is_loading_file() && !self.state.is_restoring()
    }

    /// Whether a majority of several nodes is up, and this node has the state in memory or can get it from the leader.
    pub(super) fn has_other_copies(&self, now: Instant) -> bool {
        let is_loaded = !self.raft.is_loading_file();
        if self.is_leader() {
            return is_loaded && self.raft.membership().voters().count() > 1;
        }
        self.leader_since
            .is_some_and(|(since, _)| is_loaded || now.since(since) >= MAJORITY_PROVEN_AFTER)
    }

    /// Whether committed entries wait for the processor, for example behind a script.
    pub(super) fn is_behind(&self) -> bool {
        self.state.is_paused() || self.is_serving() && self.raft.has_unapplied()
    }

    /// Runs `work` under the crash guard, as part of the entry at `index` or of the snapshot through it.
    pub(super) fn guarded<T>(
        &mut self,
        (index, is_snapshot): (Index, bool),
        input: &[u8],
        work: impl FnOnce(&mut Self) -> T,
    ) -> Option<T> {
        // Mix in the member identity, because log indexes are not unique across shards or disk replacements.
        let id = self.raft.local_member().identity.reverse_bits() ^ index;
        let guard = self.crash_guard;
        guard.run(if is_snapshot { !id } else { id }, input, || work(self))
    }

    /// Applies the next committed entry or snapshot. `replies` returns the output buffer of the waiting client, if any.
    pub fn apply_next<'a>(
        &mut self,
        now: Instant,
        clients: &mut RedisClients,
        replies: impl FnOnce(&ProposalId) -> Option<&'a mut Vec<u8>>,
    ) -> Option<ApplyOutcome> {
        self.scan_for_skips();
        if self.resume_at.get().is_some_and(|at| now < *at) {
            return None;
        }
        self.slice_began = now;
        self.resume_at = OnceCell::new();

        if self.state.is_paused() {
            if self.holds_too_much() {
                return None;
            }
            return Some(self.resume(clients));
        }
        if self.state.is_restoring() {
            self.advance_restore(clients);
            return None;
        }
        if self.state.is_counting_prefixes() {
            self.state.count_prefixes(clients);
            return Some(ApplyOutcome::Nothing);
        }

        if self.raft.unapplied_snapshot().is_some()
            && matches!(self.error, Some(ApplyError::Corrupt(_)))
        {
            self.error = None;
        }
        if self.error.is_some() {
            return None;
        }
        let is_loaded = self.load_inline_snapshot();
        if !is_loaded || self.holds_too_much() {
            return None;
        }

        self.probe(now, clients);
        let committed = self.raft.next_committed()?;
        let index = self.raft.applied_index();
        let work = clients.work;
        let outcome = match committed {
            Committed::Entry(_, EntryPayload::Data(data)) if is_check(&data) => {
                self.apply_check(now, &data, clients);
                Ok(ApplyOutcome::Nothing)
            }
            Committed::Entry(_, EntryPayload::Data(data)) => match skip_target(&data) {
                Some(target) if self.skips.remove(&target) => Ok(ApplyOutcome::Nothing),
                Some(target) => Err(ApplyError::Diverged(target)),
                None if self.skips.contains(&index) => self.discard(&data),
                None => self
                    .guarded((index, false), &data, |it| {
                        it.execute(&data, clients, replies)
                    })
                    .unwrap_or_else(|| {
                        self.discard(&data)?;
                        Err(ApplyError::EntryCrashed(index))
                    }),
            },
            Committed::Entry(..) => Ok(ApplyOutcome::Nothing),
            Committed::Snapshot(_) => {
                self.skips.clear();
                self.checks.undecided = None;
                self.scanned = index;
                self.finish_loading().map(|()| ApplyOutcome::Nothing)
            }
        };

        self.replay_work += clients.work - work;
        match outcome {
            Ok(outcome) => Some(outcome),
            Err(error) => {
                self.error = Some(error);
                None
            }
        }
    }

    fn resume(&mut self, clients: &mut RedisClients) -> ApplyOutcome {
        self.replay_work += STORE_WORK_SLICE;
        let entry = (self.raft.applied_index(), false);
        let Some((executed, replies)) = self
            .guarded(entry, &[], |it| it.state.resume(clients))
            .flatten()
        else {
            return ApplyOutcome::Paused;
        };
        let Some((proposal, responds)) = self.paused_operation.take() else {
            return ApplyOutcome::Resumed(executed, replies);
        };
        if responds {
            let response = ShardResponse::Executed(Blob(replies));
            self.responses.push((proposal, response));
        }
        ApplyOutcome::Nothing
    }

    fn advance_restore(&mut self, clients: &mut RedisClients) {
        // A running snapshot holds the uploaded chunks, which must be freed as they are loaded.
        if self.writing.is_none() {
            let entry = (self.raft.applied_index(), false);
            self.guarded(entry, &[], |it| it.state.advance_restore(clients));
        }
    }

    /// Searches the committed entries for instructions to skip an entry. Resumes this replica if the entry that stopped
    /// it is to be skipped. Also finds the newest check.
    fn scan_for_skips(&mut self) {
        let applied = self.raft.applied_index();
        self.scanned = self.scanned.max(applied);
        while let Some(content) = self.raft.peek_committed(self.scanned + 1) {
            self.scanned += 1;
            if matches!(content, EntryPayload::Data(data) if is_check(data)) {
                self.checks.newest = self.scanned;
            }
            if let EntryPayload::Data(data) = content
                && let Some(target) = skip_target(data)
            {
                let has_crashed = self.error == Some(ApplyError::EntryCrashed(target));
                if has_crashed {
                    self.error = None;
                }
                if has_crashed || target > applied {
                    self.skips.insert(target);
                }
            }
        }
    }

    /// Skips an entry and records its ID, so that retransmitted copies are not applied either.
    fn discard(&mut self, data: &[u8]) -> Result<ApplyOutcome, ApplyError> {
        let (proposal, entry) = ProposalId::parse_prefix(data)?;
        if self.dedup.insert(&proposal) {
            self.state.skip_entry(entry);
        }
        Ok(ApplyOutcome::Nothing)
    }

    /// Proposes that all replicas skip the entry at which this one has stopped.
    pub fn propose_skip(&mut self, index: Index) -> Result<(), Failure> {
        self.scan_for_skips();
        if self.error != Some(ApplyError::EntryCrashed(index)) {
            return Err("this node has not stopped at that entry; see status all".into());
        }
        // Avoid a duplicate: an uncommitted entry might already propose this skip.
        let view = self.raft.status();
        if view.commit < view.last.index {
            return Err("earlier entries are not committed yet; try again".into());
        }
        let entry = [&[SKIP][..], &index.to_le_bytes()].concat();
        self.raft.propose(entry.into())?;
        Ok(())
    }

    /// Transfers leadership if this replica has stopped. Leadership passes from voter to voter in order, so it
    /// eventually reaches a healthy one.
    pub fn step_down_if_stopped(&mut self, now: Instant) {
        let term = self.raft.term();
        let known = self.leader_since.filter(|it| it.1 == term);
        self.leader_since = self.raft.leader_node().and(known.or(Some((now, term))));

        let needs_snapshot = self.raft.has_unreadable_snapshot()
            || matches!(self.error, Some(ApplyError::Corrupt(_)));
        if self.error.is_none() && !needs_snapshot || !self.is_leader() {
            return;
        }
        if let Some((at, term)) = self.last_step_down {
            let has_failed = term == self.raft.term();
            let period = if needs_snapshot || has_failed {
                STEP_DOWN_RETRY
            } else {
                STEP_DOWN_PERIOD
            };
            if now < at + period {
                return;
            }
        }
        let raft = &mut self.raft;
        let mut voters: Vec<_> = raft.membership().voters().map(|it| it.node).collect();
        voters.sort_unstable_by_key(|node| node.0.wrapping_sub(raft.local_member().node.0));
        if voters
            .iter()
            .any(|to| raft.transfer_leadership(now, Some(*to)).is_ok())
        {
            self.last_step_down = Some((now, raft.term()));
        }
    }

    fn execute<'a>(
        &mut self,
        data: &[u8],
        clients: &mut RedisClients,
        replies: impl FnOnce(&ProposalId) -> Option<&'a mut Vec<u8>>,
    ) -> Result<ApplyOutcome, ApplyError> {
        let (proposal, entry) = ProposalId::parse_prefix(data)?;
        let is_new = self.dedup.insert(&proposal);

        if entry::is_shard_operation(entry) {
            let is_leader = self.is_leader();
            let response = if is_new {
                self.state.apply_operation(entry, clients, is_leader)?
            } else {
                ShardResponse::Duplicate
            };
            if self.state.is_paused() {
                self.paused_operation = Some((proposal, is_leader));
                return Ok(ApplyOutcome::Paused);
            }
            if is_leader {
                self.responses.push((proposal, response));
            }
            return Ok(ApplyOutcome::Nothing);
        }

        if !is_new {
            return Ok(ApplyOutcome::Nothing);
        }
        let executed = self.state.apply(entry, clients, replies(&proposal))?;
        Ok(if self.state.is_paused() {
            ApplyOutcome::Paused
        } else {
            ApplyOutcome::Executed(executed)
        })
    }

    pub fn next_deadline(&self, now: Instant) -> Option<Instant> {
        let is_alone = self.is_leader() && self.raft.peers().next().is_none();
        if self.state.is_paused() && !self.holds_too_much() {
            // On one core, containers and jobs get little time beside a busy control loop.
            let rest = Duration::from_nanos(now.since(self.slice_began).as_nanos() / 4);
            let resume_at = self
                .resume_at
                .get_or_init(|| now + rest.min(SCRIPT_REST_MAX));
            return Some(*resume_at);
        }
        let has_backlog = self.is_serving() && self.raft.has_unapplied() && !self.holds_too_much();
        let is_restoring = self.state.is_restoring() && self.writing.is_none();
        if has_backlog || is_restoring || self.state.is_counting_prefixes() {
            return Some(now);
        }
        // A leader without peers sends no heartbeats.
        let raft = (!is_alone).then(|| self.raft.next_deadline());
        raft.into_iter().chain(self.snapshot_deadline(now)).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_base::time::Duration;
    use rayos_raft::{NodeId, RaftConfig, RaftRecovery, RaftStartup};
    use rayos_redis::resp::RespVersion;
    use rayos_redis::sharding::{ShardOperation, ShardWork, TransactionId};
    use rayos_wal::LogModel;

    /// A single-node replica whose log holds `entry`.
    fn with_entry(entry: &[u8]) -> Replica {
        let mut log = LogModel::default();
        let start = RaftStartup {
            node: NodeId(1),
            new_identity: 1,
            seed: 1,
            settings: RaftConfig::default(),
        };
        let raft = Raft::new(RaftRecovery::default(), start, Instant::ZERO, log.durable());
        let mut raft = raft.expect("the log is empty");
        raft.bootstrap(&[raft.local_member()])
            .expect("the log is empty");
        for millis in 0..20 {
            raft.step(Instant::ZERO + Duration::from_millis(millis), log.durable());
            if millis == 10 {
                raft.propose(entry.into()).expect("it leads");
            }
            raft.persist(&mut |parts| Some(log.append(&parts.concat())));
            log.flush(log.last_lsn());
        }
        static CRASH_GUARD: CrashGuard = CrashGuard::new(None);
        Replica::new(raft, &CRASH_GUARD)
    }

    #[test]
    fn skipping_the_commit_of_a_transaction_releases_its_locks() {
        let mut replica = with_entry(&[9]);
        let mut delete = entry::EntryBuilder::new(RespVersion::Resp2, 0);
        delete.push_args(&[b"DEL", b"k"]);
        let is_locked = |state: &StoreState| {
            !state.can_run(&entry::StoreEntry::parse(delete.as_bytes()).unwrap())
        };
        let id = TransactionId {
            node: 1,
            boot: 1,
            number: 1,
        };
        let work = ShardWork::from_entry(delete.as_bytes());
        let prepare = ShardOperation::Prepare {
            id,
            primary: 1,
            work,
            wants_items: false,
        };
        replica
            .state
            .apply_operation(&prepare.to_entry(), &mut RedisClients::default(), false)
            .unwrap();
        assert!(is_locked(&replica.state));

        let proposal = ProposalId {
            origin: replica.raft.local_member(),
            number: 1,
            low_water: 0,
        };
        let finish = ShardOperation::Finish {
            id,
            is_committed: true,
        };
        let mut data = Vec::new();
        proposal.emit(&mut data);
        data.extend(finish.to_entry());
        assert!(replica.discard(&data).is_ok());
        assert!(!is_locked(&replica.state));
    }

    #[test]
    fn an_entry_of_a_newer_version_prevents_snapshots() {
        let mut replica = with_entry(&[9]);
        while replica
            .apply_next(Instant::ZERO, &mut RedisClients::default(), |_| None)
            .is_some()
        {}
        let newer = ApplyError::Decode(DecodeError::NewerVersion(9));
        assert_eq!(replica.error, Some(newer));
        replica.advance_snapshot(Instant::ZERO, true, 0);
        assert!(!replica.is_writing_snapshot());
    }
}
