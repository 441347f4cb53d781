//! The promises of the store, on a volume in memory.

use crate::format::{SEGMENT_TABLE, STREAM_TABLE, segment_blocks};
use crate::store::STALL_TIMEOUT;
use crate::{AppendError, Cursor, Direction, StreamClass, Testbed, TimeRange};
use core::ops::Range;
use rayos_base::crc32c::crc32c;
use rayos_base::prng::Prng;
use rayos_base::time::Duration;

const POOL_BYTES: u64 = 64 << 20;
const LOG_BUDGET: u64 = POOL_BYTES / 16;
const LARGE: usize = 30_000;
const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3600);
const QUIET: &str = "logs/shop/web";
const LOUD: &str = "logs/game/server";

/// Incompressible, and different for each stream and time.
fn contents(stream: &str, time: u64, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    Prng::new(u64::from(crc32c(stream.as_bytes())) + time).fill(&mut bytes);
    bytes
}

impl Testbed {
    fn offer(&mut self, stream: &str, time: u64, length: usize) -> Result<(), AppendError> {
        self.store
            .append(stream, time, time, &contents(stream, time, length), SECOND)
    }

    /// Appends a chunk a second.
    fn write(&mut self, stream: &str, times: Range<u64>, length: usize) {
        for time in times {
            self.offer(stream, time, length).unwrap();
            self.advance(SECOND);
        }
    }

    /// Checks the contents of the remaining chunks, and returns their times.
    fn drain(&mut self, stream: &str, cursor: &mut Cursor) -> Vec<u64> {
        let mut times = Vec::new();
        while let Some(chunk) = self.next_chunk(cursor) {
            assert!(chunk.bytes == contents(stream, chunk.first_ns, chunk.bytes.len()));
            times.push(chunk.first_ns);
        }
        times
    }

    fn times(&mut self, stream: &str) -> Vec<u64> {
        self.drain(stream, &mut from_start(stream))
    }
}

fn from_start(stream: &str) -> Cursor {
    Cursor::new(stream, TimeRange::ALL, Direction::Forward)
}

#[test]
fn a_mount_and_a_range_read_little() {
    let mut bed = Testbed::new(POOL_BYTES);
    bed.write(QUIET, 0..100, LARGE);
    bed.cut_power();
    assert_eq!(bed.read_bytes, 16 << 10);
    let mut cursor = Cursor::new(QUIET, TimeRange::new(50, 53), Direction::Backward);
    assert_eq!(bed.drain(QUIET, &mut cursor), [53, 52, 51, 50]);
    assert!(bed.read_bytes < 300 << 10);
    assert_eq!(bed.store.list("logs/shop/")[0].last_ns, 99);
}

#[test]
fn a_follower_sees_each_chunk_once() {
    let mut bed = Testbed::new(POOL_BYTES);
    let mut cursor = from_start(QUIET);
    for time in (0..200).step_by(2) {
        bed.offer(QUIET, time, 100).unwrap();
        assert_eq!(bed.drain(QUIET, &mut cursor), [time]);
        bed.write(QUIET, time + 1..time + 2, 3000);
        assert_eq!(bed.drain(QUIET, &mut cursor), [time + 1]);
    }
}

#[test]
fn small_chunks_are_packed_and_written_only_when_due() {
    let mut bed = Testbed::new(POOL_BYTES);
    bed.store.append(LOUD, 0, 0, &[7; 60_000], HOUR).unwrap();
    bed.advance(Duration::from_secs(3590));
    assert_eq!(bed.written_bytes, 0);
    bed.write(QUIET, 0..1000, 40);
    assert!(bed.used_bytes() < 90_000);
    bed.cut_power();
    assert_eq!(
        bed.next_chunk(&mut from_start(LOUD)).unwrap().bytes,
        [7; 60_000]
    );
}

#[test]
fn lazy_streams_stay_out_of_urgent_flushes_and_share_their_own() {
    const LAZY: [(&str, u64); 2] = [("metrics/a/0", 300), ("metrics/b/0", 3600)];
    for (log_lines, flushes, kept) in [(10, false, 0), (10, true, 1), (300, false, 1)] {
        let mut bed = Testbed::new(POOL_BYTES);
        for (stream, secs) in LAZY {
            let bytes = contents(stream, 0, 10);
            bed.store
                .append(stream, 0, 0, &bytes, Duration::from_secs(secs))
                .unwrap();
        }
        bed.write(QUIET, 0..log_lines, 40);
        if flushes {
            bed.store.flush();
            bed.advance(Duration::ZERO);
        }
        assert_eq!(bed.store.is_durable(), kept > 0);
        bed.cut_power();
        assert_eq!(bed.times(QUIET).len() as u64, log_lines);
        for (stream, _) in LAZY {
            assert_eq!(bed.times(stream).len(), kept);
        }
    }
}

