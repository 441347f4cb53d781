//! Retention, the removal of unused packs, and verification.
//!
//! The listing of a terabyte has 70 MB, which is too much for every night. So each backup *surveys* only some of the
//! folders of packs, in turn. That one listing tells it which packs are missing, which are mostly unused and worth
//! replacing, and which it can remove afterwards. A repository of up to `SURVEY_PACKS` is surveyed completely each time.
//!
//! A backup never reads data from the repository in order to repair or compact it. It has the data on its own disks.

use crate::index::{SectionReader, TableReader};
use crate::pack::{FOLDERS, PackId, PackSet, ReadError};
use crate::repository::{CHECKPOINT, manifest_path};
use crate::{Manifest, Repository, RepositoryLock, Result, Section};
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::failure::Failure;
use rayos_base::heap::TryGrow;
use serde::{Deserialize, Serialize};

const STATE_PATH: &str = "maintenance";
/// A survey begins no further folder once it has so many packs.
const SURVEY_PACKS: usize = 16_384;
/// That is a repository of 64 TiB.
const FOLDER_PACKS_MAX: usize = 1 << 20;
const VERIFY_INTERVAL_SECS: u64 = 7 * 24 * 3600;
/// A small repository is verified much sooner than its percentage says, because that costs next to nothing.
const VERIFY_BYTES_MIN: u64 = if cfg!(test) { 1024 } else { 64 << 20 };
/// A verification saves its position after the size of so many packs.
const VERIFY_STEP_PACKS: u64 = 64;
/// Each backup that changes a section starts a new series of packs, and every later manifest must name it. A section's
/// series of up to `SHORT_SERIES_PACKS` small packs are merged, once there are more than `SHORT_SERIES_MAX` of them.
const SHORT_SERIES_PACKS: usize = 2;
const SHORT_SERIES_MAX: usize = 32;

/// Only hints, so it does no harm if two writers overwrite each other's, or if the file is lost.
#[derive(Default, Serialize, Deserialize)]
struct MaintenanceState {
    next_folder: u8,
    /// The packs in which a verification has found damage.
    damaged: PackSet,
    /// When the last verification began.
    verified_secs: Option<u64>,
    /// What that verification has yet to read.
    unverified_bytes: u64,
    verify_cursor: VerifyCursor,
}

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
struct VerifyCursor {
    /// Stands for a section in any backup.
    section_hash: u64,
    position: u64,
}

/// What a writer knows about the packs. It must have had the lock before it began the survey.
pub struct Survey {
    state: MaintenanceState,
    folders: BTreeSet<u8>,
    /// The size of each pack in `folders`.
    sizes: BTreeMap<PackId, u64>,
}

#[derive(Default)]
pub struct Verification {
    pub bytes: u64,
    /// The number of packs that are missing or damaged.
    pub damaged_count: usize,
    pub first_error: Option<Failure>,
}

impl Survey {
    /// Lists the folders whose turn it is, or with `is_complete`, all.
    pub async fn take(lock: &mut RepositoryLock, is_complete: bool) -> Result<Self> {
        let repository = lock.repository.clone();
        let state = repository.read(STATE_PATH).await?.intact();
        let mut survey = Self {
            state: state.unwrap_or_default(),
            folders: BTreeSet::new(),
            sizes: BTreeMap::new(),
        };

        let first = survey.state.next_folder % FOLDERS;
        let mut remaining = (first..FOLDERS).chain(0..first);
        let mut started = VecDeque::new();
        while is_complete || survey.sizes.len() < SURVEY_PACKS {
            while started.len() < repository.limits().jobs()
                && let Some(folder) = remaining.next()
            {
                let path = format!("packs/{folder:x}");
                started.push_back((folder, repository.backend.list(&path, "")));
            }
            let Some((folder, first_page)) = started.pop_front() else {
                break;
            };

            let mut add = |name: &str, size| {
                let pack = PackId::parse(name).filter(|it| it.folder() == folder);
                survey.sizes.extend(pack.map(|it| (it, size)));
            };
            let path = format!("packs/{folder:x}");
            let listed = repository.list(&path, first_page, FOLDER_PACKS_MAX, &mut add);
            listed.await?;
            survey.folders.insert(folder);
            survey.state.next_folder = (folder + 1) % FOLDERS;
            lock.refresh().await?;
        }
        Ok(survey)
    }

