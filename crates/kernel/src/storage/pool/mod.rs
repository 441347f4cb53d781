//! The disks of the pool: all hold the same blocks and the same log.
//!
//! The volume log of every formatted disk is read, and the disks of one pool are mounted together. A disk that returns
//! later rejoins and is resynced.
//!
//! Limits: `DISKS_MAX` logs are read, `VOLUME_REPLICAS_MAX` are written.
//! Invariant: a disk whose log lacks a record is not a member until it is resynced.
//!
//! If a log marks a member as stale, that log's disk has data which the member lacks. A disk that no log marks as stale
//! therefore has all acknowledged data, unless a missing disk has newer information. `docs/guide/volumes.md` explains
//! why.

mod journal;
mod logs;

use super::buffer_pool::DmaBufferPool;
use super::system_disk::{accept_loss_message, log_events};
use alloc::vec::Vec;
use journal::{JournalCopy, JournalCopyState, JournalMembership};
use rayos_base::limits::DISKS_MAX;
use rayos_base::log::LogFn;
use rayos_base::metric::Usage;
use rayos_base::time::Instant;
use rayos_block::retry::DiskBackoff;
use rayos_block::{IoCompletion, IoMemory, SubmitIo};
use rayos_partition::{DiskLayouts, DiskState};
use rayos_volumes::limits::{VOLUME_RECORD_BYTES, VOLUME_REPLICAS_MAX};
use rayos_volumes::{MemberLocations, PoolFailure, PoolRow, VolumeName, Volumes};
use rayos_wal::{Log, LogArea, LogError, LogId, LogState};

pub struct DiskPool {
    copies: [Option<JournalCopy>; DISKS_MAX],
    /// The number of the next record.
    next: u64,
    /// The last record, kept for logs that have not been able to accept it yet.
    pending_record: Vec<u8>,
    /// Bitmask of members whose log was lost since the last `take_lost`.
    lost: u8,
    /// Whether an operator allowed starting without the missing disks or the unreadable journals.
    allow_degraded: bool,
    decision: MountDecision,
    /// Schedules the next mount of a pool that a disk error has stopped.
    remount: DiskBackoff,
}

impl Default for DiskPool {
    fn default() -> Self {
        Self {
            copies: Default::default(),
            next: 1,
            pending_record: Vec::with_capacity(VOLUME_RECORD_BYTES),
            lost: 0,
            allow_degraded: false,
            decision: MountDecision::NoPool,
            remount: DiskBackoff::default(),
        }
    }
}

impl DiskPool {
    /// Opens the logs of new disks, closes those of removed ones, and advances all logs.
    pub fn step(
        &mut self,
        now: Instant,
        layouts: &DiskLayouts,
        buffers: &mut DmaBufferPool,
        memory: &mut dyn IoMemory,
        io: &mut dyn SubmitIo,
    ) {
        for disk in 0..DISKS_MAX {
            let layout = layouts.state(disk).layout().copied();
            if self.copies[disk].as_ref().map(|copy| copy.layout) != layout {
                self.drop_copy(disk, JournalCopyState::Closing);
            }
            self.close_or_retry(disk, now, buffers);
            let retry = match &mut self.copies[disk] {
                None => Some(DiskBackoff::default()),
                Some(copy) => copy.should_retry_open(now).then_some(copy.retry),
            };
            if let (Some(mut retry), Some(layout)) = (retry, layout) {
                retry.record_attempt(now);
                let memory = &mut buffers.with_fallback(memory);
                self.copies[disk] = Some(JournalCopy::open(layout, retry, memory));
            }
            self.step_log(disk, now, io);
        }
        self.retry_pending();
    }

    fn step_log(&mut self, disk: usize, now: Instant, io: &mut dyn SubmitIo) {
        let Some(copy) = &mut self.copies[disk] else {
            return;
        };
        let Some(log) = &mut copy.log else { return };
        match &mut copy.state {
            JournalCopyState::Open(replay) => {
                let is_lost = log.damage().is_some();
                log.step(now, io, &mut |_, record| {
                    if is_lost {
                        replay.record_loss(record)
                    } else {
                        replay.replay(record)
                    }
                });
            }
            JournalCopyState::Joined(_) => log.step(now, io, &mut |_, _| {}),
            JournalCopyState::Closing | JournalCopyState::Failed => return,
        }
        if let LogState::Failed(_) = log.view().state {
            self.drop_copy(disk, JournalCopyState::Failed);
        }
    }

