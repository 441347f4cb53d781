//! Tests of errors and of the volume's state after them.

use super::super::{FatMountError, FileAction, FileError, State};
use super::bench::{Bench, expect, noise};
use super::checker::check;
use crate::{FatError, FatType};
use rayos_base::time::Instant;
use std::format;

#[test]
fn a_file_that_does_not_fit_leaks_no_clusters() {
    for kind in FatType::ALL {
        let mut bench = Bench::new(kind);
        bench.put("kept", "kept").unwrap();
        let free = bench.free();
        let cluster = bench.files.stats().unwrap().bytes(1);
        let full = "no space left; see df";
        let mut all = noise((free * cluster) as usize + 1);
        assert_eq!(bench.receive("huge", &all), Err(full.into()));
        bench.run_until_idle();
        assert_eq!(bench.free(), free);
        expect(&bench, &[("kept", b"kept")]);
        // All free space is usable.
        all.pop();
        assert_eq!(bench.receive("all", &all), Ok(all.len() as u64));
        assert_eq!(bench.free(), 0);
        assert_eq!(bench.put("one more", "x"), Err(format!("one more: {full}")));
        expect(&bench, &[("all", &all), ("kept", b"kept")]);
    }
}

/// Creates a volume in which `is_free` selects the free clusters. The others are marked as defective.
pub(crate) fn scattered(is_free: impl Fn(u32) -> bool) -> Bench {
    let mut bench = Bench::new(FatType::Fat16);
    let table_bytes = usize::from(bench.volume()[22]) * 512;
    for cluster in (2..table_bytes as u32 / 2).filter(|cluster| !is_free(*cluster)) {
        bench.patch_tables(cluster as usize * 2, 0xfff7);
    }
    bench.remount();
    bench
}

#[test]
fn a_fragmented_volume_is_filled_to_the_last_cluster() {
    for every in [2, 3, 300] {
        let mut bench = scattered(|cluster| cluster % every == 0);
        let free = bench.free();
        let all = noise(free as usize * 512);
        assert_eq!(bench.receive("all", &all), Ok(all.len() as u64), "{every}");
        assert_eq!(check(bench.volume()).unwrap().files["all"], all);
        assert_eq!(bench.free(), 0);
        bench.run("all", FileAction::Remove).unwrap();
        assert_eq!(bench.free(), free);
    }
}

#[test]
fn an_append_without_enough_nearby_clusters_fails_cleanly() {
    let mut bench = scattered(|cluster| cluster == 10 || cluster == 2500 || cluster == 5000);
    bench.append("file", "x").unwrap();
    let message = bench.append("file", &"y".repeat(1500)).unwrap_err();
    assert_eq!(message, "file: no space left; see df");
    bench.append("file", &"z".repeat(512)).unwrap();
    assert_eq!(bench.free(), 1);
    bench.put("another", "x").unwrap();
    assert!(bench.put("one more", "x").is_err());
    bench.run("another", FileAction::Remove).unwrap();
    bench.put("one more", "x").unwrap();
    let contents = check(bench.volume()).unwrap();
    assert_eq!(contents.files["file"].len(), 513);
}

#[test]
fn a_full_root_directory_says_so() {
    let mut bench = Bench::new(FatType::Fat16);
    let refused = (0..600).find_map(|it| Some((it, bench.put(&format!("{it}"), "").err()?)));
    let (count, error) = refused.expect("512 entries are the most");
    assert_eq!(count, 511);
    assert!(error.contains("use another one"), "{error}");
    let contents = check(bench.volume()).unwrap();
    assert_eq!((contents.files.len(), contents.lost), (511, 0));
}