    /// Whether the pack is known to be missing or damaged.
    pub(crate) fn is_lost(&self, pack: PackId) -> bool {
        let is_missing = self.folders.contains(&pack.folder()) && !self.sizes.contains_key(&pack);
        is_missing || self.state.damaged.contains(pack)
    }

    /// Returns the packs of a section that its next version must not use: those that are lost, those that are to be
    /// merged, and those that are more than half unused. Replacing such a pack sends less than what has changed in it.
    pub(crate) async fn unwanted_packs(
        &self,
        repository: &Repository,
        section: &Section,
    ) -> Result<PackSet> {
        let waste_bytes_min = repository.limits().pack_bytes as u64 / 4;
        let mut unwanted = PackSet::default();
        for pack in self.packs_to_merge(section, waste_bytes_min) {
            unwanted.insert(pack);
        }

        let mut used_bytes = BTreeMap::new();
        for pack in section.packs.iter() {
            if self.is_lost(pack) {
                unwanted.insert(pack);
            } else if self.sizes.get(&pack) >= Some(&waste_bytes_min) {
                used_bytes.insert(pack, 0);
            }
        }
        if used_bytes.is_empty() {
            return Ok(unwanted);
        }

        let mut add = |pack, bytes: u32| {
            if let Some(used) = used_bytes.get_mut(&pack) {
                *used += u64::from(bytes);
            }
        };
        for table in &section.tables {
            add(table.blob.pack, table.blob.bytes);
        }
        let mut tables = TableReader::new(repository, &section.tables);
        while let Some(pages) = tables.next().await.transpose() {
            match pages {
                Ok(pages) => {
                    let usages = pages.iter().flat_map(|it| &it.usage);
                    usages.for_each(|it| add(it.pack, it.bytes));
                }
                Err(ReadError::Backend(failure)) => return Err(failure),
                // The writer of the section meets the same damage, and deals with it.
                Err(ReadError::Damaged { .. }) => return Ok(unwanted),
            }
        }

        for (pack, used) in used_bytes {
            let size = self.sizes.get(&pack).copied().unwrap_or(0);
            if size.saturating_sub(used) >= used.max(waste_bytes_min) {
                unwanted.insert(pack);
            }
        }
        Ok(unwanted)
    }

    /// Returns the small packs of a section's short series, if there are enough to merge them.
    fn packs_to_merge(&self, section: &Section, small_bytes: u64) -> Vec<PackId> {
        let packs = Vec::from_iter(section.packs.iter());
        let is_small = |it: &PackId| self.sizes.get(it).is_some_and(|it| *it < small_bytes);
        let mut merged = Vec::new();
        let mut series_count = 0;
        for series in packs.chunk_by(|a, b| a.series == b.series) {
            if series.len() <= SHORT_SERIES_PACKS && series.iter().any(is_small) {
                merged.extend(series.iter().copied().filter(is_small));
                series_count += 1;
            }
        }

        if series_count <= SHORT_SERIES_MAX {
            merged.clear();
        }
        merged
    }

    /// Reads back `percent` of a backup, if a week has passed since the last time, or finishes an interrupted
    /// verification. It starts where the last one ended.
    pub async fn verify_if_due(
        &mut self,
        lock: &mut RepositoryLock,
        manifest: &Manifest,
        percent: u8,
    ) -> Result<Option<Verification>> {
        let repository = lock.repository.clone();
        let now_secs = repository.backend.unix_secs();
        let last_secs = *self.state.verified_secs.get_or_insert(now_secs);
        // Half a day less, so that a nightly backup which ends a little earlier does not wait for the eighth night.
        if now_secs.abs_diff(last_secs) >= VERIFY_INTERVAL_SECS - 12 * 3600 {
            let bytes = (manifest.size_bytes() / 100).saturating_mul(percent.into());
            self.state.unverified_bytes = bytes.max(VERIFY_BYTES_MIN);
            self.state.verified_secs = Some(now_secs);
        }
        if percent == 0 || self.state.unverified_bytes == 0 {
            return Ok(None);
        }

        let step_bytes = VERIFY_STEP_PACKS * repository.limits().pack_bytes as u64;
        let mut verifier = Verifier {
            repository: &repository,
            lock: Some(lock),
            state: &mut self.state,
            bytes_max: 0,
            result: Verification::default(),
        };
        loop {
            let bytes = verifier.state.unverified_bytes.min(step_bytes);
            verifier.bytes_max = verifier.result.bytes + bytes;
            verifier.advance(manifest).await?;
            verifier.state.unverified_bytes -= bytes;
            if verifier.state.unverified_bytes == 0 {
                // `prune` saves the last state.
                return Ok(Some(verifier.result));
            }
            let state = postcard::to_vec(verifier.state)?;
            repository.write(STATE_PATH, state).await?;
        }
    }

