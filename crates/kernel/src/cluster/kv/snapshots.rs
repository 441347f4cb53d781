//! Writes and loads a replica's snapshots, a bounded amount in each tick.

use super::backup::Backup;
use super::replica::{ApplyError, Replica};
use alloc::boxed::Box;
use alloc::rc::Rc;
use core::task::Poll;
use rayos_base::time::{Duration, Instant};
use rayos_raft::{
    DedupTable, RAFT_CHUNK_BYTES, RAFT_CHUNKS_IN_FLIGHT_MAX, RAFT_FILE_WRITES_MAX, SnapshotBuilder,
    SnapshotError, StateReader,
};
use rayos_redis::state::{RestoreError, SnapshotLoader};

/// After entries have abandoned this many snapshots in a row, they wait for the next one. Otherwise a client could hold
/// up backups and repairs until the log is full.
const ABANDONED_MAX: u32 = 2;
/// Above this usage of the write-ahead log, new entries wait, so that the snapshot's record will fit.
const LOG_FULL_PERCENT: u64 = 87;
/// How far the log may be ahead of a snapshot file, both in percent, before the file is written faster, and before new
/// entries wait. Clients are thus slowed down all along, instead of timing out once the log is full.
const HURRY_PERCENT: u64 = 5;
const THROTTLE_PERCENT: u64 = 25;
const FREED_AT_ONCE_BYTES_MAX: u64 = 32 << 20;
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// While clients are active, a chunk of a file is written at this interval.
const CHUNK_INTERVAL: Duration = Duration::from_millis(10);

pub(super) struct SnapshotWrite {
    builder: SnapshotBuilder,
    /// The size of the data when the snapshot began. The snapshot is a little smaller.
    data_bytes: u64,
    pacer: Pacer,
}

/// Spaces chunks out, so that a request, which takes several ticks, waits for at most one.
#[derive(Default)]
struct Pacer {
    requests: u64,
    served_at: Instant,
    due: Instant,
}

impl Pacer {
    /// Returns whether this tick may write a chunk. `requests` changes whenever a client has been served.
    fn admits(&mut self, now: Instant, requests: u64) -> bool {
        if self.requests != requests {
            self.requests = requests;
            self.served_at = now;
        }
        let is_due = now >= self.due;
        if is_due {
            let is_idle = now.since(self.served_at) >= CHUNK_INTERVAL;
            self.due = if is_idle { now } else { now + CHUNK_INTERVAL };
        }
        is_due
    }
}

pub(super) struct SnapshotLoad {
    reader: StateReader,
    loader: SnapshotLoader,
    read_bytes: u64,
    is_complete: bool,
    retry_at: Instant,
}

impl Replica {
    /// Continues loading or writing a snapshot. Starts one when it is due or the write-ahead log `needs_space`.
    pub fn advance_snapshot(&mut self, now: Instant, needs_space: bool, log_used_percent: u64) {
        if self.raft.is_loading_file() {
            self.load(now, RAFT_CHUNKS_IN_FLIGHT_MAX);
        }

        if now < self.raft.snapshot_retry_at() {
            // The backup may hold the space that the snapshot lacks, and compaction cannot wait.
            self.backup = None;
        }
        let is_due = self.backup_needs_snapshot()
            || self.raft.is_snapshot_due()
            || needs_space
            || self.is_replay_long();
        if self.writing.is_none() && is_due {
            self.begin_snapshot(now);
        }

        let lead = self.log_lead_percent();
        let is_urgent = lead > HURRY_PERCENT || self.holds_too_much();
        let is_paced = self.file_write().is_some() && self.backup.is_none() && lead == 0;
        let requests = self.raft.applied_index() + self.served_reads;
        let chunks = match &mut self.writing {
            Some(it) if is_paced && !is_urgent => {
                let is_admitted = it.pacer.admits(now, requests);
                usize::from(is_admitted)
            }
            Some(it) => {
                it.pacer.due = now;
                if is_urgent { RAFT_FILE_WRITES_MAX } else { 1 }
            }
            None => 0,
        };
        for _ in 0..chunks {
            self.write_chunk(now);
        }

        let is_log_full = log_used_percent >= LOG_FULL_PERCENT && self.awaits_file(now);
        self.raft
            .set_throttled(is_log_full || lead > THROTTLE_PERCENT);
    }

