//! Probes or formats one disk.
//!
//! `DiskLayouts` polls the job and submits its requests, one at a time.

use crate::content::{
    DiskContents, DiskState, GPT_BYTES, GptSectors, PARTITION_AT, PROBE_SECTORS,
    identify_partition, restore_primary, stash_primary,
};
use crate::gpt::{BACKUP_SECTORS, Guid, PRIMARY_SECTORS, copy_sectors, emit};
use crate::install::BootImage;
use crate::layouts::Shared;
use crate::limits::LAYOUT_BUFFER_BYTES;
use crate::outcome::{FormatOutcome, plan_format};
use crate::plan::{DiskLayout, initial_images};
use crate::request::LayoutError;
use alloc::boxed::Box;
use alloc::rc::Rc;
use core::cell::RefMut;
use rayos_base::crc32c::crc32c;
use rayos_base::disk::DiskOperation::{self, Flush, Read, Write};
use rayos_base::disk::{DiskError, DiskInfo, SECTOR_BYTES};
use rayos_base::oneshot::Sender;
use rayos_base::task::until;
use rayos_block::region::DiskRegion;
use rayos_block::{IoError, IoOwner, IoRequest};

type Result<T = (), E = LayoutError> = core::result::Result<T, E>;

pub(crate) struct LayoutJob {
    pub shared: Rc<Shared>,
    pub disk: usize,
    pub facts: DiskInfo,
    /// The boot image to install.
    pub image: Option<Box<BootImage>>,
}

impl LayoutJob {
    pub(crate) async fn probe(self) {
        // A failed request has already set the state.
        if let Ok((content, _)) = self.identify().await {
            self.set_state(DiskState::Known(content));
        }
    }

    /// Formats the disk if `code` matches its contents; without one, only reports the plan.
    pub(crate) async fn format(mut self, code: Option<u32>, reply: Sender<FormatOutcome>) {
        let result = self.try_format(code, &reply).await;
        let facts = self.facts;
        reply.send(result.unwrap_or_else(|error| FormatOutcome::Failed { facts, error }));
    }

    async fn try_format(
        &mut self,
        given: Option<u32>,
        reply: &Sender<FormatOutcome>,
    ) -> Result<FormatOutcome> {
        loop {
            let (content, code) = self.identify().await?;
            if reply.is_closed() {
                self.set_state(DiskState::Known(content));
                return Err(LayoutError::Cancelled);
            }
            let layout = plan_format(self, content)?;
            let facts = self.facts;
            let Some(given) = given else {
                let image = self.image.take();
                return Ok(FormatOutcome::Plan {
                    facts,
                    content,
                    layout,
                    code,
                    image,
                });
            };
            if given != code {
                return Err(LayoutError::WrongCode);
            }
            self.set_state(DiskState::Formatting);
            // Wait for the disk's other requests, which may change the contents that the user confirmed.
            let shared = &self.shared;
            let must_restart = || {
                shared.is_outdated.get() || shared.facts.get() != Some(facts) || reply.is_closed()
            };
            until(|| shared.is_queue_empty.get() || must_restart()).await;
            if !must_restart() {
                // From here on, formatting completes even if the caller goes away.
                self.write_layout(&layout).await?;
                self.set_state(DiskState::Probing);
                let image = self.image.take();
                return Ok(FormatOutcome::Done {
                    facts,
                    layout,
                    image,
                });
            }
            let gone = || self.fail(IoError::Disk(DiskError::Gone));
            self.facts = shared.facts.get().ok_or_else(gone)?;
            self.set_state(DiskState::Probing);
        }
    }

    /// Returns the disk's contents and their confirmation code. Starts over if the disk is written to meanwhile.
    async fn identify(&self) -> Result<(DiskContents, u32)> {
        if !can_format(&self.facts) || self.shared.buffer.borrow().is_none() {
            self.set_state(DiskState::Known(DiskContents::Unsupported));
            return Err(LayoutError::Foreign(DiskContents::Unsupported));
        }
        let (disk, sectors) = (self.disk, self.facts.sectors);
        loop {
            self.shared.is_outdated.set(false);
            let mut in_partition = None;
            if sectors > PARTITION_AT {
                let count = PROBE_SECTORS.min(sectors - PARTITION_AT);
                self.request(Read, PARTITION_AT, count).await?;
                in_partition = identify_partition(&self.buffer());
            }
            self.request(Read, 0, PROBE_SECTORS.min(sectors)).await?;
            let image = BootImage::find(disk, &self.facts, &self.buffer()).map(Box::new);
            let has_image = image.is_some();
            self.shared.images.borrow_mut()[disk] = image;
            // The backup is also read into the start of the buffer.
            let other_data = stash_primary(&mut self.buffer(), sectors, in_partition);
            let (first, count) = copy_sectors(sectors, false);
            self.request(Read, first, count).await?;
            if self.shared.is_outdated.get() {
                continue;
            }
            restore_primary(&mut self.buffer());
            let tables = GptSectors {
                disk,
                sectors,
                bytes: &self.buffer()[..GPT_BYTES],
                other_data,
            };
            let mut content = tables.content();
            if has_image && let DiskContents::Foreign { what } = &mut content {
                *what = BootImage::WHAT;
            }
            return Ok((content, tables.code()));
        }
    }

