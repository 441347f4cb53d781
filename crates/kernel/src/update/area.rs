//! The two slots for kernels on an installed disk, and its boot state.
//!
//! The loader reads the boot state sector too (`crates/boot/src/load.rs`). It starts each trial only once, and marks a
//! trial that has already been started as failed. A new kernel is therefore loaded a second time only if it has
//! confirmed itself. Invariant: the slot of `good` is never written.

use super::Lookup;
use crate::storage::bundle::read_slot;
use crate::storage::bundle_source::UpdateBundle;
use crate::storage::limits::RAW_REQUEST_BYTES;
use crate::storage::{Storage, run_raw_request};
use crate::subsystem::{KernelContext, TaskContext};
use alloc::boxed::Box;
use core::ops::Range;
use rayos_base::boot_inputs::SizedDigest;
use rayos_base::digest::{Digest, Hasher};
use rayos_base::disk::DiskOperation::{Flush, Read, Write};
use rayos_base::disk::SECTOR_BYTES;
use rayos_base::failure::Failure;
use rayos_base::limits::DISKS_MAX;
use rayos_block::region::DiskRegion;
use rayos_block::{IoOwner, IoRequest, SubmitIo};
use rayos_boot::{BootState, BundleIndex, BundledFile, KernelSegments, KernelSlot};
use rayos_tpm::event_log::KernelDigests;

const DAMAGED: &str = "the update is not the one that was signed; the file or the disk is damaged";

#[derive(Clone, Copy)]
pub(super) struct UpdateArea(DiskRegion);

impl UpdateArea {
    /// The update area of the system disk, or else of a disk that is locked, has another version or waits for its
    /// mirror: a kernel that cannot use its disk must roll back.
    pub(super) fn find(cx: &KernelContext) -> Option<Self> {
        let storage = cx.get::<Storage>();
        let layouts = &storage.layouts;
        let unusable = || {
            let mut ours = (0..DISKS_MAX).filter_map(|disk| layouts.state(disk).partitions());
            let layout = ours.find(|it| it.updates.is_some());
            layout.filter(|_| !storage.is_preparing())
        };
        let region = storage
            .system_disk
            .layout()
            .copied()
            .or_else(unusable)?
            .updates?;
        Some(Self(region))
    }

    const fn slot_sectors(self) -> u64 {
        self.0.sectors / 2
    }

    pub(super) const fn slot_bytes(self) -> u64 {
        self.slot_sectors() * SECTOR_BYTES as u64
    }

    /// The first sector of the slot that does not hold the confirmed kernel.
    pub(super) fn spare_slot_sector(self, state: &BootState) -> u64 {
        if state.good.sector == self.0.first {
            self.0.first + self.slot_sectors()
        } else {
            self.0.first
        }
    }

    pub(super) fn boot_volume(self, cx: &KernelContext) -> Option<DiskRegion> {
        let state = cx.get::<Storage>().layouts.state(self.0.disk);
        state.partitions()?.boot
    }

    pub(super) async fn read_table_header(
        self,
        cx: &mut TaskContext,
    ) -> Result<Box<[u8]>, Failure> {
        let facts = cx.with(|kernel, _| kernel.get::<Storage>().queues.facts(self.0.disk));
        // The GPT header is in the disk's second logical block.
        let header_at = facts.ok_or(rayos_block::UNPLUGGED_MESSAGE)?.block_sectors;
        self.read(cx, header_at, SECTOR_BYTES).await
    }

    pub(super) async fn read_boot_state(self, cx: &mut TaskContext) -> Result<BootState, Failure> {
        let header = self.read_table_header(cx).await?;
        let sector = self.read(cx, BootState::SECTOR, SECTOR_BYTES).await?;
        Ok(BootState::parse(&header, &sector).ok_or("cannot read the boot state")?)
    }

    /// Flushes earlier writes, then writes the state durably.
    pub(super) async fn write_boot_state(
        self,
        cx: &mut TaskContext,
        state: &BootState,
    ) -> Result<(), Failure> {
        self.flush(cx).await?;
        self.write(cx, BootState::SECTOR, &state.to_bytes()).await?;
        self.flush(cx).await
    }