    /// Whether replaying the log would take much longer than a snapshot. A script does much work in few bytes.
    fn is_replay_long(&self) -> bool {
        const SLICES_MIN: u64 = 1024;
        const DATA_BYTES_PER_SLICE: u64 = 16 << 10;
        let slices = (self.replay_work / rayos_redis::STORE_WORK_SLICE) as u64;
        slices > SLICES_MIN && slices > self.state.data_bytes() / DATA_BYTES_PER_SLICE
    }

    /// Whether the log cannot be shortened until a snapshot file has been loaded or written.
    pub fn awaits_file(&self, now: Instant) -> bool {
        self.file_write().is_some()
            || self.raft.is_loading_file()
            || now < self.raft.snapshot_retry_at()
    }

    fn file_write(&self) -> Option<&SnapshotWrite> {
        let writing = self.writing.as_ref();
        writing.filter(|it| !it.builder.snapshot().is_inline())
    }

    /// How much more of the log's room has been used than of the snapshot file has been written.
    fn log_lead_percent(&self) -> u64 {
        self.file_write().map_or(0, |it| {
            let written = 100 * it.builder.snapshot().bytes / it.data_bytes.max(1);
            let used = self.raft.log_used_percent(&it.builder);
            used.saturating_sub(written * (100 - THROTTLE_PERCENT) / 100)
        })
    }

    /// Whether entries have to wait, because the snapshot holds old values and the data has grown in their place, or
    /// because they have abandoned too many snapshots.
    pub(super) fn holds_too_much(&self) -> bool {
        let must_finish = self.abandoned_snapshots >= ABANDONED_MAX;
        self.file_write().is_some() && (must_finish || self.state.snapshot_holds_too_much())
    }

    fn begin_snapshot(&mut self, now: Instant) {
        let latest = self.raft.status().snapshot.map_or(0, |it| it.at.index);
        // A snapshot must not cover an entry that failed or is paused. It may cover a skipped entry only once the
        // instruction to skip has been applied too.
        let is_incomplete = !self.is_serving() || self.state.is_paused() || !self.skips.is_empty();
        if is_incomplete || self.raft.applied_index() <= latest || self.raft.is_saving_snapshot() {
            return;
        }
        let prefix = self.dedup.snapshot_prefix();
        let data_bytes = self.state.data_bytes() + prefix.len() as u64;
        let Some(mut builder) = self.raft.begin_snapshot(now, data_bytes) else {
            return;
        };
        if builder.write(&prefix).is_err() {
            return self.raft.abandon_snapshot(now, builder);
        }
        self.state.begin_snapshot();
        self.replay_work = 0;
        self.writing = Some(SnapshotWrite {
            builder,
            data_bytes,
            pacer: Pacer::default(),
        });
    }

    fn write_chunk(&mut self, now: Instant) {
        if self.writing.is_some() && !self.state.has_running_snapshot() {
            self.writing = None;
            self.abandoned_snapshots += 1;
        }
        let Some(mut writing) = self.writing.take_if(|it| it.builder.is_ready()) else {
            return;
        };
        match self.state.next_snapshot_chunk(RAFT_CHUNK_BYTES) {
            None => {
                self.abandoned_snapshots = 0;
                self.raft.save_snapshot(writing.builder);
            }
            Some(chunk) if writing.builder.write(&chunk).is_ok() => self.writing = Some(writing),
            Some(_) => {
                self.state.abort_snapshot();
                self.raft.abandon_snapshot(now, writing.builder);
            }
        }
    }

    /// Loads the next snapshot if it is in memory already. Returns whether Raft's next input can be applied.
    pub(super) fn load_inline_snapshot(&mut self) -> bool {
        let Some(snapshot) = self.raft.unapplied_snapshot().cloned() else {
            return true;
        };
        if snapshot.is_inline() {
            self.load(Instant::ZERO, usize::MAX);
        }
        let loading = self.loading.as_ref();
        loading
            .is_some_and(|it| it.is_complete && Rc::ptr_eq(it.reader.chunks.snapshot(), &snapshot))
    }

