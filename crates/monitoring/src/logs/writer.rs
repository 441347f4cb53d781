//! Buffers the output of a node's services until it is in the chunk store.
//!
//! Limits: a service that writes faster than `NANOS_PER_BYTE` or the store allows loses its oldest buffered chunks.
//! Invariant: a write never waits, and is only copied.

use super::query::{LogSelector, service_of};
use super::record::{ChunkHeader, LogOrigin, RECORD_BYTES_MAX, Record, RecordKind, encode};
use alloc::collections::VecDeque;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;
use core::cell::RefCell;
use rayos_base::heap::{RESERVE_BYTES, can_allocate};
use rayos_base::time::{Duration, Instant};
use rayos_history::{ChunkStore, TimeRange};

/// A chunk is sealed once it has this size.
const CHUNK_BYTES: usize = 16 << 10;
const QUEUE_BYTES_MIN: usize = 2 * CHUNK_BYTES;
const QUEUE_BYTES_MAX: usize = 2 << 20;
/// After this many bytes, the other writers wait for the next step.
const STEP_BYTES: usize = 64 << 10;
/// A service stores at most 4 MB a second.
const NANOS_PER_BYTE: u64 = 250;
/// An unfinished line waits up to twice as long.
const SEAL_AFTER: Duration = Duration::from_millis(750);
const FLUSH_WITHIN: Duration = Duration::from_millis(1500);
const RETRY_AFTER: Duration = Duration::from_millis(10);
/// A time that is further behind the last one is a step of the clock.
const CLOCK_STEP_NS: u64 = 100_000_000;

/// What each node keeps of a service's output.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogRetention {
    /// After compression. With 0, nothing is kept.
    pub bytes: u64,
    pub age: Duration,
}

impl Default for LogRetention {
    fn default() -> Self {
        Self {
            bytes: 100 << 20,
            age: Duration::from_secs(30 * 24 * 3600),
        }
    }
}

impl LogRetention {
    fn apply(self, stream: &str, store: &mut ChunkStore) {
        if self.bytes == 0 {
            // Any limit would leave the newest segment.
            store.delete(stream);
        } else {
            store.set_retention(stream, self.bytes, self.age);
        }
    }
}

struct BufferedChunk {
    header: ChunkHeader,
    span: TimeRange,
    records: Vec<u8>,
}

#[derive(Default)]
struct LogWriter {
    stream: String,
    retention: LogRetention,
    /// A line that waits for its end, so that a search finds all of it.
    unfinished: Option<Record<Vec<u8>>>,
    /// Whether that line was there when the timer last expired.
    is_line_overdue: bool,
    open: Option<BufferedChunk>,
    seal_at: Option<Instant>,
    queue: VecDeque<BufferedChunk>,
    queued_bytes: usize,
    queue_bytes_max: usize,
    /// Whether a chunk was dropped since the last step.
    has_dropped: bool,
    append_at: Instant,
    epoch: u64,
    next_index: u64,
    next_time_ns: u64,
}

impl LogWriter {
    fn write(&mut self, origin: LogOrigin, kind: RecordKind, time_ns: u64, mut rest: &[u8]) {
        if self
            .unfinished
            .as_ref()
            .is_some_and(|it| it.origin != origin || it.kind != kind)
        {
            self.finish_record();
        }
        while !rest.is_empty() {
            let record = self.unfinished.get_or_insert(Record {
                time_ns,
                origin,
                kind,
                bytes: Vec::new(),
            });
            let fitting = &rest[..rest.len().min(RECORD_BYTES_MAX - record.bytes.len())];
            // The lines after a continued one have a later time.
            let line_feed = if record.bytes.is_empty() {
                fitting.iter().rposition(|byte| *byte == b'\n')
            } else {
                fitting.iter().position(|byte| *byte == b'\n')
            };
            let count = line_feed.map_or(fitting.len(), |index| index + 1);
            record.bytes.extend_from_slice(&rest[..count]);
            rest = &rest[count..];
            if line_feed.is_some() || record.bytes.len() == RECORD_BYTES_MAX {
                self.finish_record();
            }
        }
    }

