//! Compares the replicas of a Raft group, as etcd's corruption check does.
//!
//! The leader walks through the state, and proposes a check entry for each slice. Every replica computes the slice's
//! digest when it applies that entry, so all see the same state, and sends it to the others. A replica that a majority
//! contradicts stops, and requests a snapshot. Without a majority, nobody knows who is right: the leader repeats that
//! slice, and the replicas only raise an alert.
//!
//! Checks write to the disks, so they are rare. Between them, the followers send the leader probes: digests of the first
//! slice, which has all sizes and counters. A probe needs no entry, and one that differs only brings the checks forward.

use super::replica::{ApplyError, Replica};
use alloc::vec::Vec;
use rayos_base::crc32c;
use rayos_base::sorted::SortedMap;
use rayos_base::time::{Duration, Instant};
use rayos_raft::proposal::CHECK;
use rayos_raft::{Index, Member, NodeId};
use rayos_redis::clients::RedisClients;
use rayos_redis::state::DigestCursor;

/// The pauses between two walks through the state, between two slices, and before a slice is repeated.
const PASS_PAUSE: Duration = Duration::from_secs(60);
const SLICE_PAUSE: Duration = Duration::from_millis(100);
const RETRY_PAUSE: Duration = Duration::from_secs(5);
/// Replicas probe when their state's clock enters a new period, which is after the same entry on all of them.
const PROBE_PERIOD_MS: u64 = 10_000;
/// That clock stands still while nothing is written. The replicas then probe after this time, again at the same entry.
const IDLE_PROBE_PAUSE: Duration = Duration::from_secs(12);
/// A replay passes through many periods.
const PROBE_PAUSE_MIN: Duration = Duration::from_secs(5);

/// A replica's digest after the entry at `index`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DigestReport {
    pub identity: u64,
    pub index: Index,
    pub digest: u32,
}

#[derive(Default)]
pub(super) struct ConsistencyChecks {
    /// The newest committed check entry. Older ones are ignored, so that they do not slow a replay down.
    pub newest: Index,
    /// The latest report of each member, including this one.
    reports: SortedMap<NodeId, DigestReport>,
    pub undecided: Option<UndecidedCheck>,
    pub unsent: Option<DigestReport>,
    /// The slice that is next, and when. Followers track them too, so that a new leader goes on from there.
    cursor: DigestCursor,
    due: Option<Instant>,
    /// Whether the voters have differed without a majority, and not agreed since.
    pub is_disputed: bool,
    /// The differences that have not been counted for the alert yet.
    pub mismatches: u64,
    /// The latest probe of each member, including this one.
    probes: SortedMap<NodeId, DigestReport>,
    pub unsent_probe: Option<DigestReport>,
    probed_at: Option<Instant>,
    probe_period: u64,
}

pub(super) struct UndecidedCheck {
    own: DigestReport,
    next: Option<DigestCursor>,
    has_dissent: bool,
}

impl Replica {
    /// On the leader, proposes the next check. Heartbeats cause enough ticks for that.
    pub(super) fn propose_check(&mut self, now: Instant) {
        let due = *self.checks.due.get_or_insert(now + PASS_PAUSE);
        if now < due || !self.is_serving() || self.raft.peers().next().is_none() {
            return;
        }
        self.checks.due = Some(now + RETRY_PAUSE);
        if let Ok(entry) = postcard::to_vec(&(CHECK, &self.checks.cursor)) {
            // If the log is full, the retry does it.
            let _ = self.raft.propose(entry.into());
        }
    }

