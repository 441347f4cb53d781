//! The receive and transmit queues of a card.

use super::frames::{ETHERNET_BYTES, FRAME_START, FramePools, HEADER_START, InFlightBuffers};
use super::header;
use super::settings::VirtioNetConfig;
use crate::limits::{FORWARDING_CORES_MAX, VIRTIO_QUEUE_ENTRIES_MAX};
use crate::virtio::queue::{DmaRegion, Virtqueue};
use crate::virtio::transport::{ProtocolError, StartError, Transport};
use alloc::collections::VecDeque;
use core::ops::Range;
use rayos_base::network_port::{Frame, NicCounters};
use rayos_platform::memory::device_address_of;

/// The number of receive buffers that are published to the device at a time.
const BATCH: u16 = 16;

/// Maximum fragments of one frame, including its headers.
const FRAGMENTS_MAX: usize = 16;

/// Flags in a queue token, above the slot index. The highest byte identifies the lender of a borrowed buffer.
const BORROWED: u32 = 1 << 16;
const GATHERED: u32 = 1 << 17;
const OWNER_SHIFT: u32 = 24;

pub(crate) struct VirtioRxQueue {
    pub queue: Virtqueue,
    buffers: InFlightBuffers,
    /// The number of buffers that the queue should have.
    pub target: usize,
    /// The number of receive buffers queued elsewhere. They count towards `target`.
    pub lent: usize,
    pub is_polled: bool,
    unpublished: u16,
    /// The queue pairs to notify after this ring has run out of buffers.
    ///
    /// With RSS, all pairs are notified. If a frame's target ring is empty, QEMU holds the frame at the pair where it
    /// arrived, and retries only when that pair is notified.
    notified: Range<u16>,
    reports_checksums: bool,
    /// Whether an interrupt has been requested since the last frame.
    is_armed: bool,
}

impl VirtioRxQueue {
    pub(crate) fn start(
        transport: &mut dyn Transport,
        settings: &VirtioNetConfig,
        pair: u16,
        target: usize,
    ) -> Result<Self, StartError> {
        let size_max = VIRTIO_QUEUE_ENTRIES_MAX as u16;
        let queue = Virtqueue::start(transport, 2 * pair, size_max, settings.features)?;
        let size = usize::from(queue.size());
        Ok(Self {
            queue,
            buffers: InFlightBuffers::new(size),
            target: target.min(size),
            lent: 0,
            is_polled: false,
            unpublished: 0,
            notified: match settings.rss {
                Some(_) => 0..settings.pairs.min(FORWARDING_CORES_MAX as u16 + 1),
                None => pair..pair + 1,
            },
            reports_checksums: settings.reports_checksums(),
            is_armed: false,
        })
    }

    /// Whether the queue has all its buffers.
    pub(crate) fn is_full(&self) -> bool {
        usize::from(self.queue.in_flight()) + self.lent >= self.target
    }

    /// Adds free buffers until the queue has enough.
    pub(crate) fn refill(&mut self, frames: &mut FramePools) {
        while !self.is_full()
            && let Some(buffer) = frames.take_rx_buffer()
        {
            let region = DmaRegion {
                device_address: buffer.device_address() + HEADER_START as u64,
                bytes: (buffer.capacity() - HEADER_START) as u32,
            };
            // There are as many slots as descriptors, so a buffer without a slot is surplus.
            let token = match self.buffers.insert(buffer) {
                Ok(token) => token,
                Err(buffer) => return frames.put(buffer),
            };
            let added = self.queue.add(&[], &[region], token);
            invariant!(added.is_ok(), "a queue below its target size is full");
            self.unpublished += 1;
        }
        let missing = self
            .target
            .saturating_sub(usize::from(self.queue.in_flight()) + self.lent);
        frames.reserve_for_rx(missing);
    }

    /// Publishes new buffers once there is a batch of them.
    pub(crate) fn publish_batch(&mut self, transport: &mut dyn Transport) {
        if self.unpublished >= BATCH {
            self.publish(transport);
        }
    }

