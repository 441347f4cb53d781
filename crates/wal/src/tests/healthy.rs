//! A log on a healthy disk.

use super::bench::{BATCH, Bench, record, records};
use crate::limits::LOG_BUFFERS_MAX;
use crate::{LogError, LogReadOutcome, LogState, Lsn};
use rayos_base::disk::{DiskOperation, SECTOR_BYTES};

#[test]
fn appended_records_are_recovered_in_order() {
    let mut bench = Bench::with_batches(200, 20);
    (21..=60).for_each(|number| assert_eq!(bench.append(&record(number)), number));
    bench.run_until_idle();
    assert!(bench.log.durable().covers(Lsn(60)) && !bench.log.durable().covers(Lsn(61)));
    let mut bench = bench.reopened();
    assert_eq!(bench.recovered, records(1..=60));
    assert_eq!(bench.append(b"more"), 61);
}

#[test]
fn nothing_is_durable_before_a_flush_completes() {
    let mut bench = Bench::new(200);
    let lsn = Lsn(bench.append(b"one"));
    assert!(!bench.log.durable().covers(lsn));
    bench.step();
    assert!(!bench.log.durable().covers(lsn));
    for copy in ["first", "second"] {
        let write = bench.rig.complete_next().expect("a write");
        assert_eq!(write.request.operation, DiskOperation::Write, "{copy} copy");
        bench.log.on_done(bench.now, write);
        assert!(!bench.log.durable().covers(lsn), "it may be in the cache");
        bench.step();
    }
    let flush = bench.rig.complete_next().expect("a flush");
    assert_eq!(flush.request.operation, DiskOperation::Flush);
    assert!(!bench.log.durable().covers(lsn));
    bench.log.on_done(bench.now, flush);
    assert!(bench.log.durable().covers(lsn));
}

#[test]
fn a_batch_is_durable_only_after_all_earlier_ones() {
    let mut bench = Bench::new(200);
    for number in 1..=3 {
        bench.append(&record(number));
        bench.step();
    }
    // The log was idle, so it writes both copies of the first batch at once.
    assert_eq!(bench.rig.waiting.len(), 4);
    let mut first = bench.rig.waiting.pop_front();
    for _ in 0..20 {
        bench.complete_next();
        bench.step();
    }
    assert_eq!(bench.log.durable().last_lsn(), Lsn(0));
    let first = bench.rig.execute(first.take().expect("it was sent"));
    bench.log.on_done(bench.now, first);
    bench.run_until_idle();
    assert_eq!(bench.log.durable().last_lsn(), Lsn(3));
}

#[test]
fn records_of_one_step_share_a_batch_and_a_flush() {
    let mut bench = Bench::new(200);
    bench.run_until_idle();
    (1..=50).for_each(|number| assert_eq!(bench.append(&record(number)), number));
    bench.run_until_idle();
    let counters = bench.log.view().counters;
    assert_eq!(
        (counters.records, counters.batches, counters.flushes),
        (50, 1, 1)
    );
}

#[test]
fn the_largest_record_fills_a_batch() {
    let mut bench = Bench::new(200);
    let bytes_max = bench.log.record_bytes_max();
    assert_eq!(bytes_max, BATCH as usize * SECTOR_BYTES - 76 - 8);
    let long = std::vec![7; bytes_max];
    bench.append(&long);
    bench.append(b"");
    let bytes = bytes_max + 1;
    assert_eq!(
        bench.log.append(&std::vec![7; bytes]),
        Err(LogError::TooLong { bytes, bytes_max })
    );
    bench.run_until_idle();
    let bench = bench.reopened();
    assert_eq!(bench.recovered, [(1, long), (2, std::vec![])]);
}

#[test]
fn a_full_log_refuses_until_a_checkpoint() {
    let mut bench = Bench::new(16 + 4 * BATCH);
    let mut last = 0;
    let error = loop {
        bench.run_until_idle();
        match bench.log.append(&record(last + 1)) {
            Ok(lsn) => last = lsn.0,
            Err(error) => break error,
        }
    };
    assert_eq!(error, LogError::Full);
    assert!(bench.log.view().counters.full > 0);
    bench.log.checkpoint(Lsn(last)).expect("it is there");
    assert_eq!(bench.append(&record(last + 1)), last + 1);
    bench.wait_for_seal();
    let bench = bench.reopened();
    assert_eq!(bench.recovered, records(last..=last + 1));
}

