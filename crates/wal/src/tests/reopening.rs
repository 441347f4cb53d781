//! Tests of reopening a log after a temporary disk failure.

use super::bench::{BATCH, Bench, record, records, setup};
use crate::{DamagedPart, Log, LogError, LogState, Lsn};
use rayos_base::buffer::Buffer;
use rayos_base::disk::{DiskError, DiskOperation};
use rayos_block::rig::RamDisks;
use rayos_block::{IoCompletion, IoError, IoMemory};
use std::vec::Vec;

const SECTORS: u64 = 200;

/// Returns a log that stored five records and then failed to write the sixth.
fn failed() -> Bench {
    let mut bench = Bench::with_batches(SECTORS, 5);
    bench.rig.bad_sectors = (0..2 * SECTORS).collect();
    bench.append(&record(6));
    bench.run_until_idle();
    assert_eq!(bench.state().name(), "failed");
    bench.recovered.clear();
    bench
}

fn reopen(bench: &mut Bench, is_strict: bool) {
    bench.log.reopen(is_strict);
    bench.run_until_idle();
}

#[test]
fn reopening_recovers_durable_records_and_resumes() {
    let mut bench = failed();
    assert_eq!(bench.log.durable().last_lsn(), Lsn(5));
    for round in 1..=20 {
        // While the disk is bad, reopening fails without leaking buffers.
        reopen(&mut bench, true);
        assert!(bench.log.may_reopen(), "round {round}");
    }
    bench.rig.bad_sectors.clear();
    bench.recovered.clear();
    reopen(&mut bench, true);
    assert_eq!(bench.state(), LogState::Open);
    assert_eq!(bench.recovered, records(1..=5));
    assert_eq!(bench.append(&record(6)), 6);
    bench.append_each(20);
    assert_eq!(bench.log.view().counters.reopened, 21);
    assert_eq!(bench.reopened().recovered, records(1..=26));
}

#[test]
fn a_missing_durable_record_is_a_loss_even_without_a_seal() {
    let mut bench = failed();
    bench.rig.bad_sectors.clear();
    bench.damage(4, |bytes| bytes.fill(0));
    reopen(&mut bench, false);
    let damage = bench.loss();
    assert_eq!((damage.part, damage.lsn), (DamagedPart::Header, Lsn(5)));
    // Once the loss is accepted, the record is no longer expected.
    bench.log.accept_loss().expect("it is damaged");
    bench.run_until_idle();
    assert_eq!(bench.append(&record(5)), 5);
}

#[test]
fn a_strict_reopen_fails_on_an_unreadable_sector() {
    let mut bench = failed();
    let fifth = super::bench::FIRST + 16 + 4;
    let second = bench.log.area.sectors;
    bench.rig.bad_sectors = std::vec![fifth, fifth + second];
    reopen(&mut bench, true);
    assert_eq!(bench.state().name(), "failed");
    reopen(&mut bench, false);
    assert_eq!(bench.state().name(), "damaged");
}

#[test]
fn unreadable_superblocks_are_a_disk_error_not_a_missing_log() {
    let mut bench = Bench::with_batches(SECTORS, 3);
    bench.rig.bad_sectors = (0..2 * SECTORS).collect();
    let mut bench = bench.reopened();
    assert!(bench.log.may_reopen(), "{:?}", bench.state());
    bench.rig.bad_sectors.clear();
    reopen(&mut bench, true);
    assert_eq!(bench.recovered, records(1..=3));
}

#[test]
fn nothing_is_durable_if_the_recovery_flush_fails() {
    let bench = Bench::with_batches(SECTORS, 3);
    let mut bench = Bench::on(bench.rig, SECTORS);
    let flush = loop {
        bench.step();
        let request = bench.rig.waiting.pop_front().expect("it reads on");
        match request.operation {
            DiskOperation::Flush => break request,
            _ => {
                let done = bench.rig.execute(request);
                bench.log.on_done(bench.now, done);
            }
        }
    };
    let result = Err(IoError::Disk(DiskError::Gone));
    let request = flush;
    bench
        .log
        .on_done(bench.now, IoCompletion { request, result });
    assert_eq!(bench.state().name(), "failed");
    assert_eq!(bench.recovered, records(1..=3));
    assert_eq!(bench.log.durable().last_lsn(), Lsn(0));
}

/// A memory source that can be made to run out.
struct LimitedMemory {
    left: usize,
    released: Vec<Buffer>,
}

impl IoMemory for LimitedMemory {
    fn take_buffer(&mut self, bytes: usize) -> Option<Buffer> {
        self.left = self.left.checked_sub(1)?;
        RamDisks::default().take_buffer(bytes)
    }

    fn release_buffer(&mut self, buffer: Buffer) {
        self.released.push(buffer);
    }
}

#[test]
fn open_releases_its_buffers_if_memory_runs_out() {
    let area = setup(SECTORS);
    for left in 0..=crate::limits::LOG_BUFFERS_MAX {
        let released = Vec::new();
        let mut memory = LimitedMemory { left, released };
        let opened = Log::open(&area, &mut memory);
        assert_eq!(opened.err(), Some(LogError::NoMemory));
        assert_eq!(memory.released.len(), left);
    }
}

#[test]
fn the_head_never_moves_past_a_truncation() {
    for is_begun in [false, true] {
        let mut bench = Bench::new(16 + 30 * BATCH);
        bench.append_each(30);
        bench.log.truncate(Lsn(10)).expect("it is in the log");
        if is_begun {
            bench.step();
        }
        for number in 11..=20 {
            assert_eq!(bench.append(&record(number)), number);
        }
        // Record 20 has not been written yet; the one on disk with that LSN is stale.
        bench.log.checkpoint(Lsn(20)).expect("it was appended");
        bench.wait_for_seal();
        bench.append_each(5);
        bench.wait_for_seal();
        let bench = bench.reopened();
        assert_eq!(bench.recovered, records(20..=25), "begun: {is_begun}");
    }
}

#[test]
fn a_read_error_during_truncation_fails_the_log() {
    let mut bench = Bench::with_batches(SECTORS, 10);
    bench.rig.bad_sectors = (0..2 * SECTORS).collect();
    bench.log.truncate(Lsn(4)).expect("it is in the log");
    bench.run_until_idle();
    assert_eq!(bench.state().name(), "failed");
    assert_eq!(bench.log.durable().last_lsn(), Lsn(4));
    bench.rig.bad_sectors.clear();
    bench.recovered.clear();
    reopen(&mut bench, true);
    // The truncation never reached the disk.
    assert_eq!(bench.recovered, records(1..=10));
}
