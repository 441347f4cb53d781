//! Probes each new disk, and formats a disk on demand.
//!
//! Works on one disk at a time, with one buffer. A power cut at any moment leaves the disk blank or completely
//! formatted: the old partition tables are erased first, then the contents of the partitions are written, and the new
//! tables last.
//!
//! Invariant: only `install` writes to a disk that is neither blank nor formatted by RayOS.
//!
//! `DiskLayouts` polls each probe or format job and submits its requests, one at a time.

use crate::boot_entry::{UefiVariables, load_option};
use crate::content::{
    DiskContents, DiskState, GptSectors, PARTITION_AT, PROBE_SECTORS, identify_partition,
    restore_primary, stash_primary,
};
use crate::encryption::EncryptionState;
use crate::gpt::{self, GptGeometry, Guid, PartitionTable};
use crate::install::{BootImage, EFI_SYSTEM, find_source_image};
use crate::keys::DiskKeys;
use crate::limits::LAYOUT_BUFFER_BYTES;
use crate::plan::{DiskLayout, DiskTooSmall, initial_images};
use alloc::boxed::Box;
use alloc::rc::Rc;
use core::cell::{Cell, RefCell, RefMut};
use core::fmt;
use core::future::poll_fn;
use core::task::Poll;
use rayos_base::buffer::Buffer;
use rayos_base::crc32c::crc32c;
use rayos_base::disk::DiskOperation::{self, Discard, Flush, Read, Write};
use rayos_base::disk::{BLOCK_BYTES, DiskError, DiskInfo, SECTOR_BYTES};
use rayos_base::limits::DISKS_MAX;
use rayos_base::oneshot::Sender;
use rayos_base::prng::Prng;
use rayos_base::report::Report;
use rayos_base::task::{LocalBoxFuture, poll_once, wait_until};
use rayos_base::time::{Duration, Instant};
use rayos_block::limits::IO_REQUESTS_MAX;
use rayos_block::region::DiskRegion;
use rayos_block::retry::DiskBackoff;
use rayos_block::{IoCompletion, IoError, IoMemory, IoOwner, IoRequest, SubmitIo};

/// The state that `DiskLayouts` shares with its job.
pub(crate) struct Shared {
    pub disks: [Cell<DiskState>; DISKS_MAX],
    pub images: RefCell<[Option<Box<BootImage>>; DISKS_MAX]>,
    /// The I/O buffer, or `None` while a disk is using it.
    pub buffer: RefCell<Option<Buffer>>,
    pub prng: RefCell<Prng>,
    pub encryption: RefCell<EncryptionState>,
    /// Information about the job's disk, updated at each poll. It is `None` if the disk is gone.
    pub facts: Cell<Option<DiskInfo>>,
    pub is_queue_empty: Cell<bool>,
    /// Whether the disk was written to since the probe began.
    pub is_outdated: Cell<bool>,
    /// The time of the current poll.
    now: Cell<Instant>,
    /// How much of the disk an installation has discarded, while it does so.
    discarded_percent: Cell<Option<u64>>,
    request: Cell<Option<IoRequest>>,
    result: Cell<Option<Result<(), IoError>>>,
}

impl Shared {
    /// Asks `DiskLayouts` to submit a request with the buffer, and waits for it to complete.
    pub(crate) async fn execute(&self, mut request: IoRequest) -> Result<(), IoError> {
        if matches!(request.operation, Read | Write) {
            request.data = self.buffer.take();
        }
        self.request.set(Some(request));
        poll_fn(|_| self.result.take().map_or(Poll::Pending, Poll::Ready)).await
    }
}

pub struct DiskLayouts {
    pub(crate) shared: Rc<Shared>,
    /// The running job and its disk.
    pub(crate) job: Option<(usize, LocalBoxFuture<'static>)>,
    /// The backoff for probing unreadable disks again.
    retry: DiskBackoff,
}

impl DiskLayouts {
    pub(crate) const BUSY: &str = "another disk is being formatted or identified; try again";
    pub(crate) const NO_MEMORY: &str = "no memory for formatting disks; add memory to the machine";

