//! Tests of the queue with all kinds of disks.

mod cipher;
mod emulation;
mod flushes;
mod wakes;

use super::*;
use crate::IoOwner;
use crate::schedulers::{FirstCome, IoPolicy, WaitingIo, WaitingTable};
use rayos_base::buffer::Buffer;
use rayos_base::disk::DiskOperation::{Discard, Flush, Read, Write};
use rayos_base::disk::{DiskRequest, DiskView, SECTOR_BYTES};
use rayos_base::prng::Prng;
use std::collections::VecDeque;
use std::vec;
use std::vec::Vec;

const SECTORS: u64 = 4096;

/// A disk whose completions and failures the test controls.
#[derive(Default)]
struct FakeDisk {
    sectors: Vec<u8>,
    block_sectors: u64,
    waiting: VecDeque<DiskRequest>,
    done: VecDeque<DiskCompletion>,
    requests_max: usize,
    /// Bad sectors: any request that touches one fails.
    bad: Vec<u64>,
    /// If true, the disk completes every request with `Gone`.
    is_reset: bool,
    /// Rejects every request with this error.
    refuses: Option<DiskError>,
    has_write_cache: bool,
    starts: u32,
    /// Operation, first sector and length of each request, in arrival order.
    seen: Vec<(DiskOperation, u64, u64)>,
}

impl FakeDisk {
    fn new() -> Self {
        Self {
            sectors: vec![0; SECTORS as usize * SECTOR_BYTES],
            block_sectors: 1,
            requests_max: 64,
            has_write_cache: true,
            starts: 1,
            ..Self::default()
        }
    }

    fn complete(&mut self, index: usize) {
        let Some(mut request) = self.waiting.remove(index) else {
            return;
        };
        let result = if self.is_reset {
            Err(DiskError::Gone)
        } else {
            self.execute(&mut request)
        };
        self.done.push_back(DiskCompletion { request, result });
    }

    /// Hands the completed requests to the queue.
    fn reap(&mut self, queue: &mut BlockQueue, now: Instant) {
        while let Some(done) = self.completed() {
            queue.on_completion(now, done);
        }
    }

    fn execute(&mut self, request: &mut DiskRequest) -> Result<(), DiskError> {
        let span = request.sector..request.sector + request.sectors;
        if self.bad.iter().any(|bad| span.contains(bad)) {
            let sector = request.sector;
            return Err(DiskError::Device { sector });
        }
        let mut at = request.sector as usize * SECTOR_BYTES;
        let total = request.sectors as usize * SECTOR_BYTES;
        match request.operation {
            Write => request.data.visit(total, &mut |buffer, bytes| {
                self.sectors[at..at + bytes].copy_from_slice(&buffer.bytes()[..bytes]);
                at += bytes;
            }),
            Read => request.data.visit_mut(total, &mut |bytes| {
                bytes.copy_from_slice(&self.sectors[at..at + bytes.len()]);
                at += bytes.len();
            }),
            _ => {}
        }
        Ok(())
    }
}

impl Disk for FakeDisk {
    fn info(&self) -> DiskInfo {
        DiskInfo {
            name: "disk0",
            sectors: SECTORS,
            block_sectors: self.block_sectors,
            is_read_only: false,
            has_write_cache: self.has_write_cache,
            can_discard: true,
            can_write_zeroes: true,
            requests_max: self.requests_max,
            segments_max: 64,
            transfer_bytes_max: 1 << 20,
            starts: self.starts,
        }
    }

    fn submit(&mut self, request: DiskRequest) -> Result<(), (DiskError, DiskRequest)> {
        if self.waiting.len() >= self.requests_max {
            return Err((DiskError::Busy, request));
        }
        if let Some(error) = self.refuses {
            return Err((error, request));
        }
        let is_aligned = (request.sector | request.sectors).is_multiple_of(self.block_sectors);
        if request.sector + request.sectors > SECTORS || !is_aligned {
            let sector = request.sector;
            return Err((DiskError::OutOfRange { sector }, request));
        }
        self.seen
            .push((request.operation, request.sector, request.sectors));
        self.waiting.push_back(request);
        Ok(())
    }

    fn kick(&mut self) {}

    fn completed(&mut self) -> Option<DiskCompletion> {
        self.done.pop_front()
    }

    fn view(&self) -> DiskView {
        DiskView::default()
    }
}

fn queue() -> BlockQueue {
    BlockQueue::new(IoPolicy::Noop.new_scheduler())
}

fn at(millis: u64) -> Instant {
    Instant::ZERO + Duration::from_millis(millis)
}

fn request(operation: DiskOperation, number: u64, sector: u64, sectors: u64) -> IoRequest {
    let has_data = matches!(operation, Read | Write);
    let bytes = sectors as usize * SECTOR_BYTES;
    let data = has_data.then(|| Buffer::new(vec![number as u8; bytes].leak(), 0));
    let mut request = IoRequest::for_kernel(IoOwner::Bench(None), 0, operation, sector, sectors);
    request.tag.number = number;
    request.data = data;
    request
}

