//! Streams, and what all files of a repository have in common.

use super::*;

#[test]
fn an_insertion_adds_only_the_chunks_around_it() {
    let memory = Memory::default();
    let mut data = noise(1, 400_000);
    assert!(memory.back_up(1, &data).unwrap().added_bytes > 400_000);
    // The first backups also replace the packs that hold the index of checkpoints.
    memory.back_up(1, &data).unwrap();
    memory.back_up(1, &data).unwrap();
    assert_eq!(memory.back_up(1, &data).unwrap().added_bytes, 0);

    data.insert(5000, 1);
    assert!(memory.back_up(1, &data).unwrap().added_bytes < 20_000);
    assert_eq!(memory.read(5), Ok(data));
}

#[test]
fn an_interrupted_stream_resumes() {
    let data = noise(1, 200_000);
    let whole = Memory::default();
    let whole = whole.measure(|| drop(whole.back_up(1, &data)));

    let memory = Memory::default();
    let traffic = memory.measure(|| {
        while memory.numbers().first() < Some(&1) {
            memory.0.changes_left.set(Some(80));
            drop(memory.back_up(1, &data));
        }
    });
    assert!(traffic.data_bytes > whole.data_bytes * 3 / 2);
    assert!(traffic.sent_bytes < whole.sent_bytes * 3 / 2);
    assert_eq!(memory.read(1), Ok(data));
}

#[test]
fn a_reader_starts_at_any_entry() {
    let memory = Memory::default();
    let save = async |writer: &mut BackupWriter<'_>| {
        let mut stream = StreamWriter::new(writer, SectionKind::Files).await?;
        for size in 0..400 {
            stream.add(StreamEntry::File(size.to_string())).await?;
            stream.write(&noise(1, size)).await?;
        }
        stream.finish().await
    };
    let (_, manifest) = now(back_up_with(memory.lock().unwrap(), 1, 1, save)).unwrap();

    let repository = memory.open().unwrap();
    let mut reader = StreamReader::new(&repository, &manifest.sections[0]);
    for size in 0..400 {
        let entry = now(reader.next_entry()).unwrap();
        if size % 19 == 0 {
            let start = reader.entry_position();
            let mut again = StreamReader::starting_at(&repository, &manifest.sections[0], start);
            assert_eq!(now(again.next_entry()).unwrap(), entry);
            assert_eq!(now(again.read(usize::MAX)), Ok(noise(1, size)));
        }
    }
    assert_eq!(now(reader.next_entry()), Ok(None));
}

#[test]
fn a_repository_of_another_version_is_neither_read_nor_changed() {
    let memory = Memory::default();
    memory.back_up(1, b"data").unwrap();
    for version in [keys::VERSION - 1, keys::VERSION + 1] {
        for file in memory.0.files.borrow_mut().values_mut() {
            file[0] = version;
        }
        let before = memory.0.files.clone();
        let error = memory.read(1).unwrap_err().text;
        assert!(
            error.contains(&format!("have version {version}")),
            "{error}"
        );
        assert!(memory.back_up(1, b"more").is_err());
        assert!(memory.0.files == before);
    }
}

#[test]
fn every_changed_truncated_or_swapped_file_is_detected() {
    let memory = Memory::default();
    memory.back_up(1, &noise(1, 2500)).unwrap();
    let mut files = memory.0.files.borrow().clone();
    files.remove("maintenance");
    for ((name, file), other) in files.iter().zip(files.values().cycle().skip(1)) {
        let flipped = [0, 1, 40, file.len() - 1]
            .map(|at| [&file[..at], &[file[at] ^ 1], &file[at + 1..]].concat());
        let others = [vec![], file[..file.len() - 1].into(), other.clone()];
        for bad in flipped.into_iter().chain(others) {
            let copy = memory.fork();
            copy.0.files.borrow_mut().insert(name.clone(), bad);
            assert!(copy.read(1).is_err(), "{name}");
        }
    }
}

