//! Virtio disks (virtio 1.2, 5.2), with many requests in flight.
//!
//! Limits: `BLOCK_REQUESTS_MAX` in flight. Invariants: a request stays in its slot from `submit` until `completed`
//! returns it; when the device is reset or removed, all requests come back as `Gone`.

use super::queue::{DmaRegion, QueueView, UsedElement, Virtqueue};
use super::transport;
use super::transport::{EVENT_INDEX, ProtocolError, StartError, Transport, invalid};
use crate::devices::driver::{DeviceEvent, Driver};
use crate::limits::VIRTIO_QUEUE_ENTRIES_MAX;
use crate::virtio::transport::read_config;
use alloc::boxed::Box;
use rayos_base::buffer::Buffer;
use rayos_base::disk::{
    Disk, DiskCompletion, DiskError, DiskInfo, DiskOperation, DiskPayload, DiskRequest, DiskView,
    SECTOR_BYTES,
};
use rayos_base::fixed;
use rayos_base::limits::{BLOCK_REQUEST_BYTES_MAX, BLOCK_REQUESTS_MAX, DISKS_MAX, IO_SEGMENTS_MAX};
use rayos_base::pause::Pause;
use rayos_base::time::{Duration, Instant};
use rayos_platform::memory::SharedMemory;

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

/// The size of a request's shared memory, which holds the header, a discard segment and the status.
const SLOT_BYTES: usize = 64;
const HEADER_BYTES: usize = 16;
const SEGMENT_AT: usize = 16;
const SEGMENT_BYTES: usize = 16;
const STATUS_AT: usize = 32;
/// The number of descriptors in a request: one each for the header, the data and the status.
const REQUEST_DESCRIPTORS: usize = 3;
const _: () = assert!(BLOCK_REQUESTS_MAX * REQUEST_DESCRIPTORS <= VIRTIO_QUEUE_ENTRIES_MAX);

const SIZE_MAX: u64 = 1 << 1;
const SEGMENTS_MAX: u64 = 1 << 2;
const READ_ONLY: u64 = 1 << 5;
const BLOCK_SIZE: u64 = 1 << 6;
const FLUSH: u64 = 1 << 9;
const DISCARD: u64 = 1 << 13;
const WRITE_ZEROES: u64 = 1 << 14;
pub(crate) const WANTED: u64 =
    SIZE_MAX | SEGMENTS_MAX | READ_ONLY | BLOCK_SIZE | FLUSH | DISCARD | WRITE_ZEROES;

const CAPACITY_AT: usize = 0;
const SIZE_MAX_AT: usize = 8;
const SEGMENTS_MAX_AT: usize = 12;
const BLOCK_SIZE_AT: usize = 20;
const DISCARD_SECTORS_AT: usize = 36;
const DISCARD_ALIGNMENT_AT: usize = 44;
const ZERO_SECTORS_AT: usize = 48;
const CAPACITY_BYTES: usize = 8;
const SECTOR: u64 = SECTOR_BYTES as u64;
const BLOCK_BYTES_MAX: u64 = 64 << 10;
/// The largest supported capacity in sectors, chosen so that the size in bytes fits in 63 bits.
const SECTORS_MAX: u64 = i64::MAX as u64 / SECTOR;

pub struct BlockDriver {
    name: &'static str,
    session: Option<Session>,
    /// The request slots, indexed by queue token.
    slots: Box<[Slot; BLOCK_REQUESTS_MAX]>,
    /// The number of occupied slots. They are mostly at the front, because the lowest free slot is always used.
    in_flight: usize,
    done: fixed::Queue<DiskCompletion, BLOCK_REQUESTS_MAX>,
    view: DiskView,
    /// The number of times that a device has been started, including restarts after a reset.
    starts: u32,
    /// Whether there was no device when memory was last reclaimed.
    was_absent: bool,
    /// The time at which the device may have been replaced. The disk rejects requests until the next poll, so that its
    /// queue notices the change and does not send the old disk's requests to the new disk.
    replaced_at: Option<Instant>,
    now: Instant,
}

/// The state that exists only while there is a device.
struct Session {
    transport: Box<dyn Transport>,
    queue: Virtqueue,
    memory: SharedMemory,
    config: Config,
    /// Whether the session has stopped, after which the registers must not be accessed.
    is_stopped: bool,
}

#[derive(Default)]
struct Slot {
    request: Option<DiskRequest>,
    since: Instant,
}

impl BlockDriver {
    /// Creates the driver for disk number `instance`. Returns `None` if all disk names are in use.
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

    /// Completes the request in slot `index`, if there is one.
    fn finish_slot(&mut self, index: usize, result: Result<(), DiskError>) {
        if let Some(request) = self.slots[index].request.take() {
            self.in_flight -= 1;
            self.finish(DiskCompletion { request, result });
        }
    }

