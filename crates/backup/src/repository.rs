//! The files of a repository: manifests, chunks, the lock, and retention.
//!
//! Limits: about `CHUNK_IDS_MAX` IDs are in memory. A larger repository takes more requests, not more memory.
//! Invariant: a writer records a `LockIntent` before it commits or removes chunks, and then reads the other locks. So
//! either it sees another writer, or that one sees the intent. Only the expiry of a lock depends on clocks.

use crate::keys::VERSION;
use crate::manifest::{ChunkId, Manifest, Section};
use crate::{RepositoryKey, Result};
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::digest::Digest;
use rayos_base::sorted::SortedSet;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub(crate) const CHUNK_IDS_MAX: usize = if cfg!(test) { 8 } else { 32_768 };
/// The number of chunks in one `LockIntent::Remove`.
const REMOVAL_IDS_MAX: usize = if cfg!(test) { 4 } else { 1024 };
const LOCKED: &str = "another node has locked the backups";
const MARKER: &str = "repository";
const LOCK_REFRESH_SECS: u64 = 60;
const LOCK_STALE_SECS: u64 = 30 * 60;

/// The storage of a repository, and what else it needs from the machine.
#[expect(async_fn_in_trait, reason = "the futures stay on one core")]
pub trait Backend {
    async fn get(&mut self, name: &str) -> Result<Option<Vec<u8>>>;
    /// Writes a file atomically and durably.
    async fn put(&mut self, name: &str, bytes: Vec<u8>) -> Result;
    /// Like `put`, but may return early. A later call of this or of `flush` then reports a failure.
    async fn start_put(&mut self, name: &str, bytes: Vec<u8>) -> Result;
    /// Waits for the files of `start_put`.
    async fn flush(&mut self) -> Result;
    async fn remove(&mut self, name: &str) -> Result;
    /// Returns the first names in `folder` that sort after `after`, and whether more follow.
    async fn list(&mut self, folder: &str, after: &str) -> Result<(SortedSet<String>, bool)>;
    /// Runs work that would hold up the caller's core.
    async fn compute<T: Send + 'static>(
        &mut self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T>;
    fn random(&mut self) -> Digest;
    fn unix_secs(&mut self) -> u64;
}

#[derive(Serialize, Deserialize)]
struct LockFile {
    written_secs: u64,
    intent: LockIntent,
}

/// What a writer may do at any moment, even if it seems to be down.
#[derive(Clone, Serialize, Deserialize)]
enum LockIntent {
    /// Nothing that harms another writer.
    None,
    /// Writes the manifest with this number.
    Commit(u64),
    Remove(Vec<ChunkId>),
}

pub struct Repository<B> {
    pub(crate) backend: B,
    pub(crate) key: RepositoryKey,
    has_marker: bool,
    /// The name and the contents of the lock that is held.
    lock: Option<(String, LockFile)>,
    /// The intents of the other writers, as of the last check.
    other_intents: Vec<LockIntent>,
}

pub(crate) fn chunk_name(id: ChunkId) -> String {
    format!("data/{:x}/{id:032x}", id >> 124)
}

impl<B: Backend> Repository<B> {
    /// Checks the version and the key, unless the repository is empty. It writes nothing.
    pub async fn open(mut backend: B, key: RepositoryKey) -> Result<Self> {
        let marker = backend.get(MARKER).await?;
        let has_marker = marker.is_some();
        if let Some(&[version, ..]) = marker.as_deref()
            && version != VERSION
        {
            let text = format!(
                "the backups at this location have version {version}, but this kernel reads only version {VERSION}"
            );
            return Err(text.into());
        }
        if marker.is_some_and(|it| key.open(MARKER, it).is_none()) {
            return Err("wrong key for the backups at this location; see --key".into());
        }
        Ok(Self {
            backend,
            key,
            has_marker,
            lock: None,
            other_intents: Vec::new(),
        })
    }