    /// Removes all but the newest `keep` backups of `node`, and then the surveyed packs that no backup uses. Returns the
    /// number of backups removed.
    ///
    /// The backups of `removed_nodes` and of stand-ins go too, once `node` has `keep` newer ones. The last of a removed
    /// node stays, and so does the last with each local volume, because no other node has a copy of them. Incomplete
    /// backups never displace the last complete one.
    ///
    /// No pack is removed while a manifest is unreadable, or while another writer has a lock.
    pub async fn prune(
        mut self,
        lock: &mut RepositoryLock,
        node: u8,
        keep: usize,
        removed_nodes: &[u8],
    ) -> Result<usize> {
        let repository = lock.repository.clone();
        let mut retention = Retention {
            node,
            keep,
            removed_nodes,
            ..Retention::default()
        };
        let mut unused = Vec::new();
        let reserved = unused.try_grow_exact(self.sizes.len());
        reserved.or(Err("not enough memory; see mem"))?;
        unused.extend(self.sizes.keys().copied());

        let mut damaged = PackSet::default();
        let mut kept = Vec::new();
        let mut removed_count = 0;

        let mut manifests = repository.manifests(&repository.backups().await?);
        while let Some((number, manifest)) = manifests.next().await {
            lock.refresh().await?;
            let Some(manifest) = manifest? else {
                continue;
            };
            if number != CHECKPOINT && retention.is_expired(&manifest) {
                repository.backend.remove(&manifest_path(number)).await?;
                removed_count += 1;
                continue;
            }

            let packs = manifest.packs();
            unused.retain(|it| !packs.contains(*it));
            for pack in self.state.damaged.iter().filter(|it| packs.contains(*it)) {
                damaged.insert(pack);
            }
            kept.push(number);
        }

        self.state.damaged = damaged;
        let state = postcard::to_vec(&self.state)?;
        repository.write(STATE_PATH, state).await?;

        if !unused.is_empty() {
            remove_packs(lock, unused, &kept).await?;
        }
        Ok(removed_count)
    }
}

/// Decides on the backups from the newest to the oldest.
#[derive(Default)]
struct Retention<'a> {
    node: u8,
    keep: usize,
    removed_nodes: &'a [u8],
    own_count: usize,
    has_complete: bool,
    authors: BTreeSet<u8>,
    volumes: BTreeSet<(u8, String)>,
}

impl Retention<'_> {
    fn is_expired(&mut self, manifest: &Manifest) -> bool {
        let author = manifest.node;
        let mut is_last_copy = self.authors.insert(author) && !manifest.is_stand_in;
        for volume in manifest.sections.iter().filter_map(Section::local_volume) {
            is_last_copy |= self.volumes.insert((author, volume.name.clone()));
        }
        let has_no_schedule = manifest.is_stand_in || self.removed_nodes.contains(&author);
        let is_orphan = has_no_schedule && !is_last_copy;

        let is_last_complete = manifest.failures.is_empty() && !self.has_complete;
        self.has_complete |= is_last_complete;

        let is_own = author == self.node;
        let is_displaced = self.own_count >= self.keep && (is_own || is_orphan);
        self.own_count += usize::from(is_own);
        is_displaced && !is_last_complete
    }
}

