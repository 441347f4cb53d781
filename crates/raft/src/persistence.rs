//! Raft's WAL records: their encoding, writing and replay.

use crate::election::{HardState, Vote};
use crate::files::{FILE_CHUNKS_MAX, SnapshotFiles};
use crate::follower::IncomingSnapshot;
use crate::membership::Membership;
use crate::memory_log::{EntryPayload, RaftEntry, RaftLog};
use crate::node::{Raft, Role};
use crate::snapshot::{FileWrites, RaftSnapshot, SnapshotBuilder, SnapshotData};
use crate::{Index, LogPosition, RAFT_ENTRIES_MAX};
use alloc::rc::Rc;
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::codec::{DecodeError, WireReader, WireWriter};
use rayos_base::time::{Duration, Instant};
use rayos_wal::Lsn;

const VERSION: u8 = 1;
/// The pause after a snapshot could not be written.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Appends one record, given in parts, to the WAL. Returns `None` if the WAL cannot take it now.
pub type AppendRecordFn<'a> = dyn FnMut(&[&[u8]]) -> Option<Lsn> + 'a;

#[derive(Default)]
pub(crate) struct RaftSnapshots {
    /// The newest complete and durable snapshot.
    pub latest: Option<Rc<RaftSnapshot>>,
    /// Abandoned snapshots whose records are in the WAL. Recovery needs their files until a newer one is durable.
    superseded: Vec<Rc<RaftSnapshot>>,
    files: SnapshotFiles,
    retry_at: Instant,
    /// Whether the last snapshot was begun inline and did not fit.
    needs_file: bool,
    /// Set until the state machine has the leader's snapshot that it asked for.
    pub request: Option<SnapshotRequest>,
    /// Whether new entries have to wait for a snapshot.
    pub is_throttled: bool,
    /// When `latest` was saved and how long that took, or `None` if it was saved before this boot.
    pub finished: Option<(Instant, Duration)>,
    pub saving: Option<SnapshotSave>,
    pub receiving: Option<IncomingSnapshot>,
    /// WAL records before this LSN are no longer needed.
    pub needed_from: Option<Lsn>,
}

#[derive(Clone, Copy)]
pub(crate) struct SnapshotRequest {
    /// The state at this index was corrupt, so this node's snapshots up to it may be too.
    pub after: Index,
    pub is_written: bool,
}

impl RaftSnapshots {
    pub(crate) fn on_failure(&mut self, now: Instant) {
        self.retry_at = now + RETRY_DELAY;
    }

    pub(crate) fn begin_saving(&mut self, builder: SnapshotBuilder, replaces_log: bool) {
        let started_at = builder.started_at;
        let (snapshot, writes) = builder.finish();
        if let Some(before) = self.saving.take().filter(|it| it.is_written) {
            self.superseded.push(before.snapshot);
        }
        self.saving = Some(SnapshotSave {
            writes: (!snapshot.is_inline()).then_some(writes),
            snapshot,
            replaces_log,
            started_at,
            records: None,
            chunks_written: 0,
            is_written: false,
        });
    }
}

pub(crate) struct SnapshotSave {
    pub snapshot: Rc<RaftSnapshot>,
    /// Set until the snapshot's file is durable. No record may name the file before that.
    writes: Option<FileWrites>,
    /// Whether the snapshot goes beyond the committed log. If so, new entries are refused until the snapshot is saved,
    /// because they might not follow on from it.
    pub replaces_log: bool,
    started_at: Instant,
    /// The LSNs of the snapshot's first record and of the latest record written so far.
    records: Option<(Lsn, Lsn)>,
    pub chunks_written: u32,
    is_written: bool,
}

