//! Tests of the conditions under which a flush may succeed.

use super::*;

#[test]
fn flushes_that_come_while_one_runs_go_together_as_the_next() {
    let mut queue = queue();
    let mut disk = FakeDisk::new();
    queue.submit(at(0), flush(IoOwner::Log)).unwrap();
    queue.step(at(0), Some(&mut disk));
    for owner in [IoOwner::Log, IoOwner::Volume, IoOwner::File] {
        queue.submit(at(1), flush(owner)).unwrap();
    }
    queue.step(at(1), Some(&mut disk));
    assert_eq!(disk.seen.len(), 1);
    let ended = complete_all(&mut queue, &mut disk, at(2));
    assert_eq!((disk.seen.len(), ended.len()), (2, 4));
}

#[test]
fn a_flush_fails_if_a_reset_may_have_lost_its_writes() {
    let mut queue = queue();
    let mut disk = FakeDisk::new();
    queue.submit(at(0), request(Write, 1, 8, 8)).unwrap();
    complete_all(&mut queue, &mut disk, at(0));
    // The write has completed; now the device is reset during a read, and recovers.
    queue.submit(at(1), request(Read, 2, 8, 8)).unwrap();
    queue.step(at(1), Some(&mut disk));
    disk.is_reset = true;
    disk.complete(0);
    disk.is_reset = false;
    let done = disk.completed().unwrap();
    queue.on_completion(at(1), done);
    let read = complete_all(&mut queue, &mut disk, at(2));
    assert_eq!(read[0].result, Ok(()), "it is asked for again");
    for (owner, expected) in [
        (IoOwner::Log, Ok(())),
        (IoOwner::Bench(None), GONE),
        (IoOwner::Bench(None), Ok(())),
    ] {
        assert_eq!(result_of(&mut queue, &mut disk, flush(owner)), expected);
    }
}

const GONE: Result<(), IoError> = Err(IoError::Disk(DiskError::Gone));

fn write_of(owner: IoOwner, number: u64) -> IoRequest {
    let mut write = request(Write, number, 8, 8);
    write.tag.owner = owner;
    write
}

fn flush_of(owner: IoOwner, number: u64) -> IoRequest {
    let mut pending = flush(owner);
    pending.tag.number = number;
    pending
}

/// Runs a single request and returns its result.
fn result_of(
    queue: &mut BlockQueue,
    disk: &mut FakeDisk,
    pending: IoRequest,
) -> Result<(), IoError> {
    queue.submit(at(9), pending).unwrap();
    let ended = complete_all(queue, disk, at(9));
    assert_eq!(ended.len(), 1);
    ended[0].result
}

/// Completes the oldest request with `result`.
fn complete(queue: &mut BlockQueue, disk: &mut FakeDisk, result: Result<(), DiskError>) {
    disk.complete(0);
    let done = disk.completed().unwrap();
    queue.on_completion(at(9), DiskCompletion { result, ..done });
}

#[test]
fn each_log_is_notified_of_its_own_loss() {
    let mut queue = queue();
    let mut disk = FakeDisk::new();
    let logs = [0, 1 << 56, 3 << 56];
    for log in logs {
        let write = write_of(IoOwner::Log, log);
        assert_eq!(result_of(&mut queue, &mut disk, write), Ok(()));
    }
    disk.starts += 1;
    let mut again = |log| result_of(&mut queue, &mut disk, flush_of(IoOwner::Log, log));
    assert_eq!(logs.map(&mut again), [GONE; 3]);
    assert_eq!(logs.map(&mut again), [Ok(()); 3]);
    assert_eq!(again(2 << 56), Ok(()), "it had written nothing");
}

#[test]
fn a_restart_between_two_requests_is_noticed_too() {
    let mut queue = queue();
    let mut disk = FakeDisk::new();
    let write = write_of(IoOwner::File, 1);
    assert_eq!(result_of(&mut queue, &mut disk, write), Ok(()));
    disk.starts += 1;
    let pending = flush(IoOwner::File);
    assert_eq!(result_of(&mut queue, &mut disk, pending), GONE);
    // A disk without a write cache loses no writes when it restarts.
    disk.has_write_cache = false;
    let write = write_of(IoOwner::File, 2);
    assert_eq!(result_of(&mut queue, &mut disk, write), Ok(()));
    disk.starts += 1;
    let pending = flush(IoOwner::File);
    assert_eq!(result_of(&mut queue, &mut disk, pending), Ok(()));
}

#[test]
fn a_failed_flush_fails_the_next_flush_of_other_writers() {
    for error in [DiskError::Gone, DiskError::Device { sector: 0 }] {
        let mut queue = queue();
        let mut disk = FakeDisk::new();
        let write = write_of(IoOwner::File, 1);
        assert_eq!(result_of(&mut queue, &mut disk, write), Ok(()));
        queue.submit(at(1), flush(IoOwner::Volume)).unwrap();
        queue.step(at(1), Some(&mut disk));
        complete(&mut queue, &mut disk, Err(error));
        let failed = queue.take_completion().unwrap();
        assert_eq!(failed.result, Err(IoError::Disk(error)));
        let pending = flush(IoOwner::Volume);
        assert_eq!(result_of(&mut queue, &mut disk, pending), Ok(()));
        let pending = flush(IoOwner::File);
        assert_eq!(result_of(&mut queue, &mut disk, pending), GONE);
    }
}

#[test]
fn a_flush_that_a_disk_refuses_does_not_block_the_next_ones() {
    for error in [DiskError::Gone, DiskError::Unsupported, DiskError::Busy] {
        let mut queue = queue();
        let mut disk = FakeDisk::new();
        disk.refuses = Some(error);
        queue.submit(at(0), flush(IoOwner::Log)).unwrap();
        queue.step(at(0), Some(&mut disk));
        disk.refuses = None;
        let first = complete_all(&mut queue, &mut disk, at(2));
        let expected = match error {
            DiskError::Unsupported => Err(IoError::Disk(error)),
            _ => Ok(()),
        };
        assert_eq!((first.len(), first[0].result), (1, expected));
        let pending = flush(IoOwner::Log);
        assert_eq!(result_of(&mut queue, &mut disk, pending), Ok(()));
    }
}

#[test]
fn flushed_writes_survive_a_restart_and_a_new_disk_starts_clean() {
    let mut queue = queue();
    let mut disk = FakeDisk::new();
    let write = |number| write_of(IoOwner::File, number);
    let pending = || flush(IoOwner::File);
    assert_eq!(result_of(&mut queue, &mut disk, write(1)), Ok(()));
    assert_eq!(result_of(&mut queue, &mut disk, pending()), Ok(()));
    disk.starts += 1;
    assert_eq!(result_of(&mut queue, &mut disk, pending()), Ok(()));
    assert_eq!(result_of(&mut queue, &mut disk, write(2)), Ok(()));
    disk.starts += 1;
    queue.step(at(10), Some(&mut disk));
    queue.step(at(10), None);
    assert_eq!(result_of(&mut queue, &mut disk, pending()), Ok(()));
}