#[test]
fn an_interruption_at_any_point_damages_nothing_and_its_packs_are_pruned() {
    let start = Memory::default();
    let data = [1, 2].map(|seed| noise(seed, 8000));
    start.back_up(1, &data[0]).unwrap();
    for changes in 0.. {
        let memory = start.fork();
        memory.0.changes_left.set(Some(changes));
        let is_complete = memory.back_up(1, &data[1]).is_ok();
        assert!(memory.numbers()[0] > CHECKPOINT);
        for number in memory.numbers() {
            let read = memory.read(number).unwrap();
            assert!(number == CHECKPOINT || read == data[number as usize - 1]);
        }

        memory.0.changes_left.set(None);
        memory.back_up(1, b"little").unwrap();
        assert_eq!(memory.packs().len(), 2);
        if is_complete {
            break;
        }
    }
}

#[test]
fn retention_spares_the_backups_of_other_nodes() {
    let memory = Memory::default();
    for (node, data) in [(2, b"a"), (1, b"b"), (1, b"c")] {
        memory.back_up(node, data).unwrap();
    }
    assert_eq!(memory.numbers(), [3, 1]);
    assert_eq!(memory.read(1).unwrap(), b"a");
}

#[test]
fn the_backups_of_a_removed_node_expire_except_for_the_last_copy_of_each_volume() {
    let memory = Memory::default();
    for (node, name) in [(2, "a"), (2, "a"), (2, "b"), (3, "a"), (3, "a"), (1, "a")] {
        let kind = SectionKind::LocalVolume(LocalVolume {
            name: name.into(),
            ..LocalVolume::default()
        });
        let save =
            async |it: &mut BackupWriter<'_>| StreamWriter::new(it, kind).await?.finish().await;
        now(back_up_with(memory.lock().unwrap(), node, 9, save)).unwrap();
    }
    assert_eq!(memory.prune(2, &[2]), Ok(0));
    assert_eq!(memory.prune(1, &[2]), Ok(1));
    assert_eq!(memory.numbers(), [6, 5, 4, 3, 2]);
}

#[test]
fn the_backups_of_a_stand_in_expire_once_the_scheduled_node_is_back() {
    let memory = Memory::default();
    for (node, is_stand_in) in [(2, true), (3, false), (2, true), (1, false), (1, false)] {
        let save = async |it: &mut BackupWriter<'_>| {
            it.manifest.is_stand_in = is_stand_in;
            Ok(())
        };
        now(back_up_with(memory.lock().unwrap(), node, 9, save)).unwrap();
    }
    assert_eq!(memory.prune(3, &[]), Ok(0));
    assert_eq!(memory.prune(2, &[]), Ok(2));
    assert_eq!(memory.numbers(), [5, 4, 2]);
}

#[test]
fn a_listing_skips_a_pruned_backup_but_not_a_damaged_one() {
    let memory = Memory::default();
    memory.back_up(1, b"a").unwrap();
    memory.back_up(1, b"b").unwrap();
    let damaged = ("backups/3".into(), Vec::new());
    memory.0.files.borrow_mut().extend([damaged]);

    let mut manifests = memory.open().unwrap().manifests(&[3, 2, 1]);
    let found = std::iter::from_fn(|| now(manifests.next()));
    let found = Vec::from_iter(found.map(|(_, it)| it.ok().map(|it| it.is_some())));
    assert_eq!(found, [None, Some(true), Some(false)]);
    assert!(memory.prune(1, &[]).is_err());
}

#[test]
fn a_key_file_may_be_a_saved_answer_or_that_of_aws() {
    let mut keys = KeyFile::default();
    keys.merge(b"added a\r\nbackup_key = 00\r\n[default]\naws_access_key_id=A\naws_secret_access_key = b/c==\n").unwrap();
    assert_eq!(
        [&keys.backup_key, &keys.access_key, &keys.secret_key],
        ["00", "A", "b/c=="]
    );
    assert!(keys.repository_key().is_err() && keys.merge(b"00").is_err());
}

#[test]
fn a_verification_remembers_no_packs_that_a_hostile_index_has_made_up() {
    let memory = Memory::default();
    memory.back_up(1, b"a").unwrap();
    let repository = memory.open().unwrap();
    let (_, mut manifest) = now(repository.select(None, None)).unwrap().unwrap();
    manifest.sections[0].tables[0].blob.pack.number = 1 << 20;

    let verification = now(repository.verify(&manifest.sections)).unwrap();
    assert_eq!(verification.damaged_count, 1);
    assert!(memory.0.files.borrow()["maintenance"].len() < 200);
}