    fn finish_record(&mut self) {
        let Some(Record {
            mut time_ns,
            origin,
            kind,
            bytes,
        }) = self.unfinished.take()
        else {
            return;
        };
        self.is_line_overdue = false;

        if self.next_time_ns.saturating_sub(time_ns) > CLOCK_STEP_NS {
            self.seal();
        } else {
            time_ns = time_ns.max(self.next_time_ns);
        }
        self.next_time_ns = time_ns.saturating_add(bytes.len() as u64);

        let chunk = self.open.get_or_insert_with(|| BufferedChunk {
            header: ChunkHeader::default(),
            span: TimeRange::new(time_ns, time_ns),
            records: Vec::new(),
        });
        chunk.span.until_ns = self.next_time_ns;
        // Serde would copy the bytes after their length one by one.
        encode(
            &Record {
                time_ns,
                origin,
                kind,
                bytes: bytes.len(),
            },
            &mut chunk.records,
        );
        chunk.records.extend_from_slice(&bytes);

        if chunk.records.len() >= CHUNK_BYTES {
            self.seal();
        }
    }

    fn seal(&mut self) {
        let Some(mut chunk) = self.open.take() else {
            return;
        };
        chunk.header.epoch = self.epoch;
        chunk.header.index = self.next_index;
        chunk.records.shrink_to_fit();
        self.next_index += 1;
        self.queued_bytes += chunk.records.len();
        self.queue.push_back(chunk);
        while self.is_overfull() {
            self.has_dropped = true;
            self.pop_chunk();
            if let Some(next) = self.queue.front_mut() {
                next.header.follows_gap = true;
            }
        }
    }

    fn is_overfull(&self) -> bool {
        self.queued_bytes > QUEUE_BYTES_MIN
            && (self.queued_bytes > self.queue_bytes_max
                || !can_allocate(QUEUE_BYTES_MIN + RESERVE_BYTES as usize))
    }

    fn pop_chunk(&mut self) {
        if let Some(chunk) = self.queue.pop_front() {
            self.queued_bytes -= chunk.records.len();
        }
    }

    const fn has_unsealed(&self) -> bool {
        self.open.is_some() || self.unfinished.is_some()
    }

    fn run_timer(&mut self, now: Instant) {
        if self.seal_at.take_if(|at| *at <= now).is_some() {
            if self.is_line_overdue {
                self.finish_record();
            }
            self.is_line_overdue = self.unfinished.is_some();
            self.seal();
        }
        if self.has_unsealed() {
            self.seal_at.get_or_insert(now + SEAL_AFTER);
        }
    }

    /// Offers the oldest chunk to the store, and returns its size.
    fn append(&mut self, now: Instant, boot: u64, store: &mut ChunkStore) -> usize {
        let Some(chunk) = self.queue.front_mut() else {
            return 0;
        };
        chunk.header.boot = boot;
        let mut bytes = Vec::new();
        encode(&chunk.header, &mut bytes);
        bytes.extend_from_slice(&chunk.records);
        let span = chunk.span;
        let appended = store.append(
            &self.stream,
            span.since_ns,
            span.until_ns,
            &bytes,
            FLUSH_WITHIN,
        );
        if appended.is_ok() {
            self.retention.apply(&self.stream, store);
            self.pop_chunk();
            self.append_at = now + Duration::from_nanos(bytes.len() as u64 * NANOS_PER_BYTE);
        } else {
            self.append_at = now + RETRY_AFTER;
        }
        bytes.len()
    }

    fn next_deadline(&self) -> Option<Instant> {
        let seal_at = self
            .has_unsealed()
            .then(|| self.seal_at.unwrap_or(Instant::ZERO));
        let append_at = self.queue.front().map(|_| self.append_at);
        seal_at.into_iter().chain(append_at).min()
    }
}

/// The right to write to a service's log. What was written is stored even if this is dropped at once.
pub struct LogHandle(Rc<RefCell<LogWriter>>);