    /// Computes a probe if one is due. Call it between any two entries.
    pub(super) fn probe(&mut self, now: Instant, clients: &mut RedisClients) {
        let period = self.state.clock_ms() / PROBE_PERIOD_MS;
        let pause = if period == self.checks.probe_period {
            IDLE_PROBE_PAUSE
        } else {
            PROBE_PAUSE_MIN
        };
        self.checks.probe_period = period;
        let probed_at = *self.checks.probed_at.get_or_insert(now);
        if now < probed_at + pause || self.raft.membership().member_configs().len() < 2 {
            return;
        }
        self.checks.probed_at = Some(now);
        let index = self.raft.applied_index();
        let first = DigestCursor::default();
        let Some(slice) = self.guarded((index, false), &[], |it| it.state.digest_slice(first))
        else {
            return;
        };
        clients.work += slice.work;
        let me = self.raft.local_member();
        let own = DigestReport {
            identity: me.identity,
            index,
            digest: slice.digest,
        };
        self.checks.unsent_probe = Some(own);
        self.on_probe(now, me.node, own);
    }

    pub(super) fn on_probe(&mut self, now: Instant, node: NodeId, probe: DigestReport) {
        let checks = &mut self.checks;
        let differs =
            |other: &DigestReport| other.index == probe.index && other.digest != probe.digest;
        if checks.probes.values().any(differs) {
            checks.cursor = DigestCursor::default();
            checks.due = Some(now);
        }
        checks.probes.insert(node, probe);
    }

    pub(super) fn apply_check(&mut self, now: Instant, entry: &[u8], clients: &mut RedisClients) {
        let index = self.raft.applied_index();
        if index != self.checks.newest {
            return;
        }

        // A check changes no state, so one of another version can be left out.
        let Ok((_, cursor)) = postcard::from_bytes::<(u8, DigestCursor)>(entry) else {
            return;
        };
        let Some(slice) = self.guarded((index, false), entry, |it| {
            it.state.digest_slice(cursor.clone())
        }) else {
            return;
        };
        clients.work += slice.work;

        let mut dedup = Vec::new();
        self.dedup.emit(&mut dedup);
        let me = self.raft.local_member();
        let own = DigestReport {
            identity: me.identity,
            index,
            digest: crc32c::extend(slice.digest, &dedup),
        };

        let checks = &mut self.checks;
        // Only now is it certain that no further report will decide the previous check.
        if checks.undecided.as_ref().is_some_and(|it| it.has_dissent) {
            checks.is_disputed = true;
            checks.mismatches += 1;
        }

        checks.undecided = Some(UndecidedCheck {
            own,
            next: slice.next,
            has_dissent: false,
        });
        checks.unsent = Some(own);
        checks.cursor = cursor;
        checks.due = Some(now + RETRY_PAUSE);
        self.on_digest(now, me.node, own);
    }

    /// Records a member's report, and decides the latest check once a majority has the same digest.
    pub(super) fn on_digest(&mut self, now: Instant, node: NodeId, report: DigestReport) {
        let checks = &mut self.checks;
        checks.reports.insert(node, report);
        let Some(check) = &mut checks.undecided else {
            return;
        };

        let own = check.own;
        let digest_of = |member: Member| {
            let report = checks.reports.get(&member.node)?;
            let is_current = report.identity == member.identity && report.index == own.index;
            is_current.then_some(report.digest)
        };
        let members = self.raft.membership();
        let digests = || members.voters().filter_map(digest_of);
        if digests().any(|digest| digest != own.digest) {
            check.has_dissent = true;
        }

        let has_majority =
            |digest: &u32| members.has_majority(|member| digest_of(member) == Some(*digest));
        let Some(agreed) = digests().find(has_majority) else {
            return;
        };

        let pause = if check.next.is_some() {
            SLICE_PAUSE
        } else {
            PASS_PAUSE
        };
        checks.cursor = check.next.take().unwrap_or_default();
        checks.due = Some(now + pause);
        checks.undecided = None;
        checks.is_disputed = false;
        if agreed != own.digest {
            self.on_corrupt(own.index);
        }
    }

    fn on_corrupt(&mut self, index: Index) {
        self.checks.mismatches += 1;
        self.error.get_or_insert(ApplyError::Corrupt(index));
        // Neither a snapshot nor a backup may spread the damage.
        self.writing = None;
        self.state.abort_snapshot();
        self.backup = None;
        self.raft.request_snapshot();
    }
}