#[test]
fn a_power_cut_after_any_request_keeps_what_was_flushed() {
    for requests in 0.. {
        let mut bed = Testbed::new(POOL_BYTES);
        bed.requests_left = requests;

        let mut durable = 0;
        for time in 0..8 {
            // Slots and rows change hands all the time.
            bed.store.delete(LOUD);
            for number in 0..2 {
                bed.offer(&format!("logs/jobs/{time}-{number}"), time, 10)
                    .unwrap();
            }
            bed.offer(LOUD, time, 5000).unwrap();
            bed.write(QUIET, time..time + 1, LARGE);
            if !bed.store.is_durable() {
                break;
            }
            durable = time + 1;
        }

        // The pool may commit at any time.
        bed.undo.clear();
        bed.cut_power();
        let count = bed.times(QUIET).len() as u64;
        assert!(count >= durable);

        bed.write(QUIET, count..count + 1, 10);
        bed.cut_power();
        assert_eq!(bed.times(QUIET), Vec::from_iter(0..=count));
        for stream in bed.store.list("") {
            assert!(bed.times(&stream.name).len() <= 1 || stream.name == QUIET);
        }

        if durable == 8 {
            return;
        }
    }
}

#[test]
fn a_bad_block_loses_at_most_its_segment_and_is_replaced() {
    let table = SEGMENT_TABLE.page_block(0);
    for (block, lost) in [(0, 0), (1, 0), (table, 0), (segment_blocks(1).start + 3, 4)] {
        let mut bed = Testbed::new(POOL_BYTES);
        bed.write(QUIET, 0..12, LARGE);
        bed.bad_block = Some(block);
        bed.cut_power();
        assert_eq!(bed.times(QUIET).len(), 12 - lost);
        bed.write(QUIET, 12..13, 10);
        assert_eq!(bed.bad_block, None);
    }
}

#[test]
fn a_lost_map_page_hides_only_the_rows_that_it_covers() {
    let mut bed = Testbed::new(POOL_BYTES);
    for index in 0..STREAM_TABLE.rows_per_page() {
        bed.write(&format!("logs/other/{index}"), 0..1, 10);
    }
    bed.write(QUIET, 0..2, 10);

    bed.lost_map = 0..STREAM_TABLE.page_block(1);
    bed.cut_power();
    assert!(!bed.store.needs_mount());
    assert_eq!(bed.times(QUIET), [0, 1]);
}

#[test]
fn a_mount_waits_for_an_unreadable_copy_of_a_page_whose_other_copy_is_lost() {
    for (unreadable, lost) in [(0, 1), (1, 0)] {
        let mut bed = Testbed::new(POOL_BYTES);
        bed.write(QUIET, 0..2, 100);
        bed.unreadable_block = Some(unreadable);
        bed.bad_block = Some(lost);
        bed.cut_power();
        assert!(bed.store.needs_mount());
        bed.unreadable_block = None;
        bed.advance(Duration::from_secs(10));
        assert_eq!(bed.times(QUIET), [0, 1]);
    }
}

#[test]
fn a_segment_that_takes_long_to_fail_stalls_only_one_query() {
    let mut bed = Testbed::new(POOL_BYTES);
    bed.write(QUIET, 0..12, LARGE);
    bed.cut_power();
    bed.bad_block = Some(segment_blocks(0).start);

    bed.requests_left = 0;
    let mut cursor = from_start(QUIET);
    assert!(cursor.poll_next(&mut bed.store).is_pending());
    bed.advance(STALL_TIMEOUT);
    bed.drain(QUIET, &mut cursor);
    assert!(cursor.has_gap());

    bed.requests_left = usize::MAX;
    bed.advance(SECOND);
    assert_eq!(bed.bad_block, None, "the segment was not discarded");
    assert_eq!(bed.times(QUIET).last(), Some(&11));
}

#[test]
fn a_flood_neither_delays_nor_evicts_another_group() {
    let mut bed = Testbed::new(POOL_BYTES);
    for time in 0..20 {
        // Each of these streams stays smaller than the quiet one.
        let mut number = 0;
        while bed
            .offer(&format!("{LOUD}{}", number % 50), time, LARGE)
            .is_ok()
        {
            number += 1;
        }
        bed.write(QUIET, time..time + 1, LARGE);
    }
    bed.cut_power();
    assert_eq!(bed.times(QUIET).len(), 20);
    assert!(bed.used_bytes() < LOG_BUDGET + (100 << 10));
}

#[test]
fn thousands_of_tiny_streams_evict_only_each_other() {
    let mut bed = Testbed::new(POOL_BYTES);
    bed.write(QUIET, 0..80, LARGE);
    bed.write(LOUD, 0..1, 10);
    for number in 0..2000 {
        bed.write(&format!("logs/shop/job{number}"), 0..1, 10);
    }
    bed.cut_power();
    assert_eq!(bed.times(QUIET).len(), 80);
    assert_eq!(bed.times(LOUD), [0]);
    assert_eq!(bed.times("logs/shop/job1999"), [0]);
}

