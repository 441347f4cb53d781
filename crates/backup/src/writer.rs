//! Writes one backup: its packs, its checkpoints, and at last its manifest.
//!
//! A backup starts with the sections of the previous backup or checkpoint, and replaces them one by one. So there is no
//! separate way to resume: an interrupted backup is followed by a new one, which finds that little has changed.

use crate::keys::BlobId;
use crate::manifest::PartialSection;
use crate::pack::{Blob, PackId, PackSet};
use crate::repository::{CHECKPOINT, manifest_path};
use crate::{Manifest, Pending, Repository, RepositoryLock, Result, Section, SectionKind, Survey};
use alloc::collections::VecDeque;
use alloc::format;
use alloc::vec::Vec;
use core::mem::take;
use rayos_base::failure::Failure;
use rayos_base::heap::TryGrow;
use rayos_base::task::poll_once;
use rayos_base::wall_time::WallTime;

/// A checkpoint follows after 1/`CHECKPOINT_DIVISOR` of the packs so far, within these bounds. That is what an
/// interruption costs.
const CHECKPOINT_DIVISOR: u64 = 100;
const CHECKPOINT_PACKS_MIN: u64 = 2;
const CHECKPOINT_PACKS_MAX: u64 = 64;
/// For a slow line, and for data that is only compared.
const CHECKPOINT_SECS: u64 = 300;
/// So many checkpoints may wait for their packs. With fewer, they would leave the line idle at the start of a backup.
const QUEUED_CHECKPOINTS_MAX: usize = 3;
/// Each checkpoint ends a small pack of the index, which must not take the turn of a pack of data.
const INDEX_UPLOADS_MAX: usize = 2;

/// A blob that is not in a pack yet.
pub(crate) struct SealedBlob {
    pub id: BlobId,
    pub bytes: Vec<u8>,
}

/// The index has packs of its own. It changes more often than data, and would leave gaps in the packs of that.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum PackKind {
    Data,
    Index,
}

#[derive(Default)]
struct OpenPack {
    id: PackId,
    bytes: Vec<u8>,
}

/// A checkpoint that waits for its packs. Later packs are sent meanwhile.
struct QueuedCheckpoint {
    /// How many of the oldest uploads it waits for.
    upload_count: usize,
    manifest: Vec<u8>,
}

pub struct BackupWriter<'a> {
    pub(crate) repository: Repository,
    lock: &'a mut RepositoryLock,
    survey: &'a Survey,
    pub manifest: Manifest,
    /// The sections of earlier backups that this one has not replaced yet.
    pub(crate) earlier: Manifest,
    /// The number of packs of earlier backups that are missing or damaged.
    pub lost_count: usize,
    next_id: PackId,
    /// By `PackKind`.
    packs: [OpenPack; 2],
    /// The packs that the current section has written to.
    section_packs: PackSet,
    uploads: VecDeque<(PackKind, Pending)>,
    /// Counts the packs of data.
    pack_count: u64,
    checkpoints: VecDeque<QueuedCheckpoint>,
    checkpoint_upload: Option<Pending>,
    checkpoint_pack_count: u64,
    checkpoint_secs: u64,
}

impl<'a> BackupWriter<'a> {
    /// `base` is the result of [`Repository::base`].
    pub fn new(
        lock: &'a mut RepositoryLock,
        survey: &'a Survey,
        mut base: Manifest,
        node: u8,
    ) -> Self {
        let parked = take(&mut base.parked);
        let repository = lock.repository.clone();
        let unix_secs = repository.backend.unix_secs();
        let complete = base.sections.iter().flat_map(|it| it.packs.iter());
        Self {
            lost_count: complete.filter(|it| survey.is_lost(*it)).count(),
            manifest: Manifest {
                node,
                unix_secs,
                parked,
                follows: base.follows,
                ..Manifest::default()
            },
            earlier: base,
            repository,
            lock,
            survey,
            next_id: PackId::default(),
            packs: Default::default(),
            section_packs: PackSet::default(),
            uploads: VecDeque::new(),
            pack_count: 0,
            checkpoints: VecDeque::new(),
            checkpoint_upload: None,
            checkpoint_pack_count: 0,
            checkpoint_secs: unix_secs,
        }
    }

    /// Takes over an earlier section whose data cannot have changed, unless it is damaged. Returns whether it did.
    pub fn maybe_reuse(&mut self, kind: &SectionKind) -> bool {
        let mut earlier = self.earlier.sections.iter();
        let is_intact = |section: &Section| !section.packs.iter().any(|it| self.survey.is_lost(it));
        earlier.any(|it| it.kind == *kind && is_intact(it)) && self.carry_over(kind).is_some()
    }