    pub(crate) async fn read(&mut self, name: &str) -> Result<Vec<u8>> {
        let file = self.backend.get(name).await?;
        let file = file.ok_or_else(|| format!("{name} is missing"))?;
        let plain = self.decrypt(name, file).await?;
        Ok(plain.ok_or_else(|| format!("{name} is damaged; delete it and back up again"))?)
    }

    /// Returns `None` if the file is damaged.
    async fn decrypt(&mut self, name: &str, file: Vec<u8>) -> Result<Option<Vec<u8>>> {
        let key = self.key;
        let name = String::from(name);
        self.backend.compute(move || key.open(&name, file)).await
    }

    /// Returns `None` if the file is missing or damaged. An error of the backend says nothing about the file.
    async fn read_if_intact<T: DeserializeOwned>(&mut self, name: &str) -> Result<Option<T>> {
        let Some(file) = self.backend.get(name).await? else {
            return Ok(None);
        };
        let plain = self.decrypt(name, file).await?;
        Ok(plain.and_then(|it| postcard::from_bytes(&it).ok()))
    }

    pub(crate) async fn read_value<T: DeserializeOwned>(&mut self, name: &str) -> Result<T> {
        let value = postcard::from_bytes(&self.read(name).await?);
        Ok(value.map_err(|_| format!("{name} needs a newer version of RayOS"))?)
    }

    /// Returns `None` if another node has removed the file since it was listed.
    async fn read_listed<T: DeserializeOwned>(&mut self, name: &str) -> Result<Option<T>> {
        let value = self.read_value(name).await;
        if value.is_err() && self.backend.get(name).await?.is_none() {
            return Ok(None);
        }
        value.map(Some)
    }

    async fn seal(&mut self, name: &str, plain: Vec<u8>) -> Result<Vec<u8>> {
        let key = self.key;
        let salt = self.backend.random();
        let owned = String::from(name);
        let file = self.backend.compute(move || key.seal(&owned, salt, &plain));
        Ok(file.await?.ok_or_else(|| format!("{name} is too large"))?)
    }

    async fn write(&mut self, name: &str, plain: Vec<u8>) -> Result {
        let file = self.seal(name, plain).await?;
        self.backend.put(name, file).await
    }

    /// Starts to write a chunk, and returns the size of its file.
    pub(crate) async fn write_chunk(&mut self, id: ChunkId, plain: Vec<u8>) -> Result<u64> {
        let name = chunk_name(id);
        let file = self.seal(&name, plain).await?;
        let size = file.len() as u64;
        self.backend.start_put(&name, file).await.map(|()| size)
    }

    /// Keeps other writers out, whose pruning would remove the chunks of an unfinished backup.
    ///
    /// `owner` must survive a reboot, so that a writer takes over its own lock after a power cut.
    ///
    /// A writer for which `is_down` holds is not waited for. It may only be cut off, so its lock still protects all chunks.
    pub async fn lock(&mut self, owner: &str, is_down: &dyn Fn(&str) -> bool) -> Result {
        self.write_lock(format!("locks/{owner}"), LockIntent::None)
            .await?;
        self.check_other_locks(is_down).await?;
        if !self.has_marker {
            self.write(MARKER, Vec::new()).await?;
        }
        Ok(())
    }

    /// Whether another writer's lock keeps `prune` from removing chunks.
    pub const fn has_other_writer(&self) -> bool {
        !self.other_intents.is_empty()
    }

    /// Fails if another writer may still remove the chunk, in which case writing it again would not help.
    pub(crate) fn check_usable(&self, id: ChunkId) -> Result {
        let removes_it =
            |it: &LockIntent| matches!(it, LockIntent::Remove(ids) if ids.contains(&id));
        if self.other_intents.iter().any(removes_it) {
            return Err(
                format!("{LOCKED} to remove data that this one needs; try again later").into(),
            );
        }
        Ok(())
    }

