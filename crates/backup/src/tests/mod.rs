//! Tests of repositories in memory, with tiny blocks, chunks and packs.

mod locks;
mod scale;
mod streams;
mod volumes;

use crate::index::BLOCK_BYTES;
use crate::*;
use rayos_base::job::JobResult;
use rayos_base::prng::Prng;
use rayos_base::task::poll_once;
use rayos_diststore::volume::{ChangeList, ChangedExtent};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::ops::{Bound, Range};
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;

#[global_allocator]
static HEAP: peak_alloc::PeakAlloc = peak_alloc::PeakAlloc;

/// Like the real limits, these let a pack hold 16 chunks.
const LIMITS: TransferLimits = TransferLimits {
    pack_bytes: 16 * (64 * BLOCK_BYTES + 53),
    ..TransferLimits::MAX
};
const LISTED_KEYS_MAX: usize = 500;
/// What MinIO's answer has for each key.
const LISTED_KEY_BYTES: u64 = 270;

#[derive(Clone, Copy, Default, Debug)]
struct Traffic {
    requests: u64,
    sent_bytes: u64,
    received_bytes: u64,
    /// What the engine has counted as the user's data.
    data_bytes: u64,
    /// The most heap that was in use during a request, without the stored files.
    peak_bytes: usize,
}

/// A stand-in for S3 that counts. A request takes effect only when it is awaited, which is as late as it may.
#[derive(Clone, Default)]
struct Server {
    files: RefCell<BTreeMap<String, Vec<u8>>>,
    /// The heap that `files` takes.
    stored_bytes: Cell<usize>,
    traffic: Cell<Traffic>,
    /// How many more changes succeed.
    changes_left: Cell<Option<usize>>,
    /// A `get` of this file fails.
    unreachable: RefCell<Option<String>>,
    secs: Cell<u64>,
    random: Cell<u64>,
    /// Makes each request wait for one poll, so that a test can interleave writers.
    is_stepping: Cell<bool>,
}

#[derive(Clone, Default)]
struct Memory(Rc<Server>);

impl Server {
    fn count(&self, change: impl FnOnce(&mut Traffic)) {
        let mut traffic = self.traffic.get();
        change(&mut traffic);
        let heap_bytes = HEAP.current_usage().saturating_sub(self.stored_bytes.get());
        traffic.peak_bytes = traffic.peak_bytes.max(heap_bytes);
        self.traffic.set(traffic);
    }

    fn change(&self, name: &str, bytes: Option<&[u8]>) -> Result {
        if let Some(left) = self.changes_left.get() {
            let left = left.checked_sub(1).ok_or("interrupted")?;
            self.changes_left.set(Some(left));
        }
        let others_bytes = HEAP.current_usage().wrapping_sub(self.stored_bytes.get());
        match bytes {
            Some(bytes) => drop(self.files.borrow_mut().insert(name.into(), bytes.into())),
            None => drop(self.files.borrow_mut().remove(name)),
        }
        let stored_bytes = HEAP.current_usage().wrapping_sub(others_bytes);
        self.stored_bytes.set(stored_bytes);
        Ok(())
    }
}

impl Memory {
    fn request<T>(&self, serve: impl FnOnce(&Server) -> Result<T> + 'static) -> Pending<T> {
        let server = self.0.clone();
        server.count(|it| it.requests += 1);
        Box::pin(async move {
            let mut must_wait = server.is_stepping.get();
            let wait_once = poll_fn(|_| {
                if std::mem::take(&mut must_wait) {
                    return Poll::Pending;
                }
                Poll::Ready(())
            });
            wait_once.await;
            serve(&server)
        })
    }
}

impl Backend for Memory {
    fn get(&self, name: &str, range: Option<Range<u64>>) -> Pending<Option<Vec<u8>>> {
        let name = String::from(name);
        self.request(move |server| {
            if server.unreachable.borrow().as_ref() == Some(&name) {
                return Err("503 Service Unavailable".into());
            }
            let Some(file) = server.files.borrow().get(&name).cloned() else {
                return Ok(None);
            };
            let part = s3_answer("GET", range.as_ref(), 200, file)?;
            server.count(|it| it.received_bytes += part.as_ref().map_or(0, Vec::len) as u64);
            Ok(part)
        })
    }