    pub fn new(seed: u64, memory: &mut dyn IoMemory) -> Self {
        let shared = Shared {
            disks: Default::default(),
            images: RefCell::default(),
            buffer: memory.take_buffer(LAYOUT_BUFFER_BYTES).into(),
            prng: Prng::new(seed).into(),
            encryption: RefCell::default(),
            facts: Cell::new(None),
            is_queue_empty: Cell::new(false),
            is_outdated: Cell::new(false),
            now: Cell::new(Instant::ZERO),
            discarded_percent: Cell::new(None),
            request: Cell::new(None),
            result: Cell::new(None),
        };
        Self {
            shared: Rc::new(shared),
            job: None,
            retry: DiskBackoff::default(),
        }
    }

    /// Returns the buffer, for reuse by the next instance.
    #[cfg(not(target_os = "none"))]
    pub fn into_buffer(self) -> Option<Buffer> {
        self.shared.buffer.take()
    }

    pub fn state(&self, disk: usize) -> DiskState {
        let state = self.shared.disks.get(disk);
        state.map_or(DiskState::Absent, Cell::get)
    }

    /// Returns the FAT volume of the first RayOS boot image that `accepts` returns `true` for.
    pub fn find_boot_volume(&self, accepts: impl Fn(&DiskRegion) -> bool) -> Option<DiskRegion> {
        let images = self.shared.images.borrow();
        let mut volumes = images.iter().flatten().filter_map(|it| it.volume());
        volumes.find(|it| {
            matches!(
                self.state(it.disk),
                DiskState::Known(DiskContents::Foreign { .. })
            ) && accepts(it)
        })
    }

    /// Returns the boot partitions of the disks on which RayOS is installed, and then that of a boot image.
    pub fn boot_volumes(&self) -> impl Iterator<Item = DiskRegion> {
        let installed = self.states().filter_map(|state| match state {
            DiskState::Known(DiskContents::Ours { layout, .. }) => layout.boot,
            _ => None,
        });
        installed.chain(self.find_boot_volume(|_| true))
    }

    fn states(&self) -> impl Iterator<Item = DiskState> {
        self.shared.disks.iter().map(Cell::get)
    }

    /// Whether no disk is being probed or formatted.
    pub fn is_idle(&self) -> bool {
        let is_busy = |state| matches!(state, DiskState::Probing | DiskState::Formatting);
        self.job.is_none() && !self.states().any(is_busy)
    }

    /// How much of its disk an installation has discarded, or `None` if it is not discarding.
    pub fn discarded_percent(&self) -> Option<u64> {
        self.shared.discarded_percent.get()
    }

    /// Probes the disk again after a raw write.
    pub fn reprobe(&mut self, disk: usize) {
        if self.job.as_ref().is_some_and(|(at, _)| *at == disk) {
            self.shared.is_outdated.set(true);
        }
        if let DiskState::Known(_) = self.state(disk) {
            self.shared.disks[disk].set(DiskState::Probing);
        }
    }

    /// Starts a format or an installation. With `keys`, the disk is encrypted, and they become the node's keys.
    pub fn start_format(
        &mut self,
        reply: Sender<FormatOutcome>,
        request: FormatRequest,
        keys: Option<DiskKeys>,
        io: &dyn SubmitIo,
    ) -> Result<(), &'static str> {
        let (disk, code, image) = match request {
            FormatRequest::Format { disk, code } => (disk, code, None),
            FormatRequest::Install { disk, code } => {
                (disk, code, Some(find_source_image(&self.shared, disk)?))
            }
        };
        let facts = io.facts(disk).ok_or(rayos_block::UNPLUGGED_MESSAGE)?;
        if self.job.is_some() {
            return Err(Self::BUSY);
        }
        if self.shared.buffer.borrow().is_none() {
            return Err(Self::NO_MEMORY);
        }
        self.check_encryption(disk, keys.as_ref())?;
        let mut job = self.new_job(disk, facts, image);
        job.keys = keys;
        self.job = Some((disk, Box::pin(job.format(code, reply))));
        Ok(())
    }