    /// Submits the records that were just appended, so that they do not wait for the next tick.
    pub fn submit_appended(&mut self, now: Instant, io: &mut dyn SubmitIo) {
        (0..DISKS_MAX).for_each(|disk| self.step_log(disk, now, io));
    }

    /// Stops using a disk's log. `state` is `Failed`, or `Closing` if the disk is gone.
    fn drop_copy(&mut self, disk: usize, state: JournalCopyState) {
        let Some(copy) = &mut self.copies[disk] else {
            return;
        };
        if let Some(joined) = copy.joined() {
            self.lost |= 1 << joined.member;
        }
        copy.state = state;
        if copy.log.is_none() {
            self.copies[disk] = None;
        }
    }

    /// Closes a disk's log if it has joined the pool, so that the log is replayed from the start.
    fn leave(&mut self, disk: usize) {
        let copy = self.copies[disk].as_ref();
        if copy.is_some_and(|copy| copy.joined().is_some()) {
            self.drop_copy(disk, JournalCopyState::Closing);
        }
    }

    /// Retries a log that has failed. For a log that is closing, releases the buffers once no I/O is in flight.
    fn close_or_retry(&mut self, disk: usize, now: Instant, buffers: &mut DmaBufferPool) {
        let Some(copy) = &mut self.copies[disk] else {
            return;
        };
        copy.maybe_reopen(now);
        if matches!(copy.state, JournalCopyState::Closing)
            && let Some(log) = copy.log.take_if(|log| log.is_idle())
        {
            self.copies[disk] = None;
            log.close(&mut |buffer| buffers.put(buffer));
        }
    }

    pub fn on_done(&mut self, now: Instant, done: IoCompletion) {
        let disk = LogId::from_tag(done.request.tag.number).disk();
        let copy = disk.and_then(|disk| self.copies.get_mut(disk)?.as_mut());
        if let Some(log) = copy.and_then(|copy| copy.log.as_mut()) {
            log.on_done(now, done);
        }
    }

    /// Mounts the pool, or re-adds members that have returned. If there is no pool, creates one with `new_id` on
    /// `system_disk`.
    pub fn update_mount(
        &mut self,
        now: Instant,
        volumes: &mut Volumes,
        layouts: &DiskLayouts,
        system_disk: Option<usize>,
        new_id: u64,
        memory: &mut dyn IoMemory,
    ) {
        let is_joined = self.all_joined().next().is_some();
        if !volumes.is_mounted() {
            if self.copies.iter().all(Option::is_none) {
                self.decision = MountDecision::NoPool;
                return;
            }
            if !is_joined && !self.is_reading(layouts) {
                self.mount(now, volumes, system_disk, new_id, memory);
            }
        } else if volumes.view().failure == Some(PoolFailure::Journal) {
            // The last up-to-date disk is gone, and the remaining disks are stale. Unmount the pool, replay all logs,
            // and wait for that disk to return.
            self.start_over(volumes);
        } else if is_joined {
            self.rejoin_members(volumes);
        } else if !self.has_replay_error() {
            // Fail the waiting requests, then start over.
            volumes.force_unmount();
        }
    }

    /// Unmounts the pool, and replays all logs for the next mount.
    fn start_over(&mut self, volumes: &mut Volumes) {
        (0..DISKS_MAX).for_each(|disk| self.leave(disk));
        volumes.force_unmount();
    }

    /// Starts over, after a delay, if a disk error has stopped the pool. Returns whether it did.
    pub(super) fn maybe_remount(&mut self, now: Instant, volumes: &mut Volumes) -> bool {
        let is_stopped = !volumes.is_ready()
            && self.all_joined().next().is_some()
            && matches!(
                volumes.view().failure,
                Some(PoolFailure::Disk(_) | PoolFailure::NoMember | PoolFailure::SpaceMap)
            );
        if !is_stopped {
            if self.remount.next_deadline().is_some() {
                // The journal has failed too, and the mount follows its reopening.
                self.remount.record_attempt(now);
            }
            return false;
        }
        if !self.remount.is_due(now) {
            return false;
        }
        self.remount.record_attempt(now);
        self.start_over(volumes);
        true
    }

    /// Whether a partition table or a journal is still being read.
    pub(super) fn is_reading(&self, layouts: &DiskLayouts) -> bool {
        let is_probing = (0..DISKS_MAX).any(|disk| layouts.state(disk) == DiskState::Probing);
        is_probing || self.copies.iter().flatten().any(JournalCopy::is_recovering)
    }

