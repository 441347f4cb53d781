//! Volumes: changes, interruptions, damage, and the space that is left over.

use super::*;
use crate::index::{CHUNK_BLOCKS, PAGE_BLOCKS, TABLE_BLOCKS};
use rayos_base::seeds::seeds;

const CHUNK_BYTES: u64 = CHUNK_BLOCKS * BLOCK_BYTES as u64;
const WEEK_SECS: u64 = 7 * 24 * 3600;

/// Writes, zeroes or discards blocks, often across the border of a chunk, a page or a table.
fn change_at_random(image: &mut Image, prng: &mut Prng) {
    let borders = [1000, PAGE_BLOCKS, TABLE_BLOCKS, VOLUME_BLOCKS - 1000];
    let start = borders[prng.below(4) as usize] - 600 + prng.below(1200);
    let length = [1, 1, 3, 20, 64, 300][prng.below(6) as usize];
    let kind = prng.below(8);
    for block in start..start + length {
        let value = match kind {
            0 | 1 => None,
            2 => Some(0),
            _ => Some(prng.below(1 << 16) as u16),
        };
        image.changes.insert(block, value);
    }
}

#[test]
fn backups_stay_exact_through_interruptions_and_lost_snapshots_for_any_seed() {
    for seed in seeds(0..6) {
        let prng = &mut Prng::new(seed);
        let mut volume = Volume::filled(prng.below(3000));
        for _ in 0..30 {
            for _ in 0..prng.below(40) {
                change_at_random(&mut volume.current, prng);
            }
            if prng.one_in(6) {
                volume.first_snapshot = prng.below(volume.snapshots.len() as u64 + 1);
            }
            volume.is_unreadable = prng.one_in(10) && volume.memory.manifest(1).is_ok();
            let changes_left = prng.one_in(2).then(|| prng.below(16) as usize);
            volume.memory.0.changes_left.set(changes_left);

            let result = volume.back_up(2);
            assert!(result.is_ok() || changes_left.is_some(), "seed {seed}");
            for number in volume.memory.numbers() {
                if !volume.memory.manifest(number).unwrap().sections.is_empty() {
                    volume.assert_restorable(number);
                }
            }
        }
    }
}

#[test]
fn scattered_changes_cost_their_own_blocks() {
    let mut volume = Volume::filled(200 * CHUNK_BLOCKS);
    volume.back_up(2).unwrap();
    let changes = [(17, Some(1)), (5000, Some(2)), (5001, None)];
    volume.current.changes.extend(changes);
    assert_eq!(volume.measure_backup(2).data_bytes, 2 * BLOCK_BYTES as u64);
    volume.assert_restorable(2);

    assert_eq!(volume.measure_backup(2).data_bytes, 0);
    assert_eq!(volume.memory.manifest(3).unwrap().added_bytes, 0);
}

#[test]
fn without_the_earlier_snapshot_all_is_read_but_nothing_is_sent_again() {
    let mut volume = Volume::filled(600 * CHUNK_BLOCKS);
    volume.back_up(2).unwrap();
    volume.first_snapshot = 1;
    assert_eq!(volume.measure_backup(2).data_bytes, 600 * CHUNK_BYTES);
    assert_eq!(volume.memory.manifest(2).unwrap().added_bytes, 0);
}

#[test]
fn a_backup_that_is_interrupted_again_and_again_sends_little_twice() {
    const CHUNKS: u64 = 4000;
    let mut volume = Volume::filled(CHUNKS * CHUNK_BLOCKS);
    let mut read_bytes = 0;
    let mut attempt_count = 0;
    while volume.memory.numbers().first() < Some(&1) {
        volume.current.changes.insert(attempt_count, Some(7));
        volume.memory.0.changes_left.set(Some(100));
        volume.take_snapshot();
        let attempt = || drop(volume.back_up_snapshot(1));
        read_bytes += volume.memory.measure(attempt).data_bytes;
        attempt_count += 1;
    }
    assert!(attempt_count >= 4);
    // An interruption costs the packs in flight, and those since the last checkpoint.
    let repeated_chunks = read_bytes / CHUNK_BYTES - CHUNKS;
    assert!(
        repeated_chunks < attempt_count * 8 * 16,
        "{repeated_chunks}"
    );
    volume.assert_restorable(1);
}

#[test]
fn what_is_saved_first_can_be_restored_before_the_backup_ends() {
    let mut volume = Volume::filled(1000 * CHUNK_BLOCKS);
    volume.take_snapshot();
    let save = async |writer: &mut BackupWriter<'_>| {
        let mut stream = StreamWriter::new(writer, SectionKind::Store).await?;
        stream.write(b"small").await?;
        stream.finish().await?;
        writer.protect().await?;
        volume.memory.0.changes_left.set(Some(20));
        save_volume(writer, &volume).await?
    };
    assert!(now(back_up_with(volume.memory.lock().unwrap(), 1, 1, save)).is_err());

    volume.memory.0.changes_left.set(None);
    volume.memory.prune(1, &[]).unwrap();
    let selected = now(volume.memory.open().unwrap().select(None, None));
    let (number, manifest) = selected.unwrap().unwrap();
    assert_eq!((number, manifest.sections.len()), (CHECKPOINT, 1));
    assert_eq!(volume.memory.read(CHECKPOINT).unwrap(), b"small");
}

