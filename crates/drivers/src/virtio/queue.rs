//! A split virtqueue (virtio 1.2, 2.7).
//!
//! Nothing that the device can write to is trusted: the driver keeps its own record of the
//! descriptors in flight, their chains and their lengths.
//! Invariant: a chain is in flight from `add` until `pop` or `pop_unfinished` returns its token.

use super::transport::{EVENT_INDEX, ProtocolError, QueueLayout, StartError, Transport, invalid};
use crate::limits::VIRTIO_QUEUE_ENTRIES_MAX;
use alloc::boxed::Box;
use core::sync::atomic::{Ordering::SeqCst, fence};
use rayos_base::fixed::Full;
use rayos_platform::memory::{MemoryError, SharedMemory};

const DESCRIPTOR_BYTES: usize = 16;
const USED_BYTES: usize = 8;
const NEXT: u16 = 1;
const WRITABLE: u16 = 2;
/// A flag of the available ring, which tells the device that it need not interrupt.
const NO_INTERRUPT: u16 = 1;
/// A flag of the used ring, which tells the driver that it need not notify.
const NO_NOTIFY: u16 = 1;

/// A contiguous memory region of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DmaRegion {
    pub device_address: u64,
    pub bytes: u32,
}

impl DmaRegion {
    /// Returns the region of `memory` that starts at offset `at` and is `bytes` long.
    pub(crate) fn of(memory: &SharedMemory, at: usize, bytes: usize) -> Self {
        Self {
            device_address: memory.device_address() + at as u64,
            bytes: bytes as u32,
        }
    }
}

/// A completed request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct UsedElement {
    /// The token given to `add`.
    pub token: u32,
    /// The number of bytes that the device wrote. It never exceeds the size of the writable regions.
    pub bytes: u32,
}

/// The driver's own record of a descriptor.
#[derive(Clone, Copy, Default)]
struct Slot {
    /// The next descriptor in the chain or in the free list.
    next: u16,
    /// The number of descriptors in the chain that starts here; 0 if none does.
    chain: u16,
    token: u32,
    /// The number of device-writable bytes in the chain.
    offered: u32,
}

/// The counters of a queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct QueueView {
    pub index: u16,
    pub size: u16,
    pub in_flight: u16,
    pub added: u64,
    pub used: u64,
    /// How many times the device was notified.
    pub notifications: u64,
    /// The number of requests that were refused because too few descriptors were free.
    pub refused: u64,
    /// The number of completions for which the driver had requested an interrupt.
    pub expected_interrupts: u64,
}

pub struct Virtqueue {
    index: u16,
    size: u16,
    mask: u16,
    has_event_index: bool,
    memory: SharedMemory,
    available: usize,
    used: usize,
    slots: Box<[Slot]>,
    free_head: u16,
    free: u16,
    in_flight: u16,
    /// The next index of the available ring.
    next_available: u16,
    /// The published index of the available ring.
    published: u16,
    /// The next index of the used ring.
    next_used: u16,
    /// The index of the used ring when the driver last read it.
    seen_used: u16,
    wants_interrupts: bool,
    /// Whether the next completion must raise an interrupt.
    is_armed: bool,
    /// Whether it is an error for the device to report more bytes than the writable regions hold.
    checks_lengths: bool,
    counts: QueueView,
}

impl Virtqueue {
    /// Creates a queue of `size` entries, a power of two; it is not set up in the device yet.
    pub fn new(index: u16, size: u16, has_event_index: bool) -> Result<Self, MemoryError> {
        invariant!(
            size.is_power_of_two() && usize::from(size) <= VIRTIO_QUEUE_ENTRIES_MAX,
            "a queue of {size} entries"
        );

        let count = usize::from(size);
        let available = DESCRIPTOR_BYTES * count;
        // Offset by four bytes, so that each ring element is one aligned word.
        let used = (available + 6 + 2 * count).next_multiple_of(64) + 4;
        let memory = SharedMemory::allocate(used + 6 + USED_BYTES * count)?;

        let free_slot = |next| Slot {
            next: next % size,
            ..Slot::default()
        };
        Ok(Self {
            index,
            size,
            mask: size - 1,
            has_event_index,
            memory,
            available,
            used,
            slots: (1..=size).map(free_slot).collect(),
            free_head: 0,
            free: size,
            in_flight: 0,
            next_available: 0,
            published: 0,
            next_used: 0,
            seen_used: 0,
            wants_interrupts: true,
            is_armed: false,
            checks_lengths: true,
            counts: QueueView {
                index,
                size,
                ..QueueView::default()
            },
        })
    }

    /// Creates queue `index` and sets it up in the device. The queue gets the largest supported size up to `size_max`.
    pub fn start(
        transport: &mut dyn Transport,
        index: u16,
        size_max: u16,
        features: u64,
    ) -> Result<Self, StartError> {
        if index >= transport.queues() {
            return Err(StartError::NoQueue(index));
        }
        let size = match transport.queue_size_max(index) {
            0 => return Err(StartError::NoQueue(index)),
            offered if !offered.is_power_of_two() => return invalid("queue size", offered),
            offered => offered.min(size_max).min(VIRTIO_QUEUE_ENTRIES_MAX as u16),
        };
        let queue = Self::new(index, size, features & EVENT_INDEX != 0)?;
        transport.start_queue(index, &queue.layout())?;
        Ok(queue)
    }