    pub(crate) fn publish(&mut self, transport: &mut dyn Transport) {
        if self.unpublished > 0 {
            self.unpublished = 0;
            self.queue
                .flush_and_notify(transport, self.notified.clone().map(|it| 2 * it));
        }
    }

    /// Returns the next received frame. Invalid frames are counted and skipped.
    pub(crate) fn receive(
        &mut self,
        frames: &mut FramePools,
        counters: &mut NicCounters,
    ) -> Result<Option<Frame>, ProtocolError> {
        while let Some(used) = self.queue.pop()? {
            self.is_armed = false;
            let Some(buffer) = self.buffers.remove(used.token) else {
                continue;
            };

            let end = HEADER_START + used.bytes as usize;
            if end < FRAME_START + ETHERNET_BYTES {
                counters.receive_errors += 1;
                frames.put(buffer);
                self.refill(frames);
                continue;
            }

            let raw_header = buffer.bytes()[HEADER_START..].first_chunk();
            let raw_header = raw_header.filter(|_| self.reports_checksums);
            let state = raw_header.map(|raw_header| {
                (
                    header::checksum_status(raw_header),
                    header::pending_offload(raw_header),
                )
            });
            let mut frame = Frame::new(buffer, FRAME_START..end);
            (frame.checksums, frame.pending) = state.unwrap_or_default();

            counters.received_frames += 1;
            counters.received_bytes += frame.len() as u64;
            return Ok(Some(frame));
        }
        Ok(None)
    }

    /// Enables the interrupt for the next frame. Returns true if a frame has already arrived.
    pub(crate) fn prepare_sleep(&mut self) -> Result<bool, ProtocolError> {
        if self.is_polled {
            self.is_armed = false;
            self.queue.disable_interrupts();
            return Ok(true);
        }
        if self.is_armed {
            return Ok(false);
        }
        let has_more = self.queue.enable_interrupt()?;
        self.is_armed = !has_more;
        Ok(has_more)
    }

    /// Reclaims all buffers. The device must no longer be able to access them.
    pub(crate) fn drain(&mut self, frames: &mut FramePools) {
        while let Some(token) = self.queue.pop_unfinished() {
            if let Some(buffer) = self.buffers.remove(token) {
                frames.put(buffer);
            }
        }
    }
}

pub(crate) struct VirtioTxQueue {
    pub queue: Virtqueue,
    buffers: InFlightBuffers,
    /// The frame token and the address of each scatter-gather fragment in flight.
    tails: VecDeque<(u32, usize)>,
    /// Whether the stack is waiting for a free buffer.
    pub is_awaited: bool,
}

impl VirtioTxQueue {
    pub(crate) fn start(
        transport: &mut dyn Transport,
        settings: &VirtioNetConfig,
        pair: u16,
    ) -> Result<Self, StartError> {
        let size_max = VIRTIO_QUEUE_ENTRIES_MAX as u16;
        let mut queue = Virtqueue::start(transport, 2 * pair + 1, size_max, settings.features)?;
        // Sent buffers are reclaimed on demand, so interrupts are not needed.
        queue.disable_interrupts();
        Ok(Self {
            buffers: InFlightBuffers::new(usize::from(queue.size())),
            queue,
            tails: VecDeque::new(),
            is_awaited: false,
        })
    }

    pub(crate) const fn is_full(&self) -> bool {
        self.queue.free_descriptors() == 0
    }

    /// Whether `tail` can be sent by scatter-gather while leaving half of the queue free.
    pub(crate) fn can_gather(&self, tail: &[&[u8]]) -> bool {
        let spare = self
            .queue
            .free_descriptors()
            .saturating_sub(self.queue.size() / 2);
        tail.len() < FRAGMENTS_MAX.min(spare.into())
            && tail
                .iter()
                .all(|it| !it.is_empty() && device_address_of(it).is_some())
    }