fn read_by(tenant: Tenant, number: u64, sector: u64, sectors: u64) -> IoRequest {
    let read = request(Read, number, sector, sectors);
    IoRequest { tenant, ..read }
}

fn flush(owner: IoOwner) -> IoRequest {
    let mut flush = request(Flush, 99, 0, 0);
    flush.tag.owner = owner;
    flush
}

/// Completes all requests in order and returns the results.
fn complete_all(queue: &mut BlockQueue, disk: &mut FakeDisk, now: Instant) -> Vec<IoCompletion> {
    let mut ended = Vec::new();
    for _ in 0..10_000 {
        queue.step(now, Some(disk));
        disk.complete(0);
        disk.reap(queue, now);
        ended.extend(core::iter::from_fn(|| queue.take_completion()));
        if queue.slots.used() == 0 {
            break;
        }
    }
    ended
}

#[test]
fn adjacent_requests_merge_and_each_gets_its_buffer_back() {
    let mut queue = queue();
    let mut disk = FakeDisk::new();
    for (number, sector) in [(1, 16), (2, 8), (3, 24), (4, 100)] {
        let write = request(Write, number, sector, 8);
        queue.submit(at(0), write).unwrap();
    }
    let ended = complete_all(&mut queue, &mut disk, at(1));
    let writes = [(Write, 8, 24), (Write, 100, 8)];
    assert_eq!(disk.seen, writes);
    for done in &ended {
        let first = done.request.data.as_ref().unwrap().bytes()[0];
        assert_eq!(
            (u64::from(first), done.result),
            (done.request.tag.number, Ok(()))
        );
        let offset = done.request.sector as usize * SECTOR_BYTES;
        assert!(
            disk.sectors[offset..offset + 8 * SECTOR_BYTES]
                .iter()
                .all(|byte| *byte == first)
        );
    }
    assert_eq!((ended.len(), queue.view().counts.merged), (4, 2));
}

#[test]
fn a_transfer_grows_to_a_mebibyte_and_no_further() {
    let mut queue = queue();
    let mut disk = FakeDisk::new();
    for number in 0..24 {
        let read = request(Read, number, number * 128, 128);
        queue.submit(at(0), read).unwrap();
    }
    complete_all(&mut queue, &mut disk, at(1));
    let sectors: Vec<u64> = disk.seen.iter().map(|(_, _, sectors)| *sectors).collect();
    assert_eq!(sectors, [2048, 1024]);
}

#[test]
fn a_failed_transfer_is_tried_in_parts_until_the_bad_sector_is_known() {
    let mut queue = queue();
    let mut disk = FakeDisk::new();
    disk.bad.push(17);
    for number in 0..4 {
        let read = request(Read, number, number * 8, 8);
        queue.submit(at(0), read).unwrap();
    }
    let mut ended = complete_all(&mut queue, &mut disk, at(1));
    ended.sort_by_key(|done| done.request.tag.number);
    let results: Vec<_> = ended.iter().map(|done| done.result).collect();
    let error = Err(IoError::Disk(DiskError::Device { sector: 16 }));
    assert_eq!(results, [Ok(()), Ok(()), error, Ok(())]);
    let tries = disk
        .seen
        .iter()
        .filter(|(_, sector, _)| *sector == 16)
        .count();
    assert_eq!(tries, usize::from(TRIES_MAX));
}

#[test]
fn without_its_disk_everything_ends_and_a_full_queue_refuses() {
    let mut queue = queue();
    for number in 0..IO_REQUESTS_MAX as u64 {
        queue
            .submit(at(0), request(Write, number, number, 1))
            .unwrap();
    }
    let (error, _) = queue.submit(at(0), flush(IoOwner::Log)).unwrap_err();
    assert_eq!((error, queue.usage().refused), (IoError::Full, Some(1)));
    queue.step(at(0), None);
    let ended: Vec<_> = core::iter::from_fn(|| queue.take_completion()).collect();
    let gone = Err(IoError::Disk(DiskError::Gone));
    assert!(ended.iter().all(|done| done.result == gone));
    assert_eq!(
        (ended.len(), queue.free_slots()),
        (IO_REQUESTS_MAX, IO_REQUESTS_MAX)
    );
}

#[test]
fn a_tenant_over_its_bandwidth_waits_and_others_do_not() {
    let mut queue = queue();
    let mut disk = FakeDisk::new();
    let tenant = Tenant::new(2).unwrap();
    queue.limits_mut().set_limit(at(0), tenant, Some(1 << 20));
    let read = |number: u64, tenant| read_by(tenant, number, number * 1024, 1024);
    // Each read is 512 KiB: two fit in the burst, and then one is admitted every 500 ms.
    for number in 0..4 {
        queue.submit(at(0), read(number, tenant)).unwrap();
    }
    queue.submit(at(0), read(0, Tenant::KERNEL)).unwrap();
    queue.step(at(0), Some(&mut disk));
    assert_eq!(
        (queue.view().throttled, disk.seen.len()),
        (2, 2),
        "{:?}",
        disk.seen
    );
    let due = queue.limits.next_deadline().unwrap();
    queue.step(at(499), Some(&mut disk));
    assert_eq!(queue.view().throttled, 2);
    queue.step(due.max(at(500)), Some(&mut disk));
    assert_eq!(queue.view().throttled, 1);
    queue.limits_mut().set_limit(at(501), tenant, None);
    assert_eq!(complete_all(&mut queue, &mut disk, at(502)).len(), 5);
}