    /// Stops checking the lengths in the used ring. Some devices wrongly count the bytes that they read as bytes
    /// written.
    pub(crate) fn ignore_used_lengths(&mut self) {
        self.checks_lengths = false;
    }

    pub fn layout(&self) -> QueueLayout {
        let start = self.memory.device_address();
        QueueLayout {
            size: self.size,
            descriptors: start,
            available: start + self.available as u64,
            used: start + self.used as u64,
        }
    }

    /// The shared memory, for fake devices.
    pub const fn memory(&self) -> &SharedMemory {
        &self.memory
    }

    pub const fn size(&self) -> u16 {
        self.size
    }

    /// The number of free descriptors.
    pub(crate) const fn free_descriptors(&self) -> u16 {
        self.free
    }

    /// The number of requests in flight.
    pub(crate) const fn in_flight(&self) -> u16 {
        self.in_flight
    }

    pub(crate) const fn view(&self) -> QueueView {
        QueueView {
            in_flight: self.in_flight,
            ..self.counts
        }
    }

    /// Adds a request made of device-readable regions followed by device-writable regions. The device sees the request
    /// after `publish`, and `pop` returns its token on completion.
    #[inline]
    pub fn add(
        &mut self,
        readable: &[DmaRegion],
        writable: &[DmaRegion],
        token: u32,
    ) -> Result<(), Full> {
        let count = readable.len() + writable.len();
        if count == 0 || count > usize::from(self.free) {
            self.counts.refused += 1;
            return Err(Full);
        }

        let head = self.free_head;
        let mut descriptor = head;
        for (number, region) in readable.iter().chain(writable).enumerate() {
            let next = self.slots[usize::from(descriptor)].next;
            let mut flags = 0;
            if number >= readable.len() {
                flags |= WRITABLE;
            }
            if number + 1 < count {
                flags |= NEXT;
            }
            self.write_descriptor(descriptor, region, flags, next);
            descriptor = next;
        }

        let offered = writable.iter().map(|region| region.bytes);
        let slot = &mut self.slots[usize::from(head)];
        slot.chain = count as u16;
        slot.token = token;
        slot.offered = offered.fold(0, u32::saturating_add);
        self.free_head = descriptor;
        self.free -= count as u16;
        self.in_flight += 1;

        // The available ring names a chain by its first descriptor.
        let entry = usize::from(self.next_available & self.mask);
        self.memory.write_u16(self.available + 4 + 2 * entry, head);
        self.next_available = self.next_available.wrapping_add(1);
        self.counts.added += 1;
        Ok(())
    }

    /// Offers receive buffer `index` to the device. The buffers lie at the start of `memory`, and each is `bytes` long.
    pub(crate) fn post_buffer(&mut self, memory: &SharedMemory, index: usize, bytes: usize) {
        let region = DmaRegion::of(memory, index * bytes, bytes);
        // Cannot fail: the queue has an entry for each buffer.
        let _ = self.add(&[], &[region], index as u32);
    }

    pub(crate) fn post_all_buffers(&mut self, memory: &SharedMemory, bytes: usize) {
        (0..self.entries()).for_each(|index| self.post_buffer(memory, index, bytes));
    }

    #[inline]
    fn write_descriptor(&self, descriptor: u16, region: &DmaRegion, flags: u16, next: u16) {
        let at = DESCRIPTOR_BYTES * usize::from(descriptor);
        let length_flags_next =
            u64::from(region.bytes) | u64::from(flags) << 32 | u64::from(next) << 48;
        self.memory.write_u64(at, region.device_address);
        self.memory.write_u64(at + 8, length_flags_next);
    }

    /// Publishes all added requests; true if the device wants a notification.
    pub fn publish(&mut self) -> bool {
        let old = self.published;
        let new = self.next_available;
        if old == new {
            return false;
        }
        self.memory.write_u16_release(self.available + 2, new);
        self.published = new;
        // The index must be visible before the notification flag is read; otherwise both sides
        // could wait for each other.
        fence(SeqCst);
        if self.has_event_index {
            let event = self
                .memory
                .read_u16(self.used + 4 + USED_BYTES * self.entries());
            is_passed(event, old, new)
        } else {
            self.memory.read_u16(self.used) & NO_NOTIFY == 0
        }
    }

    /// Publishes the added requests, and notifies the device unless it has suppressed notifications.
    pub(crate) fn flush(&mut self, transport: &mut dyn Transport) {
        self.flush_and_notify(transport, [self.index]);
    }

    /// Like `flush`, but notifies each of `queues`.
    pub(crate) fn flush_and_notify(
        &mut self,
        transport: &mut dyn Transport,
        queues: impl IntoIterator<Item = u16>,
    ) {
        if self.publish() {
            self.counts.notifications += 1;
            queues.into_iter().for_each(|it| transport.notify(it));
        }
    }