impl SnapshotSave {
    /// Returns the next record to write. The vote is written again, because its old record will be truncated from the
    /// WAL.
    fn next_record(&self, identity: u64, hard_state: &HardState) -> Option<RaftRecord> {
        let number = self.chunks_written;
        Some(if self.is_written || self.writes.is_some() {
            return None;
        } else if self.records.is_none() {
            let vote = hard_state.vote();
            RaftRecord::Vote { identity, vote }
        } else if let Some(bytes) = self.snapshot.inline_chunks().get(number as usize) {
            let bytes = bytes.clone();
            RaftRecord::Chunk { number, bytes }
        } else {
            RaftRecord::end_of(&self.snapshot, self.replaces_log)
        })
    }

    fn on_written(&mut self, record: &RaftRecord, lsn: Lsn) {
        self.records = Some((self.records.map_or(lsn, |(first, _)| first), lsn));
        match record {
            RaftRecord::Chunk { .. } => self.chunks_written += 1,
            RaftRecord::Snapshot(_) => self.is_written = true,
            _ => {}
        }
    }
}

impl Raft {
    /// Passes pending records to `append` until it returns `None`. A message that depends on a record is held back
    /// until `step` gets a token that covers the record.
    pub fn persist(&mut self, append: &mut AppendRecordFn<'_>) {
        let mut scratch = core::mem::take(&mut self.scratch);
        let mut write = |record: &RaftRecord| append(&record.emit_vectored(&mut scratch));
        self.persist_all(&mut write);
        self.scratch = scratch;
    }

    fn persist_all(&mut self, write: &mut dyn FnMut(&RaftRecord) -> Option<Lsn>) -> Option<()> {
        let identity = self.me.identity;
        if self.hard_state.lsn.is_none() {
            let vote = self.hard_state.vote();
            self.hard_state.lsn = Some(write(&RaftRecord::Vote { identity, vote })?);
        }

        while let Some(first) = self.log.first_unwritten() {
            let entries = self.log.batch_from(first);
            let count = entries.len();
            let lsn = write(&RaftRecord::Entries { first, entries })?;
            self.log.on_written(first, count, lsn);
        }

        if let Some(request) = self.snapshots.request.as_mut().filter(|it| !it.is_written) {
            write(&RaftRecord::Corrupt(request.after))?;
            request.is_written = true;
        }

        // Write one snapshot record at a time, so that a snapshot never holds up votes and entries.
        if let Some(saving) = &mut self.snapshots.saving
            && saving
                .records
                .is_none_or(|(_, last)| self.durable.covers(last))
            && let Some(record) = saving.next_record(identity, &self.hard_state)
        {
            saving.on_written(&record, write(&record)?);
            // Like the vote, the request has to survive the truncation that follows this snapshot.
            if let (RaftRecord::Vote { .. }, Some(request)) = (record, &mut self.snapshots.request)
            {
                request.is_written = false;
            }
        }
        Some(())
    }

    pub(crate) fn step_saving(&mut self, now: Instant) {
        if let Some(saving) = &mut self.snapshots.saving
            && let (Some(writes), Some(file)) = (&mut saving.writes, saving.snapshot.file())
        {
            match writes.sync(file) {
                Ok(false) => {}
                Ok(true) => {
                    saving.writes = None;
                    saving.chunks_written = saving.snapshot.chunks;
                }
                Err(_) => {
                    self.snapshots.saving = None;
                    self.snapshots.on_failure(now);
                }
            }
        }

        let durable = self.durable;
        let is_done = |saving: &mut SnapshotSave| {
            saving.is_written && saving.records.is_some_and(|(_, last)| durable.covers(last))
        };
        let Some(saving) = self.snapshots.saving.take_if(is_done) else {
            return;
        };
        let (first, last) = invariant!(some saving.records, "a saved snapshot has records");

        let snapshot = saving.snapshot;
        let mut needed_from = first;
        if saving.replaces_log {
            self.log.rebase(snapshot.at, &snapshot.members, last, false);
            self.commit = snapshot.at.index;
        } else if let Some(next) = self.log.lsn_of(snapshot.at.index + 1) {
            needed_from = needed_from.min(next);
        }

        self.snapshots.needed_from = Some(needed_from);
        self.snapshots.latest = Some(snapshot);
        self.snapshots.superseded.clear();
        self.snapshots.needs_file = false;
        self.snapshots.finished = Some((now, now.since(saving.started_at)));
    }