#[test]
fn a_volume_that_fails_halfway_keeps_its_last_state_and_its_progress() {
    let mut volume = Volume::filled(10 * CHUNK_BLOCKS);
    volume.back_up(1).unwrap();
    volume.current.filled = 1000 * CHUNK_BLOCKS;
    volume.memory.0.changes_left.set(Some(100));
    assert!(volume.back_up(1).is_err());

    volume.memory.0.changes_left.set(None);
    volume.is_unreadable = true;
    for number in [2, 3] {
        assert_eq!(volume.back_up(1), Ok(number));
        let failures = volume.memory.manifest(number).unwrap().failures;
        assert!(failures[0].starts_with("volume db (lost); the backup has its state of"));
        volume.assert_restorable(number);
    }
    // Incomplete backups do not displace the last complete one.
    assert_eq!(volume.memory.numbers(), [3, 1]);

    volume.is_unreadable = false;
    assert!(volume.measure_backup(1).data_bytes < 500 * CHUNK_BYTES);
    volume.assert_restorable(4);
}

#[test]
fn a_takeover_keeps_the_progress_on_local_volumes_for_a_month() {
    let mut volume = Volume::filled(1000 * CHUNK_BLOCKS);
    volume.memory.0.changes_left.set(Some(100));
    assert!(volume.back_up(1).is_err());
    volume.memory.0.changes_left.set(None);
    volume.memory.back_up(2, b"first").unwrap();
    volume.memory.back_up(2, b"second").unwrap();

    let abandoned = volume.memory.fork();
    abandoned.0.secs.set(5 * WEEK_SECS);
    abandoned.back_up(2, b"third").unwrap();
    assert!(abandoned.pack_bytes() < 10 * CHUNK_BYTES as usize);

    assert!(volume.measure_backup(1).data_bytes < 500 * CHUNK_BYTES);
    volume.assert_restorable(3);
    assert!(volume.memory.manifest(3).unwrap().parked.is_empty());
}

#[test]
fn a_manifest_does_not_grow_with_the_number_of_small_changes() {
    let mut volume = Volume::filled(200 * CHUNK_BLOCKS);
    for night in 0..150 {
        volume.current.changes.insert(night * CHUNK_BLOCKS, Some(1));
        let number = volume.back_up(1).unwrap();
        let pack_count = volume
            .memory
            .manifest(number)
            .unwrap()
            .packs()
            .iter()
            .count();
        assert!(pack_count < 60, "{pack_count} packs in backup {number}");
    }
    volume.assert_restorable(150);
}

#[test]
fn an_interrupted_verification_resumes() {
    const CHUNKS: u64 = 6000;
    let mut volume = Volume::filled(CHUNKS * CHUNK_BLOCKS);
    volume.back_up(1).unwrap();
    let memory = &volume.memory;
    let manifest = memory.manifest(1).unwrap();
    let verify = || {
        let mut lock = memory.lock().unwrap();
        let mut survey = now(Survey::take(&mut lock, false)).unwrap();
        let verified = now(survey.verify_if_due(&mut lock, &manifest, 100)).unwrap();
        now(survey.prune(&mut lock, 1, 1, &[])).unwrap();
        verified
    };
    assert!(verify().is_none());

    // The power fails after the third step, so nothing is pruned.
    memory.0.secs.set(WEEK_SECS);
    let mut lock = memory.lock().unwrap();
    let mut survey = now(Survey::take(&mut lock, false)).unwrap();
    memory.0.changes_left.set(Some(3));
    assert!(now(survey.verify_if_due(&mut lock, &manifest, 100)).is_err());
    memory.0.changes_left.set(None);

    let rest = verify().unwrap();
    assert!((1..CHUNKS / 2).contains(&(rest.bytes / CHUNK_BYTES)));
    assert!(verify().is_none());
}

#[test]
fn a_failed_request_is_not_taken_for_damage() {
    let mut volume = Volume::filled(8);
    volume.back_up(1).unwrap();
    let table = volume.memory.manifest(1).unwrap().sections[0].tables[0];
    for name in ["backups/1".into(), table.blob.pack.path()] {
        volume.memory.0.unreachable.replace(Some(name));
        let error = volume.back_up(1).unwrap_err();
        assert_eq!(error.text, "503 Service Unavailable");
    }
}