    fn finish(&mut self, done: DiskCompletion) {
        self.view.record_completion(&done);
        let pushed = self.done.push(done);
        invariant!(
            pushed.is_ok(),
            "{} has more completions than requests",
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
            // These operations do not use the header's sector field. Any range is passed in a separate segment.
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
        let header = region(0, HEADER_BYTES);
        let segment = region(SEGMENT_AT, SEGMENT_BYTES);
        let status = region(STATUS_AT, 1);
        let total = request.sectors as usize * SECTOR_BYTES;

        let mut data: fixed::Vec<DmaRegion, { IO_SEGMENTS_MAX + 1 }> = fixed::Vec::new();
        let is_write = request.operation == DiskOperation::Write;
        let queue = &mut self.queue;
        let token = index as u32;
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
    if used.bytes == 0 {
        return invalid("request length", used.bytes);
    }
    let sector = request.sector;
    match status {
        STATUS_OK => {
            let wanted = match request.operation {
                DiskOperation::Read => request.sectors * SECTOR + 1,
                _ => 1,
            };
            if u64::from(used.bytes) != wanted {
                return invalid("request length", used.bytes);
            }
            Ok(Ok(()))
        }
        STATUS_ERROR => Ok(Err(DiskError::Device { sector })),
        STATUS_UNSUPPORTED => Ok(Err(DiskError::Unsupported)),
        status => invalid("request status", status),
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
        let features = transport::negotiate(transport.as_mut(), WANTED | EVENT_INDEX, &[])?;
        let mut config = Config::read(transport.as_mut(), features)?;
        let memory = SharedMemory::allocate(BLOCK_REQUESTS_MAX * SLOT_BYTES)?;
        let size = VIRTIO_QUEUE_ENTRIES_MAX as u16;
        let queue = Virtqueue::start(transport.as_mut(), 0, size, features)?;
        if usize::from(queue.size()) < REQUEST_DESCRIPTORS {
            return Err(StartError::Lacks("a queue of 4 entries"));
        }
        // The segments must fit into the queue together with the header and the status.
        config.segments_max = config.segments_max.min(usize::from(queue.size()) - 2);
        transport::set_driver_ok(transport.as_mut());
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
            // A disk can be resized while it is in use.
            session.config.sectors = read_capacity(session.transport.as_mut())?;
        }
        while let Some(session) = self.running()
            && let Some(used) = session.queue.pop_or_arm()?
        {
            let index = used.token as usize;
            let status = session.memory.read_u8(index * SLOT_BYTES + STATUS_AT);
            let request = invariant!(
                some & self.slots[index].request,
                "a token without a request"
            );
            // After a protocol error, the request stays in its slot until the device can no longer access its memory.
            let result = parse_status(request, used, status)?;
            self.finish_slot(index, result);
        }
        match self.oldest().map(|since| now.since(since)) {
            Some(age) if age >= REQUEST_TIMEOUT => {
                invalid("request age in seconds", age.as_millis() / 1000)
            }
            _ => Ok(()),
        }
    }

    fn on_pause(&mut self, pause: Pause) {
        pause.exclude_from_wait(&mut self.now);
        for slot in self.slots.iter_mut() {
            pause.exclude_from_wait(&mut slot.since);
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
        self.session.as_ref().filter(|it| !it.is_stopped)?;
        Some(self.oldest()? + REQUEST_TIMEOUT)
    }

    fn stop(&mut self) {
        if let Some(session) = &mut self.session {
            session.is_stopped = true;
        }
    }

    fn reclaim(&mut self) {
        self.was_absent = self.session.take().is_none();
        for index in 0..self.slots.len() {
            self.finish_slot(index, Err(DiskError::Gone));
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
            .disk_info(self.name, self.requests_max(), self.starts)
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
        if request.operation == DiskOperation::Flush && !session.config.has(FLUSH) {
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

#[derive(Clone, Copy, Default)]
pub(crate) struct Config {
    features: u64,
    sectors: u64,
    /// Sectors per block of the device.
    block_sectors: u64,
    transfer_sectors_max: u64,
    /// Maximum bytes per segment.
    segment_bytes_max: u64,
    segments_max: usize,
    discard_sectors_max: u64,
    discard_alignment: u64,
    zero_sectors_max: u64,
}

impl Config {
    fn read(transport: &mut dyn Transport, features: u64) -> Result<Self, ProtocolError> {
        let sectors = read_capacity(transport)?;

        // Reads a field, or returns `None` if its feature was not negotiated.
        let mut field = |feature: u64, name, at| match features & feature {
            0 => Ok(None),
            _ if at + 4 > transport.config_bytes() => invalid(name, u64::MAX),
            _ => read_config(transport, |it| Some(u64::from(it.config_u32(at)))),
        };

        let block_bytes = field(BLOCK_SIZE, "block size", BLOCK_SIZE_AT)?.unwrap_or(SECTOR);
        if !block_bytes.is_power_of_two() || !(SECTOR..=BLOCK_BYTES_MAX).contains(&block_bytes) {
            return invalid("block size", block_bytes);
        }

        let segment_bytes = field(SIZE_MAX, "largest segment", SIZE_MAX_AT)?.unwrap_or(u64::MAX);
        if segment_bytes < SECTOR {
            return invalid("largest segment", segment_bytes);
        }
        let segment_bytes_max = segment_bytes.min(BLOCK_REQUEST_BYTES_MAX as u64);
        // The default is one segment (5.2.5).
        let segments = field(SEGMENTS_MAX, "segments", SEGMENTS_MAX_AT)?.unwrap_or(1);

        Ok(Self {
            features,
            sectors,
            block_sectors: block_bytes / SECTOR,
            // Limit a transfer to the segment size, because a request may consist of a single segment.
            transfer_sectors_max: segment_bytes_max / SECTOR,
            segment_bytes_max,
            segments_max: (segments as usize).clamp(1, IO_SEGMENTS_MAX),
            discard_sectors_max: field(DISCARD, "discard length", DISCARD_SECTORS_AT)?.unwrap_or(0),
            discard_alignment: field(DISCARD, "discard alignment", DISCARD_ALIGNMENT_AT)?
                .unwrap_or(1),
            zero_sectors_max: field(WRITE_ZEROES, "zeroes length", ZERO_SECTORS_AT)?.unwrap_or(0),
        })
    }

    const fn has(&self, feature: u64) -> bool {
        self.features & feature != 0
    }

    pub(crate) fn disk_info(
        &self,
        name: &'static str,
        requests_max: usize,
        starts: u32,
    ) -> DiskInfo {
        DiskInfo {
            name,
            sectors: self.sectors,
            block_sectors: self.block_sectors,
            is_read_only: self.has(READ_ONLY),
            has_write_cache: self.has(FLUSH),
            can_discard: self.has(DISCARD) && self.discard_sectors_max > 0,
            can_write_zeroes: self.has(WRITE_ZEROES) && self.zero_sectors_max > 0,
            requests_max,
            segments_max: self.segments_max,
            transfer_bytes_max: self.transfer_sectors_max as usize * SECTOR_BYTES,
            starts,
        }
    }

    /// Checks that the disk supports the request and that its range is valid.
    pub(crate) fn check(&self, request: &DiskRequest) -> Result<(), DiskError> {
        let is_write = request.operation != DiskOperation::Read;
        let max_sectors = match request.operation {
            DiskOperation::Flush => return Ok(()),
            DiskOperation::Read | DiskOperation::Write => self.transfer_sectors_max,
            DiskOperation::Discard => self.discard_sectors_max,
            DiskOperation::WriteZeroes => self.zero_sectors_max,
        };
        if is_write && self.has(READ_ONLY) {
            return Err(DiskError::ReadOnly);
        }
        if max_sectors == 0 {
            return Err(DiskError::Unsupported);
        }

        let unit = match request.operation {
            DiskOperation::Discard => self.discard_alignment.max(self.block_sectors),
            _ => self.block_sectors,
        };
        let end = request.sector.checked_add(request.sectors);
        let is_on_disk = end.is_some_and(|end| end <= self.sectors);
        let is_aligned =
            request.sector.is_multiple_of(unit) && request.sectors.is_multiple_of(unit);
        let has_length = (1..=max_sectors).contains(&request.sectors);
        let has_payload = || match request.operation {
            // The length is at most `transfer_sectors_max`, so the product fits.
            DiskOperation::Read | DiskOperation::Write => {
                self.is_payload_valid(&request.data, request.sectors * SECTOR)
            }
            _ => true,
        };

        let is_valid = is_on_disk && is_aligned && has_length && has_payload();
        let sector = request.sector;
        if !is_valid {
            return Err(DiskError::OutOfRange { sector });
        }
        Ok(())
    }

    /// Whether the buffers match a transfer of `bytes` and are within the device's segment limits.
    fn is_payload_valid(&self, data: &DiskPayload, bytes: u64) -> bool {
        let capacity = data.byte_count() as u64;
        match data {
            DiskPayload::None => false,
            DiskPayload::One(_) => capacity >= bytes,
            DiskPayload::Many(segments) => {
                let is_valid = |(buffer, bytes): &(Buffer, usize)| {
                    *bytes > 0
                        && *bytes <= buffer.capacity()
                        && *bytes as u64 <= self.segment_bytes_max
                };
                capacity == bytes
                    && segments.0.len() <= self.segments_max
                    && segments.0.iter().all(is_valid)
            }
        }
    }
}

fn read_capacity(transport: &mut dyn Transport) -> Result<u64, ProtocolError> {
    if transport.config_bytes() < CAPACITY_BYTES {
        return invalid("configuration length", transport.config_bytes() as u64);
    }
    let sectors = read_config(transport, |transport| {
        let low = u64::from(transport.config_u32(CAPACITY_AT));
        low | u64::from(transport.config_u32(CAPACITY_AT + 4)) << 32
    })?;
    match sectors {
        1..=SECTORS_MAX => Ok(sectors),
        _ => invalid("capacity in sectors", sectors),
    }
}

#[cfg(test)]
mod tests;