#[test]
fn the_log_wraps_around_many_times() {
    let mut bench = Bench::new(16 + 5 * BATCH + 3);
    for number in 1..=500 {
        let length = 1 + (number as usize * 37) % 1500;
        let mut bytes = record(number);
        bytes.resize(length.max(bytes.len()), number as u8);
        bench.append(&bytes);
        bench.run_until_idle();
        let keep = number.saturating_sub(2).max(1);
        bench.log.checkpoint(Lsn(keep)).expect("it is in the log");
        if number % 7 == 0 {
            bench.wait_for_seal();
            bench = bench.reopened();
            let numbers: std::vec::Vec<u64> = bench.recovered.iter().map(|(lsn, _)| *lsn).collect();
            assert_eq!(numbers, (keep..=number).collect::<std::vec::Vec<_>>());
        }
    }
}

#[test]
fn truncated_records_never_reappear() {
    let mut bench = Bench::with_batches(400, 10);
    (11..=14).for_each(|number| assert_eq!(bench.append(&record(number)), number));
    bench.append_each(10);
    // Truncate in the middle of a batch that has other batches after it.
    bench.log.truncate(Lsn(12)).expect("it is in the log");
    assert_eq!(bench.log.next_lsn(), Lsn(13));
    assert!(!bench.log.durable().covers(Lsn(13)));
    assert_eq!(bench.append(b"another 13"), 13);
    bench.run_until_idle();
    assert!(bench.log.durable().covers(Lsn(13)));
    let mut expected = records(1..=12);
    expected.push((13, b"another 13".to_vec()));
    let mut bench = bench.reopened();
    assert_eq!(bench.recovered, expected);
    // New batches of the same length overwrite the old ones, but do not link to the old batches that follow.
    bench.log.truncate(Lsn(5)).expect("it is in the log");
    bench.run_until_idle();
    let mut bench = bench.reopened();
    assert_eq!(bench.recovered, records(1..=5));
    bench.append(b"another 6");
    bench.run_until_idle();
    let bench = bench.reopened();
    assert_eq!(bench.recovered.len(), 6);
    assert_eq!(bench.recovered[5].1, b"another 6");
}

#[test]
fn records_that_were_not_sent_are_truncated_in_memory() {
    let mut bench = Bench::new(200);
    (1..=5).for_each(|number| assert_eq!(bench.append(&record(number)), number));
    bench.log.truncate(Lsn(3)).expect("it is in the batch");
    assert_eq!(bench.append(b"another 4"), 4);
    bench.run_until_idle();
    assert_eq!(bench.log.view().counters.truncations, 0);
    let bench = bench.reopened();
    assert_eq!(bench.recovered.len(), 4);
    assert_eq!(bench.recovered[3].1, b"another 4");
}

#[test]
fn overlapping_truncations_keep_the_shortest_prefix() {
    let mut bench = Bench::with_batches(400, 12);
    bench.log.truncate(Lsn(9)).expect("it is in the log");
    bench.append(b"lost");
    bench.step();
    bench.log.truncate(Lsn(4)).expect("it is in the log");
    bench.append(b"another 5");
    assert_eq!(bench.log.truncate(Lsn(6)), Err(LogError::OutOfRange));
    bench.run_until_idle();
    let bench = bench.reopened();
    let mut expected = records(1..=4);
    expected.push((5, b"another 5".to_vec()));
    assert_eq!(bench.recovered, expected);
}

