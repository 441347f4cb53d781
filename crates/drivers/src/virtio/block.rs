//! Virtio disks (virtio 1.2, 5.2), with many requests in flight.
//!
//! Limits: `BLOCK_REQUESTS_MAX` in flight.
//! Invariants: a request stays in its slot from `submit` until `completed` returns it; when
//! the device is reset or removed, all requests come back as `Gone`.

use super::features::EVENT_INDEX;
use super::negotiation;
use super::protocol_error::ProtocolError;
use super::queue::{DmaRegion, QueueView, UsedElement, Virtqueue};
use super::transport::{StartError, Transport};
use crate::devices::driver::{DeviceEvent, Driver};
use crate::limits::VIRTIO_QUEUE_ENTRIES_MAX;
use alloc::boxed::Box;
use rayos_base::disk::{
    Disk, DiskCompletion, DiskError, DiskInfo, DiskOperation, DiskRequest, DiskView, SECTOR_BYTES,
};
use rayos_base::fixed;
use rayos_base::limits::{BLOCK_REQUESTS_MAX, DISKS_MAX, IO_PIECES_MAX};
use rayos_base::pause::Pause;
use rayos_base::time::{Duration, Instant};
use rayos_platform::memory::SharedMemory;

mod config;
#[cfg(test)]
mod tests;

use config::Config;

pub(crate) const KIND: u16 = 2;

pub const NAMES: [&str; DISKS_MAX] = [
    "disk0", "disk1", "disk2", "disk3", "disk4", "disk5", "disk6", "disk7",
];

/// A request that has not completed after this long is considered lost.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

const TYPE_READ: u32 = 0;
const TYPE_WRITE: u32 = 1;
const TYPE_FLUSH: u32 = 4;
const TYPE_DISCARD: u32 = 11;
const TYPE_WRITE_ZEROES: u32 = 13;

const STATUS_OK: u8 = 0;
const STATUS_ERROR: u8 = 1;
const STATUS_UNSUPPORTED: u8 = 2;
/// The status byte before the device has written it.
const STATUS_UNWRITTEN: u8 = 0xff;

/// Shared memory of one request: its header, the segment of a discard, the status.
const SLOT_BYTES: usize = 64;
const HEADER_BYTES: usize = 16;
const SEGMENT_AT: usize = 16;
const SEGMENT_BYTES: usize = 16;
const STATUS_AT: usize = 32;
/// Header, data, status.
const REQUEST_DESCRIPTORS: usize = 3;
const _: () = assert!(BLOCK_REQUESTS_MAX * REQUEST_DESCRIPTORS <= VIRTIO_QUEUE_ENTRIES_MAX);

pub struct BlockDriver {
    name: &'static str,
    session: Option<Session>,
    /// Indexed by queue token.
    slots: Box<[Slot; BLOCK_REQUESTS_MAX]>,
    /// Number of occupied slots. The lowest free slot is used, so they are mostly at the front.
    in_flight: usize,
    done: fixed::Queue<DiskCompletion, BLOCK_REQUESTS_MAX>,
    view: DiskView,
    /// The number of attaches, including those after a reset.
    starts: u32,
    /// Whether there was no device when memory was last reclaimed.
    was_absent: bool,
    /// Set when a different device may have been attached. Until the next poll the disk accepts
    /// no requests, so that its queue notices the change and does not send the old disk's
    /// requests to the new one.
    replaced_at: Option<Instant>,
    now: Instant,
}

/// The state that exists only while there is a device.
struct Session {
    transport: Box<dyn Transport>,
    queue: Virtqueue,
    memory: SharedMemory,
    config: Config,
    /// The registers must not be accessed any more.
    is_stopped: bool,
}

#[derive(Default)]
struct Slot {
    request: Option<DiskRequest>,
    since: Instant,
}

impl BlockDriver {
    /// Returns `None` if all disk names are in use.
    pub(crate) fn new(instance: usize) -> Option<Self> {
        Some(Self {
            name: NAMES.get(instance)?,
            session: None,
            slots: Box::new(core::array::from_fn(|_| Slot::default())),
            in_flight: 0,
            done: fixed::Queue::new(),
            view: DiskView::default(),
            starts: 0,
            was_absent: false,
            replaced_at: None,
            now: Instant::ZERO,
        })
    }

    /// Handles the completion of the request in slot `used.token`.
    fn on_used(&mut self, used: UsedElement) -> Result<(), ProtocolError> {
        let index = used.token as usize;
        let Some(session) = &self.session else {
            return Ok(());
        };
        // The queue only returns tokens that it was given.
        let Some(request) = self.slots[index].request.take() else {
            return Ok(());
        };
        let status = session.memory.read_u8(index * SLOT_BYTES + STATUS_AT);
        match parse_status(&request, used, status) {
            Ok(result) => {
                self.in_flight -= 1;
                self.finish(DiskCompletion { request, result });
                Ok(())
            }
            Err(error) => {
                // Keep the request until the device can no longer access its memory.
                self.slots[index].request = Some(request);
                Err(error)
            }
        }
    }