    /// The first WAL record still needed; `checkpoint` may discard earlier ones.
    pub const fn oldest_needed_lsn(&self) -> Option<Lsn> {
        self.snapshots.needed_from
    }

    pub(crate) fn replaces_log(&self) -> bool {
        let saving = self.snapshots.saving.as_ref();
        saving.is_some_and(|saving| saving.replaces_log)
    }

    pub(crate) fn snapshot_index(&self) -> Index {
        let latest = self.snapshots.latest.as_ref();
        latest.map_or(0, |snapshot| snapshot.at.index)
    }

    /// Entries up to this index are retained only for lagging followers.
    pub(crate) fn compactable_index(&self) -> Index {
        self.snapshot_index().min(self.applied)
    }

    /// Whether a local or received snapshot is being written to disk.
    pub const fn is_saving_snapshot(&self) -> bool {
        self.snapshots.saving.is_some()
    }

    pub(crate) fn inline_snapshot_bytes(&self) -> u64 {
        let latest = self.snapshots.latest.as_ref();
        latest.filter(|it| it.is_inline()).map_or(0, |it| it.bytes)
    }

    /// Whether a follower has requested a newer snapshot than the latest, and the applied state would do.
    fn owes_snapshot(&self) -> bool {
        let Role::Leader(leader) = &self.role else {
            return false;
        };
        let mut requests = leader.peers.iter().filter_map(|peer| peer.snapshot_after);
        requests.any(|after| (self.snapshot_index()..self.applied).contains(&after))
    }

    /// Whether the log is full enough that a snapshot is due, or the latest one has to be replaced.
    pub fn is_snapshot_due(&self) -> bool {
        let since = self.snapshot_index();
        let bytes = self.log.bytes_between(since, self.applied);
        let entries = self.applied.saturating_sub(since);
        self.snapshots.saving.is_none()
            && (bytes >= self.log_target_bytes() / 2
                || entries >= RAFT_ENTRIES_MAX as u64 / 2
                || self.owes_snapshot()
                || entries > 0 && self.needs_rewrite())
    }

    /// Whether the latest snapshot or the WAL records may be damaged, until a newer snapshot replaces them.
    pub fn needs_rewrite(&self) -> bool {
        let latest = self.snapshots.latest.as_ref();
        latest.map_or(0, |it| it.rewrites) != self.snapshots.files.rewrites()
            || latest.is_some_and(|it| it.is_damaged())
    }

    /// The newest readable snapshot of the applied state, whether durable or still being saved.
    pub fn latest_snapshot(&self) -> Option<&Rc<RaftSnapshot>> {
        let saving = self.snapshots.saving.as_ref();
        let saving = saving.filter(|saving| !saving.replaces_log && saving.writes.is_none());
        let newest = saving.map(|saving| &saving.snapshot);
        newest.or(self.snapshots.latest.as_ref())
    }

    /// When `begin_snapshot` works again after a failure.
    pub const fn snapshot_retry_at(&self) -> Instant {
        self.snapshots.retry_at
    }

    /// Starts a snapshot of the current state, covering everything `next_committed` has yielded. `bytes` is the
    /// expected size.
    pub fn begin_snapshot(&mut self, now: Instant, bytes: u64) -> Option<SnapshotBuilder> {
        let at = self.log.position_at(self.applied)?;
        let (_, members) = self.log.members_at(self.applied);
        self.new_builder(now, at, members, bytes)
    }

