//! Probes each new disk, and formats a disk on demand.
//!
//! Works on one disk at a time, with one buffer. A power cut at any moment leaves the disk blank or completely
//! formatted: the old partition tables are erased first, then the contents of the partitions are written, and the new
//! tables last.
//!
//! Invariant: only `install` writes to a disk that is neither blank nor formatted by RayOS.

use crate::content::{
    DiskContents, DiskState, GPT_BYTES, GptSectors, PARTITION_AT, PROBE_SECTORS,
    identify_partition, restore_primary, stash_primary,
};
use crate::gpt::{BACKUP_SECTORS, Guid, PRIMARY_SECTORS, copy_sectors, emit};
use crate::install::{BootImage, ImageCopy, only_source};
use crate::job::{LayoutJob, LayoutStep, PendingFormat};
use crate::outcome::{FormatOutcome, authorize};
use crate::plan::DiskLayout;
use crate::request::{FormatRequest, LayoutError};
use alloc::boxed::Box;
use rayos_base::buffer::Buffer;
use rayos_base::disk::{DiskError, DiskInfo, DiskOperation, SECTOR_BYTES};
use rayos_base::limits::{DISKS_MAX, IO_REQUESTS_MAX, LAYOUT_BUFFER_BYTES};
use rayos_base::oneshot::Sender;
use rayos_base::prng::Prng;
use rayos_base::tenant::Tenant;
use rayos_base::time::Instant;
use rayos_block::image::{FormatImages, next_run};
use rayos_block::retry::DiskBackoff;
use rayos_block::{IoDone, IoError, IoMemory, IoOwner, IoPriority, IoRequest, IoTag, SubmitIo};

/// Generates the initial contents of the partitions on behalf of their owners.
pub type MakeImages = fn(&DiskLayout, &mut Prng) -> FormatImages;

pub struct DiskLayouts {
    disks: [DiskState; DISKS_MAX],
    images: [Option<Box<BootImage>>; DISKS_MAX],
    /// `None` while in use by a disk.
    buffer: Option<Buffer>,
    job: Option<LayoutJob>,
    /// Whether a request is in flight.
    is_waiting: bool,
    prng: Prng,
    make_images: MakeImages,
    /// The backoff for probing unreadable disks again.
    retry: DiskBackoff,
}

impl DiskLayouts {
    pub(crate) const BUSY: &str = "another disk is being formatted or identified; try again";
    pub(crate) const GONE: &str = "the disk was unplugged; see disk list";
    pub(crate) const NO_MEMORY: &str = "no memory for formatting disks; give the machine more";

    pub fn new(seed: u64, make_images: MakeImages, memory: &mut dyn IoMemory) -> Self {
        Self {
            disks: [DiskState::Absent; DISKS_MAX],
            images: Default::default(),
            buffer: memory.take_buffer(LAYOUT_BUFFER_BYTES),
            job: None,
            is_waiting: false,
            prng: Prng::new(seed),
            make_images,
            retry: DiskBackoff::default(),
        }
    }

    pub fn state(&self, disk: usize) -> DiskState {
        self.disks.get(disk).copied().unwrap_or_default()
    }

    /// Whether no disk is being probed or formatted.
    pub fn is_idle(&self) -> bool {
        let is_busy =
            |state: &DiskState| matches!(state, DiskState::Probing | DiskState::Formatting);
        self.job.is_none() && !self.disks.iter().any(is_busy)
    }

    /// Probes the disk again after a raw write.
    pub fn reprobe(&mut self, disk: usize) {
        if let Some(job) = self.job.as_mut().filter(|job| job.disk == disk) {
            job.is_outdated = true;
        }
        if let Some(state @ DiskState::Known(_)) = self.disks.get_mut(disk) {
            *state = DiskState::Probing;
        }
    }