    fn finish(&mut self, done: DiskCompletion) {
        self.view.count(&done);
        let pushed = self.done.push(done);
        invariant!(
            pushed.is_ok(),
            "more answers than requests of {}",
            self.name
        );
    }

    fn running(&mut self) -> Option<&mut Session> {
        self.session.as_mut().filter(|session| !session.is_stopped)
    }

    fn oldest(&self) -> Option<Instant> {
        let slots = self.slots.iter().filter(|slot| slot.request.is_some());
        slots.take(self.in_flight).map(|slot| slot.since).min()
    }

    fn requests_max(&self) -> usize {
        match &self.session {
            Some(_) if self.replaced_at.is_some() => 0,
            Some(session) => {
                (usize::from(session.queue.size()) / REQUEST_DESCRIPTORS).min(BLOCK_REQUESTS_MAX)
            }
            None => 0,
        }
    }

    /// The error with which to reject the request, if any.
    fn validate(&self, request: &DiskRequest) -> Option<DiskError> {
        let Some(session) = self.session.as_ref().filter(|session| !session.is_stopped) else {
            return Some(DiskError::Gone);
        };
        if let Err(error) = session.config.check(request) {
            return Some(error);
        }
        let waiting = self.in_flight + self.done.len();
        (waiting >= self.requests_max()).then_some(DiskError::Busy)
    }
}

impl Session {
    /// Writes the request into its slot and adds it to the queue.
    fn send(&mut self, index: usize, request: &DiskRequest) -> Result<(), fixed::Full> {
        let at = index * SLOT_BYTES;
        let (kind, sector) = match request.operation {
            DiskOperation::Read => (TYPE_READ, request.sector),
            DiskOperation::Write => (TYPE_WRITE, request.sector),
            // The header's sector is unused: these operations pass their range in a separate segment, or have none.
            DiskOperation::Flush => (TYPE_FLUSH, 0),
            DiskOperation::Discard => (TYPE_DISCARD, 0),
            DiskOperation::WriteZeroes => (TYPE_WRITE_ZEROES, 0),
        };
        self.memory.write_u32(at, kind);
        self.memory.write_u32(at + 4, 0);
        self.memory.write_u64(at + 8, sector);
        self.memory.write_u64(at + SEGMENT_AT, request.sector);
        self.memory
            .write_u32(at + SEGMENT_AT + 8, request.sectors as u32);
        self.memory.write_u32(at + SEGMENT_AT + 12, 0);
        self.memory.write_u8(at + STATUS_AT, STATUS_UNWRITTEN);
        let region = |offset, bytes| DmaRegion::of(&self.memory, at + offset, bytes);
        let (header, segment) = (region(0, HEADER_BYTES), region(SEGMENT_AT, SEGMENT_BYTES));
        let status = region(STATUS_AT, 1);
        let total = request.sectors as usize * SECTOR_BYTES;
        let mut data: fixed::Vec<DmaRegion, { IO_PIECES_MAX + 1 }> = fixed::Vec::new();
        let is_write = request.operation == DiskOperation::Write;
        let (queue, token) = (&mut self.queue, index as u32);
        if is_write {
            data.push(header)?;
        }
        let mut result = Ok(());
        request.data.visit(total, &mut |buffer, bytes| {
            let region = DmaRegion {
                device_address: buffer.device_address(),
                bytes: bytes as u32,
            };
            result = result.and(data.push(region));
        });
        result?;
        match request.operation {
            DiskOperation::Read => {
                data.push(status)?;
                queue.add(&[header], &data, token)
            }
            DiskOperation::Write => queue.add(&data, &[status], token),
            DiskOperation::Discard | DiskOperation::WriteZeroes => {
                queue.add(&[header, segment], &[status], token)
            }
            DiskOperation::Flush => queue.add(&[header], &[status], token),
        }
    }
}

/// Parses the status of a request, and checks that it is valid.
fn parse_status(
    request: &DiskRequest,
    used: UsedElement,
    status: u8,
) -> Result<Result<(), DiskError>, ProtocolError> {
    let field = |name, value: u64| Err(ProtocolError::Field { name, value });
    if used.bytes == 0 {
        return field("request length", 0);
    }
    let sector = request.sector;
    match status {
        STATUS_OK => {
            let wanted = match request.operation {
                DiskOperation::Read => request.sectors * SECTOR_BYTES as u64 + 1,
                _ => 1,
            };
            if u64::from(used.bytes) != wanted {
                return field("request length", u64::from(used.bytes));
            }
            Ok(Ok(()))
        }
        STATUS_ERROR => Ok(Err(DiskError::Device { sector })),
        STATUS_UNSUPPORTED => Ok(Err(DiskError::Unsupported)),
        status => field("request status", u64::from(status)),
    }
}