/// Removes the packs that no backup in `kept` uses, unless another writer has appeared.
///
/// A writer that starts after the checks builds only on what is kept, so the removal may take as long as it likes.
async fn remove_packs(lock: &mut RepositoryLock, mut unused: Vec<PackId>, kept: &[u64]) -> Result {
    let repository = lock.repository.clone();

    // A writer that has come and gone has left a manifest, so the manifests must be checked after the locks.
    lock.check_other_locks(&|_| true).await?;
    let path = manifest_path(CHECKPOINT);
    let checkpoint = repository.read::<Manifest>(&path).await?.undamaged(&path)?;
    let numbers = repository.backups().await?;
    let has_new_backup = numbers.iter().any(|it| !kept.contains(it));
    if has_new_backup || lock.has_other_writer() {
        return Ok(());
    }
    let resumable = checkpoint.unwrap_or_default().packs();
    unused.retain(|it| !resumable.contains(*it));

    for batch in unused.chunks(repository.limits().transfers) {
        let removals = batch.iter().map(|it| repository.backend.remove(&it.path()));
        for removal in Vec::from_iter(removals) {
            removal.await?;
        }
        lock.refresh().await?;
    }
    Ok(())
}

struct Verifier<'a> {
    repository: &'a Repository,
    lock: Option<&'a mut RepositoryLock>,
    state: &'a mut MaintenanceState,
    bytes_max: u64,
    result: Verification,
}

impl Verifier<'_> {
    /// Reads from the cursor until `bytes_max`, or once around.
    async fn advance(&mut self, manifest: &Manifest) -> Result {
        // The order of the sections differs between backups, but that of their hashes does not.
        let mut sections = BTreeMap::new();
        for section in &manifest.sections {
            let name = match section.kind.volume_name() {
                Some(name) => postcard::to_vec(&(name, section.kind.is_local()))?,
                None => postcard::to_vec(&section.kind)?,
            };
            sections.insert(self.repository.key.hash_u64("section", &name), section);
        }

        let cursor = self.state.verify_cursor;
        let later = sections.range(cursor.section_hash..);
        for (&section_hash, section) in later.chain(sections.range(..cursor.section_hash)) {
            let is_resumed = section_hash == cursor.section_hash;
            let start = if is_resumed { cursor.position } else { 0 };
            if let Some(position) = self.read_section(section, start).await? {
                self.state.verify_cursor = VerifyCursor {
                    section_hash,
                    position,
                };
                return Ok(());
            }
        }
        self.state.verify_cursor.position = 0;
        Ok(())
    }

    /// Returns the position at which to go on, unless the section's end was reached.
    async fn read_section(&mut self, section: &Section, start: u64) -> Result<Option<u64>> {
        let mut reader = SectionReader::new(self.repository, section, start);
        let mut damaged = BTreeSet::new();
        while let Some(read) = reader.next().await.transpose() {
            match read {
                Ok((placed, _)) if self.result.bytes >= self.bytes_max => {
                    return Ok(Some(placed.position));
                }
                Ok((_, data)) => self.result.bytes += data.len() as u64,
                Err(ReadError::Backend(failure)) => return Err(failure),
                Err(error @ ReadError::Damaged { pack, .. }) => {
                    // A hostile index can name packs whose bitmaps would take 8 MiB each.
                    if section.packs.contains(pack) {
                        self.state.damaged.insert(pack);
                    }
                    self.result.damaged_count += usize::from(damaged.insert(pack));
                    self.result.first_error.get_or_insert(error.into());
                }
            }
            if let Some(lock) = &mut self.lock {
                lock.refresh().await?;
            }
        }
        Ok(None)
    }
}

impl Repository {
    /// Reads and authenticates sections. It notes damage in the repository, so that the next backup sends that data again.
    pub async fn verify(&self, sections: &[Section]) -> Result<Verification> {
        let mut found = MaintenanceState::default();
        let mut verifier = Verifier {
            repository: self,
            lock: None,
            state: &mut found,
            bytes_max: u64::MAX,
            result: Verification::default(),
        };
        for section in sections {
            verifier.read_section(section, 0).await?;
        }

        let result = verifier.result;
        if result.damaged_count > 0 {
            let state = self.read(STATE_PATH).await?.intact();
            let mut state: MaintenanceState = state.unwrap_or_default();
            state.damaged.add_all(&found.damaged);
            // The credentials may only allow reading, and the damage must be reported all the same.
            let _ = self.write(STATE_PATH, postcard::to_vec(&state)?).await;
        }
        Ok(result)
    }
}