    /// Whether a journal failed to replay. Such a failure must be reported, not hidden by creating a new pool.
    fn has_replay_error(&self) -> bool {
        let mut known = self
            .copies
            .iter()
            .flatten()
            .filter_map(JournalCopy::recovered);
        known.any(|(_, replay)| replay.error.is_some())
    }

    /// Whether an unmounted pool is about to be mounted.
    pub fn is_preparing(&self) -> bool {
        let mut copies = self.copies.iter().flatten();
        let waits = matches!(
            self.decision,
            MountDecision::MissingDisks { .. }
                | MountDecision::AllStale
                | MountDecision::SplitBrain
        );
        copies.any(|copy| copy.is_recovering() || !waits && copy.recovered().is_some())
    }

    fn entries(&self) -> JournalSummaries {
        let entry = |copy: &Option<JournalCopy>| {
            let (log, replay) = copy.as_ref()?.recovered()?;
            let is_good = replay.error.is_none() && replay.table.is_some();
            Some(JournalSummary {
                journal: log.identity(),
                sequence: replay.sequence,
                lost_records: log.lost_records(),
                pool: replay.pool.clone().filter(|_| is_good)?,
            })
        };
        core::array::from_fn(|disk| entry(&self.copies[disk]))
    }

    fn mount(
        &mut self,
        now: Instant,
        volumes: &mut Volumes,
        system_disk: Option<usize>,
        new_id: u64,
        memory: &mut dyn IoMemory,
    ) {
        self.decision = decide_mount(&self.entries(), self.allow_degraded);
        let (source, members, stale) = match self.decision {
            MountDecision::Mount {
                source,
                members,
                stale,
            } => (source, members, stale),
            MountDecision::NoPool => match system_disk {
                Some(system_disk) => (system_disk, [Some(system_disk), None, None], 0),
                None => return,
            },
            MountDecision::MissingDisks { .. }
            | MountDecision::AllStale
            | MountDecision::SplitBrain => return,
        };

        let Some(JournalCopy {
            log: Some(log),
            state: JournalCopyState::Open(replay),
            ..
        }) = &mut self.copies[source]
        else {
            return;
        };
        if let Some(error) = replay.error {
            volumes.fail_replay(error);
            return;
        }
        let Some(mut table) = replay.table.take_if(|_| log.is_open()) else {
            return;
        };

        table.mark_stale(stale);
        self.next = log.next_lsn().0;
        self.lost = 0;
        self.allow_degraded = false;

        let mut locations = MemberLocations::default();
        for (member, disk) in members.iter().enumerate() {
            if let Some(disk) = disk
                && let Some(copy) = &mut self.copies[*disk]
            {
                locations[member] = copy.location();
                // The source disk keeps its log. The logs of the other disks restart with a full copy of the volume
                // table.
                copy.join(member, (*disk == source).then_some(0));
            }
        }

        volumes.swap_table(&mut table);
        // Errors are reported through `Volumes::view`.
        let _ = volumes.mount(now, &locations, new_id, memory);
    }

    /// Re-adds missing members that have returned.
    fn rejoin_members(&mut self, volumes: &mut Volumes) {
        if self.lost != 0 || !volumes.is_ready() {
            return;
        }
        for copy in self.copies.iter_mut().flatten() {
            let is_member = |pool: &rayos_volumes::PoolRow, journal| pool.disks.contains(&journal);
            let Some(location) = copy.recovered().and_then(|(log, replay)| {
                let own = replay.pool.as_ref()?;
                let pool = volumes.pool_row()?;
                let is_ours = own.id == pool.id && is_member(pool, log.identity());
                // The disks have diverged (split brain) if each member is marked as stale by either the returning disk
                // or the mounted pool.
                let is_split_brain =
                    own.disks == pool.disks && own.stale | pool.stale == member_mask(pool.members);
                copy.location().filter(|_| is_ours && !is_split_brain)
            }) else {
                continue;
            };
            if let Ok(member) = volumes.add_member(location) {
                copy.join(member, None);
            }
        }
    }