    pub(crate) fn new_builder(
        &mut self,
        now: Instant,
        at: LogPosition,
        members: Arc<Membership>,
        bytes: u64,
    ) -> Option<SnapshotBuilder> {
        if now < self.snapshots.retry_at {
            return None;
        }

        let files = &self.snapshots.files;
        let others = files.inline_bytes() - self.inline_snapshot_bytes();
        let room = (self.settings.inline_bytes_max as u64).saturating_sub(others);
        let fits = bytes <= room;
        let is_inline = fits && !self.snapshots.needs_file;
        if fits {
            self.snapshots.needs_file = false;
        }

        let data = if is_inline {
            SnapshotData::Inline(Vec::new(), files.charge(bytes))
        } else {
            SnapshotData::File(files.create(self.prng.next_u64())?)
        };
        let snapshot = RaftSnapshot {
            at,
            members,
            chunks: 0,
            bytes: 0,
            data,
            rewrites: files.rewrites(),
        };
        Some(SnapshotBuilder::new(now, snapshot, room))
    }

    /// Saves the snapshot, unless a newer one exists.
    pub fn save_snapshot(&mut self, builder: SnapshotBuilder) {
        if builder.snapshot.at.index > self.snapshot_index() && !self.replaces_log() {
            self.snapshots.begin_saving(builder, false);
        }
    }

    /// Drops a snapshot that could not be written.
    pub fn abandon_snapshot(&mut self, now: Instant, builder: SnapshotBuilder) {
        self.snapshots.needs_file = builder.snapshot.is_inline();
        self.snapshots.on_failure(now);
    }

    /// Returns how much of the room that the log had when `builder` began has been used since, in percent.
    pub fn log_used_percent(&self, builder: &SnapshotBuilder) -> u64 {
        let since = self.snapshot_index();
        let last = self.log.last().index;
        let at = builder.snapshot.at.index.clamp(since, last.max(since));
        let percent =
            |used: u64, before, max: usize| 100 * used / (max as u64).saturating_sub(before).max(1);
        let bytes = |after, through| self.log.bytes_between(after, through);
        let of_bytes = percent(
            bytes(at, last),
            bytes(since, at),
            self.settings.log_bytes_max,
        );
        of_bytes.max(percent(
            last.saturating_sub(at),
            at - since,
            RAFT_ENTRIES_MAX,
        ))
    }

    /// Makes the log count as full, unless new entries have to be committed before a snapshot can shorten it.
    pub const fn set_throttled(&mut self, is_throttled: bool) {
        self.snapshots.is_throttled = is_throttled;
    }
}

/// A WAL record. Later records override earlier ones.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RaftRecord {
    /// The disk's identity and its latest vote.
    Vote { identity: u64, vote: Vote },
    /// Entries that start at index `first`. They replace any existing entries from that index on.
    Entries {
        first: Index,
        entries: Vec<RaftEntry>,
    },
    /// A snapshot chunk; number 0 starts a new snapshot.
    Chunk { number: u32, bytes: Arc<[u8]> },
    /// The snapshot is complete.
    Snapshot(SnapshotEnd),
    /// The state machine was corrupt at this index. Only a snapshot that goes beyond it may be loaded.
    Corrupt(Index),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SnapshotEnd {
    pub at: LogPosition,
    pub chunks: u32,
    /// The ID of the snapshot's file and its size in bytes, or `None` if the chunks precede this record.
    pub file: Option<(u64, u64)>,
    /// Whether the snapshot went beyond the committed log. If so, the entries before this record are discarded.
    pub replaces_log: bool,
    pub members: Arc<Membership>,
}

impl RaftRecord {
    pub(crate) fn end_of(snapshot: &RaftSnapshot, replaces_log: bool) -> Self {
        Self::Snapshot(SnapshotEnd {
            at: snapshot.at,
            chunks: snapshot.chunks,
            file: snapshot.file().map(|file| (file.id, snapshot.bytes)),
            replaces_log,
            members: snapshot.members.clone(),
        })
    }

    /// Replaces `bytes` with the encoded record.
    pub fn emit(&self, bytes: &mut Vec<u8>) {
        *bytes = self.emit_vectored(bytes).concat();
    }