impl LogHandle {
    pub fn write(&self, origin: LogOrigin, kind: RecordKind, time_ns: u64, bytes: &[u8]) {
        let mut writer = self.0.borrow_mut();
        if writer.retention.bytes > 0 {
            writer.write(origin, kind, time_ns, bytes);
        }
    }

    /// Whether no container has it, and all is stored.
    fn is_finished(&self) -> bool {
        Rc::strong_count(&self.0) == 1 && self.0.borrow().next_deadline().is_none()
    }
}

/// Divides the output of some services into what came before and after it.
#[derive(Clone, Copy)]
pub struct LogSnapshot {
    pub(super) boot: u64,
    /// The first epoch after it.
    pub(super) epoch: u64,
    at: Instant,
    /// No later record has an earlier time, unless the clock is set back.
    pub(super) time_ns: u64,
    /// The wall clock at `at`, or the time of an unfinished line if that is later.
    clock_ns: u64,
}

impl LogSnapshot {
    /// A time before all records between this snapshot and `next`, by the clock of either.
    pub(super) fn earliest_ns(self, next: Self) -> u64 {
        let by_new_clock = next
            .time_ns
            .saturating_sub(next.at.since(self.at).as_nanos());
        self.time_ns.min(by_new_clock).saturating_sub(CLOCK_STEP_NS)
    }

    /// A time after those records, so that a follower does not keep reading what a wrong clock has put in the future.
    pub(super) fn latest_ns(self, next: Self) -> u64 {
        let elapsed_ns = next.at.since(self.at).as_nanos();
        let by_old_clock = self.clock_ns.saturating_add(elapsed_ns);
        // A record may begin one step ahead of the clock, and ends later.
        next.clock_ns
            .max(by_old_clock)
            .saturating_add(2 * CLOCK_STEP_NS)
    }
}

/// The buffers of all services of a node.
#[derive(Default)]
pub struct LogWriters {
    writers: Vec<LogHandle>,
    /// The retention of each stream whose service exists.
    retentions: Vec<(String, LogRetention)>,
    /// Whether the store was mounted when it got them.
    was_mounted: bool,
    buffer_bytes: usize,
    boot: u64,
    epoch: u64,
    /// What must be stored before the power goes off.
    last_snapshot: Option<LogSnapshot>,
    last_flood: Option<(String, Instant)>,
}

impl LogWriters {
    /// `boot` differs from that of earlier boots. The services get equal shares of `buffer_bytes`.
    pub fn new(boot: u64, buffer_bytes: usize) -> Self {
        Self {
            boot,
            buffer_bytes,
            ..Self::default()
        }
    }

    /// `retention` counts unless `configure` names the stream.
    pub fn open(&mut self, stream: String, retention: LogRetention) -> LogHandle {
        self.writers.retain(|it| !it.is_finished());
        if let Some(known) = self
            .writers
            .iter()
            .find(|it| it.0.borrow().stream == stream)
        {
            return LogHandle(known.0.clone());
        }
        let writer = Rc::new(RefCell::new(LogWriter {
            retention: self.retention_of(&stream).unwrap_or(retention),
            stream,
            epoch: self.epoch,
            queue_bytes_max: self.share_bytes(),
            ..LogWriter::default()
        }));
        self.writers.push(LogHandle(writer.clone()));
        LogHandle(writer)
    }

    fn share_bytes(&self) -> usize {
        QUEUE_BYTES_MAX.min(self.buffer_bytes / self.writers.len().max(1))
    }

    fn retention_of(&self, stream: &str) -> Option<LogRetention> {
        let (_, retention) = self.retentions.iter().find(|(name, _)| name == stream)?;
        Some(*retention)
    }

    pub fn configure(&mut self, retentions: Vec<(String, LogRetention)>, store: &mut ChunkStore) {
        self.retentions = retentions;
        self.apply_retentions(store);
        for handle in &self.writers {
            let mut writer = handle.0.borrow_mut();
            writer.retention = self
                .retention_of(&writer.stream)
                .unwrap_or(writer.retention);
        }
    }