#[test]
fn the_next_backup_replaces_any_pack_that_is_missing_or_was_found_damaged() {
    let mut volume = Volume::filled(40 * CHUNK_BLOCKS);
    volume.current.changes.insert(TABLE_BLOCKS, Some(1));
    volume.back_up(1).unwrap();
    let start = volume.memory.clone();
    for pack in start.manifest(1).unwrap().packs().iter() {
        let name = pack.path();
        volume.memory = start.fork();
        volume.memory.0.files.borrow_mut().remove(&name);
        volume.back_up(1).unwrap();
        volume.assert_restorable(2);

        volume.memory = start.fork();
        volume
            .memory
            .0
            .files
            .borrow_mut()
            .get_mut(&name)
            .unwrap()
            .fill(keys::VERSION);
        let sections = volume.memory.manifest(1).unwrap().sections;
        let verification = now(volume.memory.open().unwrap().verify(&sections)).unwrap();
        let error = verification.first_error.unwrap();
        assert_eq!(error.text, format!("{name} is damaged"));
        volume.back_up(1).unwrap();
        volume.assert_restorable(2);
    }
}

#[test]
fn weekly_verifications_read_a_part_each_and_in_the_end_all() {
    let mut volume = Volume::filled(400 * CHUNK_BLOCKS);
    volume.back_up(1).unwrap();
    let memory = &volume.memory;
    let manifest = memory.manifest(1).unwrap();
    let verify_after = |secs| {
        memory.0.secs.update(|it| it + secs);
        let mut lock = memory.lock().unwrap();
        let mut survey = now(Survey::take(&mut lock, false)).unwrap();
        let verified = now(survey.verify_if_due(&mut lock, &manifest, 10)).unwrap();
        now(survey.prune(&mut lock, 1, 1, &[])).unwrap();
        verified
    };
    assert!(verify_after(0).is_none());

    let last_pack = manifest.sections[0].packs.iter().nth(23).unwrap().path();
    memory.0.files.borrow_mut().get_mut(&last_pack).unwrap()[40] ^= 1;
    let mut damaged_count = 0;
    for _ in 0..10 {
        assert!(verify_after(WEEK_SECS / 7).is_none());
        let verification = verify_after(WEEK_SECS * 6 / 7).unwrap();
        assert!(verification.bytes <= 41 * CHUNK_BYTES);
        damaged_count += verification.damaged_count;
    }
    assert_eq!(damaged_count, 1);
}

#[test]
fn a_repository_does_not_grow_while_its_volume_is_overwritten_bit_by_bit() {
    const BLOCKS: u64 = 200 * CHUNK_BLOCKS;
    let prng = &mut Prng::new(1);
    let mut volume = Volume::filled(BLOCKS);
    volume.back_up(1).unwrap();
    let first_bytes = volume.memory.pack_bytes();
    for _ in 0..40 {
        for _ in 0..20 {
            let start = prng.below(BLOCKS / 32) * 32;
            let changes = (start..start + 32).map(|it| (it, Some(prng.below(1 << 16) as u16)));
            volume.current.changes.extend(changes);
        }
        let number = volume.back_up(1).unwrap();
        assert!(volume.memory.pack_bytes() < 3 * first_bytes, "{number}");
    }

    volume
        .current
        .changes
        .extend((0..BLOCKS).map(|it| (it, None)));
    volume.back_up(1).unwrap();
    assert_eq!(volume.memory.pack_bytes(), 0);
}

#[test]
fn a_reader_starts_at_any_extent_and_an_image_downloads_only_what_is_read() {
    let prng = &mut Prng::new(1);
    let mut volume = Volume::filled(3 * PAGE_BLOCKS);
    volume.back_up(1).unwrap();
    for _ in 0..100 {
        change_at_random(&mut volume.current, prng);
    }
    volume.back_up(1).unwrap();
    let repository = volume.memory.open().unwrap();
    let section = volume.memory.manifest(2).unwrap().sections.remove(0);

    let extents_from = |position| {
        let mut reader = ExtentReader::new(&repository, &section, position);
        let extents = std::iter::from_fn(|| now(reader.next()).unwrap());
        Vec::from_iter(extents.map(|it| (it.position, it.blocks)))
    };
    let all = extents_from(0);
    for (position, _) in all.iter().step_by(200) {
        let first = all.partition_point(|it| it.0 < *position);
        assert!(extents_from(*position) == all[first..]);
    }

    let mut image = VolumeImage::new(&repository, &section);
    let one_block = || assert!(now(image.read(40_000..40_001)).is_ok());
    assert_eq!(volume.memory.measure(one_block).requests, 3);
    for start in [0, 900, PAGE_BLOCKS - 333, TABLE_BLOCKS - 500, 1 << 25] {
        let blocks = start..start + 777;
        assert!(now(image.read(blocks.clone())).unwrap() == volume.current.read(blocks));
    }
}