    /// Returns the encoded record in parts. The data is borrowed, and the fields around it are written to `scratch`.
    pub(crate) fn emit_vectored<'a>(&'a self, scratch: &'a mut Vec<u8>) -> Vec<&'a [u8]> {
        let mut out = WireWriter::new(scratch, VERSION);
        let mut data_at = Vec::new();
        match self {
            Self::Vote { identity, vote } => {
                out.u8(1).u64(*identity).u64(vote.term);
                out.u8(vote.candidate.is_some().into());
                if let Some(candidate) = vote.candidate {
                    out.put(candidate);
                }
            }
            Self::Entries { first, entries } => {
                out.u8(2).u64(*first);
                for entry in entries {
                    data_at.push((entry.emit_header(&mut out), out.position()));
                }
            }
            Self::Chunk { number, bytes } => {
                data_at.push((bytes, out.u8(3).u32(*number).position()));
            }
            Self::Snapshot(end) => {
                match end.file {
                    None => out.u8(4),
                    Some((id, bytes)) => out.u8(5).u64(id).u64(bytes),
                };
                out.put(end.at).u32(end.chunks);
                end.members.emit(out.u8(end.replaces_log.into()));
            }
            Self::Corrupt(index) => {
                out.u8(6).u64(*index);
            }
        }

        let mut parts = Vec::with_capacity(2 * data_at.len() + 1);
        let mut start = 0;
        for (data, position) in data_at {
            parts.extend([&scratch[start..position], data]);
            start = position;
        }
        parts.push(&scratch[start..]);
        parts
    }

    pub fn parse(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = WireReader::new(bytes, VERSION)?;
        let record = match reader.u8()? {
            1 => Self::Vote {
                identity: reader.u64()?,
                vote: Vote {
                    term: reader.term_or_index()?,
                    candidate: reader.flag()?.then(|| reader.get()).transpose()?,
                },
            },
            2 => Self::Entries {
                first: reader.term_or_index()?,
                entries: RaftEntry::parse_all(&mut reader)?,
            },
            3 => Self::Chunk {
                number: reader.u32()?,
                bytes: reader.rest().into(),
            },
            kind @ (4 | 5) => Self::Snapshot(SnapshotEnd {
                file: match kind {
                    4 => None,
                    _ => Some((reader.u64()?, reader.u64()?)),
                },
                at: reader.get()?,
                chunks: reader.u32()?,
                replaces_log: reader.flag()?,
                members: Arc::new(Membership::parse(&mut reader)?),
            }),
            6 => Self::Corrupt(reader.term_or_index()?),
            _ => return Err(DecodeError::Malformed),
        };

        reader.expect_end()?;
        Ok(record)
    }
}

#[derive(Default)]
pub struct RaftRecovery {
    vote: Option<(u64, HardState)>,
    log: RaftLog,
    files: SnapshotFiles,
    snapshot: Option<Rc<RaftSnapshot>>,
    /// Chunks of a snapshot whose end record has not been read yet.
    chunks: Vec<Arc<[u8]>>,
    /// LSN of the vote record that precedes `chunks`.
    chunks_from: Option<Lsn>,
    corrupt_at: Option<Index>,
    needed_from: Option<Lsn>,
}

impl RaftRecovery {
    pub fn new(files: SnapshotFiles) -> Self {
        Self {
            files,
            ..Self::default()
        }
    }

    /// Replays the next record, in log order.
    pub fn replay(&mut self, lsn: Lsn, record: &[u8]) -> Result<(), DecodeError> {
        self.needed_from.get_or_insert(lsn);
        match RaftRecord::parse(record)? {
            RaftRecord::Vote { identity, vote } => {
                self.vote = Some((identity, HardState::recovered(vote, lsn)));
            }
            RaftRecord::Entries { first, entries } => self.replay_entries(lsn, first, entries),
            RaftRecord::Chunk { number, bytes } => {
                if number == 0 {
                    self.chunks.clear();
                    self.chunks_from = self.vote.and_then(|(_, hard_state)| hard_state.lsn);
                }
                if number as usize == self.chunks.len() {
                    self.chunks.push(bytes);
                }
            }
            RaftRecord::Snapshot(end) => self.replay_snapshot(lsn, end),
            RaftRecord::Corrupt(index) => self.corrupt_at = Some(index),
        }
        Ok(())
    }