#[test]
fn retention_survives_a_reboot_and_frees_the_space() {
    let mut bed = Testbed::new(POOL_BYTES);
    bed.offer(QUIET, 0, LARGE).unwrap();
    bed.store.set_retention(QUIET, 100_000, HOUR);
    bed.write(QUIET, 1..10, LARGE);
    bed.cut_power();
    bed.advance(Duration::from_secs(3000));
    assert_eq!(bed.times(QUIET), [7, 8, 9]);
    bed.advance(HOUR);
    assert!(bed.store.list("").is_empty());
    bed.advance(HOUR);
    assert_eq!(bed.used_bytes(), 16 << 10);
}

#[test]
fn history_shrinks_as_the_pool_fills_and_outlasts_a_full_one() {
    let mut bed = Testbed::new(POOL_BYTES);
    bed.write(LOUD, 0..130, LARGE);
    bed.foreign_bytes = POOL_BYTES * 5 / 6 - (3 << 20);
    bed.advance(SECOND);
    assert!((1 << 20..3 << 20).contains(&bed.used_bytes()));
    bed.foreign_bytes = POOL_BYTES;
    bed.write(QUIET, 0..30, 100);
    assert_eq!(bed.store.failure(), Some("full"));
    assert!(bed.used_bytes() < LOG_BUDGET / 8);
    bed.foreign_bytes = 0;
    bed.advance(HOUR);
    assert!(bed.store.is_persistent());
    bed.cut_power();
    assert_eq!(bed.times(QUIET).len(), 30);
    assert_eq!(bed.times(LOUD).last(), Some(&129));
}

#[test]
fn a_hung_disk_stops_no_writer_and_costs_no_written_chunk() {
    let mut bed = Testbed::new(1 << 30);
    bed.write(LOUD, 0..2, LARGE);
    bed.requests_left = 0;
    bed.write(LOUD, 2..300, LARGE);
    assert!(bed.store.used_bytes(StreamClass::Logs) < 5 << 20);
    bed.requests_left = usize::MAX;
    bed.advance(SECOND);
    bed.cut_power();
    let times = bed.times(LOUD);
    assert!(times.starts_with(&[0, 1]) && times.ends_with(&[298, 299]));
}

#[test]
fn readers_wait_once_for_a_hung_disk_and_then_get_what_is_in_memory() {
    let mut bed = Testbed::new(POOL_BYTES);
    bed.write(QUIET, 0..10, LARGE);
    bed.requests_left = 0;
    let mut cursor = from_start(QUIET);
    assert!(cursor.poll_next(&mut bed.store).is_pending());
    bed.advance(Duration::from_secs(10));
    assert!(cursor.poll_next(&mut bed.store).is_ready());
    assert!(cursor.has_gap() && bed.store.failure().is_some());
    bed.offer(QUIET, 10, 100).unwrap();
    assert_eq!(bed.times(QUIET), [10]);
    bed.requests_left = usize::MAX;
    bed.advance(SECOND);
    assert_eq!(bed.times(QUIET).len(), 11);
}

#[test]
fn chunks_in_memory_join_a_pool_that_comes_late() {
    let mut bed = Testbed::new(POOL_BYTES);
    bed.write(QUIET, 0..2, 100);
    bed.pool_bytes = 0;
    bed.cut_power();
    bed.write(QUIET, 2..4, 100);
    assert_eq!(bed.times(QUIET), [2, 3]);
    bed.pool_bytes = POOL_BYTES;
    bed.advance(SECOND);
    bed.cut_power();
    assert_eq!(bed.times(QUIET), [0, 1, 2, 3]);
}

#[test]
fn cursors_share_the_work_of_a_tick() {
    let mut bed = Testbed::new(0);
    bed.store.append(LOUD, 0, 0, &[0; 64 << 10], HOUR).unwrap();
    let served = (0..100).filter(|_| from_start(LOUD).poll_next(&mut bed.store).is_ready());
    assert_eq!(served.count(), 4);
}

#[test]
fn a_time_is_a_duration_or_the_start_of_a_date() {
    let since = |text: &str| {
        let range = TimeRange::parse(Some(text), None, 9 * HOUR.as_nanos()).ok()?;
        Some(range.since_ns / SECOND.as_nanos())
    };
    for text in [
        "8h",
        "3600.0",
        "1970-01-01T01",
        "1970-01-01T03:00+02:00",
        "1970-01-01T01:00:00.5Z",
    ] {
        assert_eq!(since(text), Some(3600), "{text}");
    }
    assert_eq!(since("1970-01-02"), Some(86_400));
    for text in ["", "1970-01-1", "1970-02-30", "yesterday"] {
        assert_eq!(since(text), None, "{text}");
    }
    assert!(TimeRange::parse(Some("1h"), Some("2h"), u64::MAX).is_err());
}
