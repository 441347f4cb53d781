//! Appends closed rows, and consolidates them into the coarser tiers.

use super::row::{Row, sequence_of};
use super::{
    ArchiveHost, MetricArchive, NANOS_PER_SEC, NODE_GROUP, STREAM_PREFIX, TIERS, Watermarks,
    group_of, is_same_step, stream_name,
};
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::sorted::{SortedMap, SortedSet};
use rayos_base::time::Duration;
use rayos_history::{Chunk, ChunkStore, Cursor, Direction, StreamClass, TimeRange};

/// A flush rewrites several blocks of each group, however little is new. So more groups are flushed less often.
const FLUSH_SECS_PER_GROUP: u64 = 90;
const FLUSH_SECS_MIN: u64 = 300;
const FLUSH_SECS_MAX: u64 = 1200;
/// One consolidation makes one row, or a few after steps of the clock. Older ones are given up.
const BACKLOG_ROWS_MAX: usize = 16;
/// Each group takes a few blocks however little it has, so their number follows the budget.
const BUDGET_BYTES_PER_GROUP: u64 = 256 << 10;
const GROUPS_MIN: u64 = 8;
const GROUPS_MAX: u64 = 160;

/// Does all that is due. The store is ready, and only one call runs at a time. It may be cancelled.
pub async fn write_rows(host: &mut dyn ArchiveHost) {
    let mut groups = Vec::new();
    let mut now_ns = 0;
    let mut due_tiers = Vec::new();
    let mut is_flush_due = false;
    host.access(&mut |archive, store| {
        archive.is_write_due = false;
        is_flush_due = core::mem::take(&mut archive.is_flush_due);
        archive.follow_store(store);
        due_tiers = archive.due_tiers();
        if !due_tiers.is_empty() {
            archive.prune_groups(store);
        }
        now_ns = archive.unix_ns;
        groups = Vec::from_iter(archive.groups.keys().cloned());
    });
    for group in &groups {
        load_watermarks(host, group).await;
        host.access(&mut |archive, store| archive.append_unwritten(store, group));
    }
    if is_flush_due {
        host.access(&mut |_, store| store.flush());
    }
    for group in &groups {
        for tier in &due_tiers {
            consolidate(host, group, *tier, now_ns).await;
        }
    }
    host.access(&mut |archive, _| archive.consolidated_ns = Some(now_ns));
}

pub(super) async fn load_watermarks(host: &mut dyn ArchiveHost, group: &str) -> Watermarks {
    let mut known = None;
    host.access(&mut |archive, _| known = archive.groups.get(group).and_then(|it| it.watermarks));
    if let Some(known) = known {
        return known;
    }
    let mut watermarks = Watermarks::default();
    let mut highest: u64 = 0;
    let mut has_gap = false;
    for (tier, watermark) in watermarks.iter_mut().enumerate().rev() {
        let mut cursor = Cursor::new(
            &stream_name(group, tier),
            TimeRange::ALL,
            Direction::Backward,
        );
        let last = host.next_chunk(&mut cursor).await;
        highest = highest.max(last.as_ref().and_then(sequence_of).unwrap_or(0));
        *watermark = highest;
        has_gap |= cursor.has_gap();
    }
    if has_gap {
        return watermarks;
    }
    host.access(&mut |archive, _| {
        // Another task may have been first, and appended since.
        let group = archive.groups.entry(group.into()).or_default();
        watermarks = *group.watermarks.get_or_insert(watermarks);
    });
    watermarks
}

/// Makes rows of `tier` from the finer rows that it lacks, except those of the step that is still open.
async fn consolidate(host: &mut dyn ArchiveHost, group: &str, tier: usize, now_ns: u64) {
    let finer = tier - 1;
    let watermarks = load_watermarks(host, group).await;
    if watermarks[finer] == watermarks[tier] {
        return;
    }

    // Newest first, so a full row prefers the series that still exist.
    let mut cursor = Cursor::new(
        &stream_name(group, finer),
        TimeRange::ALL,
        Direction::Backward,
    );
    let mut rows: Vec<(u64, Row)> = Vec::new();
    while let Some(chunk) = host.next_chunk(&mut cursor).await {
        let sequence = sequence_of(&chunk).unwrap_or(0);
        if sequence <= watermarks[tier] || rows.len() == BACKLOG_ROWS_MAX {
            break;
        }

        let later_ns = rows.last().map_or(now_ns, |(_, row)| row.span.since_ns);
        if !is_same_step(tier, chunk.first_ns, later_ns) {
            rows.push((sequence, Row::new(chunk.first_ns, TIERS[tier].step_secs)));
        }
        if let Some((_, row)) = rows.last_mut() {
            row.add_finer(&chunk, TIERS[finer].step_secs);
        }
    }

    // The watermark would pass the rows that the disk has not returned.
    if cursor.has_gap() {
        return;
    }

    host.access(&mut |archive, store| {
        let delay = archive.flush_delay();
        let Some(watermarks) = archive
            .groups
            .get_mut(group)
            .and_then(|it| it.watermarks.as_mut())
        else {
            return;
        };

        for (sequence, row) in rows.iter().rev() {
            if !maybe_append(store, group, tier, &row.to_chunk(*sequence), delay) {
                break;
            }
            watermarks[tier] = *sequence;
        }
    });
}