    fn put(&self, name: &str, bytes: Vec<u8>) -> Pending {
        let name = String::from(name);
        self.0.count(|it| it.sent_bytes += bytes.len() as u64);
        self.request(move |server| server.change(&name, Some(&bytes)))
    }

    fn remove(&self, name: &str) -> Pending {
        let name = String::from(name);
        self.request(move |server| server.change(&name, None))
    }

    fn list(&self, folder: &str, after: &str) -> Pending<Listing> {
        let prefix = format!("{folder}/");
        let start = Bound::Excluded(format!("{prefix}{after}"));
        self.request(move |server| {
            let files = server.files.borrow();
            let mut found = files
                .range((start, Bound::Unbounded))
                .map_while(|(name, file)| {
                    Some((name.strip_prefix(&prefix)?.into(), file.len() as u64))
                });
            let listing = Listing {
                files: found.by_ref().take(LISTED_KEYS_MAX).collect(),
                has_more: found.next().is_some(),
            };
            server.count(|it| it.received_bytes += LISTED_KEY_BYTES * listing.files.len() as u64);
            Ok(listing)
        })
    }

    fn compute(&self, work: Box<dyn FnOnce() -> JobResult + Send>) -> Pending<JobResult> {
        Box::pin(async { Ok(work()) })
    }

    fn random(&self) -> [u8; 32] {
        self.0.random.update(|it| it + 1);
        let mut bytes = [0; 32];
        Prng::new(self.0.random.get()).fill(&mut bytes);
        bytes
    }

    fn unix_secs(&self) -> u64 {
        self.0.secs.get()
    }

    fn limits(&self) -> TransferLimits {
        LIMITS
    }