#[test]
fn old_records_are_read_back() {
    let mut bench = Bench::new(600);
    (1..=20).for_each(|number| assert_eq!(bench.append(&record(number)), number));
    bench.append_each(200);
    bench.log.truncate(Lsn(150)).expect("it is in the log");
    bench.append_each(50);
    bench.log.checkpoint(Lsn(30)).expect("it is in the log");
    let (read, end) = bench.read_all(40, u64::MAX);
    assert_eq!(read, records(40..=200));
    assert_eq!(end, LogReadOutcome::Through(Lsn(201)));
    let (read, end) = bench.read_all(149, 152);
    assert_eq!(
        (read, end),
        (records(149..=152), LogReadOutcome::Through(Lsn(153)))
    );
    assert_eq!(
        bench.log.start_read(Lsn(29), Lsn(40)),
        Err(LogError::OutOfRange)
    );
    let (read, _) = bench.read_all(201, 300);
    assert!(read.is_empty());
}

#[test]
fn a_read_ends_when_the_log_is_truncated() {
    let mut bench = Bench::with_batches(600, 30);
    bench.log.start_read(Lsn(1), Lsn(30)).expect("a read");
    assert_eq!(
        bench.log.start_read(Lsn(1), Lsn(30)),
        Err(LogError::Reading)
    );
    bench.log.truncate(Lsn(7)).expect("it is in the log");
    bench.run_until_idle();
    assert_eq!(
        bench.log.poll_read(&mut |_, _| {}),
        Some(LogReadOutcome::Truncated)
    );
    assert_eq!(bench.log.view().next, Lsn(8));
}

#[test]
fn a_read_overtaken_by_a_checkpoint_reports_no_damage() {
    let mut bench = Bench::with_batches(16 + 5 * BATCH, 10);
    bench.log.start_read(Lsn(1), Lsn(10)).expect("a read");
    let mut got = 0;
    bench.run_until_idle();
    assert_eq!(bench.log.poll_read(&mut |_, _| got += 1), None);
    for number in 11..=60 {
        bench.append(&record(number));
        bench.run_until_idle();
        let keep = Lsn(number - 1);
        bench.log.checkpoint(keep).expect("it is in the log");
    }
    let end = bench.log.poll_read(&mut |_, _| {});
    assert_eq!((end, got < 10), (Some(LogReadOutcome::Compacted), true));
}

#[test]
fn no_batch_is_written_beyond_the_recovery_scan() {
    let superblocks = super::bench::FIRST..super::bench::FIRST + 16;
    let mut bench = Bench::new(40_000);
    let long = std::vec![7; bench.log.record_bytes_max()];

    // Hold back the superblock writes.
    let mut held = std::vec![];
    let mut refused = 0;
    while refused < 20 {
        refused = match bench.log.append(&long) {
            Ok(_) => 0,
            Err(error) => {
                assert_eq!(error, LogError::Busy);
                refused + 1
            }
        };

        bench.step();
        while let Some(request) = bench.rig.waiting.pop_front() {
            if superblocks.contains(&request.sector) {
                held.push(request);
                continue;
            }
            let done = bench.rig.execute(request);
            bench.log.on_done(bench.now, done);
        }
    }

    let written = bench.log.view().counters.sectors;
    let reach = bench.log.area.scan_sectors();
    assert!((reach - 2 * BATCH..=reach).contains(&written), "{written}");

    bench.rig.waiting.extend(held);
    bench.append(&long);
    bench.run_until_idle();
    assert!(bench.log.is_flushed());
}

#[test]
fn an_unsubmitted_read_reports_its_end_immediately() {
    let mut bench = Bench::with_batches(600, 30);
    bench.log.start_read(Lsn(1), Lsn(30)).expect("a read");
    assert!(!bench.log.is_read_ready());
    bench.log.truncate(Lsn(7)).expect("it is in the log");
    assert!(bench.log.is_read_ready());
    assert_eq!(
        bench.log.poll_read(&mut |_, _| {}),
        Some(LogReadOutcome::Truncated)
    );
    bench.run_until_idle();
    bench.log.start_read(Lsn(1), Lsn(7)).expect("a read");
    bench.rig.disks.clear();
    bench.step();
    assert!(bench.log.has_failed() && bench.log.is_read_ready());
    let end = bench.log.poll_read(&mut |_, _| {});
    assert!(matches!(end, Some(LogReadOutcome::Failed(_))), "{end:?}");
}

