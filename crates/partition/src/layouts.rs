//! Probes each new disk, and formats a disk on demand.
//!
//! Works on one disk at a time, with one buffer. A power cut at any moment leaves the disk blank or completely
//! formatted: the old partition tables are erased first, then the contents of the partitions are written, and the new
//! tables last.
//!
//! Invariant: only `install` writes to a disk that is neither blank nor formatted by RayOS.

use crate::content::DiskState;
use crate::install::{BootImage, only_source};
use crate::job::LayoutJob;
use crate::limits::LAYOUT_BUFFER_BYTES;
use crate::outcome::FormatOutcome;
use crate::request::FormatRequest;
use alloc::boxed::Box;
use alloc::rc::Rc;
use core::cell::{Cell, RefCell};
use core::future::poll_fn;
use core::task::Poll;
use rayos_base::buffer::Buffer;
use rayos_base::disk::{DiskInfo, DiskOperation};
use rayos_base::limits::DISKS_MAX;
use rayos_base::oneshot::Sender;
use rayos_base::prng::Prng;
use rayos_base::task::{LocalBoxFuture, poll_once};
use rayos_base::time::Instant;
use rayos_block::limits::IO_REQUESTS_MAX;
use rayos_block::retry::DiskBackoff;
use rayos_block::{IoDone, IoError, IoMemory, IoRequest, SubmitIo};

/// The state that `DiskLayouts` shares with its job.
pub(crate) struct Shared {
    pub disks: [Cell<DiskState>; DISKS_MAX],
    pub images: RefCell<[Option<Box<BootImage>>; DISKS_MAX]>,
    /// `None` while in use by a disk.
    pub buffer: RefCell<Option<Buffer>>,
    pub prng: RefCell<Prng>,
    /// The job's disk as of this poll; `None` if it is gone.
    pub facts: Cell<Option<DiskInfo>>,
    pub is_queue_empty: Cell<bool>,
    /// Whether the disk was written to since the probe began.
    pub is_outdated: Cell<bool>,
    request: Cell<Option<IoRequest>>,
    result: Cell<Option<Result<(), IoError>>>,
}

impl Shared {
    /// Has `DiskLayouts` submit a request with the buffer, and waits for its completion.
    pub(crate) async fn execute(&self, mut request: IoRequest) -> Result<(), IoError> {
        if request.operation != DiskOperation::Flush {
            request.data = self.buffer.take();
        }
        self.request.set(Some(request));
        poll_fn(|_| self.result.take().map_or(Poll::Pending, Poll::Ready)).await
    }
}

pub struct DiskLayouts {
    shared: Rc<Shared>,
    /// The running job and its disk.
    job: Option<(usize, LocalBoxFuture<'static>)>,
    /// The backoff for probing unreadable disks again.
    retry: DiskBackoff,
}

impl DiskLayouts {
    pub(crate) const BUSY: &str = "another disk is being formatted or identified; try again";
    pub(crate) const GONE: &str = "the disk was unplugged; see disk list";
    pub(crate) const NO_MEMORY: &str = "no memory for formatting disks; give the machine more";

    pub fn new(seed: u64, memory: &mut dyn IoMemory) -> Self {
        let shared = Shared {
            disks: Default::default(),
            images: RefCell::default(),
            buffer: memory.take_buffer(LAYOUT_BUFFER_BYTES).into(),
            prng: Prng::new(seed).into(),
            facts: Cell::new(None),
            is_queue_empty: Cell::new(false),
            is_outdated: Cell::new(false),
            request: Cell::new(None),
            result: Cell::new(None),
        };
        Self {
            shared: Rc::new(shared),
            job: None,
            retry: DiskBackoff::default(),
        }
    }

    pub fn state(&self, disk: usize) -> DiskState {
        let state = self.shared.disks.get(disk);
        state.map_or(DiskState::Absent, Cell::get)
    }

    fn states(&self) -> impl Iterator<Item = DiskState> {
        self.shared.disks.iter().map(Cell::get)
    }

    /// Whether no disk is being probed or formatted.
    pub fn is_idle(&self) -> bool {
        let is_busy = |state| matches!(state, DiskState::Probing | DiskState::Formatting);
        self.job.is_none() && !self.states().any(is_busy)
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

    /// Starts a format or an installation.
    pub fn start(
        &mut self,
        reply: Sender<FormatOutcome>,
        request: FormatRequest,
        io: &dyn SubmitIo,
    ) -> Result<(), &'static str> {
        let (disk, code, image) = match request {
            FormatRequest::Format { disk, code } => (disk, code, None),
            FormatRequest::Install { disk, code } => {
                (disk, code, Some(only_source(&self.shared, disk)?))
            }
        };
        let facts = io.facts(disk).ok_or(Self::GONE)?;
        if self.job.is_some() {
            return Err(Self::BUSY);
        }
        if self.shared.buffer.borrow().is_none() {
            return Err(Self::NO_MEMORY);
        }
        let job = self.new_job(disk, facts, image);
        self.job = Some((disk, Box::pin(job.format(code, reply))));
        Ok(())
    }

    fn new_job(&self, disk: usize, facts: DiskInfo, image: Option<Box<BootImage>>) -> LayoutJob {
        LayoutJob {
            shared: self.shared.clone(),
            disk,
            facts,
            image,
        }
    }

    fn has_unreadable(&self) -> bool {
        self.states().any(|state| state.is_unreadable())
    }

    /// The time of the next step, if one is needed without a disk completion.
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
            self.retry.begin(now);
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
    pub fn on_done(&mut self, now: Instant, done: IoDone, io: &mut dyn SubmitIo) {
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
        self.shared.facts.set(facts);
        self.shared.is_queue_empty.set(is_queue_empty);
        if poll_once(job).is_some() {
            self.job = None;
        } else if let Some(request) = self.shared.request.take()
            && let Err((error, request)) = io.submit(now, request)
        {
            let result = Err(error);
            self.on_done(now, IoDone { request, result }, io);
        }
    }
}