    /// Notes that a section cannot be read, and gives the backup the last saved state of it. Otherwise retention would remove
    /// the last copy of the data that needs it most.
    pub fn leave_out(&mut self, kind: &SectionKind, reason: &str) {
        let mut what = format!("{kind} ({reason})");
        if let Some(unix_secs) = self.carry_over(kind) {
            let time = WallTime::from_secs(unix_secs);
            what += &format!("; the backup has its state of {time}");
        }
        self.manifest.failures.push(what);
    }

    /// Takes over the earlier sections of this kind. Returns when the complete one was saved, if there is one.
    fn carry_over(&mut self, kind: &SectionKind) -> Option<u64> {
        let partial = &mut self.earlier.partial_sections;
        let partial = partial.extract_if(.., |it| it.section.kind.is_same(kind));
        self.manifest.partial_sections.extend(partial);

        let complete = &mut self.earlier.sections;
        let section = complete.extract_if(.., |it| it.kind.is_same(kind)).next()?;
        let unix_secs = section.unix_secs;
        self.manifest.count(section.kind.label());
        self.manifest.sections.push(section);
        Some(unix_secs)
    }

    /// Makes all sections so far restorable. Call this before data that takes long.
    pub async fn protect(&mut self) -> Result {
        self.queue_checkpoint(None).await?;
        self.flush().await
    }

    /// Completes the backup, and returns its number.
    pub async fn finish(mut self) -> Result<(u64, Manifest)> {
        self.checkpoints.clear();
        self.flush().await?;
        let number = self.lock.commit(&self.manifest).await?;
        // A checkpoint that stays only keeps some packs, until the next backup removes it.
        let path = manifest_path(CHECKPOINT);
        let _ = self.repository.backend.remove(&path).await;
        Ok((number, self.manifest))
    }

    /// Call this often in long work that writes nothing.
    pub async fn refresh_lock(&mut self) -> Result {
        self.lock.refresh().await
    }

    pub(crate) async fn unwanted_packs(&self, base: &Section) -> Result<PackSet> {
        self.survey.unwanted_packs(&self.repository, base).await
    }

    /// Starts a new series of packs, and drops what a failed section has left.
    pub(crate) fn begin_section(&mut self) {
        let random = self.repository.backend.random();
        self.next_id = PackId {
            series: u64::from_le_bytes(core::array::from_fn(|index| random[index])),
            number: 0,
        };
        self.packs = Default::default();
        self.section_packs = PackSet::default();
    }

    pub(crate) async fn end_section(&mut self, section: Section) -> Result {
        self.earlier.retain(&|it| !it.is_same(&section.kind));
        self.manifest.count(section.kind.label());
        self.manifest.sections.push(section);
        if self.is_checkpoint_due() {
            self.queue_checkpoint(None).await?;
        }
        self.end_packs().await
    }

    /// Adds a blob to a pack. The caller must call `step` soon, which sends a full pack.
    pub(crate) fn append(&mut self, kind: PackKind, blob: &SealedBlob) -> Result<Blob> {
        let limit_bytes = self.repository.limits().pack_bytes;
        let OpenPack { id, bytes } = &mut self.packs[kind as usize];
        if bytes.is_empty() {
            *id = self.next_id;
            self.next_id.number += 1;
            self.section_packs.insert(*id);
        }

        let offset = bytes.len();
        if blob.bytes.len() > bytes.capacity() - offset {
            // Doubling a pack that is nearly full would waste as much again.
            let spare_bytes = offset.min(limit_bytes.saturating_sub(offset));
            let grown = bytes.try_grow_exact(blob.bytes.len() + spare_bytes);
            grown.map_err(|_| Failure::unavailable(format_args!("not enough memory; see mem")))?;
        }
        bytes.extend_from_slice(&blob.bytes);
        Ok(Blob {
            id: blob.id,
            pack: *id,
            offset: offset as u32,
            bytes: blob.bytes.len() as u32,
        })
    }

    pub(crate) async fn hash(&self, plain: Vec<u8>) -> Result<(BlobId, Vec<u8>)> {
        let key = self.repository.key;
        let hash = move || (key.hash("blob", &plain), plain);
        self.repository.compute(hash).await
    }

    pub(crate) async fn store(
        &mut self,
        kind: PackKind,
        id: BlobId,
        plain: Vec<u8>,
    ) -> Result<Blob> {
        let key = self.repository.key;
        let salt = self.repository.backend.random();
        let sealed = self.repository.compute(move || key.seal(&id, salt, &plain));
        let bytes = sealed.await?.ok_or("a piece of the backup is too large")?;
        self.append(kind, &SealedBlob { id, bytes })
    }

