//! No request stalls while a disk is idle, and no wake-up is spurious.

use super::*;
use crate::schedulers::FinishedIo;

#[test]
fn a_rejected_request_completes_at_once() {
    let mut queue = queue();
    let mut disk = FakeDisk::new();
    let beyond = request(Read, 1, SECTORS, 1);
    queue.submit(at(0), beyond).unwrap();
    queue.step(at(0), Some(&mut disk));
    // The disk rejected the request and will not complete it, so the queue must ask for a tick itself.
    assert_eq!(queue.next_deadline(at(0)), Some(at(0)));
    let done = queue.take_completion().unwrap();
    let error = DiskError::OutOfRange { sector: SECTORS };
    assert_eq!(done.result, Err(IoError::Disk(error)));
    assert_eq!(queue.next_deadline(at(0)), None);
}

#[test]
fn without_a_disk_nothing_is_due() {
    let mut queue = queue();
    let mut disk = FakeDisk::new();
    let tenant = Tenant::new(1).unwrap();
    queue.limits_mut().set_limit(at(0), tenant, Some(1));
    for number in 0..3 {
        let read = read_by(tenant, number, 0, 2048);
        queue.submit(at(0), read).unwrap();
    }
    disk.refuses = Some(DiskError::Busy);
    queue.step(at(1), Some(&mut disk));
    queue.step(at(2), None);
    while queue.take_completion().is_some() {}
    assert_eq!(queue.next_deadline(at(9)), None);
    queue.limits_mut().set_limit(at(10), tenant, Some(2));
    queue.step(at(10), None);
    assert_eq!(queue.next_deadline(at(10)), None);
}

#[test]
fn a_disk_that_is_being_reset_is_asked_again_when_it_is_up() {
    let mut queue = queue();
    let mut disk = FakeDisk::new();
    disk.refuses = Some(DiskError::Gone);
    queue.submit(at(0), request(Read, 1, 8, 8)).unwrap();
    for millis in 0..500 {
        queue.step(at(millis), Some(&mut disk));
        let next = queue.next_deadline(at(millis)).expect("it is asked again");
        assert!(next > at(millis) && next <= at(millis + 1));
    }
    disk.refuses = None;
    assert_eq!(
        complete_all(&mut queue, &mut disk, at(500))[0].result,
        Ok(())
    );
}

#[test]
fn an_out_of_range_request_does_not_fail_its_neighbour() {
    let mut queue = queue();
    let mut disk = FakeDisk::new();
    for (number, sector) in [(1, SECTORS - 8), (2, SECTORS)] {
        let read = request(Read, number, sector, 8);
        queue.submit(at(0), read).unwrap();
    }
    let mut ended = complete_all(&mut queue, &mut disk, at(1));
    ended.sort_by_key(|done| done.request.tag.number);
    let error = DiskError::OutOfRange { sector: SECTORS };
    assert_eq!(ended[0].result, Ok(()));
    assert_eq!(ended[1].result, Err(IoError::Disk(error)));
}

#[test]
fn an_overflowing_sector_range_is_rejected_on_submit() {
    let mut queue = queue();
    let mut read = request(Read, 1, 0, 8);
    read.sector = u64::MAX;
    let (error, _) = queue.submit(at(0), read).unwrap_err();
    let sector = u64::MAX;
    assert_eq!(error, IoError::Disk(DiskError::OutOfRange { sector }));
}

#[test]
fn adjacent_reads_and_writes_are_not_merged() {
    let mut queue = queue();
    let mut disk = FakeDisk::new();

    for (number, operation) in [(0, Read), (1, Write), (2, Read), (3, Write)] {
        let one = request(operation, number, number * 8, 8);
        queue.submit(at(0), one).unwrap();
    }
    assert_eq!(complete_all(&mut queue, &mut disk, at(1)).len(), 4);
    let expected = [(Read, 0, 8), (Write, 8, 8), (Read, 16, 8), (Write, 24, 8)];
    assert_eq!(disk.seen, expected);
}