    /// Loads up to `chunks_max` chunks of the unapplied snapshot.
    fn load(&mut self, now: Instant, chunks_max: usize) {
        let Some(snapshot) = self.raft.unapplied_snapshot().cloned() else {
            return;
        };
        if self.error.is_some() || self.state.is_paused() {
            return;
        }

        let is_stale =
            |it: &mut Box<SnapshotLoad>| !Rc::ptr_eq(it.reader.chunks.snapshot(), &snapshot);
        if let Some(stale) = self.loading.take_if(is_stale) {
            self.state.free_later(stale.loader.into_state());
        }
        if self.loading.is_none() && !snapshot.is_inline() {
            // Memory may not hold both the old and the new data.
            self.writing = None;
            let old = core::mem::take(&mut self.state);
            self.state.free_later(old);
        }

        let index = snapshot.at.index;
        let loading = self.loading.get_or_insert_with(|| {
            Box::new(SnapshotLoad {
                reader: StateReader::new(snapshot.clone()),
                loader: SnapshotLoader::default(),
                read_bytes: 0,
                is_complete: false,
                retry_at: Instant::ZERO,
            })
        });

        if !snapshot.is_inline() && self.state.cleared_bytes() > 0 {
            return self.state.free_cleared();
        }
        if now >= loading.retry_at {
            let step =
                |replica: &mut Self| replica.loading.as_mut().map(|it| it.step(now, chunks_max));
            self.error = match self.guarded((index, true), &[], step) {
                Some(result) => result.and_then(Result::err).map(ApplyError::from),
                None => Some(ApplyError::SnapshotCrashed(index)),
            };
        }
    }

    /// Replaces the state by the one that has been loaded.
    pub(super) fn finish_loading(&mut self) -> Result<(), ApplyError> {
        let loading = self.loading.take().ok_or(RestoreError::Incomplete)?;
        let dedup = loading.reader.dedup_table();
        self.dedup = DedupTable::parse(dedup.ok_or(RestoreError::Incomplete)?)?;
        let old = core::mem::replace(&mut self.state, loading.loader.finish()?);
        if old.data_bytes() + old.cleared_bytes() > FREED_AT_ONCE_BYTES_MAX {
            self.state.free_later(old);
        }
        self.writing = None;
        Ok(())
    }

    pub const fn is_writing_snapshot(&self) -> bool {
        self.writing.is_some()
    }

    /// How much of the running snapshot has been written.
    pub fn written_snapshot_bytes(&self) -> Option<u64> {
        Some(self.writing.as_ref()?.builder.snapshot().bytes)
    }

    /// How much of the unapplied snapshot has been read.
    pub fn loaded_snapshot_bytes(&self) -> Option<u64> {
        Some(self.loading.as_ref()?.read_bytes)
    }

    pub(super) fn loading_data_bytes(&self) -> u64 {
        self.loading.as_ref().map_or(0, |it| it.loader.data_bytes())
    }

    /// When a snapshot can go on. Completed disk requests cause a tick anyway.
    pub(super) fn snapshot_deadline(&self, now: Instant) -> Option<Instant> {
        if self.error.is_none() && self.raft.is_loading_file() {
            return match &self.loading {
                Some(it) if !it.reader.chunks.is_ready() => None,
                Some(it) => Some(it.retry_at.max(now)),
                None => Some(now),
            };
        }
        let is_wanted = self.backup.as_ref().is_some_and(Backup::awaits_snapshot);
        match &self.writing {
            Some(it) => it.builder.is_ready().then(|| it.pacer.due.max(now)),
            None if is_wanted && !self.raft.is_saving_snapshot() => Some(now),
            None => Some(self.raft.snapshot_retry_at()).filter(|at| *at > now),
        }
    }
}

impl SnapshotLoad {
    fn step(&mut self, now: Instant, chunks_max: usize) -> Result<(), RestoreError> {
        for _ in 0..chunks_max {
            let push = |bytes: &[u8]| self.loader.push(bytes).map(|()| bytes.len() as u64);
            match self.reader.poll(push) {
                Poll::Ready(Ok(Some(bytes))) => {
                    self.read_bytes += bytes?;
                    continue;
                }
                Poll::Ready(Ok(None)) => self.is_complete = true,
                // The pool may come back, or the leader may send a newer snapshot.
                Poll::Ready(Err(SnapshotError)) => self.retry_at = now + RETRY_DELAY,
                Poll::Pending => {}
            }
            break;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts the chunks of 1,000 ticks in 100 ms.
    fn chunks(requests_until: fn(u64) -> u64) -> usize {
        let mut pacer = Pacer::default();
        let now = |tick| Instant::from_nanos(tick * 100_000);
        (1000..2000)
            .filter(|it| pacer.admits(now(*it), requests_until(*it)))
            .count()
    }

    #[test]
    fn a_snapshot_gives_way_to_clients_but_never_stops() {
        assert_eq!(chunks(|_| 0), 1000);
        assert_eq!(chunks(|tick| tick / 5), 10);
        assert_eq!(chunks(|tick| tick / 50), 10);
    }
}