    /// Starts a format or an installation.
    pub fn start(
        &mut self,
        reply: Sender<FormatOutcome>,
        request: FormatRequest,
        io: &dyn SubmitIo,
    ) -> Result<(), &'static str> {
        let (disk, code, image) = match request {
            FormatRequest::Format { disk, code } => (disk, code, None),
            FormatRequest::Install { disk, code } => (
                disk,
                code,
                Some(only_source(&self.images, &self.disks, disk)?),
            ),
        };
        let facts = io.facts(disk).ok_or(Self::GONE)?;
        if self.job.is_some() {
            return Err(Self::BUSY);
        }
        if self.buffer.is_none() {
            return Err(Self::NO_MEMORY);
        }
        let reply = Some(reply);
        self.job = Some(LayoutJob {
            pending: Some(PendingFormat { reply, code }),
            image,
            ..LayoutJob::new(disk, facts)
        });
        Ok(())
    }

    fn has_unreadable(&self) -> bool {
        self.disks.iter().any(DiskState::is_unreadable)
    }

    /// The time of the next step, if one is needed without a disk completion.
    pub fn next_deadline(&self) -> Option<Instant> {
        let due = self.retry.next_deadline().unwrap_or(Instant::ZERO);
        self.has_unreadable().then_some(due)
    }

    /// Advances the current job, or starts probing the next disk.
    pub fn step(&mut self, now: Instant, io: &mut dyn SubmitIo) {
        self.check_abandoned();
        for (index, state) in self.disks.iter_mut().enumerate() {
            match (io.facts(index).is_some(), *state) {
                (false, _) => *state = DiskState::Absent,
                (true, DiskState::Absent) => *state = DiskState::Probing,
                (true, _) => {}
            }
        }
        if self.has_unreadable() && self.retry.is_due(now) {
            self.retry.begin(now);
            let unreadable = self.disks.iter_mut().filter(|state| state.is_unreadable());
            unreadable.for_each(|state| *state = DiskState::Probing);
        }
        if self.job.is_none() {
            let is_probing = |state: &DiskState| *state == DiskState::Probing;
            let disk = self.disks.iter().position(is_probing);
            self.job = disk.and_then(|disk| Some(LayoutJob::new(disk, io.facts(disk)?)));
        }
        self.submit_next(now, io);
    }

    /// Handles the completion of the current job's request.
    pub fn on_done(&mut self, now: Instant, done: IoDone, io: &mut dyn SubmitIo) {
        if done.request.data.is_some() {
            self.buffer = done.request.data;
        }
        self.is_waiting = false;
        match done.result {
            Ok(()) => {
                self.advance();
                self.submit_next(now, io);
            }
            Err(error) => self.fail(error),
        }
    }

    /// Submits the request of the current step.
    fn submit_next(&mut self, now: Instant, io: &mut dyn SubmitIo) {
        while !self.is_waiting {
            let Some(job) = &mut self.job else {
                return;
            };
            let sectors = job.facts.sectors;
            let (operation, sector, count) = match &mut job.step {
                LayoutStep::ReadPartition if !can_format(&job.facts) => {
                    self.finish_probe(DiskContents::Unsupported);
                    return;
                }
                // A smaller disk cannot be formatted.
                LayoutStep::ReadPartition if sectors <= PARTITION_AT => {
                    job.step = LayoutStep::ReadPrimary;
                    continue;
                }
                LayoutStep::ReadPartition => {
                    let count = PROBE_SECTORS.min(sectors - PARTITION_AT);
                    (DiskOperation::Read, PARTITION_AT, count)
                }
                LayoutStep::ReadPrimary => (DiskOperation::Read, 0, PROBE_SECTORS.min(sectors)),
                LayoutStep::ReadBackup => {
                    let (first, count) = copy_sectors(sectors, false);
                    (DiskOperation::Read, first, count)
                }
                LayoutStep::Quiesce(layout) => {
                    let layout = *layout;
                    let Some(facts) = io.facts(job.disk) else {
                        self.fail(IoError::Disk(DiskError::Gone));
                        return;
                    };
                    if job.is_outdated || facts != job.facts {
                        // The contents may have changed since the user entered the confirmation code.
                        self.disks[job.disk] = DiskState::Probing;
                        job.facts = facts;
                        job.restart();
                        continue;
                    }
                    if io.space(job.disk) < IO_REQUESTS_MAX {
                        return;
                    }
                    let is_primary = true;
                    job.step = LayoutStep::Wipe { is_primary, layout };
                    continue;
                }
                LayoutStep::Wipe { is_primary, .. } => {
                    let (first, count) = copy_sectors(sectors, *is_primary);
                    if let Some(buffer) = &mut self.buffer {
                        buffer.bytes_mut()[..count as usize * SECTOR_BYTES].fill(0);
                    }
                    (DiskOperation::Write, first, count)
                }
                LayoutStep::Copy(copy, _) => copy.request(),
                LayoutStep::WriteImages(images, layout) => {
                    let layout = *layout;
                    match next_run(images, self.buffer.as_mut()) {
                        Some((first, count)) => (DiskOperation::Write, first, count),
                        None => {
                            job.step = LayoutStep::FlushImages(layout);
                            continue;
                        }
                    }
                }
                LayoutStep::WriteTable {
                    is_primary, table, ..
                } => {
                    let (first, count) = copy_sectors(sectors, *is_primary);
                    if let Some(buffer) = &mut self.buffer {
                        emit(table, sectors, *is_primary, buffer.bytes_mut());
                        if let Some(image) = job.image.as_ref().filter(|_| *is_primary) {
                            image.add_loader(buffer.bytes_mut());
                        }
                    }
                    (DiskOperation::Write, first, count)
                }
                LayoutStep::FlushWiped(_)
                | LayoutStep::FlushImages(_)
                | LayoutStep::FlushTable { .. } => (DiskOperation::Flush, 0, 0),
            };
            self.submit(now, operation, sector, count, io);
        }
    }

    fn submit(
        &mut self,
        now: Instant,
        operation: DiskOperation,
        sector: u64,
        sectors: u64,
        io: &mut dyn SubmitIo,
    ) {
        let Some(job) = &self.job else {
            return;
        };
        let data = match operation {
            DiskOperation::Flush => None,
            _ => self.buffer.take(),
        };
        let request = IoRequest {
            disk: job.request_disk(),
            tag: IoTag {
                owner: IoOwner::Layout,
                number: 0,
            },
            operation,
            sector,
            sectors,
            data,
            priority: IoPriority::DEFAULT,
            deadline: None,
            tenant: Tenant::KERNEL,
        };
        match io.submit(now, request) {
            Ok(()) => self.is_waiting = true,
            Err((error, request)) => {
                self.buffer = request.data.or(self.buffer.take());
                self.fail(error);
            }
        }
    }

    /// Moves to the next step after a successful request.
    fn advance(&mut self) {
        let Some(mut job) = self.job.take() else {
            return;
        };
        job.step = match job.step {
            LayoutStep::ReadPartition => {
                let bytes = self.buffer.as_ref().map(Buffer::bytes);
                job.other_data.in_partition = bytes.and_then(identify_partition);
                LayoutStep::ReadPrimary
            }
            LayoutStep::ReadPrimary => {
                let find = |it: &Buffer| BootImage::find(job.disk, &job.facts, it.bytes());
                self.images[job.disk] = self.buffer.as_ref().and_then(find).map(Box::new);
                // The backup is also read into the start of the buffer.
                let (sectors, before) = (job.facts.sectors, job.other_data.in_partition);
                let keep = |buffer: &mut Buffer| stash_primary(buffer.bytes_mut(), sectors, before);
                job.other_data = self.buffer.as_mut().map(keep).unwrap_or_default();
                LayoutStep::ReadBackup
            }
            LayoutStep::ReadBackup => {
                if let Some(buffer) = &mut self.buffer {
                    restore_primary(buffer.bytes_mut());
                }
                self.job = Some(job);
                self.on_tables_read();
                return;
            }
            LayoutStep::Wipe { is_primary, layout } if is_primary => LayoutStep::Wipe {
                is_primary: false,
                layout,
            },
            LayoutStep::Wipe { layout, .. } => LayoutStep::FlushWiped(layout),
            LayoutStep::FlushWiped(layout) => match &job.image {
                Some(image) => LayoutStep::Copy(ImageCopy::of(image), layout),
                None => self.begin_images(layout),
            },
            LayoutStep::Copy(copy, layout) => match self
                .buffer
                .as_mut()
                .and_then(|it| copy.advance(it.bytes_mut()))
            {
                Some(copy) if copy.is_complete() => self.begin_images(layout),
                Some(copy) => LayoutStep::Copy(copy, layout),
                None => {
                    let (facts, error) = (job.facts, LayoutError::CopyDiffers);
                    self.disks[job.disk] = DiskState::Probing;
                    return notify(job.pending, FormatOutcome::Failed { facts, error });
                }
            },
            LayoutStep::WriteImages(images, layout) => LayoutStep::WriteImages(images, layout),
            LayoutStep::FlushImages(layout) => {
                let id = &mut || Guid::generate(&mut self.prng);
                let mut table = layout.table(id);
                if let Some(image) = &job.image {
                    image.add_partitions(&mut table, id);
                }
                LayoutStep::WriteTable {
                    is_primary: false,
                    layout,
                    table,
                }
            }
            LayoutStep::WriteTable {
                is_primary,
                layout,
                table,
            } => LayoutStep::FlushTable {
                is_primary,
                layout,
                table,
            },
            LayoutStep::FlushTable {
                is_primary: false,
                layout,
                table,
            } => LayoutStep::WriteTable {
                is_primary: true,
                layout,
                table,
            },
            LayoutStep::FlushTable { layout, .. } => {
                let facts = job.facts;
                self.disks[job.disk] = DiskState::Probing;
                notify(
                    job.pending,
                    FormatOutcome::Done {
                        facts,
                        layout,
                        image: job.image,
                    },
                );
                return;
            }
            quiesce @ LayoutStep::Quiesce(_) => quiesce,
        };
        self.job = Some(job);
    }

    fn begin_images(&mut self, layout: DiskLayout) -> LayoutStep {
        LayoutStep::WriteImages((self.make_images)(&layout, &mut self.prng), layout)
    }

    /// Classifies the disk once both GPT copies are read, and decides whether to format it.
    fn on_tables_read(&mut self) {
        let (Some(job), Some(buffer)) = (&mut self.job, &self.buffer) else {
            return;
        };
        if job.is_outdated {
            job.restart();
            return;
        }
        let gpt_sectors = GptSectors {
            disk: job.disk,
            sectors: job.facts.sectors,
            bytes: &buffer.bytes()[..GPT_BYTES],
            other_data: job.other_data,
        };
        let (mut content, code) = (gpt_sectors.content(), gpt_sectors.code());
        if let (DiskContents::Foreign { what }, Some(_)) = (&mut content, &self.images[job.disk]) {
            *what = BootImage::WHAT;
        }
        let Some(pending) = &job.pending else {
            self.finish_probe(content);
            return;
        };
        let outcome = match authorize(job, content, code, pending.code) {
            Ok(layout) => {
                job.step = LayoutStep::Quiesce(layout);
                self.disks[job.disk] = DiskState::Formatting;
                return;
            }
            Err(outcome) => *outcome,
        };
        let pending = self.job.take().and_then(|job| job.pending);
        notify(pending, outcome);
    }

    fn finish_probe(&mut self, content: DiskContents) {
        if let Some(job) = self.job.take() {
            self.disks[job.disk] = DiskState::Known(content);
            let error = LayoutError::Foreign(content);
            let facts = job.facts;
            notify(job.pending, FormatOutcome::Failed { facts, error });
        }
    }

    fn fail(&mut self, error: IoError) {
        if let Some(job) = self.job.take() {
            let content = DiskContents::from_error(error);
            self.disks[job.disk] = DiskState::Known(content);
            let facts = job.facts;
            let error = match content {
                _ if job.request_disk() != job.disk => {
                    self.disks[job.disk] = DiskState::Probing;
                    LayoutError::Source(error)
                }
                DiskContents::Unsupported => LayoutError::Foreign(content),
                _ => LayoutError::Io(error),
            };
            notify(job.pending, FormatOutcome::Failed { facts, error });
        }
    }

    /// Handles a request whose caller has gone.
    fn check_abandoned(&mut self) {
        let is_abandoned = |job: &&mut LayoutJob| {
            let pending = job.pending.as_ref();
            let reply = pending.and_then(|pending| pending.reply.as_ref());
            reply.is_some_and(Sender::is_closed)
        };
        let Some(job) = self.job.as_mut().filter(is_abandoned) else {
            return;
        };
        match job.step {
            // Nothing was written yet; continue as a plain probe.
            LayoutStep::ReadPartition | LayoutStep::ReadPrimary | LayoutStep::ReadBackup => {
                job.pending = None
            }
            LayoutStep::Quiesce(_) => {
                self.disks[job.disk] = DiskState::Probing;
                self.job = None;
            }
            // Once writing has begun, formatting runs to completion.
            _ => {
                job.pending = Some(PendingFormat {
                    reply: None,
                    code: None,
                })
            }
        }
    }
}

fn notify(pending: Option<PendingFormat>, outcome: FormatOutcome) {
    if let Some(reply) = pending.and_then(|pending| pending.reply) {
        reply.send(outcome);
    }
}

/// Whether both tables fit on the disk and each can be read in one transfer.
const fn can_format(facts: &DiskInfo) -> bool {
    facts.sectors >= PRIMARY_SECTORS + BACKUP_SECTORS
        && facts.transfer_bytes_max >= LAYOUT_BUFFER_BYTES
}
