//! Reads and writes key headers, and decides which disks a node may use.
//!
//! Invariants: the disks in use are all plain, or all encrypted under one master key. So no mirror holds plaintext, and
//! the configuration on a stranger's disk never governs access to an unlocked one. At any time, one of a header's two
//! copies is whole.

use crate::content::{DiskContents, DiskState};
use crate::keys::{DiskKeys, KeyHeader, KeySlots};
use crate::layouts::{DiskLayouts, LayoutError, LayoutJob};
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::cell::Ref;
use rayos_base::disk::DiskOperation::{self, Flush, Read, Write};
use rayos_base::disk::{BLOCK_BYTES, SECTOR_BYTES};
use rayos_base::limits::DISKS_MAX;
use rayos_base::oneshot::Sender;
use rayos_base::sorted::SortedMap;
use rayos_block::region::DiskRegion;
use rayos_block::xts::Xts;
use rayos_block::{IoError, IoOwner, IoRequest, SubmitIo};

/// The size of the partition that holds the header. Each half starts with a copy.
pub(crate) const KEYS_SECTORS: u64 = 2048;
const HEADER_SECTORS: u64 = (BLOCK_BYTES / SECTOR_BYTES) as u64;

#[derive(Default)]
pub(crate) struct EncryptionState {
    /// The kind of disks that the node uses. The first RayOS disk of a boot decides, and only formatting changes it.
    is_encrypted: Option<bool>,
    keys: Option<DiskKeys>,
    /// The slots of each disk that was locked at its last probe, unless they are damaged.
    locked: SortedMap<usize, KeySlots>,
    cipher_change: Option<(usize, Option<Arc<Xts>>)>,
}

impl DiskLayouts {
    /// The node's keys, once a disk has been unlocked.
    pub fn keys(&self) -> Option<Ref<'_, DiskKeys>> {
        Ref::filter_map(self.shared.encryption.borrow(), |it| it.keys.as_ref()).ok()
    }

    pub fn locked_disks(&self) -> impl Iterator<Item = usize> {
        (0..DISKS_MAX).filter(|disk| {
            matches!(
                self.state(*disk),
                DiskState::Known(DiskContents::Locked { .. })
            )
        })
    }

    pub fn unlocked_disks(&self) -> impl Iterator<Item = usize> {
        (0..DISKS_MAX).filter(|disk| {
            self.state(*disk)
                .layout()
                .is_some_and(|it| it.keys.is_some())
        })
    }

    /// Returns the slots of the locked disks, or the reason why none can be unlocked.
    pub fn locked_slots(&self) -> Result<Vec<KeySlots>, &'static str> {
        let state = self.shared.encryption.borrow();
        self.locked_disks()
            .next()
            .ok_or("no disk is locked; see storage status")?;
        if state.keys.is_some() || state.is_encrypted == Some(false) {
            return Err(
                "the node has used a disk with another key or none; reboot without that disk",
            );
        }
        let slots = Vec::from_iter(
            self.locked_disks()
                .filter_map(|it| state.locked.get(&it).cloned()),
        );
        Some(slots)
            .filter(|it| !it.is_empty())
            .ok_or("both copies of the key slots are damaged")
    }

    /// Unlocks all disks that have these keys, also those that are plugged in later.
    pub fn unlock(&mut self, keys: DiskKeys) -> Result<(), &'static str> {
        self.locked_slots()?;
        self.shared.encryption.borrow_mut().keys = Some(keys);
        for disk in Vec::from_iter(self.locked_disks()) {
            self.reprobe(disk);
        }
        Ok(())
    }

    /// Returns a disk that has just become usable, and the cipher that its queue must get before it is used.
    pub fn take_cipher_change(&mut self) -> Option<(usize, Option<Arc<Xts>>)> {
        self.shared.encryption.borrow_mut().cipher_change.take()
    }

    /// Starts to write the slots of `keys` to all unlocked disks. It completes even if the caller goes away.
    pub fn start_saving_keys(
        &mut self,
        reply: Sender<Result<(), LayoutError>>,
        keys: DiskKeys,
        io: &dyn SubmitIo,
    ) -> Result<(), &'static str> {
        if !self.is_idle() {
            return Err(Self::BUSY);
        }
        let jobs = Vec::from_iter(self.unlocked_disks().filter_map(|disk| {
            let region = self.state(disk).layout()?.keys?;
            Some((self.new_job(disk, io.facts(disk)?, None), region))
        }));
        let disk = jobs.first().ok_or(rayos_block::UNPLUGGED_MESSAGE)?.0.disk;
        let save = async move {
            let mut result = Ok(());
            for (job, region) in jobs {
                result = result.and(job.save_keys(region, &keys).await);
            }
            reply.send(result);
        };
        self.job = Some((disk, Box::pin(save)));
        Ok(())
    }

    /// Returns the keys that `disk` must be formatted with, because another disk uses them.
    pub fn inherited_keys(&self, disk: usize) -> Option<DiskKeys> {
        self.unlocked_disks().find(|it| *it != disk)?;
        self.keys().as_deref().cloned()
    }

    /// Refuses to format `disk` in a way that would mix plain and encrypted disks.
    pub(crate) fn check_encryption(
        &self,
        disk: usize,
        keys: Option<&DiskKeys>,
    ) -> Result<(), &'static str> {
        // Another disk may have been formatted or unlocked since the caller chose the keys.
        if keys
            .zip(self.inherited_keys(disk))
            .is_some_and(|(new, own)| new.slots != own.slots)
        {
            return Err(Self::BUSY);
        }
        let is_encrypted = keys.is_some();
        let mut others = (0..DISKS_MAX)
            .filter(|it| *it != disk)
            .map(|it| self.state(it))
            // These are never used, so they may be formatted one after the other.
            .filter(|state| !matches!(state, DiskState::Known(DiskContents::OtherVersion { .. })))
            .filter_map(|state| state.partitions());
        match (
            others.all(|it| it.keys.is_some() == is_encrypted),
            is_encrypted,
        ) {
            (true, _) => Ok(()),
            (false, true) => Err("another disk is in use without encryption; unplug it first"),
            (false, false) => Err("another disk is encrypted; add --encrypt, or unplug it first"),
        }
    }
}

