//! Disk requests shared between the block queue and a controller driver.
//!
//! This module validates each request and splits it into commands that fit the device's limits. The commands are issued
//! one after another. Invariant: a request and its buffers stay in their slot until its last command has completed or
//! the device's DMA is disabled.

use super::{PAGE_BYTES, Result, invalid};
use crate::virtio::transport::ProtocolError;
use alloc::collections::VecDeque;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;
use core::cell::{Cell, RefCell};
use rayos_base::disk::DiskOperation::{self, Discard, Flush, Read, Write, WriteZeroes};
use rayos_base::disk::{
    Disk, DiskCompletion, DiskError, DiskInfo, DiskRequest, DiskView, SECTOR_BYTES,
};
use rayos_base::limits::{BLOCK_REQUEST_BYTES_MAX, IO_SEGMENTS_MAX};
use rayos_base::time::{Duration, Instant};
use rayos_platform::memory::SharedMemory;

/// A command that has not completed after this long is considered lost.
pub(crate) const COMMAND_TIMEOUT_MILLIS: u64 = 60_000;
/// The most blocks that one command can discard or zero. ATA and NVMe hold the count in 16 bits.
const RANGE_BLOCKS_MAX: u64 = 0x8000;
const SECTOR: u64 = SECTOR_BYTES as u64;

#[derive(Clone, PartialEq, Eq, Default)]
pub struct DiskGeometry {
    pub serial: String,
    pub blocks: u64,
    pub block_bytes: u64,
    pub is_read_only: bool,
    pub is_removable: bool,
    pub has_write_cache: bool,
    pub can_discard: bool,
    /// Whether the device has a command to write zeroes. If not, zeroes are written as ordinary data.
    pub can_write_zeroes: bool,
    pub slots: usize,
    /// The maximum number of bytes that one command transfers. It is a multiple of the page size.
    pub command_bytes_max: usize,
    /// Whether every segment of a command but the last must end on a page boundary.
    pub needs_whole_pages: bool,
}

#[derive(Clone, Copy)]
pub(crate) struct Command {
    pub slot: usize,
    pub operation: DiskOperation,
    pub block: u64,
    pub blocks: u32,
}

/// The data segments of a command: device address and length. Each starts on a page boundary.
pub(crate) type ScatterList = Vec<(u64, u32)>;

pub struct DiskRequests {
    pub geometry: DiskGeometry,
    /// The disk's name. It is empty until the device table assigns one.
    pub name: Cell<&'static str>,
    driver_due: Rc<Cell<Instant>>,
    zeroes: SharedMemory,
    state: RefCell<Slots>,
}

#[derive(Default)]
struct Slots {
    slots: Vec<Option<Slot>>,
    waiting: VecDeque<usize>,
    done: VecDeque<DiskCompletion>,
    view: DiskView,
    restarts: u32,
    is_removed: bool,
    next_check: Instant,
}

struct Slot {
    request: DiskRequest,
    done_bytes: u64,
    /// Length and issue time of the command in flight.
    sent: Option<(u64, Instant)>,
}

impl Slots {
    fn finish(&mut self, slot: usize, result: core::result::Result<(), DiskError>) {
        if let Some(Slot { request, .. }) = self.slots[slot].take() {
            let done = DiskCompletion { request, result };
            self.view.in_flight -= 1;
            self.view.record_completion(&done);
            self.done.push_back(done);
        }
    }
}

impl DiskRequests {
    pub(super) fn new(geometry: DiskGeometry, driver_due: Rc<Cell<Instant>>) -> Result<Self> {
        if !matches!(geometry.block_bytes, 512 | 1024 | 2048 | 4096) {
            return invalid("block size", geometry.block_bytes);
        }
        if !(1..=i64::MAX as u64 / geometry.block_bytes).contains(&geometry.blocks) {
            return invalid("capacity in blocks", geometry.blocks);
        }
        Ok(Self {
            name: Cell::new(""),
            driver_due,
            zeroes: SharedMemory::allocate(PAGE_BYTES)?,
            state: RefCell::new(Slots {
                slots: (0..geometry.slots).map(|_| None).collect(),
                ..Slots::default()
            }),
            geometry,
        })
    }

    /// The operation of the next request.
    pub(crate) fn next_operation(&self) -> Option<DiskOperation> {
        let state = self.state.borrow();
        let slot = state.slots[*state.waiting.front()?].as_ref()?;
        Some(slot.request.operation)
    }

