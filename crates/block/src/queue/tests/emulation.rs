//! Tests of a queue whose disk has 4096-byte blocks.

use super::*;
use crate::emulation::{EmulatedDisk, SectorEmulation};

/// Returns a disk, and an emulation whose bounce buffer holds two of its blocks.
fn native_4k() -> (FakeDisk, SectorEmulation) {
    let disk = FakeDisk {
        block_sectors: 8,
        ..FakeDisk::new()
    };
    (
        disk,
        SectorEmulation::new(Buffer::new(vec![0xa5; 8192].leak(), 0)),
    )
}

fn tick(queue: &mut BlockQueue, disk: &mut FakeDisk, state: &mut SectorEmulation) {
    let disk = &mut EmulatedDisk { disk, state };
    while let Some(done) = disk.completed() {
        queue.on_completion(at(0), done);
    }
    queue.step(at(0), Some(disk));
}

/// The disk is checked after each of its operations, so no mix of its states that a power cut leaves can differ.
#[test]
fn a_sector_never_changes_unless_it_is_being_written() {
    const USED: usize = 96;
    let mut queue = queue();
    let (mut disk, mut state) = native_4k();
    let mut prng = Prng::new(1);
    // The byte that fills each sector, and whether a request for the sector is pending.
    let mut model = [0; USED];
    let mut is_pending = [false; USED];

    for number in 0..20_000 {
        let unit = [1, 1, 8][prng.below(3) as usize];
        let sector = prng.below(72 / unit) * unit;
        let sectors = (1 + prng.below(24 / unit)) * unit;
        let span = &mut is_pending[sector as usize..][..sectors as usize];
        if !span.contains(&true) {
            span.fill(true);
            let operation = [Read, Write][prng.below(2) as usize];
            queue
                .submit(at(0), request(operation, number, sector, sectors))
                .unwrap();
        }

        disk.is_reset = prng.one_in(200);
        disk.refuses = prng.one_in(200).then_some(DiskError::Busy);
        disk.complete(prng.below(3) as usize);
        tick(&mut queue, &mut disk, &mut state);

        while let Some(IoCompletion { request, result }) = queue.take_completion() {
            assert_eq!(result, Ok(()));
            let data = request.data.unwrap();
            for (sector, bytes) in
                (request.sector as usize..).zip(data.bytes().chunks(SECTOR_BYTES))
            {
                is_pending[sector] = false;
                match request.operation {
                    Write => model[sector] = request.tag.number as u8,
                    _ => assert_eq!(bytes, [model[sector]; SECTOR_BYTES]),
                }
            }
        }

        for (sector, bytes) in disk.sectors.chunks(SECTOR_BYTES).take(USED).enumerate() {
            assert!(is_pending[sector] || bytes == [model[sector]; SECTOR_BYTES]);
        }
    }

    assert!(queue.counts().done > 1000 && queue.counts().merged > 0 && queue.counts().retried > 0);
}

#[test]
fn a_block_that_cannot_be_read_is_not_written() {
    let mut queue = queue();
    let (mut disk, mut state) = native_4k();
    disk.bad.push(8);
    queue.submit(at(0), request(Write, 1, 9, 1)).unwrap();
    for _ in 0..10 {
        tick(&mut queue, &mut disk, &mut state);
        disk.complete(0);
    }
    assert!(queue.take_completion().unwrap().result.is_err());
    assert_eq!(disk.seen, [(Read, 8, 8); TRIES_MAX as usize]);
}

#[test]
fn a_write_starts_over_if_a_restart_loses_its_first_blocks() {
    let mut queue = queue();
    let (mut disk, mut state) = native_4k();
    queue.submit(at(0), request(Write, 7, 1, 20)).unwrap();
    for step in 0..10 {
        tick(&mut queue, &mut disk, &mut state);
        disk.complete(0);
        if step == 1 {
            disk.sectors.fill(0);
            disk.starts += 1;
        }
    }
    assert_eq!(queue.take_completion().unwrap().result, Ok(()));
    assert!(disk.sectors[SECTOR_BYTES..].starts_with(&[7; 20 * SECTOR_BYTES]));
}
