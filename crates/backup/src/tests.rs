//! Tests of repositories in memory, with tiny chunks and batches.

use crate::volumes::{IncrementalBase, SnapshotSource, carry_over, save_changes};
use crate::*;
use rayos_base::prng::Prng;
use rayos_base::sorted::SortedSet;
use rayos_base::task::poll_once;
use rayos_objects::chunk::BLOCK_BYTES;
use rayos_objects::map::Consistency;
use rayos_objects::volume::{ChangeList, ChangedExtent};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::ops::Range;
use std::pin::pin;
use std::task::Poll;

#[derive(Clone, Default)]
struct Memory {
    files: RefCell<BTreeMap<String, Vec<u8>>>,
    /// The files of `start_put`, which arrive as late as they may.
    in_flight: RefCell<BTreeMap<String, Vec<u8>>>,
    /// How many more changes succeed.
    changes_left: Cell<Option<usize>>,
    /// A `get` of this file fails.
    unreachable: RefCell<Option<String>>,
    secs: Cell<u64>,
    /// Makes each `get`, `put` and `remove` wait for one poll, so that a test can interleave writers.
    is_stepping: Cell<bool>,
}

impl Backend for &Memory {
    async fn get(&mut self, name: &str) -> Result<Option<Vec<u8>>> {
        self.pause().await;
        if self.unreachable.borrow().as_deref() == Some(name) {
            return Err("503 Service Unavailable".into());
        }
        Ok(self.files.borrow().get(name).cloned())
    }

    async fn put(&mut self, name: &str, bytes: Vec<u8>) -> Result {
        self.remove(name).await?;
        self.files.borrow_mut().insert(name.into(), bytes);
        Ok(())
    }

    async fn start_put(&mut self, name: &str, bytes: Vec<u8>) -> Result {
        self.in_flight.borrow_mut().insert(name.into(), bytes);
        Ok(())
    }

    async fn flush(&mut self) -> Result {
        for (name, bytes) in self.in_flight.take() {
            self.put(&name, bytes).await?;
        }
        Ok(())
    }

    async fn remove(&mut self, name: &str) -> Result {
        self.pause().await;
        if let Some(left) = self.changes_left.get() {
            self.changes_left
                .set(Some(left.checked_sub(1).ok_or("interrupted")?));
        }
        self.files.borrow_mut().remove(name);
        Ok(())
    }

    async fn list(&mut self, folder: &str, after: &str) -> Result<(SortedSet<String>, bool)> {
        let files = self.files.borrow();
        let prefix = format!("{folder}/");
        let mut names = files
            .keys()
            .filter_map(|it| it.strip_prefix(&prefix))
            .filter(|it| *it > after);
        Ok((
            names.by_ref().take(2).map(String::from).collect(),
            names.next().is_some(),
        ))
    }

    async fn compute<T>(&mut self, work: impl FnOnce() -> T) -> Result<T> {
        Ok(work())
    }

    fn random(&mut self) -> [u8; 32] {
        [0; 32]
    }

    fn unix_secs(&mut self) -> u64 {
        self.secs.get()
    }
}

fn now<T>(future: impl Future<Output = T>) -> T {
    poll_once(future).unwrap()
}

fn noise(seed: u64, bytes: usize) -> Vec<u8> {
    let mut data = vec![0; bytes];
    Prng::new(seed).fill(&mut data);
    data
}

async fn write_and_unlock(
    mut repository: Repository<&Memory>,
    node: u8,
    data: &[u8],
) -> Result<(u64, Manifest)> {
    let mut archive = ArchiveWriter::new(&mut repository, node).await?;
    archive.add(ArchiveEntry::Store).await?;
    for part in data.chunks(700) {
        archive.write(part).await?;
    }
    archive.end_section(SectionKind::ClusterData).await?;
    let backup = archive.finish().await?;
    repository.prune(node, 1, &[]).await?;
    repository.unlock().await;
    Ok(backup)
}