#[expect(clippy::result_large_err, reason = "each call waits for a disk")]
impl LayoutJob {
    /// Returns `content`, unless it is a RayOS disk that the node cannot or must not use.
    pub(crate) async fn apply_keys(&self, content: DiskContents) -> Result<DiskContents, IoError> {
        if let DiskContents::OtherVersion { layout, .. } = content
            && layout.keys.is_some()
        {
            // The version is not authenticated, so changing it must not make the node accept plain disks.
            self.shared
                .encryption
                .borrow_mut()
                .is_encrypted
                .get_or_insert(true);
        }

        let DiskContents::Ours { layout, .. } = content else {
            return Ok(content);
        };
        let header = match layout.keys {
            Some(region) => self.read_header(region).await?,
            None => None,
        };

        let state = &mut *self.shared.encryption.borrow_mut();
        let is_encrypted = *state.is_encrypted.get_or_insert(layout.keys.is_some());
        state.locked.remove(&self.disk);
        let cipher = match (layout.keys, header, &state.keys) {
            (None, ..) if is_encrypted => return Ok(DiskContents::Unencrypted),
            (None, ..) => None,
            (_, Some((header, _)), Some(keys)) if keys.opens(&header) => {
                Some(Arc::new(keys.cipher(&header)))
            }
            (_, header, _) => {
                state
                    .locked
                    .extend(header.map(|(it, _)| (self.disk, it.slots)));
                return Ok(DiskContents::Locked { layout });
            }
        };

        state.cipher_change = Some((self.disk, cipher));
        Ok(content)
    }

    /// Erases the header in `old`, so that the old keys open nothing, and writes one to `new`. Returns the new cipher.
    pub(crate) async fn format_keys(
        &self,
        old: Option<DiskRegion>,
        new: Option<DiskRegion>,
    ) -> Result<Option<Box<Xts>>, IoError> {
        if let Some(region) = old {
            self.buffer()[..BLOCK_BYTES].fill(0);
            self.write_copies(region, 0).await?;
        }
        let mut cipher = None;
        if let Some((region, keys)) = new.zip(self.keys.as_ref()) {
            let header = KeyHeader {
                salt: self.shared.prng.borrow_mut().next_u64(),
                slots: keys.slots.clone(),
            };
            header.emit(&mut self.buffer());
            self.write_copies(region, 0).await?;
            cipher = Some(Box::new(keys.cipher(&header)));
        }
        let mut state = self.shared.encryption.borrow_mut();
        state.is_encrypted = Some(cipher.is_some());
        state.keys = self.keys.clone();
        Ok(cipher)
    }

    async fn save_keys(&self, region: DiskRegion, keys: &DiskKeys) -> Result<(), LayoutError> {
        let found = self.read_header(region).await.map_err(LayoutError::Io)?;
        let (mut header, whole) = found
            .filter(|(it, _)| keys.opens(it))
            .ok_or(LayoutError::KeysChanged)?;
        header.slots = keys.slots.clone();
        header.emit(&mut self.buffer());
        self.write_copies(region, whole)
            .await
            .map_err(LayoutError::Io)?;
        self.shared.encryption.borrow_mut().keys = Some(keys.clone());
        Ok(())
    }

    /// Returns the first copy that is whole, and its number.
    async fn read_header(&self, region: DiskRegion) -> Result<Option<(KeyHeader, u64)>, IoError> {
        let mut outcome = Ok(None);
        for copy in 0..2 {
            if let Err(error) = self.transfer_copy(Read, region, copy).await {
                outcome = Err(error);
            } else if let Some(header) = KeyHeader::parse(&self.buffer()) {
                return Ok(Some((header, copy)));
            }
        }
        outcome
    }

    /// Writes the buffer to both copies. The copy `last` is not touched until the other one is durable.
    async fn write_copies(&self, region: DiskRegion, last: u64) -> Result<(), IoError> {
        for copy in [1 - last, last] {
            self.transfer_copy(Write, region, copy).await?;
            let flush = IoRequest::for_kernel(IoOwner::Layout, self.disk, Flush, 0, 0);
            self.shared.execute(flush).await?;
        }
        Ok(())
    }

    async fn transfer_copy(
        &self,
        operation: DiskOperation,
        region: DiskRegion,
        copy: u64,
    ) -> Result<(), IoError> {
        let at = region.first + copy * KEYS_SECTORS / 2;
        let request =
            IoRequest::for_kernel(IoOwner::Layout, self.disk, operation, at, HEADER_SECTORS);
        self.shared.execute(request).await
    }
}
