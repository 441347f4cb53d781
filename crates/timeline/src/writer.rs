//! Queues a node's events for its chunk store and for the other nodes.
//!
//! Limits: `UNSTORED_MAX` records wait for the store, and the last `RECENT_MAX` for nodes that are down.

use crate::event::{STREAM_PREFIX, UNNUMBERED};
use crate::{EventKind, TimelineEvent, TimelineRecord, TimelineRequest};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::time::{Duration, Instant};
use rayos_history::{AppendError, ChunkStore};

const RETENTION: Duration = Duration::from_secs(366 * 24 * 3600);
const URGENT_FLUSH: Duration = Duration::from_secs(1);
const LAZY_FLUSH: Duration = Duration::from_secs(600);
const UNSTORED_MAX: usize = 1024;
const UNSTORED_PER_STREAM_MAX: usize = UNSTORED_MAX / 4;
const RECENT_MAX: usize = 256;
/// Exists from the mount until the shutdown. No query selects it.
const RUNNING_MARKER: &str = "events/..node/running";
const DROPS_REMEMBERED: Duration = Duration::from_secs(3600);
const CRASH_LOOPS_MAX: usize = 128;
/// A crash loop is over after this long without a crash.
const CRASH_LOOP_GAP: Duration = Duration::from_secs(300);
/// A long crash loop restarts once a minute, so it is recorded about once an hour.
const CRASHES_PER_RECORD: u64 = 64;

struct CrashLoop {
    event: TimelineEvent,
    count: u64,
    last_at: Instant,
}

#[derive(Default)]
pub struct TimelineWriter {
    /// Each with its stream.
    unstored: Vec<(String, TimelineRecord)>,
    recent: Vec<TimelineRecord>,
    /// How many records this node has made since it booted.
    recorded: usize,
    /// The value of `recorded` after the last urgent one.
    urgent_through: usize,
    crash_loops: Vec<CrashLoop>,
    last_clock_ns: u64,
    last_record_ns: u64,
    dropped: u64,
    forget_drops_at: Option<Instant>,
}

impl TimelineWriter {
    /// Stands in for a clock that is not set, so that new events are not sorted behind all others.
    pub fn latest_stored_ns(store: &ChunkStore) -> u64 {
        let streams = store.list(STREAM_PREFIX);
        streams.iter().map(|it| it.last_ns).max().unwrap_or(0)
    }

    /// Notes in a mounted store that the node runs. Returns whether the last boot has left its note there.
    pub fn mark_running(store: &mut ChunkStore) -> bool {
        let was_marked = !store.list(RUNNING_MARKER).is_empty();
        if !was_marked {
            // If there is no room, the next power cut is shown as a plain boot.
            let _ = store.append(RUNNING_MARKER, 0, 0, &[1], URGENT_FLUSH);
        }
        was_marked
    }

    pub fn mark_shut_down(store: &mut ChunkStore) {
        store.delete(RUNNING_MARKER);
    }

    /// Sends the records that would wait for an urgent one.
    pub const fn push_all(&mut self) {
        self.urgent_through = self.recorded;
    }

    /// Takes an event of this node.
    pub fn record(
        &mut self,
        now: Instant,
        clock_ns: u64,
        node: Option<u8>,
        mut event: TimelineEvent,
    ) {
        match self.count_crash(now, &event) {
            1 => {}
            count if count.is_power_of_two() || count.is_multiple_of(CRASHES_PER_RECORD) => {
                event.text += &format!(" ({count} times in a row)");
            }
            _ => return,
        }

        event.truncate();
        self.recorded += 1;
        if event.kind.is_urgent() {
            self.urgent_through = self.recorded;
        }

        let unix_ns = self.distinct_time_ns(clock_ns);
        let record = TimelineRecord {
            unix_ns,
            node: node.unwrap_or(UNNUMBERED),
            event,
        };

        if self.recent.len() == RECENT_MAX {
            self.recent.remove(0);
        }
        self.recent.push(record.clone());
        self.enqueue(record);
    }

    /// Returns how often the event has happened in a row, or 1 if it is no crash.
    fn count_crash(&mut self, now: Instant, event: &TimelineEvent) -> u64 {
        if !matches!(event.kind, EventKind::Failed | EventKind::Restarted) || event.user.is_some() {
            return 1;
        }
        self.crash_loops
            .retain(|it| now < it.last_at + CRASH_LOOP_GAP);
        if let Some(known) = self.crash_loops.iter_mut().find(|it| it.event == *event) {
            known.count += 1;
            known.last_at = now;
            return known.count;
        }
        if self.crash_loops.len() < CRASH_LOOPS_MAX {
            self.crash_loops.push(CrashLoop {
                event: event.clone(),
                count: 1,
                last_at: now,
            });
        }
        1
    }

    /// The events of one moment keep their order, and `--until` can separate them.
    fn distinct_time_ns(&mut self, clock_ns: u64) -> u64 {
        if (self.last_clock_ns..=self.last_record_ns).contains(&clock_ns) {
            self.last_record_ns = self.last_record_ns.saturating_add(1);
        } else {
            self.last_record_ns = clock_ns;
        }
        self.last_clock_ns = clock_ns;
        self.last_record_ns
    }

    /// Takes a record of any node for the store.
    pub fn enqueue(&mut self, mut record: TimelineRecord) {
        record.event.truncate();
        let stream = record.event.stream();
        let waiting = self.unstored.iter().filter(|(other, _)| *other == stream);
        if self.unstored.len() == UNSTORED_MAX || waiting.count() == UNSTORED_PER_STREAM_MAX {
            self.dropped += 1;
        } else {
            self.unstored.push((stream, record));
        }
    }

    pub const fn has_unstored(&self) -> bool {
        !self.unstored.is_empty()
    }

    pub fn expire_drops(&mut self, now: Instant) {
        if self.forget_drops_at.take_if(|at| *at <= now).is_some() {
            self.dropped = 0;
        } else if self.dropped > 0 {
            self.forget_drops_at.get_or_insert(now + DROPS_REMEMBERED);
        }
    }

    /// How many records have been lost lately.
    pub const fn dropped(&self) -> u64 {
        self.dropped
    }

    /// Appends the records for which the store has room.
    pub fn store(&mut self, store: &mut ChunkStore) {
        self.unstored.retain(|(stream, record)| {
            // A record must not be what creates the volume, unless it is urgent.
            let within = if record.event.kind.is_urgent() || store.is_mounted() {
                URGENT_FLUSH
            } else {
                LAZY_FLUSH
            };
            let at = record.unix_ns;
            match store.append(stream, at, at, &record.encode(), within) {
                Ok(()) => store.set_retention(stream, u64::MAX, RETENTION),
                Err(AppendError::NoRoom) => return true,
                Err(AppendError::Invalid) => self.dropped += 1,
            }
            false
        });
    }

    pub const fn recorded(&self) -> usize {
        self.recorded
    }

    /// Returns the request, if one is due, for a node that has the first `delivered` records.
    pub fn push_request(&self, own_node: u8, delivered: usize) -> Option<TimelineRequest> {
        if delivered >= self.urgent_through {
            return None;
        }
        let first = self.recent.len().saturating_sub(self.recorded - delivered);
        let records = self.recent[first..]
            .iter()
            .map(|it| it.clone().numbered(own_node));
        Some(TimelineRequest::Push(records.collect()))
    }
}