impl Driver for BlockDriver {
    fn name(&self) -> &'static str {
        "virtio-blk"
    }

    fn label(&self) -> &'static str {
        self.name
    }

    fn attach(
        &mut self,
        mut transport: Box<dyn Transport>,
        now: Instant,
    ) -> Result<(), StartError> {
        self.now = now;
        let features =
            negotiation::negotiate(transport.as_mut(), config::WANTED | EVENT_INDEX, &[])?;
        let mut config = Config::read(transport.as_mut(), features)?;
        let memory = SharedMemory::allocate(BLOCK_REQUESTS_MAX * SLOT_BYTES)?;
        let has_event_index = features & EVENT_INDEX != 0;
        let queue = Virtqueue::start(
            transport.as_mut(),
            0,
            VIRTIO_QUEUE_ENTRIES_MAX as u16,
            has_event_index,
        )?;
        if usize::from(queue.size()) < REQUEST_DESCRIPTORS {
            return Err(StartError::Lacks("a queue of 4 entries"));
        }
        config.fit(usize::from(queue.size()));
        negotiation::finish(transport.as_mut());
        // The disk counts as replaced only if the device was absent, not if it was merely reset.
        self.replaced_at = (self.starts > 0 && self.was_absent).then_some(now);
        self.starts = self.starts.wrapping_add(1);
        self.session = Some(Session {
            transport,
            queue,
            memory,
            config,
            is_stopped: false,
        });
        Ok(())
    }

    fn poll(&mut self, now: Instant, event: DeviceEvent) -> Result<(), ProtocolError> {
        self.now = now;
        self.replaced_at.take_if(|at| *at < now);
        if event.has_config_changed
            && let Some(session) = self.running()
        {
            session.config.reread_capacity(session.transport.as_mut())?;
        }
        while let Some(session) = self.running()
            && let Some(used) = session.queue.pop_or_arm()?
        {
            self.on_used(used)?;
        }
        match self.oldest() {
            Some(since) if now.since(since) >= REQUEST_TIMEOUT => Err(ProtocolError::Field {
                name: "request age in seconds",
                value: now.since(since).as_millis() / 1000,
            }),
            _ => Ok(()),
        }
    }

    fn on_pause(&mut self, pause: Pause) {
        pause.exclude(&mut self.now);
        for slot in self.slots.iter_mut() {
            pause.exclude(&mut slot.since);
        }
    }

    fn next_deadline(&self) -> Option<Instant> {
        if !self.done.is_empty() {
            // A request completed without involving the device, so no interrupt will arrive.
            return Some(self.now);
        }
        if self.replaced_at.is_some() {
            return self.replaced_at;
        }
        let is_running = self
            .session
            .as_ref()
            .is_some_and(|session| !session.is_stopped);
        let oldest = self.oldest().filter(|_| is_running);
        oldest.map(|since| since + REQUEST_TIMEOUT)
    }

    fn stop(&mut self) {
        if let Some(session) = &mut self.session {
            session.is_stopped = true;
        }
    }

    fn reclaim(&mut self) {
        self.was_absent = self.session.take().is_none();
        for index in 0..self.slots.len() {
            if let Some(request) = self.slots[index].request.take() {
                self.in_flight -= 1;
                let result = Err(DiskError::Gone);
                self.finish(DiskCompletion { request, result });
            }
        }
    }

    fn visit_queues(&self, visit: &mut dyn FnMut(&QueueView)) {
        if let Some(session) = &self.session {
            visit(&session.queue.view());
        }
    }

    fn disk(&mut self) -> Option<&mut dyn Disk> {
        // A removed disk exists until its last completions are taken.
        let is_present = self.session.is_some() || !self.done.is_empty();
        is_present.then_some(self)
    }
}

impl Disk for BlockDriver {
    fn info(&self) -> DiskInfo {
        let config = self.session.as_ref().map(|session| session.config);
        config
            .unwrap_or_default()
            .facts(self.name, self.requests_max(), self.starts)
    }

    fn submit(&mut self, request: DiskRequest) -> Result<(), (DiskError, DiskRequest)> {
        if let Some(error) = self.validate(&request) {
            self.view.refused += 1;
            return Err((error, request));
        }
        let Some(session) = &mut self.session else {
            return Err((DiskError::Gone, request));
        };
        // Without a write cache, completed writes are already durable.
        if request.operation == DiskOperation::Flush && !session.config.has_flush() {
            let result = Ok(());
            self.finish(DiskCompletion { request, result });
            return Ok(());
        }
        let free = self.slots.iter().position(|slot| slot.request.is_none());
        let Some(index) = free.filter(|index| session.send(*index, &request).is_ok()) else {
            self.view.refused += 1;
            return Err((DiskError::Busy, request));
        };
        self.slots[index] = Slot {
            request: Some(request),
            since: self.now,
        };
        self.in_flight += 1;
        let high_water = &mut self.view.in_flight_high_water;
        *high_water = (*high_water).max(self.in_flight);
        Ok(())
    }

    fn kick(&mut self) {
        if let Some(session) = self.running() {
            session.queue.flush(session.transport.as_mut());
        }
    }

    fn completed(&mut self) -> Option<DiskCompletion> {
        self.done.pop()
    }

    fn view(&self) -> DiskView {
        DiskView {
            in_flight: self.in_flight,
            ..self.view
        }
    }
}