    /// Erases the old tables, fills the partitions, and writes the new tables, the primary last.
    async fn write_layout(&self, layout: &DiskLayout) -> Result {
        let sectors = self.facts.sectors;
        for is_primary in [true, false] {
            let (first, count) = copy_sectors(sectors, is_primary);
            self.buffer()[..count as usize * SECTOR_BYTES].fill(0);
            self.request(Write, first, count).await?;
        }
        self.request(Flush, 0, 0).await?;

        if let Some(image) = &self.image {
            self.copy_boot_image(image.region).await?;
        }
        let images = initial_images(layout, &mut self.shared.prng.borrow_mut());
        for (first, mut image) in images {
            let mut next_run = || image.next(&mut self.buffer());
            while let Some((offset, count)) = next_run() {
                self.request(Write, first + offset, count).await?;
            }
        }
        self.request(Flush, 0, 0).await?;

        let id = &mut || Guid::generate(&mut self.shared.prng.borrow_mut());
        let mut table = layout.table(id);
        if let Some(image) = &self.image {
            image.add_partitions(&mut table, id);
        }
        for is_primary in [false, true] {
            emit(&table, sectors, is_primary, &mut self.buffer());
            if is_primary && let Some(image) = &self.image {
                image.add_loader(&mut self.buffer());
            }
            let (first, count) = copy_sectors(sectors, is_primary);
            self.request(Write, first, count).await?;
            self.request(Flush, 0, 0).await?;
        }
        Ok(())
    }

    /// Copies in runs of sectors; each run is read, written and read back.
    async fn copy_boot_image(&self, source: DiskRegion) -> Result {
        const RUN_SECTORS: usize = LAYOUT_BUFFER_BYTES / SECTOR_BYTES;
        for at in (0..source.sectors).step_by(RUN_SECTORS) {
            let count = (source.sectors - at).min(RUN_SECTORS as u64);
            let run = ..count as usize * SECTOR_BYTES;
            let read =
                IoRequest::kernel(IoOwner::Layout, source.disk, Read, source.first + at, count);
            if let Err(error) = self.shared.execute(read).await {
                self.set_state(DiskState::Probing);
                return Err(LayoutError::Source(error));
            }
            self.request(Write, PARTITION_AT + at, count).await?;
            let checksum = crc32c(&self.buffer()[run]);
            self.buffer()[run].fill(0xa5);
            self.request(Read, PARTITION_AT + at, count).await?;
            if crc32c(&self.buffer()[run]) != checksum {
                self.set_state(DiskState::Probing);
                return Err(LayoutError::CopyDiffers);
            }
        }
        Ok(())
    }

    async fn request(&self, operation: DiskOperation, sector: u64, sectors: u64) -> Result {
        let request = IoRequest::kernel(IoOwner::Layout, self.disk, operation, sector, sectors);
        let result = self.shared.execute(request).await;
        result.map_err(|error| self.fail(error))
    }

    /// Records an I/O error in the disk's state.
    fn fail(&self, error: IoError) -> LayoutError {
        let content = DiskContents::from_error(error);
        self.set_state(DiskState::Known(content));
        match content {
            DiskContents::Unsupported => LayoutError::Foreign(content),
            _ => LayoutError::Io(error),
        }
    }

    fn set_state(&self, state: DiskState) {
        self.shared.disks[self.disk].set(state);
    }

    fn buffer(&self) -> RefMut<'_, [u8]> {
        RefMut::map(self.shared.buffer.borrow_mut(), |it| {
            invariant!(some it.as_mut(), "no request is in flight").bytes_mut()
        })
    }
}

/// Whether both tables fit on the disk and each can be read in one transfer.
const fn can_format(facts: &DiskInfo) -> bool {
    facts.sectors >= PRIMARY_SECTORS + BACKUP_SECTORS
        && facts.transfer_bytes_max >= LAYOUT_BUFFER_BYTES
}