    pub(crate) fn new_job(
        &self,
        disk: usize,
        facts: DiskInfo,
        image: Option<Box<BootImage>>,
    ) -> LayoutJob {
        LayoutJob {
            shared: self.shared.clone(),
            disk,
            facts,
            image,
            keys: None,
        }
    }

    fn has_unreadable(&self) -> bool {
        self.states().any(|state| state.is_unreadable())
    }

    /// Returns when `step` must next be called, even if no disk request completes.
    pub fn next_deadline(&self) -> Option<Instant> {
        let due = self.retry.next_deadline().unwrap_or(Instant::ZERO);
        self.has_unreadable().then_some(due)
    }

    /// Advances the current job, or starts probing the next disk.
    pub fn step(&mut self, now: Instant, io: &mut dyn SubmitIo) {
        let disks = &self.shared.disks;
        for (index, state) in disks.iter().enumerate() {
            match (io.facts(index).is_some(), state.get()) {
                (false, _) => state.set(DiskState::Absent),
                (true, DiskState::Absent) => state.set(DiskState::Probing),
                (true, _) => {}
            }
        }
        if self.has_unreadable() && self.retry.is_due(now) {
            self.retry.record_attempt(now);
            let unreadable = disks.iter().filter(|state| state.get().is_unreadable());
            unreadable.for_each(|state| state.set(DiskState::Probing));
        }
        if self.job.is_none()
            && let Some(disk) = disks.iter().position(|it| it.get() == DiskState::Probing)
            && let Some(facts) = io.facts(disk)
        {
            self.job = Some((disk, Box::pin(self.new_job(disk, facts, None).probe())));
        }
        self.poll_job(now, io);
    }

    /// Handles the completion of the current job's request.
    pub fn on_done(&mut self, now: Instant, done: IoCompletion, io: &mut dyn SubmitIo) {
        if done.request.data.is_some() {
            self.shared.buffer.replace(done.request.data);
        }
        self.shared.result.set(Some(done.result));
        self.poll_job(now, io);
    }