    /// A mount brings streams whose limits may have changed while the node was down.
    pub const fn needs_retentions(&self, store: &ChunkStore) -> bool {
        self.was_mounted != store.is_mounted()
    }

    pub fn apply_retentions(&mut self, store: &mut ChunkStore) {
        self.was_mounted = store.is_mounted();
        for (stream, retention) in &self.retentions {
            retention.apply(stream, store);
        }
    }

    /// Returns whether it has offered chunks to the store.
    pub fn step(&mut self, now: Instant, store: &mut ChunkStore) -> bool {
        let mut bytes = 0;
        let mut served = 0;
        for handle in &self.writers {
            if bytes >= STEP_BYTES {
                break;
            }
            let mut writer = handle.0.borrow_mut();
            writer.queue_bytes_max = self.share_bytes();
            writer.run_timer(now);
            if core::mem::take(&mut writer.has_dropped) {
                self.last_flood = Some((service_of(&writer.stream).into(), now));
            }
            if writer.append_at <= now {
                bytes += writer.append(now, self.boot, store);
            }
            served += 1;
        }
        self.writers.rotate_left(served);
        self.writers.retain(|it| !it.is_finished());
        bytes > 0
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        self.writers
            .iter()
            .filter_map(|it| it.0.borrow().next_deadline())
            .min()
    }

    /// The service that has last lost lines, and when.
    pub fn last_flood(&self) -> Option<(&str, Instant)> {
        let (service, at) = self.last_flood.as_ref()?;
        Some((service.as_str(), *at))
    }

    fn selected(&self, source: &LogSelector) -> impl Iterator<Item = &RefCell<LogWriter>> {
        let all = self.writers.iter().map(|it| &*it.0);
        all.filter(move |it| source.has_stream(&it.borrow().stream))
    }

    /// Lets the next snapshot include the lines that have no end yet.
    pub fn finish_lines(&mut self, source: &LogSelector) {
        for writer in self.selected(source) {
            writer.borrow_mut().finish_record();
        }
    }

    pub fn snapshot(
        &mut self,
        now: Instant,
        mut clock_ns: u64,
        source: &LogSelector,
    ) -> LogSnapshot {
        let mut time_ns = clock_ns;
        self.epoch += 1;
        for writer in self.selected(source) {
            let mut writer = writer.borrow_mut();
            writer.seal();
            writer.epoch = self.epoch;
            if let Some(record) = &writer.unfinished {
                time_ns = time_ns.min(record.time_ns);
                clock_ns = clock_ns.max(record.time_ns);
            }
        }
        LogSnapshot {
            boot: self.boot,
            epoch: self.epoch,
            at: now,
            time_ns,
            clock_ns,
        }
    }

    /// Whether nothing from before the snapshot is still buffered.
    pub fn is_stored(&self, snapshot: LogSnapshot, source: &LogSelector) -> bool {
        let is_later = |chunk: &BufferedChunk| chunk.header.epoch >= snapshot.epoch;
        self.selected(source)
            .all(|it| it.borrow().queue.front().is_none_or(is_later))
    }

    pub fn quiesce(&mut self) {
        let all = LogSelector::default();
        self.finish_lines(&all);
        self.last_snapshot = Some(self.snapshot(Instant::ZERO, 0, &all));
    }

    pub fn is_quiesced(&self) -> bool {
        self.last_snapshot
            .is_none_or(|it| self.is_stored(it, &LogSelector::default()))
    }

    /// Returns whether there were any lines.
    pub fn delete(&mut self, source: &LogSelector, store: &mut ChunkStore) -> bool {
        let mut has_deleted = false;
        for writer in self.selected(source) {
            let mut writer = writer.borrow_mut();
            has_deleted |= writer.has_unsealed() || !writer.queue.is_empty();
            writer.unfinished = None;
            writer.open = None;
            writer.queue.clear();
            writer.queued_bytes = 0;
            writer.next_index = 0;
        }
        for stream in source.streams(store) {
            store.delete(&stream.name);
            has_deleted = true;
        }
        has_deleted
    }
}