    /// Takes the next completed request, if there is one.
    #[inline]
    pub fn pop(&mut self) -> Result<Option<UsedElement>, ProtocolError> {
        if self.next_used == self.seen_used && !self.refresh_used()? {
            return Ok(None);
        }
        let at = self.used + 4 + USED_BYTES * usize::from(self.next_used & self.mask);
        let element = self.memory.read_u64(at);
        let id = element as u32;
        let bytes = (element >> 32) as u32;
        let queue = self.index;
        let Some(&slot) = self.slots.get(id as usize) else {
            return Err(ProtocolError::UsedId { queue, id });
        };
        if slot.chain == 0 {
            return Err(ProtocolError::UsedIdle { queue, id });
        }
        if bytes > slot.offered && self.checks_lengths {
            return Err(ProtocolError::UsedLength {
                queue,
                bytes,
                offered: slot.offered,
            });
        }
        self.next_used = self.next_used.wrapping_add(1);
        self.release(id as u16);
        self.counts.used += 1;
        Ok(Some(UsedElement {
            token: slot.token,
            bytes: bytes.min(slot.offered),
        }))
    }

    /// Like `pop`, but enables the interrupt for the next completion before returning `None`.
    #[inline]
    pub(crate) fn pop_or_arm(&mut self) -> Result<Option<UsedElement>, ProtocolError> {
        loop {
            let used = self.pop()?;
            if used.is_some() || !self.enable_interrupt()? {
                return Ok(used);
            }
        }
    }

    /// Reads the index of the used ring. Returns true if there are new completions.
    fn refresh_used(&mut self) -> Result<bool, ProtocolError> {
        let index = self.memory.read_u16_acquire(self.used + 2);
        let ahead = index.wrapping_sub(self.next_used);
        if ahead > self.in_flight {
            return Err(ProtocolError::UsedIndex {
                queue: self.index,
                index,
                last: self.next_used,
                in_flight: self.in_flight,
            });
        }
        self.seen_used = index;
        if ahead > 0 && self.is_armed {
            self.is_armed = false;
            self.counts.expected_interrupts += 1;
        }
        Ok(ahead > 0)
    }

    /// Enables the interrupt for the next completion. Returns true if a completion has arrived in the meantime, in
    /// which case the caller must pop it first.
    pub(crate) fn enable_interrupt(&mut self) -> Result<bool, ProtocolError> {
        self.enable_interrupt_after(1)
    }

    /// Disables interrupts, which are not needed while the queue is being polled.
    pub(crate) fn disable_interrupts(&mut self) {
        if self.wants_interrupts {
            self.wants_interrupts = false;
            self.is_armed = false;
            // Set the event index to a past value, which recurs only after 65,536 completions.
            self.set_suppression(self.next_used.wrapping_sub(1), NO_INTERRUPT);
        }
    }

    /// Writes `used_event` if the event index was negotiated, and the available ring's `flags` otherwise (2.7.7).
    fn set_suppression(&self, used_event: u16, flags: u16) {
        let event_at = self.available + 4 + 2 * self.entries();
        if self.has_event_index {
            self.memory.write_u16(event_at, used_event)
        } else {
            self.memory.write_u16(self.available, flags)
        }
    }

    /// Requests an interrupt once `count` (at least one) completions are pending; returns true if they already are.
    /// Devices without an event index interrupt on every completion.
    pub fn enable_interrupt_after(&mut self, count: u16) -> Result<bool, ProtocolError> {
        let count = if self.has_event_index {
            count.max(1)
        } else {
            1
        };
        self.wants_interrupts = true;
        self.set_suppression(self.next_used.wrapping_add(count - 1), 0);
        // The flag must be visible before the ring is checked; otherwise a completion could be
        // missed.
        fence(SeqCst);
        let has_completions = self.refresh_used()?;
        self.is_armed = count == 1 && !has_completions;
        Ok(self.seen_used.wrapping_sub(self.next_used) >= count)
    }

    const fn entries(&self) -> usize {
        self.size as usize
    }

    /// Returns the chain at `head` to the free list.
    fn release(&mut self, head: u16) {
        let chain = self.slots[usize::from(head)].chain;
        let mut last = head;
        for _ in 1..chain {
            last = self.slots[usize::from(last)].next;
        }
        self.slots[usize::from(head)].chain = 0;
        self.slots[usize::from(last)].next = self.free_head;
        self.free_head = head;
        self.free += chain;
        self.in_flight -= 1;
    }

    /// Takes back one unfinished request after the device was reset.
    pub(crate) fn pop_unfinished(&mut self) -> Option<u32> {
        let head = self.slots.iter().position(|slot| slot.chain > 0)?;
        let token = self.slots[head].token;
        self.release(head as u16);
        Some(token)
    }
}

/// Whether the index passed `event` on the way from `old` to `new`.
const fn is_passed(event: u16, old: u16, new: u16) -> bool {
    new.wrapping_sub(event).wrapping_sub(1) < new.wrapping_sub(old)
}