#[test]
fn a_full_log_is_busy_while_a_truncation_frees_space() {
    let mut bench = Bench::new(16 + 4 * BATCH);
    let mut last = 0;
    while let Ok(lsn) = bench.log.append(&record(last + 1)) {
        last = lsn.0;
        bench.run_until_idle();
    }
    assert_eq!(bench.log.append(b"more"), Err(LogError::Full));
    bench.log.truncate(Lsn(2)).expect("it is in the log");
    assert_eq!(bench.log.append(b"more"), Err(LogError::Busy));
    assert_eq!(bench.append(b"another 3"), 3);
}

#[test]
fn a_failed_write_fails_the_log_and_says_where() {
    let mut bench = Bench::with_batches(200, 2);
    let second = bench.log.area.sectors;
    let third = super::bench::FIRST + 16 + 2;
    bench.rig.bad_sectors = std::vec![third, third + second];
    bench.append(b"lost");
    bench.run_until_idle();
    assert_eq!(bench.state().name(), "failed");
    assert!(bench.log.durable().covers(Lsn(2)) && !bench.log.durable().covers(Lsn(3)));
    let error = bench.log.append(b"more").expect_err("it has failed");
    let sector = std::format!("sector {}", third + second);
    assert!(std::format!("{error}").contains(&sector), "{error}");
}

#[test]
fn a_disk_without_a_cache_needs_no_flush() {
    let mut bench = Bench::new(200);
    bench.rig.has_no_cache = true;
    bench.append_each(3);
    assert!(bench.log.durable().covers(Lsn(3)));
    assert_eq!(bench.log.view().counters.flushes, 0);
}

#[test]
fn an_unformatted_or_resized_region_is_rejected() {
    let mut bench = Bench::opened(std::vec![0; 600 * SECTOR_BYTES], std::vec![], 200);
    assert_eq!(bench.state(), LogState::Failed(LogError::NotFormatted));
    assert_eq!(bench.log.append(b"x"), Err(LogError::NotFormatted));
    let mut disk = Bench::new(200).rig.disks.remove(0);
    disk.resize(800 * SECTOR_BYTES, 0);
    let bench = Bench::opened(disk, std::vec![], 300);
    assert_eq!(bench.state(), LogState::Failed(LogError::GeometryMismatch));
}

#[test]
fn close_releases_all_buffers_in_any_state() {
    let closed = |bench: Bench| {
        let mut count = 0;
        bench.log.close(&mut |_| count += 1);
        count
    };

    let all = closed(Bench::new(200));
    assert_eq!(all, LOG_BUFFERS_MAX + 1);
    let mut filling = Bench::new(200);
    filling.append(b"not sent");
    assert_eq!(closed(filling), all);

    // Close the log at each step of a recovery, a read and a truncation.
    for steps in 0..12 {
        let full = Bench::with_batches(200, 30);
        let go = |bench: &mut Bench| {
            for _ in 0..steps {
                bench.step();
                while bench.complete_next() {}
            }
        };

        let mut reading = full.reopened();
        reading.log.start_read(Lsn(2), Lsn(29)).expect("a read");
        go(&mut reading);
        assert_eq!(closed(reading), all, "reading, {steps}");

        let mut truncating = Bench::with_batches(200, 30);
        truncating.log.truncate(Lsn(7)).expect("a cut");
        go(&mut truncating);
        assert_eq!(closed(truncating), all, "cutting, {steps}");

        let written = Bench::with_batches(200, 30);
        let mut recovering = Bench::on(written.rig, 200);
        go(&mut recovering);
        assert_eq!(closed(recovering), all, "recovering, {steps}");
    }
}

#[test]
fn an_evicting_log_never_stays_full() {
    let mut bench = Bench::new(16 + 4 * BATCH);
    let mut number = 1;
    while number <= 500 {
        match bench.log.append_evicting(&record(number)) {
            Ok(lsn) => {
                assert_eq!(lsn, Lsn(number));
                number += 1;
            }
            Err(error) => assert_eq!(error, LogError::Busy),
        }
        bench.run_until_idle();
    }
    assert!(bench.log.view().counters.evicted > 400);
    let bench = bench.reopened();
    let (first, _) = bench.recovered[0];
    assert!(first > 400 && first < 500);
    assert_eq!(bench.recovered, records(first..=500));
}