impl Memory {
    async fn pause(&self) {
        let mut must_wait = self.is_stepping.get();
        let wait_once = poll_fn(|_| {
            if std::mem::take(&mut must_wait) {
                return Poll::Pending;
            }
            Poll::Ready(())
        });
        wait_once.await;
    }

    /// Runs `other` after `steps` requests of `work`. Returns `None` if `work` ends before that.
    fn interleave<T>(
        &self,
        work: impl Future<Output = T>,
        steps: usize,
        other: impl FnOnce(),
    ) -> Option<T> {
        let mut work = pin!(work);
        self.is_stepping.set(true);
        let has_ended = (0..=steps).any(|_| poll_once(work.as_mut()).is_some());
        self.is_stepping.set(false);
        if has_ended {
            return None;
        }
        other();
        Some(now(work))
    }

    fn open(&self) -> Result<Repository<&Self>> {
        now(Repository::open(self, RepositoryKey([7; 32])))
    }

    /// Writes a backup, and removes the node's older ones.
    fn back_up(&self, node: u8, data: &[u8]) -> Result<Manifest> {
        let mut repository = self.open()?;
        now(repository.lock("own", &|_| false))?;
        Ok(now(write_and_unlock(repository, node, data))?.1)
    }

    /// Locks the repository for a writer that takes all others to be down.
    fn lock_cut_off(&self, owner: &str) -> Repository<&Self> {
        let mut repository = self.open().unwrap();
        now(repository.lock(owner, &|_| true)).unwrap();
        repository
    }

    fn read(&self, number: u64) -> Result<Vec<u8>> {
        let mut repository = self.open()?;
        let manifest = now(repository.manifest(number))?;
        let mut archive = ArchiveReader::new(&mut repository, &manifest.sections[0]);
        assert_eq!(now(archive.next_entry())?, Some(ArchiveEntry::Store));
        now(archive.read(usize::MAX))
    }
}

#[test]
fn an_insertion_adds_only_the_chunks_around_it() {
    let memory = Memory::default();
    let mut data = noise(1, 100_000);
    assert!(memory.back_up(1, &data).unwrap().added_bytes > 100_000);
    assert_eq!(memory.back_up(1, &data).unwrap().added_bytes, 0);
    data.insert(5000, 1);
    assert!(memory.back_up(1, &data).unwrap().added_bytes < 10_000);
    assert_eq!(memory.read(3), Ok(data));
}

#[test]
fn a_repository_of_another_version_is_neither_read_nor_changed() {
    let memory = Memory::default();
    memory.back_up(1, b"data").unwrap();
    for version in [4, 6] {
        for file in memory.files.borrow_mut().values_mut() {
            file[0] = version;
        }
        let before = memory.files.clone();
        let error = memory.read(1).unwrap_err().text;
        assert!(
            error.contains(&format!("have version {version}")),
            "{error}"
        );
        assert!(memory.back_up(1, b"more").is_err());
        assert!(memory.files == before);
    }
}
#[test]
fn every_changed_truncated_or_swapped_file_is_detected() {
    let memory = Memory::default();
    memory.back_up(1, &noise(1, 10_000)).unwrap();
    let files = memory.files.borrow().clone();
    for ((name, file), other) in files.iter().zip(files.values().cycle().skip(1)) {
        let flipped = [0, 1, 40, file.len() - 1]
            .map(|at| [&file[..at], &[file[at] ^ 1], &file[at + 1..]].concat());
        for bad in flipped
            .into_iter()
            .chain([vec![], file[..file.len() - 1].into(), other.clone()])
        {
            let copy = memory.clone();
            copy.files.borrow_mut().insert(name.clone(), bad);
            assert!(copy.read(1).is_err(), "{name}");
        }
    }
}