/// Time spent throttled is not time spent waiting for the disk.
#[test]
fn throttling_does_not_make_a_request_overdue() {
    let mut queue = BlockQueue::new(IoPolicy::MqDeadline.new_scheduler());
    let mut disk = FakeDisk::new();
    queue.set_depth(1);
    let tenant = Tenant::new(1).unwrap();
    queue.limits_mut().set_limit(at(0), tenant, Some(128 << 10));
    for number in 0..3 {
        let read = read_by(tenant, number, 64 + number * 1100, 1024);
        queue.submit(at(0), read).unwrap();
    }
    // The first two reads fit in the burst; the third must wait four seconds for another 512 KiB of tokens.
    assert_eq!(queue.view().throttled, 1);
    queue.step(at(0), Some(&mut disk));
    disk.complete(0);
    queue.on_completion(at(1), disk.done.pop_front().unwrap());
    queue.step(at(1), Some(&mut disk));
    disk.complete(0);
    queue.on_completion(at(2), disk.done.pop_front().unwrap());
    let late = at(6_000);
    let mut urgent = request(Read, 9, 8, 8);
    urgent.priority = IoPriority::URGENT;
    queue.submit(late, urgent).unwrap();
    queue.step(late, Some(&mut disk));
    assert_eq!(disk.seen.last(), Some(&(Read, 8, 8)));
    assert_eq!(queue.view().counts.overdue, 0);
}

#[test]
fn a_tenant_is_not_charged_when_the_queue_is_full() {
    let mut queue = queue();
    let mut disk = FakeDisk::new();
    let tenant = Tenant::new(1).unwrap();
    queue.limits_mut().set_limit(at(0), tenant, Some(1 << 20));
    for number in 0..IO_REQUESTS_MAX as u64 {
        let read = request(Read, number, number * 2, 1);
        queue.submit(at(0), read).unwrap();
    }
    let read = || read_by(tenant, 999, 0, 2048);
    for _ in 0..3 {
        assert!(queue.submit(at(0), read()).is_err());
    }
    complete_all(&mut queue, &mut disk, at(0));
    queue.submit(at(0), read()).unwrap();
    assert_eq!(queue.view().throttled, 0);
}

/// A scheduler that checks the latencies and in-flight counts reported by the queue.
#[derive(Default)]
struct Checker(FirstCome);

impl IoScheduler for Checker {
    fn add(&mut self, now: Instant, waiting: WaitingIo) {
        self.0.add(now, waiting);
    }

    fn next(&mut self, now: Instant, disk: DispatchState) -> Option<WaitingIo> {
        assert_eq!(disk.in_flight_by_kind.iter().sum::<usize>(), disk.in_flight);
        self.0.next(now, disk)
    }

    fn take(&mut self, now: Instant, slot: SlotIndex) -> Option<WaitingIo> {
        self.0.take(now, slot)
    }

    fn on_done(&mut self, _: Instant, finished: &FinishedIo) {
        assert!(finished.served < Duration::from_secs(1), "{finished:?}");
    }

    /// Returns a deadline that is always due.
    fn next_deadline(&self) -> Option<Instant> {
        Some(Instant::ZERO)
    }

    fn table(&self) -> &WaitingTable {
        self.0.table()
    }
}

#[test]
fn the_scheduler_sees_correct_latencies_and_in_flight_counts() {
    let mut queue = BlockQueue::new(Box::new(Checker::default()));
    let mut disk = FakeDisk::new();
    let hours = 3_600_000;
    for number in 0..40 {
        let operation = match number % 3 {
            0 => Read,
            1 => Write,
            _ => Discard,
        };
        // Some requests are beyond the end of the disk and are rejected.
        let one = request(operation, number, SECTORS - 30 + number, 1);
        queue.submit(at(hours), one).unwrap();
    }
    assert_eq!(complete_all(&mut queue, &mut disk, at(hours)).len(), 40);
    assert_eq!(queue.in_flight_by_kind, [0; IoKind::COUNT]);
}