#[test]
fn every_error_has_a_clear_message() {
    let mut bench = Bench::new(FatType::Fat12);
    bench.put("file", "x").unwrap();
    bench.mkdir("dir");

    let put = || FileAction::Put { text: "x".into() };
    let cases: [(&str, FileAction, &str); 12] = [
        (
            "nothing",
            FileAction::Show,
            "nothing: no such file or directory",
        ),
        ("nothing/x", put(), "nothing/x: no such file or directory"),
        ("file/x", put(), "file/x: not a directory"),
        ("dir", FileAction::Show, "dir: is a directory"),
        ("dir", put(), "dir: is a directory"),
        ("file", FileAction::MakeDirectory, "file: already exists"),
        ("a:b", put(), "a:b: ':' is not allowed in file names"),
        (
            "a.",
            put(),
            "a.: a file name cannot begin with a space or end with a space or a dot",
        ),
        ("/", put(), "is the root directory"),
        ("..", FileAction::List, "..: no such file or directory"),
        ("file/", FileAction::Show, "file/: not a directory"),
        ("new/", put(), "new/: no such file or directory"),
    ];
    for (path, action, message) in cases {
        assert_eq!(bench.run(path, action), Err(message.into()), "{path}");
    }

    let message = bench.put(&"x".repeat(196), "x").unwrap_err();
    assert!(
        message.ends_with("x: file name too long; up to 195 characters"),
        "{message}"
    );

    expect(&bench, &[("dir/", b""), ("file", b"x")]);
    assert!(bench.is_idle());
}

#[test]
fn device_names_cannot_be_created_but_existing_ones_work() {
    let mut bench = Bench::new(FatType::Fat16);
    let message = "Windows reserves this name for a device";
    for name in ["con", "NUL.txt", "Com1", "lpt9.tar.gz", "aux .c"] {
        assert_eq!(bench.put(name, "x"), Err(format!("{name}: {message}")));
        let made = bench.run(name, FileAction::MakeDirectory);
        assert_eq!(made, Err(format!("{name}: {message}")));
    }
    for name in ["console", "com", "COM10", "a.con", "lpt0", "nul-x"] {
        bench.put(name, "x").unwrap();
    }
    // An existing file with such a name works like any other.
    bench.put("abc.txt", "x").unwrap();
    let disk = &mut bench.rig.disks[0];
    let long = [b'a', 0, b'b', 0, b'c', 0, b'.', 0];
    let at = disk.windows(8).position(|bytes| bytes == long).unwrap();
    for (index, letter) in b"aux".iter().enumerate() {
        disk[at + 2 * index] = *letter;
    }
    bench.remount();
    bench.put("AUX.TXT", "y").unwrap();
    assert_eq!(bench.cat("aux.txt"), "y");
    bench.run("aux.txt", FileAction::Remove).unwrap();
}

/// Returns the directory slot that holds the given short name.
pub(crate) fn slot<'a>(bench: &'a mut Bench, name: &[u8; 11]) -> &'a mut [u8] {
    let (slots, _) = bench.rig.disks[0].as_chunks_mut::<32>();
    let mut named = slots.iter_mut().filter(|slot| slot.starts_with(name));
    named.next().expect("it has a slot of its own")
}

#[test]
fn overwriting_preserves_attributes_and_sets_the_archive_bit() {
    let mut bench = Bench::new(FatType::Fat32);
    bench.put("SHY", "x").unwrap();
    // Set the hidden and system attributes, and clear the archive attribute.
    slot(&mut bench, b"SHY        ")[11] = 0x06;
    bench.remount();
    assert!(bench.ls("").starts_with("SHY "));
    bench.put("SHY", "y").unwrap();
    assert_eq!(slot(&mut bench, b"SHY        ")[11], 0x26);
    slot(&mut bench, b"SHY        ")[11] = 0x07;
    bench.remount();
    let message = Err("SHY: the file is marked read-only".into());
    assert_eq!(bench.put("SHY", "z"), message);
    assert_eq!(bench.append("SHY", "z"), message);
    assert_eq!(bench.run("SHY", FileAction::Remove), message);
    assert_eq!(bench.cat("SHY"), "y");
}

#[test]
fn appending_to_an_empty_file_frees_its_old_clusters() {
    let mut bench = Bench::new(FatType::Fat16);
    let free = bench.free();
    bench.receive("EMPTY", &noise(3000)).unwrap();
    slot(&mut bench, b"EMPTY      ")[28..].fill(0);
    bench.remount();
    bench.append("EMPTY", "x").unwrap();
    assert_eq!(bench.free(), free - 1);
    expect(&bench, &[("EMPTY", b"x")]);
}