/// Always picks the newest request: the worst case for starvation.
#[derive(Default)]
struct LastCome(FirstCome);

impl IoScheduler for LastCome {
    fn add(&mut self, now: Instant, waiting: WaitingIo) {
        self.0.add(now, waiting);
    }

    fn next(&mut self, now: Instant, disk: DispatchState) -> Option<WaitingIo> {
        let mut all: Vec<_> = core::iter::from_fn(|| self.0.next(now, disk)).collect();
        let last = all.pop();
        all.into_iter().for_each(|each| self.0.add(now, each));
        last
    }

    fn take(&mut self, now: Instant, slot: SlotIndex) -> Option<WaitingIo> {
        self.0.take(now, slot)
    }

    fn merges(&self) -> bool {
        false
    }

    fn table(&self) -> &WaitingTable {
        self.0.table()
    }
}

#[test]
fn no_scheduler_can_starve_a_request_beyond_the_bound() {
    let mut queue = BlockQueue::new(Box::new(LastCome::default()));
    let mut disk = FakeDisk::new();
    queue.set_depth(1);
    queue.submit(at(0), request(Read, 0, 0, 1)).unwrap();
    queue.submit(at(0), request(Read, 1, 9, 1)).unwrap();
    let mut first_ended_at = None;
    for step in 1..1000 {
        let now = at(step * 10);
        queue.submit(now, request(Read, step + 1, step, 1)).unwrap();
        queue.step(now, Some(&mut disk));
        disk.complete(0);
        disk.reap(&mut queue, now);
        while let Some(done) = queue.take_completion() {
            if done.request.tag.number == 0 {
                first_ended_at = Some(now);
            }
        }
    }
    let ended_at = first_ended_at.expect("it ended");
    assert!(ended_at >= at(0) + WAIT_MAX && ended_at <= at(200) + WAIT_MAX);
    assert!(queue.view().counts.overdue >= 1);
}

#[test]
fn every_request_completes_once_despite_errors_resets_and_scheduler_changes() {
    for seed in 0..200 {
        let mut prng = Prng::new(seed);
        let policy = IoPolicy::ALL[seed as usize % 12];
        let mut queue = BlockQueue::new(policy.new_scheduler());
        let mut disk = FakeDisk::new();
        disk.requests_max = 1 + prng.below(8) as usize;
        disk.bad = (0..4).map(|_| prng.below(256)).collect();

        let mut out = std::collections::BTreeSet::new();
        let mut number = 0;
        for step in 0..600 {
            let now = at(step);
            for _ in 0..prng.below(4) {
                let operation = [Read, Write, Flush, Discard][prng.below(4) as usize];
                let (sector, sectors) = match operation {
                    Flush => (0, 0),
                    _ => (prng.below(260), 1 + prng.below(8)),
                };
                number += 1;
                let tried = queue.submit(now, request(operation, number, sector, sectors));
                if tried.is_ok() {
                    out.insert(number);
                }
            }

            disk.is_reset = prng.one_in(20);
            if prng.one_in(100) {
                queue.step(now, None);
            } else {
                queue.step(now, Some(&mut disk));
            }
            if prng.one_in(50) {
                let policy = IoPolicy::ALL[prng.below(12) as usize];
                queue.set_scheduler(now, policy.new_scheduler());
            }
            if prng.one_in(50) {
                queue.set_depth(1 + prng.below(64) as usize);
            }

            disk.refuses = prng.one_in(20).then_some(DiskError::Gone);
            disk.starts += u32::from(prng.one_in(100));
            for _ in 0..prng.below(6) {
                let count = disk.waiting.len() as u64;
                if count > 0 {
                    disk.complete(prng.below(count) as usize);
                }
            }
            disk.reap(&mut queue, now);

            while let Some(done) = queue.take_completion() {
                assert!(out.remove(&done.request.tag.number), "seed {seed}");
                let is_transfer = matches!(done.request.operation, Read | Write);
                assert_eq!(done.request.data.is_some(), is_transfer, "seed {seed}");
            }
        }

        disk.is_reset = false;
        disk.refuses = None;
        for done in complete_all(&mut queue, &mut disk, at(700)) {
            assert!(out.remove(&done.request.tag.number), "seed {seed}");
        }

        assert!(out.is_empty(), "seed {seed}: {out:?}");
        assert_eq!(queue.free_slots(), IO_REQUESTS_MAX);
    }
}