    /// The next command for the device.
    pub(crate) fn next_command(&self, now: Instant, segments: &mut ScatterList) -> Option<Command> {
        let mut state = self.state.borrow_mut();
        let index = state.waiting.pop_front()?;
        let slot = state.slots[index].as_mut()?;
        let request = &slot.request;
        let geometry = &self.geometry;
        let left = request.sectors * SECTOR - slot.done_bytes;
        let max_bytes = left.min(geometry.command_bytes_max as u64);
        segments.clear();
        let (operation, bytes) = match request.operation {
            Read | Write => (request.operation, self.gather(slot, max_bytes, segments)),
            WriteZeroes if !geometry.can_write_zeroes => {
                let bytes = (max_bytes as usize).min(IO_SEGMENTS_MAX * PAGE_BYTES);
                let sizes = (1..=bytes).rev().step_by(PAGE_BYTES);
                let address = self.zeroes.device_address();
                segments.extend(sizes.map(|left| (address, left.min(PAGE_BYTES) as u32)));
                (Write, bytes as u64)
            }
            other => (other, left.min(RANGE_BLOCKS_MAX * geometry.block_bytes)),
        };
        slot.sent = Some((bytes, now));
        Some(Command {
            slot: index,
            operation,
            block: (request.sector * SECTOR + slot.done_bytes) / geometry.block_bytes,
            blocks: (bytes / geometry.block_bytes) as u32,
        })
    }

    fn gather(&self, slot: &Slot, mut budget: u64, segments: &mut ScatterList) -> u64 {
        let mut skipped = slot.done_bytes;
        let mut gathered = 0;
        let total = slot.request.sectors as usize * SECTOR_BYTES;
        slot.request.data.visit(total, &mut |buffer, bytes| {
            let start = skipped.min(bytes as u64);
            skipped -= start;
            let left = bytes as u64 - start;
            // A buffer is split only at page boundaries.
            let taken = if left <= budget {
                left
            } else {
                budget - budget % PAGE_BYTES as u64
            };
            if taken > 0 {
                segments.push((buffer.device_address() + start, taken as u32));
            }
            let is_partial_page = !taken.is_multiple_of(PAGE_BYTES as u64);
            let is_last = taken < left || is_partial_page && self.geometry.needs_whole_pages;
            budget = if is_last { 0 } else { budget - taken };
            gathered += taken;
        });
        gathered
    }

    /// Records the completion of the command in this slot.
    pub(crate) fn complete(&self, index: usize, is_ok: bool) -> Result {
        let mut state = self.state.borrow_mut();
        let slot = state.slots.get_mut(index).and_then(Option::as_mut);
        let Some(((bytes, _), slot)) = slot.and_then(|it| Some((it.sent.take()?, it))) else {
            return invalid("completed command", index as u64);
        };
        let sector = slot.request.sector + slot.done_bytes / SECTOR;
        slot.done_bytes += bytes;
        if !is_ok {
            state.finish(index, Err(DiskError::Device { sector }));
        } else if slot.done_bytes < slot.request.sectors * SECTOR {
            state.waiting.push_back(index)
        } else {
            state.finish(index, Ok(()));
        }
        Ok(())
    }

    /// Requeues a command that the device has aborted.
    pub(crate) fn requeue(&self, index: usize) {
        let mut state = self.state.borrow_mut();
        if state.slots[index]
            .as_mut()
            .and_then(|it| it.sent.take())
            .is_some()
        {
            state.waiting.push_front(index);
        }
    }

    /// Fails if a command has timed out.
    pub(crate) fn check_timeouts(&self, now: Instant) -> Result {
        let mut state = self.state.borrow_mut();
        if now < state.next_check {
            return Ok(());
        }
        state.next_check = now + Duration::from_secs(1);
        let mut sent = state.slots.iter().flatten().filter_map(|slot| slot.sent);
        if sent.any(|(_, since)| now.since(since).as_millis() >= COMMAND_TIMEOUT_MILLIS) {
            Err(ProtocolError::Timeout {
                name: "disk command",
            }
            .into())
        } else {
            Ok(())
        }
    }

    /// Fails all requests after a device reset, because the contents of the write cache may be lost. New requests wait
    /// until the device is ready again.
    pub(super) fn restart(&self) {
        let mut state = self.state.borrow_mut();
        state.restarts = state.restarts.wrapping_add(1);
        state.waiting.clear();
        (0..state.slots.len()).for_each(|slot| state.finish(slot, Err(DiskError::Gone)));
    }