    fn replay_entries(&mut self, lsn: Lsn, first: Index, entries: Vec<RaftEntry>) {
        let base = self.log.base().index;
        let last = self.log.last().index;
        if first <= base || first > last + 1 {
            // Earlier entries are gone; a later snapshot must cover them.
            let term = 0;
            let index = first.saturating_sub(1);
            let no_members = Arc::default();
            self.log
                .rebase(LogPosition { term, index }, &no_members, lsn, false);
            self.snapshot = None;
        }
        self.log.truncate_from(first);
        for entry in entries {
            self.log.push(entry, Some(lsn));
        }
    }

    fn replay_snapshot(&mut self, lsn: Lsn, end: SnapshotEnd) {
        let chunks = core::mem::take(&mut self.chunks);
        let is_whole = match end.file {
            None => chunks.len() == end.chunks as usize,
            Some(_) => {
                self.chunks_from = self.vote.and_then(|(_, hard_state)| hard_state.lsn);
                end.chunks <= FILE_CHUNKS_MAX
            }
        };

        // The WAL may begin in the middle of a superseded snapshot.
        if is_whole && end.at.index >= self.log.base().index {
            self.log
                .rebase(end.at, &end.members, lsn, !end.replaces_log);
            let next = self.log.lsn_of(end.at.index + 1).unwrap_or(lsn);
            self.needed_from = self.needed_from.max(self.chunks_from.min(Some(next)));

            let (bytes, data) = match end.file {
                Some((id, bytes)) => (bytes, SnapshotData::File(self.files.open(id))),
                None => {
                    let bytes = chunks.iter().map(|chunk| chunk.len() as u64).sum();
                    (
                        bytes,
                        SnapshotData::Inline(chunks, self.files.charge(bytes)),
                    )
                }
            };
            self.snapshot = Some(Rc::new(RaftSnapshot {
                at: end.at,
                members: end.members,
                chunks: end.chunks,
                bytes,
                data,
                rewrites: 0,
            }));
        }
    }

    /// The LSN of the oldest record that is still needed.
    pub fn oldest_needed_lsn(&self) -> Lsn {
        self.needed_from.unwrap_or(Lsn(0))
    }

    /// The latest membership among the replayed records.
    pub fn membership(&self) -> &crate::Membership {
        self.log.members().1
    }

    /// The snapshot that the entries follow, if they do not begin at index 1.
    pub fn snapshot(&self) -> Result<Option<&Rc<RaftSnapshot>>, DecodeError> {
        if self.snapshot.is_none() && self.log.base().index > 0 {
            return Err(DecodeError::OutOfOrder);
        }
        Ok(self.snapshot.as_ref())
    }

    /// The data of the entries after the snapshot. The WAL does not say which of them are committed.
    pub fn data_entries(&self) -> impl Iterator<Item = (Index, &[u8])> {
        let indexes = self.log.base().index + 1..=self.log.last().index;
        indexes.filter_map(|index| match &self.log.entry(index)?.payload {
            EntryPayload::Data(data) => Some((index, &**data)),
            _ => None,
        })
    }

    /// The disk's identity, or `None` if the disk is empty.
    pub(crate) fn identity(&self) -> Option<u64> {
        Some(self.vote?.0)
    }

    pub(crate) fn finish(self) -> Result<(HardState, RaftLog, RaftSnapshots), DecodeError> {
        self.snapshot()?;
        let (_, mut hard_state) = self.vote.unwrap_or_default();
        hard_state.enter_term(self.log.last().term);
        let unrepaired = self
            .corrupt_at
            .filter(|index| self.log.base().index <= *index);
        let snapshots = RaftSnapshots {
            request: unrepaired.map(|after| SnapshotRequest {
                after,
                is_written: true,
            }),
            latest: self.snapshot,
            files: self.files,
            ..RaftSnapshots::default()
        };
        Ok((hard_state, self.log, snapshots))
    }
}