    fn poll_job(&mut self, now: Instant, io: &mut dyn SubmitIo) {
        let Some((disk, job)) = &mut self.job else {
            return;
        };
        let facts = io.facts(*disk);
        let is_queue_empty = facts.is_some() && io.space(*disk) >= IO_REQUESTS_MAX;
        self.shared.now.set(now);
        self.shared.facts.set(facts);
        self.shared.is_queue_empty.set(is_queue_empty);
        if poll_once(job).is_some() {
            self.job = None;
        } else if let Some(request) = self.shared.request.take()
            && let Err((error, request)) = io.submit(now, request)
        {
            let result = Err(error);
            self.on_done(now, IoCompletion { request, result }, io);
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FormatRequest {
    /// Formats a disk. Without `code`, only reports the data that would be lost and the confirmation code.
    Format { disk: usize, code: Option<u32> },
    /// Formats a disk as `Format` does, and also copies the boot image to it from another disk.
    Install { disk: usize, code: Option<u32> },
}

impl FormatRequest {
    /// Timeout of a request. It is long because writing a large file allocation table to a slow disk takes time.
    pub const TIMEOUT: Duration = Duration::from_secs(300);
    /// How long an installation spends on discarding the old contents. The rest of the disk is left as it is.
    pub const DISCARD_TIMEOUT: Duration = Duration::from_secs(60);
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LayoutError {
    /// The disk is neither blank nor formatted by RayOS.
    Foreign(DiskContents),
    /// The code does not match the disk's current contents.
    WrongCode,
    TooSmall(DiskTooSmall),
    ReadOnly,
    Io(IoError),
    /// Reading the boot image failed.
    Source(IoError),
    /// The copy of the boot image differed from the original when it was read back.
    CopyDiffers,
    /// The image is for a BIOS, and the disk's blocks are larger than a sector.
    BiosBlockSize {
        block_bytes: u64,
    },
    /// The image's FAT volume is not aligned to the disk's blocks.
    ImageUnaligned {
        block_bytes: u64,
    },
    /// The caller went away before the first write.
    Cancelled,
    /// The disk no longer has the key slots that were to be replaced.
    KeysChanged,
}

impl fmt::Display for LayoutError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Foreign(DiskContents::Foreign { what }) => write!(f, "the disk holds {what}"),
            Self::Foreign(DiskContents::Damaged(error)) => {
                write!(f, "the disk holds a damaged partition table ({error})")
            }
            Self::Foreign(DiskContents::Unsupported) => f.write_str(
                "unsupported disk: too small, or without transfers of 64 KiB or sectors of 512 to 4096 bytes",
            ),
            Self::Foreign(_) => f.write_str("the disk holds unknown data"),
            Self::WrongCode => {
                f.write_str("wrong code for what the disk holds now; run the command without a code to see it")
            }
            Self::TooSmall(error) => error.fmt(f),
            Self::BiosBlockSize { block_bytes } => {
                write!(f, "a BIOS cannot boot from {block_bytes}-byte sectors; install the UEFI image")
            }
            Self::ImageUnaligned { block_bytes } => {
                write!(f, "the stick's file system is not aligned to {block_bytes}-byte sectors; flash a new image")
            }
            Self::KeysChanged => f.write_str("the disk's key slots are damaged, or it was formatted meanwhile"),
            Self::Cancelled => f.write_str("cancelled"),
            Self::ReadOnly => f.write_str("the disk is read-only"),
            Self::Io(error) => error.fmt(f),
            Self::Source(error) => write!(f, "cannot read the boot image: {error}"),
            Self::CopyDiffers => f.write_str("the disk does not return what was written; replace it"),
        }
    }
}

type Result<T = (), E = LayoutError> = core::result::Result<T, E>;

pub(crate) struct LayoutJob {
    pub shared: Rc<Shared>,
    pub disk: usize,
    pub facts: DiskInfo,
    /// The boot image to install.
    pub image: Option<Box<BootImage>>,
    /// The keys to encrypt the disk with.
    pub keys: Option<DiskKeys>,
}

#[expect(clippy::result_large_err, reason = "each call waits for a disk")]
impl LayoutJob {
    pub(crate) async fn probe(self) {
        // Ignore errors: a failed request has already recorded its error in the disk's state.
        let mut found = self.identify().await;
        if let Ok((DiskContents::Ours { layout, .. }, _)) = found
            && layout.keys.is_none()
            && !self.facts.is_read_only
            && let Some(sectors) =
                layout.extended_pool_sectors(GptGeometry::of(&self.facts).sectors)
        {
            // If this fails, the disk is used with the table that it has.
            let _ = self.extend_partition((layout.pool.first, sectors)).await;
            found = self.identify().await;
        }
        if let Ok((content, _)) = found {
            self.set_state(DiskState::Known(content));
        }
    }

    /// Extends the last partition of a disk that was enlarged. The new backup table is durable before the primary is
    /// overwritten, so one of them is valid after any power cut.
    async fn extend_partition(&self, extent: (u64, u64)) -> Option<()> {
        let geometry = GptGeometry::of(&self.facts);
        let run = async |operation, (first, count)| {
            let request =
                IoRequest::for_kernel(IoOwner::Layout, self.disk, operation, first, count);
            self.shared.execute(request).await.ok()
        };
        for is_primary in [false, true] {
            run(Read, geometry.table_extent(true)).await?;
            gpt::extend(&mut self.buffer(), geometry, is_primary, extent)?;
            run(Write, geometry.table_extent(is_primary)).await?;
            run(Flush, (0, 0)).await?;
        }
        Some(())
    }

    /// Formats the disk if `code` matches the disk's contents. If `code` is `None`, only reports the plan.
    pub(crate) async fn format(mut self, code: Option<u32>, reply: Sender<FormatOutcome>) {
        let result = self.try_format(code, &reply).await;
        reply.send(FormatOutcome {
            facts: self.facts,
            image: self.image,
            result,
        });
    }