#[test]
fn an_interruption_at_any_point_damages_nothing_and_its_chunks_are_pruned() {
    let start = Memory::default();
    let data = [1, 2].map(|seed| noise(seed, 12_000));
    start.back_up(1, &data[0]).unwrap();
    for changes in 0.. {
        let memory = start.clone();
        memory.changes_left.set(Some(changes));
        let is_complete = memory.back_up(1, &data[1]).is_ok();
        let numbers = now(memory.open().unwrap().backups()).unwrap();
        assert!(!numbers.is_empty());
        for number in numbers {
            assert_eq!(memory.read(number).unwrap(), data[number as usize - 1]);
        }
        memory.changes_left.set(None);
        memory.back_up(1, &data[0]).unwrap();
        assert_eq!(memory.files.borrow().len(), start.files.borrow().len());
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
    assert_eq!(now(memory.open().unwrap().backups()).unwrap(), [3, 1]);
    assert_eq!(memory.read(1).unwrap(), b"a");
}

#[test]
fn the_backups_of_a_removed_node_expire_except_for_the_last_copy_of_each_volume() {
    let memory = Memory::default();
    for (node, name) in [(2, "a"), (2, "a"), (2, "b"), (3, "a"), (3, "a"), (1, "a")] {
        let mut repository = memory.open().unwrap();
        now(repository.lock("own", &|_| false)).unwrap();
        let mut archive = now(ArchiveWriter::new(&mut repository, node)).unwrap();
        let volume = LocalVolume {
            name: name.into(),
            ..LocalVolume::default()
        };
        now(archive.end_section(SectionKind::LocalVolume(volume))).unwrap();
        now(archive.finish()).unwrap();
        now(repository.unlock());
    }
    let mut repository = memory.open().unwrap();
    now(repository.lock("own", &|_| false)).unwrap();
    assert_eq!(now(repository.prune(1, 2, &[2])), Ok(0));
    assert_eq!(now(repository.prune(1, 1, &[2])), Ok(1));
    assert_eq!(now(repository.backups()).unwrap(), [6, 5, 4, 3, 2]);
}

#[test]
fn a_writer_whose_lock_went_stale_cannot_complete_its_backup() {
    let memory = Memory::default();
    let mut slow = memory.open().unwrap();
    now(slow.lock("slow", &|_| false)).unwrap();
    let mut archive = now(ArchiveWriter::new(&mut slow, 2)).unwrap();
    now(archive.write(&noise(1, 10_000))).unwrap();
    assert!(memory.back_up(1, b"a").is_err());
    memory.secs.set(3600);
    memory.back_up(1, b"a").unwrap();
    assert!(now(archive.finish()).is_err());
}

#[test]
fn a_writer_that_only_seems_down_delays_no_backup_and_loses_no_chunk() {
    let memory = Memory::default();
    let data = noise(1, 10_000);
    let mut cut_off = memory.open().unwrap();
    now(cut_off.lock("cut-off", &|_| true)).unwrap();
    let mut archive = now(ArchiveWriter::new(&mut cut_off, 2)).unwrap();
    now(archive.add(ArchiveEntry::Store)).unwrap();
    now(archive.write(&data)).unwrap();
    now(archive.end_section(SectionKind::ClusterData)).unwrap();

    let mut stand_in = memory.open().unwrap();
    now(stand_in.lock("own", &|_| true)).unwrap();
    assert_eq!(now(stand_in.commit(&Manifest::default())), Ok(1));
    now(stand_in.prune(1, 1, &[])).unwrap();
    now(stand_in.unlock());

    now(archive.finish()).unwrap();
    assert_eq!(memory.read(2), Ok(data));
}

/// Node 1 replaces its backup of `old` with one of `new`, and stalls at each request in turn while node 2 backs up
/// `data`. Checks all acknowledged backups, and returns how often node 2 has failed.
fn failures_beside_a_stalled_writer(data: &[u8]) -> usize {
    let start = Memory::default();
    start.back_up(1, b"old").unwrap();
    let mut failure_count = 0;
    for steps in 0.. {
        let memory = start.clone();
        let stalled = write_and_unlock(memory.lock_cut_off("stalled"), 1, b"new");
        let mut second = None;
        let stand_in =
            || second = now(write_and_unlock(memory.lock_cut_off("stand-in"), 2, data)).ok();
        let Some(first) = memory.interleave(stalled, steps, stand_in) else {
            break;
        };
        if let Ok((number, _)) = first {
            assert_eq!(memory.read(number).unwrap(), b"new", "step {steps}");
        }
        match second {
            Some((number, _)) => assert_eq!(memory.read(number).unwrap(), data, "step {steps}"),
            None => failure_count += 1,
        }
    }
    failure_count
}

#[test]
fn a_writer_that_stalls_at_any_point_delays_no_backup() {
    assert_eq!(failures_beside_a_stalled_writer(b"newer"), 0);
}

#[test]
fn a_backup_does_not_use_a_chunk_that_a_stalled_writer_may_remove() {
    assert!(failures_beside_a_stalled_writer(b"old") > 0);
}

#[test]
fn pruning_succeeds_while_another_writer_replaces_its_backup() {
    let start = Memory::default();
    start.back_up(1, b"own").unwrap();
    start.back_up(2, b"other").unwrap();
    for steps in 0.. {
        let memory = start.clone();
        let mut stalled = memory.lock_cut_off("stalled");
        let replace = || {
            let stand_in = memory.lock_cut_off("stand-in");
            now(write_and_unlock(stand_in, 2, b"other")).unwrap();
        };
        let Some(pruned) = memory.interleave(stalled.prune(1, 1, &[]), steps, replace) else {
            break;
        };
        assert_eq!(pruned, Ok(0), "step {steps}");
        assert_eq!(memory.read(3).unwrap(), b"other", "step {steps}");
    }
}

#[test]
fn a_lock_that_vanishes_after_the_listing_fails_no_backup() {
    let memory = Memory::default();
    let mut first = memory.open().unwrap();
    now(first.lock("first", &|_| false)).unwrap();
    let mut second = memory.open().unwrap();
    let unlock = || assert!(now(first.unlock()));
    let locked = memory.interleave(second.lock("second", &|_| false), 1, unlock);
    assert_eq!(locked, Some(Ok(())));
}

#[test]
fn a_listing_skips_a_pruned_backup_but_not_a_damaged_one() {
    let memory = Memory::default();
    memory.back_up(1, b"a").unwrap();
    let mut reader = memory.open().unwrap();
    assert!(now(reader.listed_manifest(1)).unwrap().is_some());
    memory.back_up(1, b"b").unwrap();
    assert!(now(reader.listed_manifest(1)).unwrap().is_none());
    memory.files.borrow_mut().insert("backups/2".into(), vec![]);
    assert!(now(reader.listed_manifest(2)).is_err());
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

const VOLUME_BLOCKS: u64 = 1 << 28;

/// The seed of each written block. Seed 0 stands for zeros.
type Image = BTreeMap<u64, u64>;

fn block_of(seed: u64) -> Vec<u8> {
    let mut block = if seed == 0 { vec![] } else { noise(seed, 512) };
    block.resize(BLOCK_BYTES, 0);
    block
}

/// A volume with one snapshot for each of its backups.
#[derive(Default)]
struct Volume {
    memory: Memory,
    current: Image,
    snapshots: Vec<Image>,
    read_blocks: Cell<u64>,
}

impl SnapshotSource for Volume {
    async fn changes(&self, base: Option<u64>, blocks: Range<u64>) -> Result<ChangeList> {
        let empty = Image::new();
        let base = base.map_or(&empty, |it| &self.snapshots[it as usize]);
        let first_change = |image: &Image| {
            let mut written = image.range(blocks.clone()).map(|it| *it.0);
            written.find(|it| base.get(it) != self.current.get(it))
        };
        let first = [base, &self.current]
            .into_iter()
            .filter_map(first_change)
            .min();
        Ok(ChangeList {
            extents: Vec::from_iter(first.map(|it| ChangedExtent {
                blocks: it..it + 1,
                is_hole: !self.current.contains_key(&it),
            })),
            end: first.map_or(blocks.end, |it| it + 1),
        })
    }

    async fn read(&self, blocks: Range<u64>) -> Result<Vec<u8>> {
        self.read_blocks
            .set(self.read_blocks.get() + blocks.end - blocks.start);
        Ok(blocks.flat_map(|it| block_of(self.current[&it])).collect())
    }
}

impl Volume {
    fn filled(blocks: u64) -> Self {
        Self {
            current: (0..blocks).map(|it| (it, it + 1)).collect(),
            ..Self::default()
        }
    }

    fn back_up(&mut self) -> Manifest {
        self.read_blocks.set(0);
        let mut repository = self.memory.open().unwrap();
        now(repository.lock("own", &|_| false)).unwrap();
        let previous = now(repository.intact_volumes()).unwrap();
        let base = previous.first().map(|section| IncrementalBase {
            section,
            image: self.snapshots.len() as u64 - 1,
            used_bytes: (self.current.len() * BLOCK_BYTES) as u64,
        });

        let volume = DistributedVolume {
            name: "db".into(),
            id: 1,
            bytes: VOLUME_BLOCKS * BLOCK_BYTES as u64,
            consistency: Consistency::Strong,
            writer: 1,
            snapshot: String::new(),
            unix_secs: 0,
        };
        let kind = SectionKind::DistributedVolume(volume);

        let mut archive = now(ArchiveWriter::new(&mut repository, 1)).unwrap();
        assert_eq!(
            now(save_changes(
                &*self,
                kind,
                VOLUME_BLOCKS,
                base,
                &mut archive
            )),
            Ok(Ok(()))
        );

        self.snapshots.push(self.current.clone());
        now(archive.finish()).unwrap().1
    }

    /// Writes a backup for which the volume cannot be read, and removes all older backups.
    fn back_up_unreadable(&mut self) -> Result<u64> {
        let mut repository = self.memory.open()?;
        now(repository.lock("own", &|_| false))?;
        let previous = now(repository.intact_volumes())?;
        let mut archive = now(ArchiveWriter::new(&mut repository, 1))?;
        now(carry_over(&mut archive, 1, "db", previous.first(), "lost"))?;
        let (number, _) = now(archive.finish())?;
        self.snapshots.push(self.current.clone());

        self.memory.unreachable.take();
        now(repository.prune(1, 1, &[]))?;
        Ok(number)
    }

    fn assert_restorable(&self, memory: &Memory, number: u64) {
        let mut repository = memory.open().unwrap();
        let manifest = now(repository.manifest(number)).unwrap();
        let mut archive = ArchiveReader::new(&mut repository, &manifest.sections[0]);
        let mut restored: BTreeMap<u64, Vec<u8>> = BTreeMap::new();
        while let Some(change) = now(archive.next_change()).unwrap() {
            match change.data {
                Some(data) => {
                    restored.extend(change.blocks.zip(data.chunks(BLOCK_BYTES).map(Vec::from)))
                }
                None => restored.retain(|block, _| !change.blocks.contains(block)),
            }
        }
        for (block, seed) in &self.snapshots[number as usize - 1] {
            let data = restored.remove(block).unwrap_or_else(|| block_of(0));
            assert!(data == block_of(*seed), "block {block} of backup {number}");
        }
        assert!(restored.is_empty());
    }
}

#[test]
fn after_a_scattered_percent_has_changed_a_backup_reads_and_sends_at_most_five() {
    let mut volume = Volume::filled(200);
    let first = volume.back_up();
    volume.current.extend([(17, 1000), (150, 1001)]);
    let second = volume.back_up();
    assert_eq!(volume.read_blocks.get(), 2);
    assert!(second.added_bytes * 20 <= first.added_bytes);
    volume.assert_restorable(&volume.memory, 2);
}

#[test]
fn every_backup_of_a_volume_survives_the_pruning_of_any_other() {
    let mut volume = Volume::filled(8);
    for round in 0..4 {
        volume.back_up();
        volume.current.remove(&round);
        volume.current.insert(7 - round, 0);
        volume.current.insert(VOLUME_BLOCKS - 1, 100 + round);
    }
    for removed in 1..=4 {
        let memory = volume.memory.clone();
        memory
            .files
            .borrow_mut()
            .remove(&format!("backups/{removed}"));
        let mut repository = memory.open().unwrap();
        now(repository.lock("own", &|_| false)).unwrap();
        now(repository.prune(1, 4, &[])).unwrap();
        for number in (1..=4).filter(|it| *it != removed) {
            volume.assert_restorable(&memory, number);
        }
    }
}

#[test]
fn the_log_of_a_volume_does_not_grow_without_bound() {
    let mut volume = Volume::filled(4);
    let first = volume.back_up();
    for number in 2..14 {
        volume.current.insert(0, 100 + number);
        assert!(volume.back_up().size_bytes < 3 * first.size_bytes);
        volume.assert_restorable(&volume.memory, number);
    }
}

#[test]
fn a_backup_does_not_build_on_one_that_lacks_a_chunk() {
    let mut volume = Volume::filled(8);
    volume.back_up();
    let files = volume.memory.files.borrow().clone();
    for (number, name) in (2..).zip(files.keys().filter(|it| it.starts_with("data/"))) {
        volume.memory.files.borrow_mut().remove(name);
        volume.back_up();
        volume.assert_restorable(&volume.memory, number);
    }
}

#[test]
fn a_failed_request_does_not_make_backups_forget_an_unreadable_volume() {
    let mut volume = Volume::filled(8);
    let index_chunk = volume.back_up().sections[0].pages[0];
    for name in ["backups/1".into(), repository::chunk_name(index_chunk)] {
        volume.memory.unreachable.replace(Some(name));
        let error = volume.back_up_unreadable().unwrap_err();
        assert_eq!(error.text, "503 Service Unavailable");
    }

    volume.memory.unreachable.take();
    let number = volume.back_up_unreadable().unwrap();
    volume.assert_restorable(&volume.memory, number);
}

#[test]
fn an_unreadable_volume_is_taken_from_an_older_backup_if_the_newest_lacks_it() {
    let mut volume = Volume::filled(8);
    volume.back_up();
    volume.current.insert(0, 100);
    let newest = volume.back_up();
    let index_chunk = *newest.sections[0].pages.last().unwrap();
    let name = repository::chunk_name(index_chunk);
    volume.memory.files.borrow_mut().remove(&name);

    volume.current = volume.snapshots[0].clone();
    let number = volume.back_up_unreadable().unwrap();
    volume.assert_restorable(&volume.memory, number);
}

#[test]
fn the_backup_of_an_emptied_local_volume_drops_its_old_data() {
    let kind = || SectionKind::LocalVolume(LocalVolume::default());
    let mut volume = Volume::filled(8);
    let mut section = volume.back_up().sections.remove(0);
    section.kind = kind();
    volume.current.clear();
    let base = Some(IncrementalBase {
        section: &section,
        image: 0,
        used_bytes: 0,
    });
    let mut repository = volume.memory.open().unwrap();
    now(repository.lock("own", &|_| false)).unwrap();
    let mut archive = now(ArchiveWriter::new(&mut repository, 1)).unwrap();
    let saved = save_changes(&volume, kind(), VOLUME_BLOCKS, base, &mut archive);
    assert_eq!(now(saved), Ok(Ok(())));
    assert_eq!(archive.manifest.sections[0].bytes, 0);
}
