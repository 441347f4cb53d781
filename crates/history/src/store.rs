//! The store: takes chunks, keeps the budgets, and decides when to write.
//!
//! In a tick, the caller runs `begin_tick`, and then any number of times `step` followed at once by `next_request`s.

use crate::cursor::SegmentRead;
use crate::format::{
    BLOCK_BYTES, CHUNK_BYTES_MAX, ChunkRecord, Retention, SEGMENT_BYTES, SEGMENT_TABLE,
    STREAM_TABLE, StreamClass, split_name,
};
use crate::index::{Index, Resource};
use crate::mount::IndexLoader;
use crate::request::{ChunkOperation, ChunkRequest};
use crate::time::TimeRange;
use crate::writeback::{DISCARDS_PER_ROUND_MAX, Writeback};
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::time::{Duration, Instant};

/// What all cursors together may process in a tick.
const READ_BYTES_PER_TICK: usize = 256 << 10;
const EVICTIONS_PER_CALL_MAX: usize = 16;
/// A flush starts up to this long before it is due.
const FLUSH_LEAD_MAX: Duration = Duration::from_secs(1);
/// Changes that may wait this long share a flush of their own.
const LAZY_DELAY_MIN: Duration = Duration::from_secs(60);
const DELETE_WITHIN: Duration = Duration::from_secs(1);
/// For changes that a mount would make again.
const CLEAN_UP_WITHIN: Duration = Duration::from_secs(300);
const EXPIRY_INTERVAL: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// After this time, writers no longer wait for a mount or a round of writes, nor cursors for a read.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(10);
const STALL_MESSAGE: &str = "the disk is too slow";
/// The budgets shrink to keep this fraction of the pool free. Linux containers need an eighth.
const POOL_FREE_DIVISOR: u64 = 6;
/// Some history stays, since it tells what has filled the pool.
const BUDGET_PERCENT_MIN: u64 = 10;

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AppendError {
    /// The disk is behind, or the store is not ready. Try again later.
    #[error("the stream has no room")]
    NoRoom,
    #[error("invalid stream name or chunk size")]
    Invalid,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StreamInfo {
    pub name: String,
    /// Compressed, in whole blocks.
    pub bytes: u64,
    pub first_ns: u64,
    pub last_ns: u64,
}

/// A pool that accepts requests.
#[derive(Clone, Copy)]
pub struct PoolSpace {
    pub size_bytes: u64,
    pub free_bytes: u64,
    /// Identifies the volume, if it exists. A new value makes the store mount it.
    pub volume: Option<u64>,
}

counters! {
    pub struct ChunkCounters: "history" {
        /// Bytes of logs, metrics and events written to the pool.
        written_bytes,
        /// Times that history was dropped to keep a budget.
        evictions,
        /// Segments of history that could not be read.
        read_errors,
    }
}

enum Activity {
    Idle,
    Mounting(Box<IndexLoader>),
    Writing(Writeback),
}

pub struct ChunkStore {
    pub counters: ChunkCounters,
    pub(crate) index: Index,
    pub(crate) reads: VecDeque<ChunkRequest>,
    /// Until it completes, cursors return only what is in memory.
    pub(crate) stalled_read: Option<SegmentRead>,
    /// What is left of `READ_BYTES_PER_TICK`.
    pub(crate) read_credit: usize,
    memory_bytes: u64,
    pool: Option<PoolSpace>,
    budget_percent: u64,
    /// Whether the index describes the pool's volume. Otherwise all of it is queued.
    is_mounted: bool,
    is_ready: bool,
    is_quiescing: bool,
    /// Whether there is enough to write without waiting for `flush_at`.
    has_backlog: bool,
    activity: Activity,
    failure: Option<String>,
    pub(crate) now: Instant,
    /// When the urgent streams and the tables are due.
    flush_at: Option<Instant>,
    flush_all_at: Option<Instant>,
    stalls_at: Instant,
    retry_at: Instant,
    /// Causes no tick.
    expire_at: Instant,
}

impl ChunkStore {
    /// The limits follow the machine's `memory_bytes`.
    pub fn new(memory_bytes: u64) -> Self {
        Self {
            counters: ChunkCounters::default(),
            index: Index::new(),
            reads: VecDeque::new(),
            stalled_read: None,
            read_credit: READ_BYTES_PER_TICK,
            memory_bytes,
            pool: None,
            budget_percent: 100,
            is_mounted: false,
            is_ready: false,
            is_quiescing: false,
            has_backlog: false,
            activity: Activity::Idle,
            failure: None,
            now: Instant::ZERO,
            flush_at: None,
            flush_all_at: None,
            stalls_at: Instant::ZERO,
            retry_at: Instant::ZERO,
            expire_at: Instant::ZERO,
        }
    }

    /// False after a boot, until the volume is mounted or known to be unavailable.
    pub const fn is_ready(&self) -> bool {
        self.is_ready
    }

    /// False if new chunks stay in memory, where they replace the oldest ones.
    pub const fn is_persistent(&self) -> bool {
        self.pool.is_some() && self.failure.is_none() && self.stalled_read.is_none()
    }

    /// Whether the streams of the pool are visible. If it is unlocked late, that is long after `is_ready`.
    pub const fn is_mounted(&self) -> bool {
        self.is_mounted
    }

    /// Why the pool does not take the chunks.
    pub fn failure(&self) -> Option<&str> {
        let stall = self.stalled_read.is_some().then_some(STALL_MESSAGE);
        self.failure.as_deref().or(stall)
    }

    /// The bytes that a class may keep while the pool has space.
    pub fn budget(&self, class: StreamClass) -> u64 {
        let Some(pool) = self.pool else {
            return self.queue_bytes_max();
        };
        let (divisor, bytes_max) = match class {
            StreamClass::Logs => (16, 4 << 30),
            StreamClass::Metrics => (32, 1 << 30),
            StreamClass::Events => (256, 64 << 20),
        };
        (pool.size_bytes / divisor).clamp(SEGMENT_BYTES as u64, bytes_max)
    }

    /// Less than `budget` in a nearly full pool.
    pub fn current_budget(&self, class: StreamClass) -> u64 {
        (self.budget(class) * self.budget_percent / 100).max(SEGMENT_BYTES as u64)
    }

    pub const fn used_bytes(&self, class: StreamClass) -> u64 {
        self.index.classes[class as usize].of(Resource::Bytes)
    }

    /// For each class.
    fn queue_bytes_max(&self) -> u64 {
        (self.memory_bytes / 128).clamp(1 << 20, 4 << 20)
    }

    fn limit(&self, class: StreamClass, resource: Resource) -> u64 {
        // Each class gets a quarter of a table. The last one is for rows that are being evicted.
        let streams_max = (self.memory_bytes >> 17).clamp(512, STREAM_TABLE.rows as u64 / 4);
        match resource {
            // Every container leaves a stream. Their first blocks may take a quarter of the budget.
            Resource::Streams if class == StreamClass::Logs && self.pool.is_some() => {
                (self.budget(class) / 4 / BLOCK_BYTES as u64).clamp(256, streams_max)
            }
            Resource::Streams => streams_max,
            Resource::Segments => {
                (self.memory_bytes >> 13).clamp(4096, SEGMENT_TABLE.rows as u64 / 4)
            }
            Resource::Bytes if self.pool.is_some() => self.current_budget(class),
            Resource::QueuedBytes if !self.is_persistent() => self.queue_bytes_max(),
            Resource::Bytes | Resource::QueuedBytes => u64::MAX,
        }
    }

    /// The queued bytes of a class, weighted so that one stream can fill a quarter of the queue and one group half.
    fn queue_pressure(&self, name: &str) -> u64 {
        let Some((class, prefix)) = split_name(name) else {
            return 0;
        };
        let queued = Resource::QueuedBytes;
        let stream = self
            .index
            .stream_named(name)
            .map_or(0, |it| it.footprint.of(queued));
        let group = self.index.groups.get(prefix).map_or(0, |it| it.of(queued));
        2 * stream + group + self.index.classes[class as usize].of(queued)
    }

    /// Whether a chunk of any size would be accepted.
    pub fn has_room(&self, stream: &str) -> bool {
        let must_wait =
            self.is_persistent() && self.queue_pressure(stream) >= self.queue_bytes_max();
        self.is_ready && !must_wait && !self.index.is_full()
    }

    /// Adds a chunk, which is compressed by itself and can be read at once.
    pub fn append(
        &mut self,
        stream: &str,
        first_ns: u64,
        last_ns: u64,
        bytes: &[u8],
        flush_within: Duration,
    ) -> Result<(), AppendError> {
        let (class, _) = split_name(stream).ok_or(AppendError::Invalid)?;
        if !(1..=CHUNK_BYTES_MAX).contains(&bytes.len()) {
            return Err(AppendError::Invalid);
        }
        if !self.has_room(stream) {
            return Err(AppendError::NoRoom);
        }
        let range = TimeRange::new(first_ns.min(last_ns), first_ns.max(last_ns));
        let record = ChunkRecord::encode(range, bytes);
        // A busy stream that is evicted from should keep several segments, also if it shares the budget.
        let share = self.current_budget(class) / 4;
        let slot = self.index.append(stream, range, &record, share);
        // Events are rare, so they cost a flush little.
        if flush_within < LAZY_DELAY_MIN || class == StreamClass::Events {
            self.index.urgent.insert(slot);
        }
        self.flush_within(flush_within);
        self.apply_retention(slot);
        self.evict(class);
        self.has_backlog |= self.queue_pressure(stream) >= self.queue_bytes_max() / 2;
        Ok(())
    }

    /// Limits a stream, which exists only while it has chunks. So call this after an append; it is cheap.
    ///
    /// Data goes a segment at a time, and does not age while the node is off.
    pub fn set_retention(&mut self, stream: &str, bytes: u64, age: Duration) {
        let age_ns = age.as_nanos();
        if let Some(slot) = self.index.names.get(stream).copied()
            && self.index.set_retention(slot, Retention { bytes, age_ns })
        {
            self.flush_within(CLEAN_UP_WITHIN);
            self.apply_retention(slot);
        }
    }

    /// Sorted by name.
    pub fn list(&self, prefix: &str) -> Vec<StreamInfo> {
        let describe = |slot: usize| {
            let stream = self.index.streams.get(slot);
            let ranges = stream
                .segments
                .iter()
                .map(|it| self.index.segments.get(*it).row.range);
            let range = invariant!(some ranges.reduce(TimeRange::union), "a stream has a segment");
            StreamInfo {
                name: stream.row.name.clone(),
                bytes: stream.footprint.of(Resource::Bytes),
                first_ns: range.since_ns,
                last_ns: range.until_ns,
            }
        };
        self.index
            .slots_below(prefix)
            .into_iter()
            .map(describe)
            .collect()
    }

    pub fn delete(&mut self, stream: &str) {
        if let Some(slot) = self.index.names.get(stream).copied() {
            self.index.remove_stream(slot);
            self.flush_within(DELETE_WITHIN);
        }
    }

    /// Starts making all streams durable.
    pub fn flush(&mut self) {
        if self.next_flush().is_some() {
            self.flush_all_at = Some(self.now);
        }
    }

    /// Flushes now, and after every later change.
    pub fn quiesce(&mut self) {
        self.is_quiescing = true;
        self.flush();
    }

    pub const fn is_durable(&self) -> bool {
        self.flush_at.is_none()
            && self.flush_all_at.is_none()
            && !matches!(self.activity, Activity::Writing(_))
    }

    pub(crate) fn flush_within(&mut self, delay: Duration) {
        let lead = Duration::from_nanos(delay.as_nanos() / 4).min(FLUSH_LEAD_MAX);
        let at = if self.is_quiescing {
            self.now
        } else {
            self.now + delay - lead
        };
        let deadline = if delay < LAZY_DELAY_MIN {
            &mut self.flush_at
        } else {
            &mut self.flush_all_at
        };
        *deadline = Some(deadline.map_or(at, |other| other.min(at)));
    }

    fn next_flush(&self) -> Option<Instant> {
        self.flush_at.into_iter().chain(self.flush_all_at).min()
    }

    fn apply_retention(&mut self, slot: usize) {
        for _ in 0..EVICTIONS_PER_CALL_MAX {
            let Some(stream) = &self.index.streams.rows[slot] else {
                return;
            };
            let retention = stream.row.retention;
            let oldest = stream.segments[0];
            let age_ns = self.index.uptime_ns - self.index.segments.get(oldest).row.appended_ns;
            let is_too_large =
                stream.segments.len() > 1 && stream.footprint.of(Resource::Bytes) > retention.bytes;
            if !is_too_large && age_ns <= retention.age_ns {
                return;
            }
            self.index.remove_segment(oldest);
            self.flush_within(CLEAN_UP_WITHIN);
        }
        self.expire_at = self.now;
    }

    fn exceeded(&self, class: StreamClass) -> Option<Resource> {
        let used = self.index.classes[class as usize];
        let resources = [
            Resource::QueuedBytes,
            Resource::Streams,
            Resource::Segments,
            Resource::Bytes,
        ];
        resources
            .into_iter()
            .find(|it| used.of(*it) > self.limit(class, *it))
    }

    fn evict(&mut self, class: StreamClass) {
        for _ in 0..EVICTIONS_PER_CALL_MAX {
            let Some(resource) = self.exceeded(class) else {
                return;
            };
            self.index.evict(class, resource);
            self.counters.evictions += 1;
            self.flush_within(CLEAN_UP_WITHIN);
        }
    }

    pub fn begin_tick(&mut self, now: Instant) {
        self.index.uptime_ns += now.since(self.now).as_nanos();
        self.now = now;
        self.read_credit = READ_BYTES_PER_TICK;
    }

    /// Whether cursors are waiting for the next tick.
    pub const fn is_throttling(&self) -> bool {
        self.read_credit == 0
    }

    /// After a boot, the first call must wait until it is known whether there is a pool.
    pub fn step(&mut self, pool: Option<PoolSpace>) {
        self.set_pool(pool);
        self.poll_stalled_read();
        self.reads.retain(|it| !it.reply.is_closed());
        if self.now >= self.expire_at {
            self.expire_at = self.now + EXPIRY_INTERVAL;
            for slot in 0..self.index.streams.rows.len() {
                self.apply_retention(slot);
            }
        }
        for class in StreamClass::ALL {
            self.evict(class);
        }
        self.advance_activity();
        if matches!(self.activity, Activity::Idle) {
            self.fit_budgets();
            if self.starts_at().is_some_and(|at| at <= self.now) {
                self.start_activity();
                self.advance_activity();
            }
        } else if self.now >= self.stalls_at && self.failure.is_none() {
            self.failure = Some(STALL_MESSAGE.into());
        }
        self.is_ready |= !self.needs_mount() || self.failure.is_some();
    }

    fn set_pool(&mut self, pool: Option<PoolSpace>) {
        let is_same = pool.map(|it| it.volume) == self.pool.map(|it| it.volume);
        self.pool = pool;
        if is_same {
            return;
        }
        self.activity = Activity::Idle;
        self.reads.clear();
        self.stalled_read = None;
        self.failure = None;
        self.retry_at = self.now;
        self.budget_percent = 100;
        if self.is_mounted {
            self.is_mounted = false;
            self.replace_index(Index::new());
        }
    }

    fn replace_index(&mut self, mut index: Index) {
        index.adopt_queued(&self.index);
        self.index = index;
        if !self.index.queued.is_empty() {
            self.flush_all_at = Some(self.now);
        }
    }

    /// Whether the pool has streams that are not visible yet.
    pub fn needs_mount(&self) -> bool {
        !self.is_mounted && self.pool.is_some_and(|it| it.volume.is_some())
    }

    /// Shrinks the budgets as the pool fills up.
    fn fit_budgets(&mut self) {
        let Some(pool) = self.pool.filter(|_| self.is_mounted) else {
            return;
        };
        let written = self.index.total(Resource::Bytes) - self.index.total(Resource::QueuedBytes);
        let evicted_max = (self.index.to_discard.len() * SEGMENT_BYTES) as u64;
        let kept_free = pool.size_bytes / POOL_FREE_DIVISOR;
        let available = (pool.free_bytes + written + evicted_max).saturating_sub(kept_free);
        let wanted: u64 = StreamClass::ALL.iter().map(|it| self.budget(*it)).sum();
        self.budget_percent = (available * 100 / wanted).clamp(BUDGET_PERCENT_MIN, 100);
        if pool.free_bytes < kept_free && evicted_max > 0 {
            // The pool frees discarded blocks when it commits.
            self.flush_within(Duration::ZERO);
        }
    }

    fn starts_at(&self) -> Option<Instant> {
        self.pool?;
        let is_urgent = self.needs_mount() || self.has_backlog;
        let at = if is_urgent {
            self.now
        } else {
            self.next_flush()?
        };
        Some(at.max(self.retry_at))
    }

    fn start_activity(&mut self) {
        self.stalls_at = self.now + STALL_TIMEOUT;
        self.activity = if self.needs_mount() {
            Activity::Mounting(Box::new(IndexLoader::new()))
        } else if self.is_mounted {
            let is_due = self.next_flush().is_some_and(|at| at <= self.now);
            if is_due {
                self.flush_at = None;
            }
            let are_all_due = self.flush_all_at.take_if(|at| *at <= self.now).is_some();
            let writes_all = are_all_due || self.has_backlog;
            self.has_backlog = false;
            let needs_flush = is_due || self.budget_percent < 100;
            let mut writeback = Writeback::new(&mut self.index, writes_all, needs_flush);
            writeback.is_pool_short = self.budget_percent < 100;
            if self.index.to_discard.len() > DISCARDS_PER_ROUND_MAX {
                self.flush_within(Duration::ZERO);
            }
            Activity::Writing(writeback)
        } else {
            Activity::Writing(Writeback::creation())
        };
    }

    fn advance_activity(&mut self) {
        let result = match &mut self.activity {
            Activity::Idle => return,
            Activity::Mounting(loader) => loader.advance(&mut self.reads),
            Activity::Writing(writeback) => {
                if !writeback.advance(&mut self.index) {
                    return;
                }
                writeback.error.take().map_or(Ok(true), Err)
            }
        };
        if matches!(result, Ok(false)) {
            return;
        }
        let ended = core::mem::replace(&mut self.activity, Activity::Idle);
        self.failure = result.err().map(|error| error.text);
        if self.failure.is_some() {
            self.retry_at = self.now + RETRY_DELAY;
            self.flush_all_at = Some(self.now);
        } else if let Activity::Mounting(loader) = ended {
            self.is_mounted = true;
            // A new volume takes the index as it is, so that cursors keep their positions.
            if loader.index.streams.stored_pages + loader.index.segments.stored_pages > 0 {
                self.replace_index(loader.index);
            }
        }
    }

    pub fn has_request(&self) -> bool {
        let has_write =
            matches!(&self.activity, Activity::Writing(it) if it.has_request(&self.index));
        has_write || !self.reads.is_empty()
    }

    /// Writes go first, so that readers cannot delay a flush.
    pub fn next_request(&mut self) -> Option<ChunkRequest> {
        let request = match &mut self.activity {
            Activity::Writing(writeback) if writeback.has_request(&self.index) => {
                writeback.next_request(&mut self.index)?
            }
            _ => self.reads.pop_front()?,
        };
        if let ChunkOperation::Write(blocks, _) = &request.operation {
            self.counters.written_bytes += (blocks.end - blocks.start) * BLOCK_BYTES as u64;
        }
        Some(request)
    }

    /// When a tick is needed even if no request completes.
    pub fn next_deadline(&self) -> Option<Instant> {
        let must_evict = StreamClass::ALL
            .iter()
            .any(|it| self.exceeded(*it).is_some());
        if must_evict || self.is_throttling() {
            return Some(self.now);
        }
        match self.activity {
            Activity::Idle => self.starts_at(),
            _ => self.failure.is_none().then_some(self.stalls_at),
        }
    }
}