#[test]
fn two_files_with_the_same_clusters_are_read_and_removed_without_harm_to_a_third() {
    let mut bench = Bench::new(FatType::Fat16);
    for name in ["ONE", "TWO", "THREE"] {
        bench.receive(name, &noise(2000)).unwrap();
    }
    let first: [u8; 2] = slot(&mut bench, b"ONE        ")[26..28].try_into().unwrap();
    slot(&mut bench, b"TWO        ")[26..28].copy_from_slice(&first);
    bench.remount();
    bench.run("TWO", FileAction::Sum).unwrap();
    bench.run("ONE", FileAction::Remove).unwrap();
    let message = bench.run("TWO", FileAction::Sum).unwrap_err();
    assert!(message.contains("damaged at cluster"), "{message}");
    bench.run("TWO", FileAction::Remove).unwrap();
    assert_eq!(check(bench.volume()).unwrap().files["THREE"], noise(2000));
}

#[test]
fn a_missing_disk_and_a_foreign_one_give_different_errors() {
    let mut bench = Bench::new(FatType::Fat12);
    bench.files.unmount();
    assert_eq!(
        bench.run("x", FileAction::Show),
        Err(FileError::NoDisk.into())
    );
    let at = super::bench::FIRST as usize * 512;
    bench.rig.disks[0][at + 510] = 0;
    bench.remount();
    let message = "x: cannot use the exchange partition: no FAT file system: its first sector has no signature";
    assert_eq!(bench.run("x", FileAction::Show), Err(message.into()));
    assert_eq!(bench.run("x", FileAction::Show), Err(message.into()));
    let unusable = FatMountError::Fat(FatError::NotFat("its first sector has no signature"));
    assert!(matches!(bench.files.state, State::Failed(error, _) if error == unusable));
    bench.rig.disks[0][at + 510] = 0x55;
    bench.rig.disks[0][at + 11] = 0;
    bench.rig.disks[0][at + 12] = 1;
    bench.remount();
    let message = bench.run("x", FileAction::Show).unwrap_err();
    assert!(message.contains("sectors of 256 bytes"), "{message}");
}

#[test]
fn a_disk_error_is_reported_and_later_operations_succeed() {
    let mut bench = Bench::new(FatType::Fat16);
    bench.put("before", "x").unwrap();
    bench.files.unmount();
    bench.remount();
    // Fail only sectors after the boot sector.
    bench.run_until_idle();
    bench.rig.bad_sectors = (super::bench::FIRST + 40..super::bench::FIRST + 90).collect();
    let message = bench.run("before", FileAction::Show).unwrap_err();
    assert!(message.contains("the disk failed at sector"), "{message}");
    let message = bench.put("after", "x").unwrap_err();
    assert!(message.contains("the disk failed at sector"), "{message}");
    bench.rig.bad_sectors.clear();
    bench.put("after", "x").unwrap();
    assert_eq!(bench.cat("before"), "x");
    bench.run_until_idle();
    expect(&bench, &[("after", b"x"), ("before", b"x")]);
}

#[test]
fn unplugging_the_disk_fails_waiting_operations() {
    let mut bench = Bench::new(FatType::Fat16);
    let id = bench.start("x", FileAction::Show);
    bench.files.step(Instant::ZERO, &mut bench.rig);
    bench.files.unmount();
    let gone = format!("x: {}", FileError::DiskGone);
    assert_eq!(bench.wait_for(id), Err(gone));
    // The new mount discards the old mount's reads.
    bench.remount();
    bench.put("x", "new").unwrap();
    assert_eq!(bench.cat("x"), "new");
    assert_eq!(bench.files.counts.answers_ignored, 0);
}

#[test]
fn a_mount_is_retried_after_a_disk_error() {
    let mut bench = Bench::new(FatType::Fat16);
    bench.rig.bad_sectors = std::vec![super::bench::FIRST];
    let message = bench.run("x", FileAction::Show).unwrap_err();
    assert!(message.contains("the disk failed at sector"), "{message}");
    assert!(bench.put("x", "x").is_err());
    bench.run_until_idle();
    assert!(matches!(bench.files.state, State::Failed(..)));
    bench.rig.bad_sectors.clear();
    bench.put("x", "well").unwrap();
    assert_eq!(bench.cat("x"), "well");
}

#[test]
fn a_commit_fails_at_once_when_its_request_is_rejected() {
    let mut bench = Bench::new(FatType::Fat16);
    let id = bench.start("x", FileAction::Put { text: "x".into() });
    while !matches!(bench.events.last(), Some(super::bench::DiskEvent::Flush)) {
        bench.step();
    }
    // Every sector is now out of range.
    bench.rig.disks[0].clear();
    assert!(bench.wait_for(id).is_err());
}
