//! Tests of a queue with a cipher.

use super::*;

fn encrypted_queue() -> BlockQueue {
    let mut queue = queue();
    queue.set_cipher(Some(Rc::new(Xts::new(&[1; 32], &[2; 32]))));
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
