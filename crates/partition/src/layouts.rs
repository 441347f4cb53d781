//! Reads what each new disk holds, and formats a disk on demand.
//!
//! It works on one disk at a time, with one buffer. A power cut at any moment leaves the
//! disk blank or completely laid out: the old partition tables are erased first, then the
//! contents of the partitions are written, and the new tables last.
//!
//! Invariant: only `install` writes to a disk that is neither blank nor laid out by RayOS.

use crate::answer::{Answer, judge};
use crate::content::{
    Content, DiskState, EDGES_BYTES, Edges, LOOK_SECTORS, PARTITION_AT, bring_front_back,
    identify_partition, keep_front,
};
use crate::gpt::{BACK_SECTORS, FRONT_SECTORS, Guid, copy_sectors, emit};
use crate::install::{BootImage, ImageCopy, only_source};
use crate::job::{Job, Step, Wanted};
use crate::plan::Layout;
use crate::wish::{LayoutError, Wish};
use alloc::boxed::Box;
use rayos_base::buffer::Buffer;
use rayos_base::disk::{DiskError, DiskFacts, DiskOperation, SECTOR_BYTES};
use rayos_base::limits::{DISKS_MAX, IO_REQUESTS_MAX, LAYOUT_BUFFER_BYTES};
use rayos_base::oneshot::Reply;
use rayos_base::prng::Prng;
use rayos_base::tenant::Tenant;
use rayos_base::time::Instant;
use rayos_block::draft::{Drafts, next_run};
use rayos_block::retry::Retry;
use rayos_block::{IoDone, IoError, IoRequest, IoTag, Memory, Owner, Priority, Submit};

/// Makes drafts: whoever lives on a disk knows what it holds when it is fresh.
pub type MakeDrafts = fn(&Layout, &mut Prng) -> Drafts;

pub struct Layouts {
    disks: [DiskState; DISKS_MAX],
    images: [Option<Box<BootImage>>; DISKS_MAX],
    /// Here while no disk has it.
    buffer: Option<Buffer>,
    job: Option<Job>,
    /// With a disk at the moment?
    is_waiting: bool,
    prng: Prng,
    make_drafts: MakeDrafts,
    /// When disks that could not be read are looked at again.
    retry: Retry,
}

impl Layouts {
    pub const BUSY: &str = "another disk is being formatted or identified; try again";
    pub const GONE: &str = "the disk was unplugged; see disk list";
    pub const NO_MEMORY: &str = "no memory for formatting disks; give the machine more";

    pub fn new(seed: u64, make_drafts: MakeDrafts, memory: &mut dyn Memory) -> Self {
        Self {
            disks: [DiskState::Absent; DISKS_MAX],
            images: Default::default(),
            buffer: memory.take_buffer(LAYOUT_BUFFER_BYTES),
            job: None,
            is_waiting: false,
            prng: Prng::new(seed),
            make_drafts,
            retry: Retry::default(),
        }
    }

    pub fn state(&self, disk: usize) -> DiskState {
        self.disks.get(disk).copied().unwrap_or_default()
    }

    /// Is nothing looked at or laid out?
    pub fn is_settled(&self) -> bool {
        let is_busy =
            |state: &DiskState| matches!(state, DiskState::Looking | DiskState::Formatting);
        self.job.is_none() && !self.disks.iter().any(is_busy)
    }

    /// Somebody has written to the disk by hand.
    pub fn look_again(&mut self, disk: usize) {
        if let Some(job) = self.job.as_mut().filter(|job| job.disk == disk) {
            job.is_outdated = true;
        }
        if let Some(state @ DiskState::Known(_)) = self.disks.get_mut(disk) {
            *state = DiskState::Looking;
        }
    }

