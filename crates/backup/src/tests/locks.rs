//! Two writers at one repository, of which one only seems to be down.

use super::*;

#[test]
fn a_writer_whose_lock_went_stale_cannot_complete_its_backup() {
    let memory = Memory::default();
    let save = async |writer: &mut BackupWriter<'_>| {
        let mut stream = StreamWriter::new(writer, SectionKind::Store).await?;
        stream.write(&noise(1, 10_000)).await?;
        stream.finish().await?;

        assert!(memory.back_up(1, b"a").is_err());
        memory.0.secs.set(3600);
        memory.back_up(1, b"a").map(drop)
    };
    let error = now(back_up_with(memory.lock_cut_off("slow"), 2, 1, save)).err();
    assert_eq!(error.unwrap().text, "the lock on the backups has expired");
}

#[test]
fn a_writer_gives_up_after_an_outage_in_which_its_lock_may_have_been_removed() {
    let memory = Memory::default();
    let mut lock = memory.lock_cut_off("slow");
    memory.0.secs.set(100);
    // The lock is still there when it is read, but writing it again takes half an hour.
    let refreshed = memory.interleave(lock.refresh(), 1, || memory.0.secs.set(1900));
    assert!(refreshed.unwrap().is_err());
}

/// Node 1 replaces its backup of `old` with one of `new`, and stalls at each request in turn while node 2 backs up twice.
#[test]
fn a_writer_that_stalls_at_any_point_delays_no_backup_and_costs_no_pack() {
    let [old, new, other] = [1, 2, 3].map(|seed| noise(seed, 5000));
    let start = Memory::default();
    start.back_up(1, &old).unwrap();
    for data in [&old, &new, &other] {
        for steps in 0.. {
            let memory = start.fork();
            let stalled = back_up_store(memory.lock_cut_off("stalled"), 1, &new);
            let mut second = 0;
            let stand_in = || {
                for _ in 0..2 {
                    let lock = memory.lock_cut_off("stand-in");
                    second = now(back_up_store(lock, 2, data)).unwrap().0;
                }
            };
            let Some(first) = memory.interleave(stalled, steps, stand_in) else {
                break;
            };

            if let Ok((number, _)) = first {
                assert!(memory.read(number).unwrap() == new, "step {steps}");
            }
            assert!(memory.read(second).unwrap() == *data, "step {steps}");
        }
    }
}

#[test]
fn a_lock_that_vanishes_after_the_listing_fails_no_backup() {
    let memory = Memory::default();
    let first = memory.lock().unwrap();
    let mut second = RepositoryLock::new(&memory.open().unwrap(), "second".into());
    let release = || now(first.release()).unwrap();
    let locked = memory.interleave(second.acquire(&|_| false), 2, release);
    assert_eq!(locked, Some(Ok(())));
}
