//! A repository from someone who has its key, and so can make any file or blob decrypt to anything.
//!
//! The input is a list of patches. Each has the number of a decryption, an offset, and the bytes to put there.

use crate::Harness;
use rayos_backup::{
    Backend, BackupWriter, ExtentReader, Listing, LocalVolume, Pending, Repository, RepositoryKey,
    RepositoryLock, Result, SectionKind, SnapshotSource, StreamEntry, StreamReader, StreamWriter,
    Survey, TransferLimits, VolumeImage, s3_answer, save_volume,
};
use rayos_base::job::JobResult;
use rayos_base::task::poll_once;
use rayos_diststore::volume::ChangeList;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;

pub const HARNESSES: &[(&str, Harness)] = &[("repository", repository)];

const BLOCK_BYTES: usize = 4096;
/// One in each of two tables.
const WRITTEN_BLOCKS: [u64; 2] = [70, 1 << 20];

struct Patch {
    decryption: u8,
    offset: usize,
    bytes: Vec<u8>,
}

#[derive(Default)]
struct PatchingBackend {
    files: RefCell<BTreeMap<String, Vec<u8>>>,
    patches: RefCell<Vec<Patch>>,
    decryption_count: Cell<u8>,
    random_count: Cell<u8>,
}

fn ready<T: 'static>(result: Result<T>) -> Pending<T> {
    Box::pin(std::future::ready(result))
}

impl Backend for PatchingBackend {
    fn get(&self, name: &str, range: Option<Range<u64>>) -> Pending<Option<Vec<u8>>> {
        let file = self.files.borrow().get(name).cloned();
        ready(file.map_or(Ok(None), |it| s3_answer("GET", range.as_ref(), 200, it)))
    }

    fn put(&self, name: &str, bytes: Vec<u8>) -> Pending {
        self.files.borrow_mut().insert(name.into(), bytes);
        ready(Ok(()))
    }

    fn remove(&self, name: &str) -> Pending {
        self.files.borrow_mut().remove(name);
        ready(Ok(()))
    }

    fn list(&self, folder: &str, _: &str) -> Pending<Listing> {
        let mut listing = Listing::default();
        for (path, file) in self.files.borrow().iter() {
            if let Some((parent, name)) = path.rsplit_once('/')
                && parent == folder
            {
                listing.files.insert(name.into(), file.len() as u64);
            }
        }
        ready(Ok(listing))
    }

    /// Encryptions have the same type of result, so some patches damage what is written.
    fn compute(&self, work: Box<dyn FnOnce() -> JobResult + Send>) -> Pending<JobResult> {
        let mut result = work();
        if let Some(Some(plain)) = result.downcast_mut::<Option<Vec<u8>>>() {
            let number = self.decryption_count.get();
            self.decryption_count.set(number.wrapping_add(1));
            let patches = self.patches.borrow();
            for patch in patches.iter().filter(|it| it.decryption == number) {
                // A patch replaces one byte, so it can make a number longer.
                let start = patch.offset.min(plain.len());
                let end = plain.len().min(start + 1);
                plain.splice(start..end, patch.bytes.iter().copied());
            }
        }
        ready(Ok(result))
    }

    fn random(&self) -> [u8; 32] {
        self.random_count.update(|it| it.wrapping_add(1));
        [self.random_count.get(); 32]
    }

    fn unix_secs(&self) -> u64 {
        0
    }

    fn limits(&self) -> TransferLimits {
        TransferLimits {
            pack_bytes: 256,
            transfers: 2,
        }
    }

    fn count_progress(&self, _: u64) {}
}

struct TwoBlocks;

impl SnapshotSource for TwoBlocks {
    fn kind(&self) -> SectionKind {
        SectionKind::LocalVolume(LocalVolume::default())
    }

    fn block_count(&self) -> u64 {
        1 << 21
    }

    fn used_bytes(&self) -> u64 {
        2 * BLOCK_BYTES as u64
    }

    fn base_of(&self, _: &SectionKind) -> Option<u64> {
        None
    }

    fn changes(&self, _: Option<u64>, blocks: Range<u64>) -> Pending<ChangeList> {
        let mut changes = ChangeList::default();
        for block in WRITTEN_BLOCKS.into_iter().filter(|it| blocks.contains(it)) {
            changes.push(block..block + 1, false);
        }
        changes.end = blocks.end;
        ready(Ok(changes))
    }

    fn read(&self, blocks: Range<u64>) -> Pending<Vec<u8>> {
        ready(Ok(vec![1; blocks.count() * BLOCK_BYTES]))
    }
}

async fn back_up(repository: &Repository) -> Result {
    let mut lock = RepositoryLock::new(repository, "fuzz".into());
    lock.acquire(&|_| false).await?;
    let base = repository.base(1).await?;
    let survey = Survey::take(&mut lock, false).await?;

    let mut writer = BackupWriter::new(&mut lock, &survey, base, 1);
    save_volume(&mut writer, &TwoBlocks).await??;
    let mut stream = StreamWriter::new(&mut writer, SectionKind::Files).await?;
    stream.add(StreamEntry::File("a".into())).await?;
    stream.write(b"contents").await?;
    stream.finish().await?;
    writer.finish().await?;

    survey.prune(&mut lock, 1, 1, &[]).await.map(drop)
}

async fn read_all(repository: &Repository) -> Result {
    let (_, manifest) = repository.select(None, None).await?.ok_or("no backup")?;
    for section in &manifest.sections {
        if section.kind.volume_name().is_some() {
            let mut extents = ExtentReader::new(repository, section, 0);
            while extents.next().await?.is_some() {}
            VolumeImage::new(repository, section).read(60..80).await?;
        } else {
            let mut stream = StreamReader::new(repository, section);
            while stream.next_entry().await?.is_some() {
                stream.read(usize::MAX).await?;
            }
        }
    }
    let verification = repository.verify(&manifest.sections).await?;
    verification.first_error.map_or(Ok(()), Err)
}

fn repository(mut input: &[u8]) -> Option<()> {
    let backend = Rc::new(PatchingBackend::default());
    let repository = poll_once(Repository::open(backend.clone(), RepositoryKey([7; 32])))?.ok()?;
    poll_once(back_up(&repository))?.ok()?;

    while let Some((&[decryption, offset, length], rest)) = input.split_first_chunk() {
        let (bytes, rest) = rest.split_at(rest.len().min(usize::from(length % 16)));
        backend.patches.borrow_mut().push(Patch {
            decryption,
            offset: offset.into(),
            bytes: bytes.into(),
        });
        input = rest;
    }

    backend.decryption_count.set(0);
    let read = poll_once(read_all(&repository))?;
    backend.decryption_count.set(0);
    let written = poll_once(back_up(&repository))?;
    read.and(written).ok()
}