fn maybe_append(
    store: &mut ChunkStore,
    group: &str,
    tier: usize,
    row: &Chunk,
    flush_within: Duration,
) -> bool {
    let stream = stream_name(group, tier);
    let appended = store.append(&stream, row.first_ns, row.last_ns, &row.bytes, flush_within);
    store.set_retention(
        &stream,
        u64::MAX,
        Duration::from_secs(TIERS[tier].retention_secs),
    );
    appended.is_ok()
}

impl MetricArchive {
    /// A pool that is unlocked or attached late brings streams of its own.
    pub(super) fn follow_store(&mut self, store: &ChunkStore) {
        if self.is_mounted == store.is_mounted() {
            return;
        }
        self.is_mounted = store.is_mounted();
        self.consolidated_ns = None;
        for group in self.groups.values_mut() {
            group.watermarks = None;
        }
    }

    fn flush_delay(&self) -> Duration {
        let active = self.groups.values().filter(|it| it.open.is_some());
        let secs = active.count() as u64 * FLUSH_SECS_PER_GROUP;
        Duration::from_secs(secs.clamp(FLUSH_SECS_MIN, FLUSH_SECS_MAX))
    }

    fn due_tiers(&self) -> Vec<usize> {
        let is_due = |tier: &usize| {
            self.consolidated_ns
                .is_none_or(|it| !is_same_step(*tier, it, self.unix_ns))
        };
        (1..TIERS.len()).filter(is_due).collect()
    }

    /// Learns the groups of the store. Of too many, deletes those that have ended after the shortest life.
    fn prune_groups(&mut self, store: &mut ChunkStore) {
        let streams = store.list(STREAM_PREFIX);
        let mut lifetimes = SortedMap::<&str, u64>::new();
        for stream in &streams {
            let lifetime = lifetimes.entry(group_of(&stream.name)).or_default();
            *lifetime = stream
                .last_ns
                .saturating_sub(stream.first_ns)
                .max(*lifetime);
        }
        for name in lifetimes.keys() {
            self.groups.entry(String::from(*name)).or_default();
        }
        let mut ended = SortedSet::new();
        for (name, group) in &self.groups {
            if group.open.is_none() && group.unwritten.is_empty() && name != NODE_GROUP {
                ended.insert((lifetimes.get(&name.as_str()).copied(), name.clone()));
            }
        }
        let affordable = store.budget(StreamClass::Metrics) / BUDGET_BYTES_PER_GROUP;
        let groups_max = affordable.clamp(GROUPS_MIN, GROUPS_MAX) as usize;
        let excess = self.groups.len().saturating_sub(groups_max);
        for (_, name) in ended.into_iter().take(excess) {
            self.groups.remove(&name);
            for tier in 0..TIERS.len() {
                store.delete(&stream_name(&name, tier));
            }
        }
    }

    fn append_unwritten(&mut self, store: &mut ChunkStore, name: &str) {
        let delay = self.flush_delay();
        let Some(group) = self.groups.get_mut(name) else {
            return;
        };
        while let (Some(row), Some(watermarks)) = (group.unwritten.front(), &mut group.watermarks) {
            // With the time in it, the number also exceeds those of a pool that is not mounted yet.
            let unix_secs = row.span.until_ns / NANOS_PER_SEC;
            let sequence = watermarks[0].saturating_add(1).max(unix_secs);
            if !maybe_append(store, name, 0, &row.to_chunk(sequence), delay) {
                break;
            }
            watermarks[0] = sequence;
            group.unwritten.pop_front();
        }
    }
}