/// Merged requests count once against the queue depth.
#[test]
fn merged_writes_count_once_against_the_depth() {
    for policy in [IoPolicy::MqDeadline, IoPolicy::Kyber] {
        let mut queue = BlockQueue::new(policy.new_scheduler());
        let mut disk = FakeDisk::new();
        queue.set_depth(8);
        for number in 0..64 {
            // Four runs of sixteen adjacent writes.
            let sector = number / 16 * 512 + number % 16;
            let write = request(Write, number, sector, 1);
            queue.submit(at(0), write).unwrap();
        }
        queue.step(at(0), Some(&mut disk));
        assert_eq!(queue.view().in_flight, 4, "{}", policy.name());
    }
}

#[test]
fn classes_that_wait_are_counted() {
    let mut queue = queue();
    for (number, priority) in [IoPriority::URGENT, IoPriority::IDLE, IoPriority::IDLE]
        .into_iter()
        .enumerate()
    {
        let mut read = request(Read, number as u64, 0, 1);
        read.priority = priority;
        queue.submit(at(0), read).unwrap();
    }
    queue.submit(at(0), flush(IoOwner::Log)).unwrap();
    let view = queue.view();
    assert_eq!(
        (view.waiting_by_class, view.waiting_to_flush),
        ([1, 0, 0, 2], 1)
    );
}

/// The retry must fail or succeed on its own, so a later neighbour is not merged with it.
#[test]
fn a_failed_request_is_not_merged() {
    let mut queue = queue();
    let mut disk = FakeDisk::new();
    disk.bad.push(9);
    let read = |number, sector| request(Read, number, sector, 8);
    queue.submit(at(0), read(1, 8)).unwrap();
    queue.step(at(0), Some(&mut disk));
    queue.submit(at(0), read(2, 0)).unwrap();
    disk.complete(0);
    let failed = disk.completed().unwrap();
    queue.on_completion(at(0), failed);
    assert_eq!(complete_all(&mut queue, &mut disk, at(1)).len(), 2);
    assert!(disk.seen.iter().all(|(_, _, sectors)| *sectors == 8));
}

#[test]
fn the_scheduler_deadline_is_ignored_while_the_disk_is_saturated() {
    let mut queue = BlockQueue::new(Box::new(Checker::default()));
    let mut disk = FakeDisk::new();
    queue.set_depth(1);
    for number in 0..2 {
        let read = request(Read, number, number * 100, 1);
        queue.submit(at(1), read).unwrap();
    }
    queue.step(at(1), Some(&mut disk));
    assert_eq!(queue.view().in_flight, 1);
    assert!(queue.next_deadline(at(1)).is_some_and(|next| next > at(1)));
}

#[test]
fn a_tenants_own_requests_do_not_overtake_each_other_at_its_limit() {
    let mut queue = queue();
    let mut disk = FakeDisk::new();
    let tenant = Tenant::new(1).unwrap();
    queue.limits_mut().set_limit(at(0), tenant, Some(1 << 20));

    for (number, sectors) in [(0, 1024), (1, 2048), (2, 8), (3, 8)] {
        let read = read_by(tenant, number, 64, sectors);
        queue.submit(at(0), read).unwrap();
    }
    queue.step(at(0), Some(&mut disk));
    assert_eq!(queue.view().throttled, 3, "the small ones would fit");

    let mut ended: Vec<u64> = Vec::new();
    let mut now = at(0);
    while ended.len() < 4 {
        queue.step(now, Some(&mut disk));
        disk.complete(0);
        disk.reap(&mut queue, now);
        ended.extend(
            core::iter::from_fn(|| queue.take_completion()).map(|it| it.request.tag.number),
        );

        // With no completion pending, only the queue's deadline can cause a tick.
        match queue.next_deadline(now).filter(|next| *next > now) {
            Some(next) => now = next,
            None => assert!(
                ended.len() == 4 || !disk.waiting.is_empty(),
                "it is forgotten"
            ),
        }
    }

    assert_eq!(ended, [0, 1, 2, 3]);
    assert!(now >= at(500) && now <= at(700), "{now:?}");
}
