//! Opens a repository, and reads its manifests.

use crate::keys::VERSION;
use crate::{Backend, Listing, Manifest, Pending, RepositoryKey, Result, TransferLimits};
use alloc::boxed::Box;
use alloc::collections::{BTreeSet, VecDeque};
use alloc::format;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::heap::can_allocate;
use serde::de::DeserializeOwned;

/// The number of the backup that is not finished. It has the newest state of everything that has been saved so far.
pub const CHECKPOINT: u64 = 0;
pub(crate) const MARKER: &str = "repository";
const BACKUPS_MAX: usize = 32_768;
/// The most memory that a visitor needs to remember a listed pack or backup.
const LISTED_FILE_BYTES: usize = 128;
/// How long the unfinished backup of a node's local volumes is kept for that node to come back.
const PARKED_SECS_MAX: u64 = 30 * 24 * 3600;

#[derive(Clone)]
pub struct Repository {
    pub(crate) backend: Rc<dyn Backend>,
    pub(crate) key: RepositoryKey,
    pub(crate) has_marker: bool,
}

pub(crate) enum StoredValue<T> {
    Intact(T),
    Missing,
    Damaged,
}

impl<T> StoredValue<T> {
    pub(crate) fn intact(self) -> Option<T> {
        match self {
            Self::Intact(value) => Some(value),
            _ => None,
        }
    }

    /// Returns `None` if the file `name` is missing, and fails if it is damaged.
    pub(crate) fn undamaged(self, name: &str) -> Result<Option<T>> {
        match self {
            Self::Damaged => Err(format!("{name} is damaged; delete it").into()),
            _ => Ok(self.intact()),
        }
    }
}

pub(crate) fn manifest_path(number: u64) -> String {
    format!("backups/{number}")
}

impl Repository {
    /// Checks the version and the key, unless the repository is empty. It writes nothing.
    pub async fn open(backend: Rc<dyn Backend>, key: RepositoryKey) -> Result<Self> {
        let marker = backend.get(MARKER, None).await?;
        let has_marker = marker.is_some();
        if let Some(&[version, ..]) = marker.as_deref()
            && version != VERSION
        {
            let text = format!(
                "the backups at this location have version {version}, but this release reads only version {VERSION}"
            );
            return Err(text.into());
        }
        if marker.is_some_and(|it| key.open(MARKER.as_bytes(), it).is_none()) {
            return Err("wrong key for the backups at this location; see --key".into());
        }
        Ok(Self {
            backend,
            key,
            has_marker,
        })
    }

    pub fn limits(&self) -> TransferLimits {
        self.backend.limits()
    }

    pub(crate) fn compute<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Pending<T> {
        let result = self.backend.compute(Box::new(move || Box::new(work())));
        Box::pin(async move {
            let value = result.await?.downcast();
            Ok(*value.map_err(|_| "a job has returned another type")?)
        })
    }

    /// Starts to read a file.
    pub(crate) fn read<T: DeserializeOwned>(&self, name: &str) -> Pending<StoredValue<T>> {
        let file = self.backend.get(name, None);
        let repository = self.clone();
        let key = self.key;
        let name = Vec::from(name);
        Box::pin(async move {
            let Some(file) = file.await? else {
                return Ok(StoredValue::Missing);
            };
            let plain = repository.compute(move || key.open(&name, file)).await?;
            let value = plain.and_then(|it| postcard::from_bytes(&it).ok());
            Ok(value.map_or(StoredValue::Damaged, StoredValue::Intact))
        })
    }

    pub(crate) async fn write(&self, name: &str, plain: Vec<u8>) -> Result {
        let file = self.seal(name, plain).await?;
        self.backend.put(name, file).await
    }

    /// Returns the encrypted contents of the file `name`.
    pub(crate) async fn seal(&self, name: &str, plain: Vec<u8>) -> Result<Vec<u8>> {
        let key = self.key;
        let salt = self.backend.random();
        let owned = Vec::from(name);
        let file = self.compute(move || key.seal(&owned, salt, &plain)).await?;
        Ok(file.ok_or_else(|| format!("{name} is too large"))?)
    }