    fn is_full(&self, kind: PackKind) -> bool {
        self.packs[kind as usize].bytes.len() >= self.repository.limits().pack_bytes
    }

    /// Whether the section should call `queue_checkpoint` before `step`.
    pub(crate) fn is_checkpoint_due(&self) -> bool {
        let interval = self.pack_count / CHECKPOINT_DIVISOR;
        let interval = interval.clamp(CHECKPOINT_PACKS_MIN, CHECKPOINT_PACKS_MAX);
        let is_full = self.is_full(PackKind::Data);
        let has_sent_enough =
            is_full && self.pack_count + 1 >= self.checkpoint_pack_count + interval;

        let now_secs = self.repository.backend.unix_secs();
        has_sent_enough || now_secs.abs_diff(self.checkpoint_secs) >= CHECKPOINT_SECS
    }

    /// Sends the packs that are full, and looks after the uploads and the lock.
    pub(crate) async fn step(&mut self) -> Result {
        for kind in [PackKind::Data, PackKind::Index] {
            if self.is_full(kind) {
                self.end_pack(kind).await?;
            }
        }
        while let Some(result) = self.uploads.front_mut().and_then(|it| poll_once(&mut it.1)) {
            self.uploads.pop_front();
            self.on_uploaded(result).await?;
        }
        self.lock.refresh().await
    }

    /// Writes a checkpoint once the packs so far are stored. `partial` is the state of the current section.
    pub(crate) async fn queue_checkpoint(&mut self, partial: Option<PartialSection>) -> Result {
        while self.checkpoints.len() >= QUEUED_CHECKPOINTS_MAX {
            self.wait_for_upload().await?;
        }
        self.end_packs().await?;
        self.checkpoint_pack_count = self.pack_count;
        self.checkpoint_secs = self.repository.backend.unix_secs();

        if let Some(mut partial) = partial {
            partial.section.packs.add_all(&self.section_packs);
            let earlier = &mut self.earlier.partial_sections;
            earlier.retain(|it| !it.section.kind.is_same(&partial.section.kind));
            earlier.push(partial);
        }
        let mut manifest = self.manifest.clone();
        manifest.add_sections_of(self.earlier.clone());
        self.checkpoints.push_back(QueuedCheckpoint {
            upload_count: self.uploads.len(),
            manifest: postcard::to_vec(&manifest)?,
        });
        self.write_checkpoint_if_ready().await
    }

    async fn end_packs(&mut self) -> Result {
        self.end_pack(PackKind::Data).await?;
        self.end_pack(PackKind::Index).await
    }

    async fn end_pack(&mut self, kind: PackKind) -> Result {
        let OpenPack { id, bytes } = take(&mut self.packs[kind as usize]);
        if bytes.is_empty() {
            return Ok(());
        }

        let count_max = match kind {
            PackKind::Data => self.repository.limits().uploads(),
            PackKind::Index => INDEX_UPLOADS_MAX,
        };
        while self.uploads.iter().filter(|it| it.0 == kind).count() >= count_max {
            self.wait_for_upload().await?;
        }

        self.manifest.added_bytes += bytes.len() as u64;
        self.pack_count += u64::from(kind == PackKind::Data);
        let upload = self.repository.backend.put(&id.path(), bytes);
        self.uploads.push_back((kind, upload));
        Ok(())
    }

    async fn flush(&mut self) -> Result {
        while !self.uploads.is_empty() {
            self.wait_for_upload().await?;
        }
        self.wait_for_checkpoint().await
    }

    async fn wait_for_checkpoint(&mut self) -> Result {
        match self.checkpoint_upload.take() {
            Some(upload) => upload.await,
            None => Ok(()),
        }
    }

    async fn wait_for_upload(&mut self) -> Result {
        let (_, upload) = self.uploads.pop_front().ok_or("no pack is being sent")?;
        self.on_uploaded(upload.await).await
    }

    async fn on_uploaded(&mut self, result: Result) -> Result {
        result?;
        for checkpoint in &mut self.checkpoints {
            checkpoint.upload_count -= 1;
        }
        self.write_checkpoint_if_ready().await
    }

    async fn write_checkpoint_if_ready(&mut self) -> Result {
        self.lock.refresh().await?;
        while let Some(checkpoint) = self.checkpoints.pop_front_if(|it| it.upload_count == 0) {
            // Otherwise an older checkpoint could replace a newer one.
            self.wait_for_checkpoint().await?;
            let path = manifest_path(CHECKPOINT);
            let file = self.repository.seal(&path, checkpoint.manifest).await?;
            self.checkpoint_upload = Some(self.repository.backend.put(&path, file));
        }
        Ok(())
    }
}