    /// Each writer writes its lock before it reads the others, so of two that conflict, at least one fails.
    async fn check_other_locks(&mut self, may_share: &dyn Fn(&str) -> bool) -> Result {
        self.other_intents.clear();
        let owners = self.backend.list("locks", "").await?.0;
        for owner in &owners {
            let name = format!("locks/{owner}");
            if self.lock.as_ref().is_some_and(|it| it.0 == name) {
                continue;
            }
            let Some(other) = self.read_listed::<LockFile>(&name).await? else {
                continue;
            };
            if self.backend.unix_secs().abs_diff(other.written_secs) >= LOCK_STALE_SECS {
                self.backend.remove(&name).await?;
            } else if may_share(owner) {
                self.other_intents.push(other.intent);
            } else {
                return Err(format!("{LOCKED} ({name}); try again later").into());
            }
        }
        Ok(())
    }

    async fn write_lock(&mut self, name: String, intent: LockIntent) -> Result {
        let file = LockFile {
            written_secs: self.backend.unix_secs(),
            intent,
        };
        self.write(&name, postcard::to_allocvec(&file)?).await?;
        self.lock = Some((name, file));
        Ok(())
    }

    /// Fails if another writer has removed the lock as stale.
    async fn confirm_lock(&mut self, intent: LockIntent) -> Result {
        let name = self.lock.as_ref().map(|it| it.0.clone());
        match name {
            Some(name) if self.backend.get(&name).await?.is_some() => {
                self.write_lock(name, intent).await
            }
            _ => Err("another node has taken over the lock; try again".into()),
        }
    }

    /// Records the intent for writers that start later, and finds those that have started already.
    async fn announce(&mut self, intent: LockIntent) -> Result {
        self.confirm_lock(intent).await?;
        self.check_other_locks(&|_| true).await
    }

    pub(crate) async fn refresh_lock(&mut self) -> Result {
        let (_, file) = self.lock.as_ref().ok_or("the backups are not locked")?;
        if self.backend.unix_secs().abs_diff(file.written_secs) < LOCK_REFRESH_SECS {
            return Ok(());
        }
        let intent = file.intent.clone();
        self.confirm_lock(intent).await
    }

    /// Returns whether the lock is known to be gone.
    pub async fn unlock(&mut self) -> bool {
        match self.lock.take() {
            Some((name, _)) => self.backend.remove(&name).await.is_ok(),
            None => false,
        }
    }

    /// Removes the lock of an operation that was interrupted. Only its owner can know that.
    pub async fn remove_lock(&mut self, owner: &str) -> Result {
        self.backend.remove(&format!("locks/{owner}")).await
    }

    /// Adds the numbers that name the files of a folder to `found`, in order, until there are `wanted`.
    async fn list_numbers(
        &mut self,
        (folder, radix): (&str, u32),
        mut after: String,
        wanted: usize,
        found: &mut BTreeSet<u128>,
    ) -> Result {
        while found.len() < wanted {
            let (mut names, has_more) = self.backend.list(folder, &after).await?;
            let before = found.len();
            let parse = |it: &String| u128::from_str_radix(it, radix);
            found.extend(names.iter().flat_map(parse));
            match names.pop_last() {
                _ if !has_more => break,
                Some(last) if found.len() > before => after = last,
                _ => return Err(format!("the listing of {folder} does not end").into()),
            }
        }
        Ok(())
    }

    /// Returns at least `wanted` of the IDs that follow `after`, or all of them.
    pub(crate) async fn chunks(
        &mut self,
        after: ChunkId,
        wanted: usize,
    ) -> Result<BTreeSet<ChunkId>> {
        let mut ids = BTreeSet::new();
        for digit in after >> 124..16 {
            let folder = format!("data/{digit:x}");
            let after = format!("{after:032x}");
            self.list_numbers((&folder, 16), after, wanted, &mut ids)
                .await?;
        }
        Ok(ids)
    }

    /// Returns as many of the IDs that follow `after` as fit in memory, and the last of them if more may follow.
    async fn chunk_batch(
        &mut self,
        after: ChunkId,
    ) -> Result<(BTreeSet<ChunkId>, Option<ChunkId>)> {
        let ids = self.chunks(after, CHUNK_IDS_MAX).await?;
        let is_partial = ids.len() >= CHUNK_IDS_MAX;
        let next = ids.last().copied().filter(|it| is_partial && *it > after);
        Ok((ids, next))
    }