    /// Passes the name and the size of each file of a folder to `visit`. `first` is the request for the first page.
    pub(crate) async fn list(
        &self,
        folder: &str,
        first: Pending<Listing>,
        files_max: usize,
        visit: &mut dyn FnMut(&str, u64),
    ) -> Result {
        let mut listing = first.await?;
        let mut count = 0;
        loop {
            count += listing.files.len();
            if count > files_max {
                return Err(format!("{folder} has more than {files_max} files").into());
            }
            if !can_allocate(listing.files.len() * LISTED_FILE_BYTES) {
                return Err(format!("not enough memory to list {folder}; see mem").into());
            }
            for (name, size) in &listing.files {
                visit(name, *size);
            }
            if !listing.has_more {
                return Ok(());
            }

            let last = listing.files.keys().next_back();
            let last = last.ok_or_else(|| format!("the listing of {folder} does not end"))?;
            listing = self.backend.list(folder, last).await?;
        }
    }

    /// Returns the numbers of the backups, newest first. [`CHECKPOINT`] is the last, if there is one.
    pub async fn backups(&self) -> Result<Vec<u64>> {
        let mut numbers = BTreeSet::new();
        let mut add = |name: &str, _| numbers.extend(name.parse::<u64>());
        let first = self.backend.list("backups", "");
        self.list("backups", first, BACKUPS_MAX, &mut add).await?;
        Ok(numbers.into_iter().rev().collect())
    }

    /// Reads the manifests of these backups, several at a time.
    pub fn manifests(&self, numbers: &[u64]) -> ManifestReader {
        ManifestReader {
            repository: self.clone(),
            queued: numbers.iter().copied().collect(),
            reads: VecDeque::new(),
        }
    }

    /// Finds the backup with the number `wanted`. The default is the newest one, or the newest one of `node`.
    ///
    /// The checkpoint is the default only as long as no backup is finished.
    pub async fn select(
        &self,
        wanted: Option<u64>,
        node: Option<u8>,
    ) -> Result<Option<(u64, Manifest)>> {
        let numbers = match wanted {
            Some(number) => Vec::from([number]),
            None => self.backups().await?,
        };
        for number in numbers {
            let path = manifest_path(number);
            let manifest = self.read::<Manifest>(&path).await?.undamaged(&path)?;
            if let Some(manifest) = manifest
                && (wanted.is_some() || node.is_none_or(|it| it == manifest.node))
            {
                return Ok(Some((number, manifest)));
            }
        }
        Ok(None)
    }

    /// Returns the sections that the next backup of `node` builds on. A damaged manifest is passed over.
    pub async fn base(&self, node: u8) -> Result<Manifest> {
        let mut numbers = self.backups().await?;
        let newest = numbers.first().copied().unwrap_or(0);
        if numbers.last() == Some(&CHECKPOINT) {
            numbers.rotate_right(1);
        }

        let mut base = Manifest {
            follows: newest,
            ..Manifest::default()
        };
        let mut has_shared = false;
        for number in numbers {
            let manifest = self.read::<Manifest>(&manifest_path(number)).await?;
            let Some(mut manifest) = manifest.intact() else {
                continue;
            };
            if number == CHECKPOINT && manifest.follows < newest {
                continue;
            }

            let is_own = manifest.node == node;
            let mut own_parked = None;
            if !has_shared {
                if number == CHECKPOINT && !is_own {
                    manifest.park_local_sections();
                }
                base.parked = core::mem::take(&mut manifest.parked);
                let now_secs = self.backend.unix_secs();
                let is_recent = |secs: u64| now_secs.abs_diff(secs) < PARKED_SECS_MAX;
                own_parked = base.parked.extract_if(.., |it| it.node == node).last();
                base.parked.retain(|it| is_recent(it.unix_secs));
            }

            // The cluster's data comes from the newest backup, and local data from this node's newest.
            manifest.retain(&|it| if it.is_local() { is_own } else { !has_shared });
            base.add_sections_of(manifest);
            has_shared = true;
            if let Some(parked) = own_parked {
                base.sections.extend(parked.sections);
                base.partial_sections.extend(parked.partial_sections);
                break;
            }
            if is_own {
                break;
            }
        }
        Ok(base)
    }
}

pub struct ManifestReader {
    repository: Repository,
    queued: VecDeque<u64>,
    reads: VecDeque<(u64, Pending<StoredValue<Manifest>>)>,
}

impl ManifestReader {
    /// Returns the next number, and its manifest unless another node has pruned the backup since it was listed.
    pub async fn next(&mut self) -> Option<(u64, Result<Option<Manifest>>)> {
        while self.reads.len() < self.repository.backend.limits().transfers
            && let Some(number) = self.queued.pop_front()
        {
            let read = self.repository.read(&manifest_path(number));
            self.reads.push_back((number, read));
        }

        let (number, read) = self.reads.pop_front()?;
        let manifest = read.await;
        let path = manifest_path(number);
        Some((number, manifest.and_then(|it| it.undamaged(&path))))
    }
}