    /// Writes at most `RAW_REQUEST_BYTES`, padding the last sector.
    pub(super) async fn write(
        self,
        cx: &mut TaskContext,
        sector: u64,
        bytes: &[u8],
    ) -> Result<(), Failure> {
        let sectors = bytes.len().div_ceil(SECTOR_BYTES) as u64;
        let request = IoRequest::for_kernel(IoOwner::Update, self.0.disk, Write, sector, sectors);
        run_raw_request(cx, request, bytes).await?.map(drop)
    }

    /// Reads a slot back, and checks its whole body against its header, whose signature the caller has verified.
    pub(super) async fn verify(
        self,
        cx: &mut TaskContext,
        slot: &KernelSlot,
    ) -> Result<(), Failure> {
        let package = &slot.package;
        let index = self.read_bundle(cx, slot).await?.index;
        if self.digest(cx, slot.sector, 0..package.bytes).await? != package.digest {
            return Err(DAMAGED.into());
        }
        for file in BundledFile::ALL {
            if let Some(entry) = index.find(file, package.bytes)
                && self.digest(cx, slot.sector, entry.range).await? != entry.digest
            {
                return Err(DAMAGED.into());
            }
        }
        Ok(())
    }

    /// Reads the index of a slot, and checks it against the slot's header.
    pub(super) async fn read_bundle(
        self,
        cx: &mut TaskContext,
        slot: &KernelSlot,
    ) -> Result<UpdateBundle, Failure> {
        let offset = slot.sector.checked_sub(self.0.first).ok_or(DAMAGED)?;
        let region = self
            .0
            .subregion(offset, self.slot_sectors())
            .ok_or(DAMAGED)?;
        let kernel_bytes = slot.package.bytes;
        let index_end = kernel_bytes.saturating_add(BundleIndex::BYTES as u64);
        let bytes = read_slot(cx, region, kernel_bytes..index_end).await?;
        let index = BundleIndex(*bytes.first_chunk().ok_or(DAMAGED)?);
        if index.digest() != slot.package.index_digest {
            return Err(DAMAGED.into());
        }
        Ok(UpdateBundle {
            slot: region,
            kernel_bytes,
            index,
        })
    }

    /// Hashes a range of the bytes that start at the sector `first`.
    pub(super) async fn digest(
        self,
        cx: &mut TaskContext,
        first: u64,
        range: Range<u64>,
    ) -> Result<Digest, Failure> {
        let mut hasher = Hasher::default();
        let aligned = range.start - range.start % SECTOR_BYTES as u64;
        for at in (aligned..range.end).step_by(RAW_REQUEST_BYTES) {
            let count = RAW_REQUEST_BYTES.min((range.end - at) as usize);
            let bytes = self
                .read(cx, first + at / SECTOR_BYTES as u64, count)
                .await?;
            hasher.update(&bytes[range.start.saturating_sub(at) as usize..count]);
        }
        Ok(hasher.finish())
    }

    /// Computes what will be measured when the kernel in `slot` boots.
    pub(super) async fn kernel_digests(
        self,
        cx: &mut TaskContext,
        slot: &KernelSlot,
    ) -> Result<KernelDigests, Failure> {
        let start = self.read(cx, slot.sector, RAW_REQUEST_BYTES).await?;
        let segments = KernelSegments::parse(&start).filter(|it| it.data.end <= slot.package.bytes);
        let KernelSegments { code_bytes, data } =
            segments.ok_or("the update is not a RayOS kernel")?;
        Ok(KernelDigests {
            file: slot.package.digest,
            code: SizedDigest {
                bytes: code_bytes,
                digest: slot.package.code,
            },
            data: SizedDigest {
                bytes: data.end - data.start,
                digest: self.digest(cx, slot.sector, data).await?,
            },
        })
    }

    pub(super) async fn read(
        self,
        cx: &mut TaskContext,
        sector: u64,
        bytes: usize,
    ) -> Result<Box<[u8]>, Failure> {
        let sectors = bytes.div_ceil(SECTOR_BYTES) as u64;
        let request = IoRequest::for_kernel(IoOwner::Update, self.0.disk, Read, sector, sectors);
        run_raw_request(cx, request, &[]).await?
    }

    pub(super) async fn flush(self, cx: &mut TaskContext) -> Result<(), Failure> {
        let request = IoRequest::for_kernel(IoOwner::Update, self.0.disk, Flush, 0, 0);
        run_raw_request(cx, request, &[]).await?.map(drop)
    }
}