    /// Queues an owned or borrowed frame. Returns the frame if the queue is full.
    #[inline]
    pub(crate) fn send(&mut self, frame: Frame, owner: Option<u8>) -> Result<(), Frame> {
        let flags = owner.map_or(0, |owner| u32::from(owner) << OWNER_SHIFT | BORROWED);
        self.add(frame, &mut [DmaRegion::default()], flags)
            .map(|_| ())
    }

    pub(crate) fn send_gathered(&mut self, headers: Frame, tail: &[&[u8]]) -> Result<(), Frame> {
        let mut fragments = [DmaRegion::default(); FRAGMENTS_MAX];
        for (index, bytes) in tail.iter().enumerate() {
            let Some((fragment, address)) =
                fragments.get_mut(index + 1).zip(device_address_of(bytes))
            else {
                return Err(headers);
            };
            fragment.device_address = address;
            fragment.bytes = bytes.len() as u32;
        }
        let token = self.add(headers, &mut fragments[..=tail.len()], GATHERED)?;
        self.tails
            .extend(tail.iter().map(|it| (token, it.as_ptr().addr())));
        Ok(())
    }

    /// Queues a descriptor chain, with the frame as `fragments[0]`.
    #[inline]
    fn add(
        &mut self,
        mut frame: Frame,
        fragments: &mut [DmaRegion],
        flags: u32,
    ) -> Result<u32, Frame> {
        let window = frame.window();
        let offload = frame.pending;
        let front = frame.buffer_mut().bytes_mut()[..window.start].last_chunk_mut();
        let Some(front) =
            front.filter(|_| usize::from(self.queue.free_descriptors()) >= fragments.len())
        else {
            return Err(frame);
        };
        header::emit(front, offload);
        let buffer = frame.into_buffer();
        let start = window.start - header::BYTES;
        fragments[0] = DmaRegion {
            device_address: buffer.device_address() + start as u64,
            bytes: (window.end - start) as u32,
        };
        let token = flags
            | self
                .buffers
                .insert(buffer)
                .map_err(|it| Frame::new(it, window))?;
        let added = self.queue.add(fragments, &[], token);
        invariant!(added.is_ok(), "a queue with space refuses a frame");
        Ok(token)
    }

    /// Releases the memory of a frame that the device has finished with.
    #[inline]
    fn release(&mut self, token: u32, frames: &mut FramePools) {
        let Some(buffer) = self.buffers.remove(token % BORROWED) else {
            return;
        };
        if token & BORROWED != 0 {
            let owner = (token >> OWNER_SHIFT) as u8;
            return frames.borrowed.push((owner, Frame::new(buffer, 0..0)));
        }
        frames.put(buffer);
        if token & GATHERED != 0 {
            let first = self.tails.iter().take_while(|it| it.0 != token).count();
            let count = self
                .tails
                .range(first..)
                .take_while(|it| it.0 == token)
                .count();
            let read = self.tails.drain(first..first + count);
            frames.gathered.extend(read.map(|(_, address)| address));
        }
    }

    /// Reclaims the buffers of sent frames.
    pub(crate) fn reclaim(&mut self, frames: &mut FramePools) -> Result<(), ProtocolError> {
        while let Some(used) = self.queue.pop()? {
            self.release(used.token, frames);
        }
        Ok(())
    }

    /// If the stack is waiting for a buffer, requests an interrupt once half of the pending frames are sent. Returns
    /// true if that has already happened.
    pub(crate) fn prepare_sleep(&mut self) -> Result<bool, ProtocolError> {
        if !self.is_awaited || self.queue.in_flight() == 0 {
            return Ok(false);
        }
        let half = self.queue.in_flight().div_ceil(2);
        let has_more = self.queue.enable_interrupt_after(half)?;
        self.is_awaited = !has_more;
        Ok(has_more)
    }

    /// Reclaims all buffers, once the device can no longer access them.
    pub(crate) fn drain(&mut self, frames: &mut FramePools) {
        while let Some(token) = self.queue.pop_unfinished() {
            self.release(token, frames);
        }
    }
}