    /// Returns the numbers of the backups, newest first.
    pub async fn backups(&mut self) -> Result<Vec<u64>> {
        const BACKUPS_MAX: usize = 32_768;
        let mut found = BTreeSet::new();
        self.list_numbers(("backups", 10), String::new(), BACKUPS_MAX, &mut found)
            .await?;
        if found.len() >= BACKUPS_MAX {
            return Err(
                format!("too many backups at this location; the limit is {BACKUPS_MAX}").into(),
            );
        }
        Ok(found.into_iter().rev().flat_map(u64::try_from).collect())
    }

    pub async fn manifest(&mut self, number: u64) -> Result<Manifest> {
        self.read_value(&format!("backups/{number}")).await
    }

    /// Like `manifest`, but returns `None` if another node has pruned the backup since it was listed.
    pub async fn listed_manifest(&mut self, number: u64) -> Result<Option<Manifest>> {
        self.read_listed(&format!("backups/{number}")).await
    }

    /// Returns the manifest of the newest backup, or an empty one.
    pub async fn newest(&mut self) -> Result<Manifest> {
        match self.backups().await?.first() {
            Some(&number) => self.manifest(number).await,
            None => Ok(Manifest::default()),
        }
    }

    /// Returns the number and the manifest of the newest backup that `node` has written.
    pub async fn newest_of(&mut self, node: u8) -> Result<Option<(u64, Manifest)>> {
        for number in self.backups().await? {
            let manifest = self.manifest(number).await?;
            if manifest.node == node {
                return Ok(Some((number, manifest)));
            }
        }
        Ok(None)
    }

    /// Returns the distributed volumes of the newest backup that lack no chunk.
    pub(crate) async fn intact_volumes(&mut self) -> Result<Vec<Section>> {
        let Some(&newest) = self.backups().await?.first() else {
            return Ok(Vec::new());
        };
        let mut sections = self.sections_of(newest).await?;
        sections.retain(|it| it.distributed_volume().is_some());
        self.keep_intact(sections).await
    }

    /// Searches all backups for the newest section of a distributed volume that lacks no chunk.
    pub(crate) async fn last_intact_volume(
        &mut self,
        id: u64,
        name: &str,
    ) -> Result<Option<Section>> {
        for number in self.backups().await? {
            let mut sections = self.sections_of(number).await?;
            sections.retain(|it| it.is_of_volume(id, name));
            if let Some(section) = self.keep_intact(sections).await?.pop() {
                return Ok(Some(section));
            }
            self.refresh_lock().await?;
        }
        Ok(None)
    }

    /// Returns no sections if the backup's manifest is missing or damaged.
    async fn sections_of(&mut self, number: u64) -> Result<Vec<Section>> {
        let manifest: Option<Manifest> = self.read_if_intact(&format!("backups/{number}")).await?;
        Ok(manifest.unwrap_or_default().sections)
    }

    /// Drops the sections that lack a chunk, so that the next backup inherits no gap.
    pub(crate) async fn keep_intact(&mut self, mut sections: Vec<Section>) -> Result<Vec<Section>> {
        let mut next = Some(0);
        while let Some(after) = next.filter(|_| !sections.is_empty()) {
            let (stored, last) = self.chunk_batch(after).await?;
            next = last;
            let listed = after.saturating_add(1)..=last.unwrap_or(ChunkId::MAX);
            let is_missing = |id: &ChunkId| listed.contains(id) && !stored.contains(id);
            for section in core::mem::take(&mut sections) {
                let mut is_intact = true;
                for page in &section.pages {
                    let ids: Option<Vec<ChunkId>> = self.read_if_intact(&chunk_name(*page)).await?;
                    is_intact &= ids.is_some_and(|it| !it.iter().any(is_missing));
                    self.refresh_lock().await?;
                }
                if is_intact {
                    sections.push(section);
                }
            }
        }
        Ok(sections)
    }