    fn count_progress(&self, bytes: u64) {
        self.0.count(|it| it.data_bytes += bytes);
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

/// Does what the kernel does for a backup. `save` writes the sections.
async fn back_up_with(
    mut lock: RepositoryLock,
    node: u8,
    keep: usize,
    save: impl AsyncFnOnce(&mut BackupWriter<'_>) -> Result,
) -> Result<(u64, Manifest)> {
    let base = lock.repository.base(node).await?;
    let survey = Survey::take(&mut lock, false).await?;
    let mut writer = BackupWriter::new(&mut lock, &survey, base, node);
    save(&mut writer).await?;
    let backup = writer.finish().await?;
    survey.prune(&mut lock, node, keep, &[]).await?;
    lock.release().await?;
    Ok(backup)
}

/// Writes a backup of a store, and removes the node's older ones.
async fn back_up_store(lock: RepositoryLock, node: u8, data: &[u8]) -> Result<(u64, Manifest)> {
    let save = async |writer: &mut BackupWriter<'_>| {
        let mut stream = StreamWriter::new(writer, SectionKind::Store).await?;
        for part in data.chunks(700) {
            stream.write(part).await?;
        }
        stream.finish().await
    };
    back_up_with(lock, node, 1, save).await
}

impl Memory {
    /// An independent copy.
    fn fork(&self) -> Self {
        Self(Rc::new(Server::clone(&self.0)))
    }

    fn open(&self) -> Result<Repository> {
        let backend = Rc::new(self.clone());
        now(Repository::open(backend, RepositoryKey([7; 32])))
    }

    fn lock(&self) -> Result<RepositoryLock> {
        let mut lock = RepositoryLock::new(&self.open()?, "own".into());
        now(lock.acquire(&|_| false))?;
        Ok(lock)
    }

    /// Locks the repository for a writer that takes all others to be down.
    fn lock_cut_off(&self, owner: &str) -> RepositoryLock {
        let mut lock = RepositoryLock::new(&self.open().unwrap(), owner.into());
        now(lock.acquire(&|_| true)).unwrap();
        lock
    }

    fn back_up(&self, node: u8, data: &[u8]) -> Result<Manifest> {
        Ok(now(back_up_store(self.lock()?, node, data))?.1)
    }

    fn prune(&self, keep: usize, removed_nodes: &[u8]) -> Result<usize> {
        let mut lock = self.lock()?;
        let survey = now(Survey::take(&mut lock, true))?;
        let count = now(survey.prune(&mut lock, 1, keep, removed_nodes))?;
        now(lock.release()).map(|()| count)
    }

    fn numbers(&self) -> Vec<u64> {
        now(self.open().unwrap().backups()).unwrap()
    }

    fn manifest(&self, number: u64) -> Result<Manifest> {
        let selected = now(self.open()?.select(Some(number), None))?;
        Ok(selected.ok_or("no such backup")?.1)
    }

    fn read(&self, number: u64) -> Result<Vec<u8>> {
        let manifest = self.manifest(number)?;
        now(StreamReader::new(&self.open()?, &manifest.sections[0]).read(usize::MAX))
    }

    fn packs(&self) -> Vec<String> {
        let files = self.0.files.borrow();
        let names = files.keys().filter(|it| it.starts_with("packs/"));
        names.cloned().collect()
    }

    fn pack_bytes(&self) -> usize {
        let files = self.0.files.borrow();
        self.packs().iter().map(|it| files[it].len()).sum()
    }

    /// Returns the traffic of `work`.
    fn measure(&self, work: impl FnOnce()) -> Traffic {
        self.0.traffic.take();
        self.0.count(|_| {});
        let idle_bytes = self.0.traffic.get().peak_bytes;
        work();
        let mut traffic = self.0.traffic.take();
        traffic.peak_bytes -= idle_bytes;
        traffic
    }

    /// Runs `other` after `steps` requests of `work`. Returns `None` if `work` ends before that.
    fn interleave<T>(
        &self,
        work: impl Future<Output = T>,
        steps: usize,
        other: impl FnOnce(),
    ) -> Option<T> {
        let mut work = pin!(work);
        self.0.is_stepping.set(true);
        let has_ended = (0..=steps).any(|_| poll_once(work.as_mut()).is_some());
        self.0.is_stepping.set(false);
        if has_ended {
            return None;
        }
        other();
        Some(now(work))
    }
}

const VOLUME_BLOCKS: u64 = 1 << 31;

/// The contents of a volume.
#[derive(Clone, Default)]
struct Image {
    /// The blocks before this one have been written with values that follow from their numbers.
    filled: u64,
    /// Later changes. `None` is a hole.
    changes: BTreeMap<u64, Option<u16>>,
}

impl Image {
    fn block(&self, number: u64) -> Option<u16> {
        let original = || (number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 40) as u16 | 1;
        let changed = self.changes.get(&number).copied();
        changed.unwrap_or_else(|| (number < self.filled).then(original))
    }

    fn read(&self, blocks: Range<u64>) -> Vec<u8> {
        let values = blocks.map(|it| self.block(it).unwrap_or(0));
        values.flat_map(u16::to_le_bytes).collect()
    }

    fn data_bytes(&self) -> u64 {
        let mut count = self.filled;
        for (number, value) in &self.changes {
            count += u64::from(value.unwrap_or(0) != 0);
            count -= u64::from(*number < self.filled);
        }
        count * BLOCK_BYTES as u64
    }
}

/// A volume that has a snapshot for each attempt to back it up.
#[derive(Default)]
struct Volume {
    memory: Memory,
    current: Image,
    snapshots: Vec<Rc<Image>>,
    /// The snapshots before this one have been deleted.
    first_snapshot: u64,
    is_unreadable: bool,
}

fn volume_kind(snapshot: u64) -> SectionKind {
    SectionKind::LocalVolume(LocalVolume {
        name: "db".into(),
        generation: snapshot,
        ..LocalVolume::default()
    })
}

impl SnapshotSource for Volume {
    fn kind(&self) -> SectionKind {
        volume_kind(self.snapshots.len() as u64 - 1)
    }

    fn block_count(&self) -> u64 {
        VOLUME_BLOCKS
    }

    fn used_bytes(&self) -> u64 {
        self.current.data_bytes()
    }

    fn base_of(&self, earlier: &SectionKind) -> Option<u64> {
        let SectionKind::LocalVolume(earlier) = earlier else {
            return None;
        };
        Some(earlier.generation).filter(|it| *it >= self.first_snapshot)
    }

    /// Lists one extent at a time.
    fn changes(&self, base: Option<u64>, blocks: Range<u64>) -> Pending<ChangeList> {
        let base = base.map_or_else(Rc::default, |it| self.snapshots[it as usize].clone());
        let first_change =
            |image: &Image| image.changes.range(blocks.clone()).next().map(|it| *it.0);
        let changed = [&*base, &self.current].into_iter().filter_map(first_change);
        let changed = changed.min().unwrap_or(blocks.end);

        let grown = blocks.start.max(base.filled)..changed.min(self.current.filled);
        let mut list = ChangeList {
            extents: Vec::new(),
            end: blocks.end.min(changed + 1),
        };
        if !grown.is_empty() {
            list.extents.push(ChangedExtent {
                blocks: grown,
                is_hole: false,
            });
        }
        if changed < blocks.end && base.block(changed) != self.current.block(changed) {
            list.extents.push(ChangedExtent {
                blocks: changed..changed + 1,
                is_hole: self.current.block(changed).is_none(),
            });
        }
        Box::pin(async { Ok(list) })
    }

    fn read(&self, blocks: Range<u64>) -> Pending<Vec<u8>> {
        let mut result = Ok(self.current.read(blocks));
        if self.is_unreadable {
            result = Err("lost".into());
        }
        Box::pin(async { result })
    }
}

impl Volume {
    fn filled(blocks: u64) -> Self {
        let mut volume = Self::default();
        volume.current.filled = blocks;
        volume
    }

    fn take_snapshot(&mut self) {
        let last = self.snapshots.last();
        let is_same = |it: &&Rc<Image>| {
            it.filled == self.current.filled && it.changes == self.current.changes
        };
        let same = last.filter(is_same).cloned();
        let snapshot = same.unwrap_or_else(|| Rc::new(self.current.clone()));
        self.snapshots.push(snapshot);
    }

    fn back_up_snapshot(&self, keep: usize) -> Result<u64> {
        let save = async |writer: &mut BackupWriter<'_>| {
            if let Err(failure) = save_volume(writer, self).await? {
                writer.leave_out(&self.kind(), &failure.text);
            }
            Ok(())
        };
        Ok(now(back_up_with(self.memory.lock()?, 1, keep, save))?.0)
    }

    fn back_up(&mut self, keep: usize) -> Result<u64> {
        self.take_snapshot();
        self.back_up_snapshot(keep)
    }

    fn measure_backup(&mut self, keep: usize) -> Traffic {
        self.take_snapshot();
        let work = || assert!(self.back_up_snapshot(keep).is_ok());
        self.memory.measure(work)
    }

    /// Checks that a backup has exactly the blocks of the snapshot that it names.
    fn assert_restorable(&self, number: u64) {
        let repository = self.memory.open().unwrap();
        let section = self.memory.manifest(number).unwrap().sections.remove(0);
        let image = &self.snapshots[section.local_volume().unwrap().generation as usize];

        let mut reader = ExtentReader::new(&repository, &section, 0);
        let mut bytes = 0;
        while let Some(Extent { blocks, data, .. }) = now(reader.next()).unwrap() {
            assert!(
                data == image.read(blocks.clone()),
                "{blocks:?} of backup {number}"
            );
            bytes += data.len() as u64;
        }
        assert_eq!([bytes, section.data_bytes()], [image.data_bytes(); 2]);
    }
}
