//! Tests of a queue with a cipher.

use super::*;

fn encrypted_queue() -> BlockQueue {
    let mut queue = queue();
    queue.set_cipher(Some(Arc::new(Xts::new(&[1; 32], &[2; 32]))));
    queue
}

fn by_volume(mut request: IoRequest) -> IoRequest {
    request.tag.owner = IoOwner::Volume;
    request
}

#[test]
fn the_disk_gets_ciphertext_and_the_owner_plaintext() {
    let mut queue = encrypted_queue();
    let mut disk = FakeDisk::new();
    disk.bad.push(500);
    let mut run = |request| {
        queue.submit(at(0), request).unwrap();
        let done = complete_all(&mut queue, &mut disk, at(0)).remove(0);
        (
            done.result.is_ok(),
            done.request.data.unwrap().bytes().to_vec(),
        )
    };
    let plaintext = vec![7; 100 * SECTOR_BYTES];
    assert!(run(by_volume(request(Write, 7, 3, 100))) == (true, plaintext.clone()));
    assert!(run(by_volume(request(Write, 7, 450, 100))) == (false, plaintext.clone()));
    // Sector 2 was never written.
    assert!(
        run(by_volume(request(Read, 9, 2, 101))).1 == [vec![0; SECTOR_BYTES], plaintext].concat()
    );
    let (_, raw) = run(request(Read, 9, 3, 100));
    assert_eq!(
        std::collections::BTreeSet::from_iter(raw.chunks(16)).len(),
        raw.len() / 16
    );
}

#[test]
fn a_long_write_takes_several_steps_and_does_not_hold_up_an_urgent_one() {
    let mut queue = encrypted_queue();
    let mut disk = FakeDisk::new();
    let mut urgent = by_volume(request(Write, 7, 2000, 1));
    urgent.priority = IoPriority::URGENT;
    for write in [by_volume(request(Write, 7, 0, 1000)), urgent] {
        queue.submit(at(0), write).unwrap();
    }
    queue.step(at(0), Some(&mut disk));
    assert_eq!(disk.seen, [(Write, 2000, 1)]);
    assert_eq!(queue.next_deadline(at(0)), Some(at(0)));
    // The disk is unplugged while the long write is partly encrypted.
    queue.step(at(0), None);
    let failed = queue.take_completion().unwrap();
    assert!(
        failed.result.is_err()
            && failed
                .request
                .data
                .unwrap()
                .bytes()
                .iter()
                .all(|it| *it == 7)
    );
}

#[test]
fn a_real_time_write_does_not_wait_for_a_worker() {
    let mut queue = encrypted_queue();
    let mut disk = FakeDisk::new();
    queue.offload.run_jobs(true);
    let mut write = by_volume(request(Write, 7, 0, 32));
    write.priority = IoPriority::REAL_TIME;
    queue.submit(at(0), write).unwrap();
    queue.step(at(0), Some(&mut disk));
    assert_eq!(disk.seen, [(Write, 0, 32)]);
}

#[test]
fn jobs_give_the_same_bytes_even_if_every_other_one_fails() {
    let mut queue = encrypted_queue();
    let mut disk = FakeDisk::new();
    for (operation, fill) in [(Write, 7), (Read, 9)] {
        for first in [0, 100, 200, 300] {
            let request = by_volume(request(operation, fill, first, 100));
            queue.submit(at(0), request).unwrap();
        }
        let mut jobs = 0;
        for round in 0..40 {
            jobs += queue.offload.run_jobs(round % 2 == 0);
            queue.step(at(0), Some(&mut disk));
            disk.complete(0);
            disk.reap(&mut queue, at(0));
        }
        assert!(jobs > 1);
        for _ in 0..4 {
            let data = queue.take_completion().unwrap().request.data.unwrap();
            assert!(data.bytes().iter().all(|it| *it == 7));
        }
    }
    let mut ciphertext = vec![7; 400 * SECTOR_BYTES];
    queue.cipher.unwrap().encrypt(0, &mut ciphertext);
    assert!(disk.sectors.starts_with(&ciphertext));
}

#[test]
fn a_write_gets_its_buffer_back_if_the_disk_is_unplugged_during_its_job() {
    let mut queue = encrypted_queue();
    queue.offload.run_jobs(true);
    let write = by_volume(request(Write, 7, 0, 100));
    queue.submit(at(0), write).unwrap();
    queue.step(at(0), None);
    let data = queue.take_completion().unwrap().request.data.unwrap();
    assert!(data.bytes().iter().all(|it| *it == 7));
    assert_eq!(queue.offload.run_jobs(true), 1);
    queue.step(at(0), None);
    assert!(queue.take_completion().is_none());
}