    /// The highest number that a backup has, or that another writer is about to use.
    async fn last_number(&mut self) -> Result<u64> {
        let mut last = self.backups().await?.first().copied().unwrap_or(0);
        for intent in &self.other_intents {
            if let LockIntent::Commit(number) = intent {
                last = last.max(*number);
            }
        }
        Ok(last)
    }

    pub(crate) async fn commit(&mut self, manifest: &Manifest) -> Result<u64> {
        self.backend.flush().await?;
        let last = self.last_number().await?;
        let number = last
            .checked_add(1)
            .ok_or("the backup numbers at this location are exhausted; use another location")?;
        self.announce(LockIntent::Commit(number)).await?;
        if self.last_number().await? >= number {
            return Err(format!("{LOCKED} to write backup {number}; try again").into());
        }
        let name = format!("backups/{number}");
        self.write(&name, postcard::to_allocvec(manifest)?).await?;
        Ok(number)
    }

    /// Removes all but the newest `keep` backups of `node`, and then all unused chunks. Returns the backups removed.
    ///
    /// The backups of `removed_nodes` go too, once `node` has `keep` newer ones. The last of each stays, and so does
    /// the last with each of its local volumes, because no other node has a copy of them.
    ///
    /// No chunk is removed while a manifest or an index is unreadable, or while another writer has a lock.
    pub async fn prune(&mut self, node: u8, keep: usize, removed_nodes: &[u8]) -> Result<usize> {
        self.announce(LockIntent::None).await?;

        let mut kept = BTreeSet::new();
        let mut own_count = 0_usize;
        let mut removed_count = 0;
        let mut authors = BTreeSet::new();
        let mut volumes = BTreeSet::new();
        for number in self.backups().await? {
            let Some(manifest) = self.listed_manifest(number).await? else {
                continue;
            };

            let author = manifest.node;
            let mut is_last_copy = authors.insert(author);
            for volume in manifest.sections.iter().filter_map(Section::local_volume) {
                is_last_copy |= volumes.insert((author, volume.name.clone()));
            }
            let is_orphan = removed_nodes.contains(&author) && !is_last_copy;
            let is_expired = own_count >= keep && (author == node || is_orphan);
            own_count += usize::from(author == node);

            self.refresh_lock().await?;
            if is_expired {
                removed_count += 1;
                self.backend.remove(&format!("backups/{number}")).await?;
            } else {
                kept.insert(number);
            }
        }

        if !self.has_other_writer() {
            self.remove_unused_chunks(&kept).await?;
        }
        Ok(removed_count)
    }

    /// Removes the chunks that no backup in `kept` uses. Leaves the rest to a later call once another writer appears.
    async fn remove_unused_chunks(&mut self, kept: &BTreeSet<u64>) -> Result {
        let mut next = Some(0);
        while let Some(after) = next {
            let (mut unused, last) = self.chunk_batch(after).await?;
            next = last;

            // Backups share most of their index.
            let mut seen = BTreeSet::new();
            for number in kept {
                let Some(manifest) = self.listed_manifest(*number).await? else {
                    return Ok(());
                };
                for page in manifest.sections.into_iter().flat_map(|it| it.pages) {
                    if seen.len() == CHUNK_IDS_MAX {
                        seen.clear();
                    }
                    if !seen.insert(page) {
                        continue;
                    }
                    self.refresh_lock().await?;
                    let ids: Vec<ChunkId> = self.read_value(&chunk_name(page)).await?;
                    for id in ids.iter().chain([&page]) {
                        unused.remove(id);
                    }
                }
            }

            while !unused.is_empty() {
                let ids = Vec::from_iter(unused.iter().copied().take(REMOVAL_IDS_MAX));
                self.announce(LockIntent::Remove(ids.clone())).await?;
                // A writer that has come and gone has left a manifest, so this must follow the check of the locks.
                let has_new_backup = self.backups().await?.iter().any(|it| !kept.contains(it));
                if has_new_backup || self.has_other_writer() {
                    return Ok(());
                }

                for id in ids {
                    self.refresh_lock().await?;
                    self.backend.remove(&chunk_name(id)).await?;
                    unused.remove(&id);
                }
            }
        }
        Ok(())
    }
}