    /// Lets the pool mount without its missing disks, or the logs open without a readable journal.
    pub fn allow_degraded(&mut self, volumes: &Volumes) -> Result<(), &'static str> {
        let is_waiting = matches!(self.decision, MountDecision::MissingDisks { .. })
            || self.unreadable_disk(volumes).is_some();
        if volumes.is_mounted() || !is_waiting {
            return Err("the pool is not waiting for a disk; see storage status");
        }
        self.allow_degraded = true;
        Ok(())
    }

    pub fn has_read_log(&self, disk: usize) -> bool {
        let copy = self.copies.get(disk).and_then(Option::as_ref);
        copy.is_some_and(|it| it.joined().is_some() || it.recovered().is_some())
    }

    /// Adds a disk as a member.
    pub fn add_disk(&mut self, disk: usize, volumes: &mut Volumes) -> Result<(), &'static str> {
        let copy = self.copies.get_mut(disk).and_then(Option::as_mut);
        let copy = copy.ok_or("the disk is not formatted; see storage format")?;
        if copy.joined().is_some() {
            return Err("the disk already belongs to the pool");
        }
        let (log, replay) = copy
            .recovered()
            .ok_or("the disk's log is not ready; see storage logs")?;
        if replay.pool.is_some() || replay.error.is_some() {
            return Err("the disk has its own pool; format it again with storage format");
        }
        let pool = volumes.pool_row();
        let journal = log.identity();
        if pool.is_some_and(|pool| pool.disks.contains(&journal)) {
            return Err(
                "the disk is a copy of one in the pool; format it again with storage format",
            );
        }
        let location = copy.location().ok_or("no such disk; see disk list")?;
        let member = volumes
            .add_member(location)
            .map_err(|error| error.join_error_message())?;
        copy.join(member, None);
        Ok(())
    }

    fn all_joined(&self) -> impl Iterator<Item = (&Log, &JournalMembership)> {
        let copies = self.copies.iter().flatten();
        copies.filter_map(|copy| copy.log.as_deref().zip(copy.joined()))
    }

    /// Returns the index of the first disk whose log is damaged.
    pub fn damaged_disk(&self) -> Option<usize> {
        let mut logs = self.logs().filter(|log| log.damage().is_some());
        logs.next().map(|log| log.view().region.disk)
    }

    /// Returns the volumes and snapshots known to have lost changes because the log on `disk` is damaged.
    pub fn volumes_affected_by_loss(&self, disk: usize) -> &[VolumeName] {
        match self.copies[disk].as_ref().map(|copy| &copy.state) {
            Some(JournalCopyState::Open(replay)) => &replay.lost,
            _ => &[],
        }
    }

    pub fn write_events_to_log(&mut self, emit: &mut LogFn<'_>) {
        let logs = self.copies.iter_mut().flatten().flat_map(|it| &mut it.log);
        logs.for_each(|log| log_events(log, LogArea::VOLUMES.name, emit));
    }

    /// Discards the lost records of all damaged logs.
    pub fn accept_loss(&mut self) -> Result<(), &'static str> {
        let logs = self.copies.iter_mut().flatten().flat_map(|it| &mut it.log);
        let damaged = logs.filter(|log| log.damage().is_some());
        let results = damaged.map(|log| log.accept_loss().map_err(accept_loss_message));
        results
            .reduce(Result::and)
            .unwrap_or(Err(accept_loss_message(LogError::NotDamaged)))
    }

    /// The last mount decision, which explains why the pool is not mounted.
    pub const fn mount_decision(&self) -> MountDecision {
        self.decision
    }

    /// All logs, including failed ones.
    pub fn logs(&self) -> impl Iterator<Item = &Log> {
        let copies = self.copies.iter().flatten();
        let present = copies.filter(|copy| !matches!(copy.state, JournalCopyState::Closing));
        present.filter_map(|copy| copy.log.as_deref())
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        let copies = self.copies.iter().flatten();
        let deadlines = copies.filter_map(JournalCopy::next_deadline);
        deadlines.chain(self.remount.next_deadline()).min()
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        self.logs().for_each(|log| log.visit_usages(visit));
    }
}

const fn member_mask(members: u8) -> u8 {
    (1 << members) - 1
}

/// The state replayed from one disk's journal.
#[derive(Clone, Debug)]
pub(crate) struct JournalSummary {
    /// The id assigned to the journal at creation.
    pub journal: u64,
    /// The number of the last record, be it a commit, intents or part of a checkpoint.
    pub sequence: u64,
    pub lost_records: u64,
    pub pool: PoolRow,
}