    async fn try_format(
        &mut self,
        given: Option<u32>,
        reply: &Sender<FormatOutcome>,
    ) -> Result<FormatStage> {
        loop {
            let (content, code) = self.identify().await?;
            if reply.is_closed() {
                self.set_state(DiskState::Known(content));
                return Err(LayoutError::Cancelled);
            }

            let layout = plan_format(self, content)?;
            let facts = self.facts;
            let Some(given) = given else {
                return Ok(FormatStage::Planned(layout, content, code));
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
            wait_until(|| shared.is_queue_empty.get() || must_restart()).await;

            if !must_restart() {
                // From here on, formatting completes even if the caller goes away.
                let old_keys = DiskState::Known(content)
                    .partitions()
                    .and_then(|it| it.keys);
                let table = self.write_layout(&layout, old_keys).await?;
                self.set_state(DiskState::Probing);
                return Ok(FormatStage::Done(layout, table));
            }

            let gone = || self.fail(IoError::Disk(DiskError::Gone));
            self.facts = shared.facts.get().ok_or_else(gone)?;
            self.set_state(DiskState::Probing);
        }
    }

    /// Returns the disk's contents and their confirmation code. Starts over if the disk is written to meanwhile.
    async fn identify(&self) -> Result<(DiskContents, u32)> {
        loop {
            let (content, code) = self.read_tables().await?;
            let content = self.apply_keys(content).await;
            if !self.shared.is_outdated.get() {
                return Ok((content.map_err(|error| self.fail(error))?, code));
            }
        }
    }

    async fn read_tables(&self) -> Result<(DiskContents, u32)> {
        if !can_format(&self.facts) || self.shared.buffer.borrow().is_none() {
            self.set_state(DiskState::Known(DiskContents::Unsupported));
            return Err(LayoutError::Foreign(DiskContents::Unsupported));
        }

        let geometry = GptGeometry::of(&self.facts);
        let disk = self.disk;
        let sectors = geometry.sectors;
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

            // Move the primary aside, because the backup is also read into the start of the buffer.
            let other_data = stash_primary(&mut self.buffer(), geometry, in_partition);
            let (first, count) = geometry.table_extent(false);
            self.request(Read, first, count).await?;
            if self.shared.is_outdated.get() {
                continue;
            }

            let length = restore_primary(&mut self.buffer(), geometry);
            let tables = GptSectors {
                disk,
                geometry,
                bytes: &self.buffer()[..length],
                other_data,
            };
            let mut content = tables.content();
            if has_image && let DiskContents::Foreign { what } = &mut content {
                *what = BootImage::DESCRIPTION;
            }
            return Ok((content, tables.confirmation_code()));
        }
    }