    /// Takes on a wish.
    pub fn start(
        &mut self,
        reply: Reply<Answer>,
        wish: Wish,
        io: &dyn Submit,
    ) -> Result<(), &'static str> {
        let (disk, code, image) = match wish {
            Wish::Format { disk, code } => (disk, code, None),
            Wish::Install { disk, code } => (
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
        self.job = Some(Job {
            wanted: Some(Wanted { reply, code }),
            image,
            ..Job::new(disk, facts)
        });
        Ok(())
    }

    fn has_unreadable(&self) -> bool {
        self.disks.iter().any(DiskState::is_unreadable)
    }

    /// When it wants to be called though no disk has answered.
    pub fn next_deadline(&self) -> Option<Instant> {
        let due = self.retry.next_deadline().unwrap_or(Instant::ZERO);
        self.has_unreadable().then_some(due)
    }

    /// Goes on with the disk in work, or looks at the next one.
    pub fn step(&mut self, now: Instant, io: &mut dyn Submit) {
        self.maybe_give_up();
        for (index, state) in self.disks.iter_mut().enumerate() {
            match (io.facts(index).is_some(), *state) {
                (false, _) => *state = DiskState::Absent,
                (true, DiskState::Absent) => *state = DiskState::Looking,
                (true, _) => {}
            }
        }
        if self.has_unreadable() && self.retry.is_due(now) {
            self.retry.begin(now);
            let unreadable = self.disks.iter_mut().filter(|state| state.is_unreadable());
            unreadable.for_each(|state| *state = DiskState::Looking);
        }
        if self.job.is_none() {
            let looking = |state: &DiskState| *state == DiskState::Looking;
            let disk = self.disks.iter().position(looking);
            self.job = disk.and_then(|disk| Some(Job::new(disk, io.facts(disk)?)));
        }
        self.go_on(now, io);
    }

    /// The disk in work has answered.
    pub fn on_done(&mut self, now: Instant, done: IoDone, io: &mut dyn Submit) {
        if done.request.data.is_some() {
            self.buffer = done.request.data;
        }
        self.is_waiting = false;
        match done.result {
            Ok(()) => {
                self.advance();
                self.go_on(now, io);
            }
            Err(error) => self.fail(error),
        }
    }

    /// Asks for what the step needs.
    fn go_on(&mut self, now: Instant, io: &mut dyn Submit) {
        while !self.is_waiting {
            let Some(job) = &mut self.job else {
                return;
            };
            let sectors = job.facts.sectors;
            let (operation, sector, count) = match &mut job.step {
                Step::ReadPartition if !can_be_laid_out(&job.facts) => {
                    self.end_look(Content::Unfit);
                    return;
                }
                // A smaller disk cannot be formatted.
                Step::ReadPartition if sectors <= PARTITION_AT => {
                    job.step = Step::ReadFront;
                    continue;
                }
                Step::ReadPartition => {
                    let count = LOOK_SECTORS.min(sectors - PARTITION_AT);
                    (DiskOperation::Read, PARTITION_AT, count)
                }
                Step::ReadFront => (DiskOperation::Read, 0, LOOK_SECTORS.min(sectors)),
                Step::ReadBack => {
                    let (first, count) = copy_sectors(sectors, false);
                    (DiskOperation::Read, first, count)
                }
                Step::Settle(layout) => {
                    let layout = *layout;
                    let Some(facts) = io.facts(job.disk) else {
                        self.fail(IoError::Disk(DiskError::Gone));
                        return;
                    };
                    if job.is_outdated || facts != job.facts {
                        // It may be another thing than what the code was given for.
                        self.disks[job.disk] = DiskState::Looking;
                        job.facts = facts;
                        job.begin();
                        continue;
                    }
                    if io.space(job.disk) < IO_REQUESTS_MAX {
                        return;
                    }
                    let is_front = true;
                    job.step = Step::Wipe { is_front, layout };
                    continue;
                }
                Step::Wipe { is_front, .. } => {
                    let (first, count) = copy_sectors(sectors, *is_front);
                    if let Some(buffer) = &mut self.buffer {
                        buffer.bytes_mut()[..count as usize * SECTOR_BYTES].fill(0);
                    }
                    (DiskOperation::Write, first, count)
                }
                Step::Copy(copy, _) => copy.request(),
                Step::Draft(drafts, layout) => {
                    let layout = *layout;
                    match next_run(drafts, self.buffer.as_mut()) {
                        Some((first, count)) => (DiskOperation::Write, first, count),
                        None => {
                            job.step = Step::FlushDrafts(layout);
                            continue;
                        }
                    }
                }
                Step::WriteTable {
                    is_front, table, ..
                } => {
                    let (first, count) = copy_sectors(sectors, *is_front);
                    if let Some(buffer) = &mut self.buffer {
                        emit(table, sectors, *is_front, buffer.bytes_mut());
                        if let Some(image) = job.image.as_ref().filter(|_| *is_front) {
                            image.add_loader(buffer.bytes_mut());
                        }
                    }
                    (DiskOperation::Write, first, count)
                }
                Step::FlushWiped(_) | Step::FlushDrafts(_) | Step::FlushTable { .. } => {
                    (DiskOperation::Flush, 0, 0)
                }
            };
            self.ask(now, operation, sector, count, io);
        }
    }

    fn ask(
        &mut self,
        now: Instant,
        operation: DiskOperation,
        sector: u64,
        sectors: u64,
        io: &mut dyn Submit,
    ) {
        let Some(job) = &self.job else {
            return;
        };
        let data = match operation {
            DiskOperation::Flush => None,
            _ => self.buffer.take(),
        };
        let request = IoRequest {
            disk: job.asked_disk(),
            tag: IoTag {
                owner: Owner::Layout,
                number: 0,
            },
            operation,
            sector,
            sectors,
            data,
            priority: Priority::USUAL,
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

    /// What was asked for is there: the next step.
    fn advance(&mut self) {
        let Some(mut job) = self.job.take() else {
            return;
        };
        job.step = match job.step {
            Step::ReadPartition => {
                let bytes = self.buffer.as_ref().map(Buffer::bytes);
                job.behind.in_partition = bytes.and_then(identify_partition);
                Step::ReadFront
            }
            Step::ReadFront => {
                let find = |it: &Buffer| BootImage::find(job.disk, &job.facts, it.bytes());
                self.images[job.disk] = self.buffer.as_ref().and_then(find).map(Box::new);
                // The back is read into the front of the buffer, too.
                let (sectors, before) = (job.facts.sectors, job.behind.in_partition);
                let keep = |buffer: &mut Buffer| keep_front(buffer.bytes_mut(), sectors, before);
                job.behind = self.buffer.as_mut().map(keep).unwrap_or_default();
                Step::ReadBack
            }
            Step::ReadBack => {
                if let Some(buffer) = &mut self.buffer {
                    bring_front_back(buffer.bytes_mut());
                }
                self.job = Some(job);
                self.on_edges();
                return;
            }
            Step::Wipe { is_front, layout } if is_front => Step::Wipe {
                is_front: false,
                layout,
            },
            Step::Wipe { layout, .. } => Step::FlushWiped(layout),
            Step::FlushWiped(layout) => match &job.image {
                Some(image) => Step::Copy(ImageCopy::of(image), layout),
                None => self.draft(layout),
            },
            Step::Copy(copy, layout) => match self
                .buffer
                .as_mut()
                .and_then(|it| copy.advance(it.bytes_mut()))
            {
                Some(copy) if copy.is_complete() => self.draft(layout),
                Some(copy) => Step::Copy(copy, layout),
                None => {
                    let (facts, error) = (job.facts, LayoutError::CopyDiffers);
                    self.disks[job.disk] = DiskState::Looking;
                    return tell(job.wanted, Answer::Failed { facts, error });
                }
            },
            Step::Draft(drafts, layout) => Step::Draft(drafts, layout),
            Step::FlushDrafts(layout) => {
                let id = &mut || Guid::drawn(&mut self.prng);
                let mut table = layout.table(id);
                if let Some(image) = &job.image {
                    image.add_partitions(&mut table, id);
                }
                Step::WriteTable {
                    is_front: false,
                    layout,
                    table,
                }
            }
            Step::WriteTable {
                is_front,
                layout,
                table,
            } => Step::FlushTable {
                is_front,
                layout,
                table,
            },
            Step::FlushTable {
                is_front: false,
                layout,
                table,
            } => Step::WriteTable {
                is_front: true,
                layout,
                table,
            },
            Step::FlushTable { layout, .. } => {
                let facts = job.facts;
                self.disks[job.disk] = DiskState::Looking;
                tell(
                    job.wanted,
                    Answer::Done {
                        facts,
                        layout,
                        image: job.image,
                    },
                );
                return;
            }
            settled @ Step::Settle(_) => settled,
        };
        self.job = Some(job);
    }

    fn draft(&mut self, layout: Layout) -> Step {
        Step::Draft((self.make_drafts)(&layout, &mut self.prng), layout)
    }

    /// Both copies are in the buffer: what do they say, and may it be laid out?
    fn on_edges(&mut self) {
        let (Some(job), Some(buffer)) = (&mut self.job, &self.buffer) else {
            return;
        };
        if job.is_outdated {
            job.begin();
            return;
        }
        let edges = Edges {
            disk: job.disk,
            sectors: job.facts.sectors,
            bytes: &buffer.bytes()[..EDGES_BYTES],
            behind: job.behind,
        };
        let (mut content, code) = (edges.content(), edges.code());
        if let (Content::Foreign { what }, Some(_)) = (&mut content, &self.images[job.disk]) {
            *what = BootImage::WHAT;
        }
        let Some(wanted) = &job.wanted else {
            self.end_look(content);
            return;
        };
        let answer = match judge(job, content, code, wanted.code) {
            Ok(layout) => {
                job.step = Step::Settle(layout);
                self.disks[job.disk] = DiskState::Formatting;
                return;
            }
            Err(answer) => *answer,
        };
        let wanted = self.job.take().and_then(|job| job.wanted);
        tell(wanted, answer);
    }

    fn end_look(&mut self, content: Content) {
        if let Some(job) = self.job.take() {
            self.disks[job.disk] = DiskState::Known(content);
            let error = LayoutError::Foreign(content);
            let facts = job.facts;
            tell(job.wanted, Answer::Failed { facts, error });
        }
    }

    fn fail(&mut self, error: IoError) {
        if let Some(job) = self.job.take() {
            let content = Content::of_failure(error);
            self.disks[job.disk] = DiskState::Known(content);
            let facts = job.facts;
            let error = match content {
                _ if job.asked_disk() != job.disk => LayoutError::Source(error),
                Content::Unfit => LayoutError::Foreign(content),
                _ => LayoutError::Io(error),
            };
            tell(job.wanted, Answer::Failed { facts, error });
        }
    }

    /// Nobody waits for the wish in work any more.
    fn maybe_give_up(&mut self) {
        let is_abandoned = |job: &&mut Job| {
            let wanted = job.wanted.as_ref();
            let reply = wanted.and_then(|wanted| wanted.reply.as_ref());
            reply.is_some_and(Reply::is_abandoned)
        };
        let Some(job) = self.job.as_mut().filter(is_abandoned) else {
            return;
        };
        match job.step {
            // Nothing was written yet, and nothing will be: what is read is only looked at.
            Step::ReadPartition | Step::ReadFront | Step::ReadBack => job.wanted = None,
            Step::Settle(_) => {
                self.disks[job.disk] = DiskState::Looking;
                self.job = None;
            }
            // A disk that is half laid out is laid out to the end.
            _ => {
                job.wanted = Some(Wanted {
                    reply: None,
                    code: None,
                })
            }
        }
    }
}

fn tell(wanted: Option<Wanted>, answer: Answer) {
    if let Some(reply) = wanted.and_then(|wanted| wanted.reply) {
        reply.send(answer);
    }
}

/// Is there room for tables, and are they read at once?
const fn can_be_laid_out(facts: &DiskFacts) -> bool {
    facts.sectors >= FRONT_SECTORS + BACK_SECTORS && facts.transfer_bytes_max >= LAYOUT_BUFFER_BYTES
}