impl JournalSummary {
    /// Orders disks by how far their journals once reached. An intact journal wins only if it has all lost records.
    const fn rank(&self) -> (u64, u64) {
        let reached = self.sequence.saturating_add(self.lost_records);
        (reached, self.sequence)
    }
}

pub(crate) type JournalSummaries = [Option<JournalSummary>; DISKS_MAX];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MountDecision {
    /// No journal describes a pool.
    NoPool,
    Mount {
        /// The disk whose table is authoritative.
        source: usize,
        /// The disk of each member that is present.
        members: [Option<usize>; VOLUME_REPLICAS_MAX],
        /// Bitmask of stale members.
        stale: u8,
    },
    /// Missing disks may hold newer data.
    MissingDisks { missing: u32, members: u8 },
    /// Every present disk lacks data that another one has.
    AllStale,
    /// The disks were used independently and have diverged.
    SplitBrain,
}

/// Decides whether and how to mount the pool. With `allow_degraded`, disks may be missing.
pub(crate) fn decide_mount(entries: &JournalSummaries, allow_degraded: bool) -> MountDecision {
    let Some(first) = entries.iter().flatten().next() else {
        return MountDecision::NoPool;
    };

    let id = first.pool.id;
    let is_of_pool = |disk: usize| {
        let entry = entries[disk].as_ref().filter(|it| it.pool.id == id)?;
        let is_copy = |other: &JournalSummary| other.journal == entry.journal;
        // Ignore a cloned disk, which has the same journal id as an earlier one.
        (!entries[..disk].iter().flatten().any(is_copy)).then_some(entry)
    };
    let ours = || (0..DISKS_MAX).filter_map(|disk| Some((disk, is_of_pool(disk)?)));

    let marks_stale = |by: &JournalSummary, other: &JournalSummary| {
        let member = by.pool.disks.iter().position(|it| *it == other.journal);
        // A disk counts as stale if the journal `by` does not list it as a member.
        member.is_none_or(|member| by.pool.stale >> member & 1 != 0)
    };
    let is_current = |entry: &JournalSummary| !ours().any(|(_, by)| marks_stale(by, entry));
    let current = || ours().filter(|(_, entry)| is_current(entry));
    let Some((source, newest)) = current().max_by_key(|(_, entry)| entry.rank()) else {
        // Count the disks that consider themselves up to date. Two such disks have diverged. A single one cannot be
        // trusted either, because the disk that marked it as stale may have newer data.
        return match ours().filter(|(_, it)| !marks_stale(it, it)).count() {
            0 | 1 => MountDecision::AllStale,
            _ => MountDecision::SplitBrain,
        };
    };

    let mut stale = current().fold(0, |bits, (_, entry)| bits | entry.pool.stale);
    let find_member = |member: usize| {
        let journal = newest.pool.disks[member];
        let mut ours = ours();
        ours.find(|(_, entry)| journal != 0 && entry.journal == journal)
    };
    let members: [_; VOLUME_REPLICAS_MAX] =
        core::array::from_fn(|member| find_member(member).map(|(disk, _)| disk));
    let is_missing = |member: &usize| members[*member].is_none() && stale >> *member & 1 == 0;
    let missing = (0..usize::from(newest.pool.members))
        .filter(is_missing)
        .count();

    // Lost records may have marked a member as stale, so the disks may differ. The mount's checkpoint records these
    // marks before it clears the count.
    if ours().any(|(_, entry)| entry.lost_records > 0) {
        for member in
            (0..newest.pool.members).filter(|it| members[usize::from(*it)] != Some(source))
        {
            stale |= 1 << member;
        }
    }

    if missing > 0 && !allow_degraded {
        MountDecision::MissingDisks {
            missing: missing as u32,
            members: newest.pool.members,
        }
    } else {
        MountDecision::Mount {
            source,
            members,
            stale,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: u64 = 10;
    const B: u64 = 11;
    const C: u64 = 12;

    fn entry(journal: u64, sequence: u64, members: u8, stale: u8) -> JournalSummary {
        JournalSummary {
            journal,
            sequence,
            lost_records: 0,
            pool: PoolRow {
                origin: Default::default(),
                id: 1,
                blocks: 1000,
                members,
                stale,
                last_id: 0,
                disks: [A, B, if members > 2 { C } else { 0 }],
            },
        }
    }

    fn chosen(list: &[JournalSummary], allow_degraded: bool) -> MountDecision {
        let mut entries = JournalSummaries::default();
        for (slot, entry) in entries.iter_mut().zip(list) {
            *slot = Some(entry.clone());
        }
        decide_mount(&entries, allow_degraded)
    }

    fn mount(source: usize, members: &[Option<usize>], stale: u8) -> MountDecision {
        let mut all = [None; VOLUME_REPLICAS_MAX];
        all[..members.len()].copy_from_slice(members);
        MountDecision::Mount {
            source,
            members: all,
            stale,
        }
    }

    #[test]
    fn the_current_disk_with_the_highest_sequence_wins() {
        let all = [entry(A, 9, 2, 0), entry(B, 10, 2, 0)];
        assert_eq!(chosen(&all, false), mount(1, &[Some(0), Some(1)], 0));
    }

    #[test]
    fn after_a_loss_the_mirror_wins_only_if_it_has_all_lost_records() {
        let mut damaged = entry(A, 9, 2, 0);
        damaged.lost_records = 3;
        for (sequence, source, stale) in [(9, 0, 0b10), (11, 0, 0b10), (12, 1, 0b01)] {
            let all = [damaged.clone(), entry(B, sequence, 2, 0)];
            assert_eq!(
                chosen(&all, false),
                mount(source, &[Some(0), Some(1)], stale)
            );
        }
    }

    #[test]
    fn a_stale_disk_never_wins_whatever_its_sequence() {
        let all = [entry(A, 12, 2, 0), entry(B, 10, 2, 0b01)];
        assert_eq!(chosen(&all, false), mount(1, &[Some(0), Some(1)], 0b01));
        // The same holds if the disk's own log marks it as stale.
        let all = [entry(A, 12, 2, 0b01), entry(B, 12, 2, 0b01)];
        assert_eq!(chosen(&all, false), mount(1, &[Some(0), Some(1)], 0b01));
    }

    #[test]
    fn one_current_disk_suffices_to_mark_another_as_stale() {
        let all = [
            entry(A, 12, 3, 0),
            entry(B, 12, 3, 0b100),
            entry(C, 12, 3, 0),
        ];
        let MountDecision::Mount { members, stale, .. } = chosen(&all, false) else {
            panic!("it is not mounted");
        };
        assert_eq!((members, stale), ([Some(0), Some(1), Some(2)], 0b100));
    }

    #[test]
    fn a_lone_disk_waits_only_for_disks_that_may_be_newer() {
        let waits = MountDecision::MissingDisks {
            missing: 1,
            members: 2,
        };
        assert_eq!(chosen(&[entry(B, 9, 2, 0)], false), waits);
        assert_eq!(
            chosen(&[entry(B, 9, 2, 0)], true),
            mount(0, &[None, Some(0)], 0)
        );
        let is_newest = entry(B, 9, 2, 0b01);
        assert_eq!(
            chosen(&[is_newest], false),
            mount(0, &[None, Some(0)], 0b01)
        );
        // A disk that marks itself as stale is never used, even with `allow_degraded`.
        for allow_degraded in [false, true] {
            let alone = [entry(B, 9, 2, 0b10)];
            assert_eq!(chosen(&alone, allow_degraded), MountDecision::AllStale);
        }
    }

    #[test]
    fn diverged_disks_are_not_merged() {
        let all = [entry(A, 12, 2, 0b10), entry(B, 15, 2, 0b01)];
        assert_eq!(chosen(&all, true), MountDecision::SplitBrain);
    }

    #[test]
    fn a_disk_of_another_pool_a_copy_and_a_former_member_are_left_out() {
        let mut other = entry(B, 99, 2, 0);
        other.pool.id = 2;
        let all = [entry(A, 9, 2, 0b10), other];
        assert_eq!(chosen(&all, false), mount(0, &[Some(0), None], 0b10));
        let all = [entry(A, 9, 2, 0b10), entry(A, 99, 2, 0)];
        assert_eq!(chosen(&all, false), mount(0, &[Some(0), None], 0b10));
        // Another disk has replaced B.
        let mut newest = entry(A, 9, 2, 0);
        newest.pool.disks[1] = C;
        let mut third = newest.clone();
        third.journal = C;
        let all = [newest, entry(B, 7, 2, 0), third];
        assert_eq!(chosen(&all, false), mount(0, &[Some(0), Some(2)], 0));
        assert_eq!(chosen(&[], true), MountDecision::NoPool);
    }
}