    /// Erases the old tables, fills the partitions, and writes the new tables. The primary table is written last.
    async fn write_layout(
        &self,
        layout: &DiskLayout,
        old_keys: Option<DiskRegion>,
    ) -> Result<PartitionTable> {
        let geometry = GptGeometry::of(&self.facts);
        for is_primary in [true, false] {
            let (first, count) = geometry.table_extent(is_primary);
            self.buffer()[..count as usize * SECTOR_BYTES].fill(0);
            self.request(Write, first, count).await?;
        }
        self.request(Flush, 0, 0).await?;
        if self.image.is_some() && self.facts.can_discard {
            self.discard_contents().await;
        }

        let cipher = self.format_keys(old_keys, layout.keys).await;
        let cipher = cipher.map_err(|error| self.fail(error))?;
        if let Some(image) = &self.image {
            self.copy_boot_image(image).await?;
        }
        let images = initial_images(
            layout,
            self.facts.block_sectors,
            &mut self.shared.prng.borrow_mut(),
        );
        for (first, mut image) in images {
            let mut next_run = || image.next(&mut self.buffer());
            while let Some((offset, count)) = next_run() {
                if let Some(cipher) = cipher.as_ref().filter(|_| first != layout.exchange.first) {
                    let run = ..count as usize * SECTOR_BYTES;
                    cipher.encrypt(first + offset, &mut self.buffer()[run]);
                }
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
            gpt::emit(&table, geometry, is_primary, &mut self.buffer());
            if is_primary && let Some(image) = &self.image {
                image.add_loader(&mut self.buffer());
            }
            let (first, count) = geometry.table_extent(is_primary);
            self.request(Write, first, count).await?;
            self.request(Flush, 0, 0).await?;
        }
        Ok(table)
    }

    /// Tells an SSD that the old contents are not needed, so that it can use their space for wear levelling.
    ///
    /// Nothing depends on this, so an error only ends it. The erased tables are spared, because a discarded sector may
    /// read as anything.
    async fn discard_contents(&self) {
        const RUN_SECTORS: u64 = (256 << 20) / SECTOR_BYTES as u64;
        let shared = &self.shared;
        let deadline = shared.now.get() + FormatRequest::DISCARD_TIMEOUT;
        let (end, _) = GptGeometry::of(&self.facts).table_extent(false);

        for first in (PARTITION_AT..end).step_by(RUN_SECTORS as usize) {
            shared
                .discarded_percent
                .set(Some(first / end.div_ceil(100)));
            let count = RUN_SECTORS.min(end - first);
            let request = IoRequest::for_kernel(IoOwner::Layout, self.disk, Discard, first, count);
            if shared.execute(request).await.is_err() || shared.now.get() >= deadline {
                break;
            }
        }
        shared.discarded_percent.set(None);
    }

    /// Copies the boot image in batches of sectors. Each batch is read, written and then read back.
    async fn copy_boot_image(&self, image: &BootImage) -> Result {
        const RUN_SECTORS: usize = LAYOUT_BUFFER_BYTES / SECTOR_BYTES;
        let source = image.region;
        for at in (0..source.sectors).step_by(RUN_SECTORS) {
            let count = (source.sectors - at).min(RUN_SECTORS as u64);
            let run = ..count as usize * SECTOR_BYTES;
            let read =
                IoRequest::for_kernel(IoOwner::Layout, source.disk, Read, source.first + at, count);
            if let Err(error) = self.shared.execute(read).await {
                self.set_state(DiskState::Probing);
                return Err(LayoutError::Source(error));
            }
            if at == 0 {
                self.buffer()[..SECTOR_BYTES].copy_from_slice(&image.first_sector_on(&self.facts)?);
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
        let request = IoRequest::for_kernel(IoOwner::Layout, self.disk, operation, sector, sectors);
        let result = self.shared.execute(request).await;
        result.map_err(|error| self.fail(error))
    }

    /// Records an I/O error in the disk's state.
    fn fail(&self, error: IoError) -> LayoutError {
        self.set_state(DiskState::Known(DiskContents::Unreadable(error)));
        LayoutError::Io(error)
    }

    fn set_state(&self, state: DiskState) {
        self.shared.disks[self.disk].set(state);
    }

    pub(crate) fn buffer(&self) -> RefMut<'_, [u8]> {
        RefMut::map(self.shared.buffer.borrow_mut(), |it| {
            invariant!(some it.as_mut(), "no request is in flight").bytes_mut()
        })
    }
}

/// Whether both tables fit on the disk, each can be read in one transfer, and FAT allows the block size.
const fn can_format(facts: &DiskInfo) -> bool {
    let geometry = GptGeometry::of(facts);
    facts.sectors >= geometry.table_sectors(true) + geometry.table_sectors(false)
        && facts.block_sectors as usize * SECTOR_BYTES <= BLOCK_BYTES
        && facts.transfer_bytes_max >= LAYOUT_BUFFER_BYTES
}

/// The outcome of `storage format` or `install`.
pub struct FormatOutcome {
    facts: DiskInfo,
    image: Option<Box<BootImage>>,
    result: Result<FormatStage>,
}

enum FormatStage {
    /// Nothing was written. The fields hold the planned layout, the disk's current contents and the confirmation code.
    Planned(DiskLayout, DiskContents, u32),
    Done(DiskLayout, PartitionTable),
}

/// Returns the new layout of a disk that may be formatted.
#[expect(clippy::result_large_err, reason = "called once for each format")]
pub(crate) fn plan_format(
    job: &LayoutJob,
    content: DiskContents,
) -> Result<DiskLayout, LayoutError> {
    let disk = job.disk;
    let facts = job.facts;
    if job.image.is_none()
        && !matches!(
            content,
            DiskContents::Blank
                | DiskContents::Unpartitioned { .. }
                | DiskContents::Ours { .. }
                | DiskContents::Locked { .. }
                | DiskContents::OtherVersion { .. }
                | DiskContents::Unencrypted
        )
    {
        return Err(LayoutError::Foreign(content));
    }
    if facts.is_read_only {
        return Err(LayoutError::ReadOnly);
    }

    let sectors = GptGeometry::of(&facts).sectors;
    let layout = match &job.image {
        Some(image) => {
            image.first_sector_on(&facts)?;
            image.plan(disk, sectors)
        }
        None => DiskLayout::plan(disk, sectors),
    };
    let layout = layout.map_err(LayoutError::TooSmall)?;
    Ok(match job.keys {
        Some(_) => layout.encrypted(),
        None => layout,
    })
}

impl FormatOutcome {
    pub const fn is_formatted(&self) -> bool {
        matches!(self.result, Ok(FormatStage::Done(..)))
    }

    pub const fn disk_name(&self) -> &'static str {
        self.facts.name
    }

    /// Creates the boot entry if RayOS was installed. `model` is the name by which the firmware lists the disk.
    pub fn make_bootable(
        &self,
        variables: Result<&mut dyn UefiVariables, &str>,
        model: Option<&str>,
        report: &mut Report,
    ) {
        if let (Ok(FormatStage::Done(_, table)), Some(image)) = (&self.result, &self.image)
            && let Some(boot) = table.find_by_kind(EFI_SYSTEM)
        {
            let option = load_option(boot, self.facts.block_sectors);
            image.make_bootable(&option, variables, model, report);
        }
    }

    /// `pool_bytes_max` is the size of the largest pool.
    pub fn report(&self, pool_bytes_max: u64, report: &mut Report) {
        let DiskInfo { name, sectors, .. } = self.facts;
        let report_pool_limit = |layout: &DiskLayout, report: &mut Report| {
            if layout.pool.sectors * SECTOR_BYTES as u64 > pool_bytes_max {
                report.text("").line(format_args!(
                    "the pool uses only {} GiB of its partition (limit VOLUME_POOL_BLOCKS_MAX)",
                    pool_bytes_max >> 30
                ));
            }
        };

        match (&self.result, &self.image) {
            (Ok(FormatStage::Planned(layout, content, code)), image) => {
                let now = match content {
                    DiskContents::Unpartitioned { what } | DiskContents::Foreign { what } => what,
                    content => DiskState::Known(*content).name(),
                };
                let mut fields = report.fields("");
                fields.text("disk", name).text("contents", now);
                if let Some(image) = image {
                    fields
                        .count("size_bytes", sectors * SECTOR_BYTES as u64)
                        .text("source", image.name)
                        .text("firmware", image.firmware())
                        .count("image_bytes", image.region.sectors * SECTOR_BYTES as u64);
                }

                let command = image.as_ref().map_or("storage format", |_| "install");
                let option = layout.keys.map_or("", |_| " --encrypt");
                layout.report(report);
                report_pool_limit(layout, report);
                report.text("").line(format_args!(
                    "this erases everything on {name}; to continue, run: {command} {name} {code:08x}{option}"
                ));
            }
            (Ok(FormatStage::Done(layout, _)), Some(image)) => {
                report_pool_limit(layout, report);
                report.text("").line(format_args!(
                    "installed RayOS on {name}; remove {} and reboot",
                    image.name
                ));
            }
            (Ok(FormatStage::Done(layout, _)), None) => {
                report.text("").line(format_args!("formatted {name}"));
                layout.report(report);
                report_pool_limit(layout, report);
            }
            (
                Err(
                    error @ LayoutError::Foreign(
                        DiskContents::Foreign { .. } | DiskContents::Damaged(_),
                    ),
                ),
                _,
            ) => {
                let (first, count) = GptGeometry::of(&self.facts).table_extent(false);
                report.fail(format_args!(
                    "{name}: {error}; to erase it first, run: disk zero {name} 0 {PROBE_SECTORS} --force; \
                     disk zero {name} {first} {count} --force"
                ));
            }
            (Err(error), _) => report.fail(format_args!("{name}: {error}")),
        }
    }
}