    pub(super) fn remove(&self) {
        self.restart();
        self.state.borrow_mut().is_removed = true;
    }

    pub(crate) fn is_removed(&self) -> bool {
        self.state.borrow().is_removed
    }

    pub(crate) fn has_completions(&self) -> bool {
        !self.state.borrow().done.is_empty()
    }

    fn sectors(&self) -> u64 {
        self.geometry.blocks * (self.geometry.block_bytes / SECTOR)
    }

    fn validate(&self, request: &DiskRequest) -> Option<DiskError> {
        let DiskRequest {
            operation,
            sector,
            sectors,
            ..
        } = *request;

        let geometry = &self.geometry;
        let is_valid = || {
            let is_aligned = (sector | sectors).is_multiple_of(geometry.block_bytes / SECTOR);
            is_aligned && sectors > 0 && sector.saturating_add(sectors) <= self.sectors()
        };

        let has_memory = || {
            let total = sectors as usize * SECTOR_BYTES;
            let mut covered = 0;
            let mut are_buffers_valid = true;
            request.data.visit(total, &mut |buffer, bytes| {
                are_buffers_valid &= bytes <= buffer.capacity()
                    && (bytes as u64).is_multiple_of(geometry.block_bytes)
                    && buffer.device_address().is_multiple_of(PAGE_BYTES as u64);
                covered += bytes;
            });
            are_buffers_valid && covered == total
        };

        match operation {
            _ if self.is_removed() => Some(DiskError::Gone),
            Flush if sector | sectors == 0 => None,
            _ if operation.is_mutating() && geometry.is_read_only => Some(DiskError::ReadOnly),
            Discard if !geometry.can_discard => Some(DiskError::Unsupported),
            Read | Write if is_valid() && has_memory() => None,
            Discard | WriteZeroes if is_valid() => None,
            _ => Some(DiskError::OutOfRange { sector }),
        }
    }
}

/// The kernel's handle to the requests that it shares with a driver.
pub(crate) struct SharedDisk(pub Rc<DiskRequests>);

impl Disk for SharedDisk {
    fn info(&self) -> DiskInfo {
        let state = self.0.state.borrow();
        let geometry = &self.0.geometry;
        DiskInfo {
            name: self.0.name.get(),
            sectors: self.0.sectors(),
            block_sectors: geometry.block_bytes / SECTOR,
            is_read_only: geometry.is_read_only,
            has_write_cache: geometry.has_write_cache,
            can_discard: geometry.can_discard,
            can_write_zeroes: true,
            requests_max: if state.is_removed { 0 } else { geometry.slots },
            segments_max: IO_SEGMENTS_MAX,
            transfer_bytes_max: BLOCK_REQUEST_BYTES_MAX,
            starts: state.restarts.wrapping_add(1),
        }
    }

    fn submit(
        &mut self,
        mut request: DiskRequest,
    ) -> core::result::Result<(), (DiskError, DiskRequest)> {
        let is_flush = request.operation == Flush;
        if is_flush {
            request.sector = 0;
        }

        let error = self.0.validate(&request);
        let state = &mut *self.0.state.borrow_mut();
        let has_capacity = state.view.in_flight + state.done.len() < state.slots.len();
        let free = state.slots.iter().position(Option::is_none);
        let Some(index) = free.filter(|_| has_capacity && error.is_none()) else {
            state.view.refused += 1;
            return Err((error.unwrap_or(DiskError::Busy), request));
        };

        state.slots[index] = Some(Slot {
            request,
            done_bytes: 0,
            sent: None,
        });
        state.view.in_flight += 1;
        state.view.in_flight_high_water = state.view.in_flight_high_water.max(state.view.in_flight);

        if is_flush && !self.0.geometry.has_write_cache {
            state.finish(index, Ok(()));
        } else {
            state.waiting.push_back(index);
        }
        self.0.driver_due.set(Instant::ZERO);
        Ok(())
    }

    /// Does nothing, because the driver runs at the end of the tick anyway.
    fn kick(&mut self) {}

    fn completed(&mut self) -> Option<DiskCompletion> {
        self.0.state.borrow_mut().done.pop_front()
    }

    fn view(&self) -> DiskView {
        self.0.state.borrow().view
    }
}
