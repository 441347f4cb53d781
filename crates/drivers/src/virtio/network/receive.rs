//! The receive queue of a card.

use super::frames::{ETHERNET_BYTES, FRAME_START, FramePools, HEADER_START, InFlightBuffers};
use super::header;
use super::settings::VirtioNetConfig;
use crate::limits::{FORWARDING_CORES_MAX, VIRTIO_QUEUE_ENTRIES_MAX};
use crate::virtio::protocol_error::ProtocolError;
use crate::virtio::queue::{DmaRegion, QueueView, Virtqueue};
use crate::virtio::transport::{StartError, Transport};
use core::ops::Range;
use rayos_base::network_port::{Frame, NicCounters};

/// Buffers that are published together.
const BATCH: u16 = 16;

pub(crate) struct VirtioRxQueue {
    queue: Virtqueue,
    buffers: InFlightBuffers,
    /// The number of buffers that the queue should have.
    target: usize,
    /// Buffers that are lent out; they count towards `target`.
    pub lent: usize,
    pub is_polled: bool,
    unpublished: u16,
    /// The pairs to notify after this ring has run empty. With RSS that is all of them: QEMU holds a frame at the pair
    /// on which it arrived, whichever ring is exhausted, and resumes only when that pair is notified.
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
        let queue = Virtqueue::start(transport, 2 * pair, size_max, settings.has_event_index())?;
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

    pub(crate) const fn target(&self) -> usize {
        self.target
    }

    /// Adds free buffers until the queue has enough.
    pub(crate) fn refill(&mut self, frames: &mut FramePools) {
        while !self.is_full() {
            let Some(buffer) = frames.take_to_receive() else {
                break;
            };
            let region = DmaRegion {
                device_address: buffer.device_address() + HEADER_START as u64,
                bytes: (buffer.capacity() - HEADER_START) as u32,
            };
            // There are as many slots as descriptors, so a buffer without a slot is surplus.
            let token = match self.buffers.insert(buffer) {
                Ok(token) => token,
                Err(buffer) => return frames.put(buffer),
            };
            if self.queue.add(&[], &[region], token).is_err() {
                if let Some(buffer) = self.buffers.remove(token) {
                    frames.put(buffer);
                }
                break;
            }
            self.unpublished += 1;
        }
        let missing = self
            .target
            .saturating_sub(usize::from(self.queue.in_flight()) + self.lent);
        frames.set_wanted(missing);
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
                .flush_as(transport, self.notified.clone().map(|it| 2 * it));
        }
    }

    /// The next frame; invalid ones are counted and skipped.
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
            let state = raw_header
                .map(|raw_header| (header::checksums(raw_header), header::pending(raw_header)));
            let mut frame = Frame::new(buffer, FRAME_START..end);
            (frame.checksums, frame.pending) = state.unwrap_or_default();
            counters.received_frames += 1;
            counters.received_bytes += frame.len() as u64;
            return Ok(Some(frame));
        }
        Ok(None)
    }

    /// Enables the interrupt for the next frame; true if there is one already.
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

    /// Takes back all buffers; the device cannot access them any more.
    pub(crate) fn drain(&mut self, frames: &mut FramePools) {
        while let Some(token) = self.queue.drain() {
            if let Some(buffer) = self.buffers.remove(token) {
                frames.put(buffer);
            }
        }
    }

    pub(crate) const fn view(&self) -> QueueView {
        self.queue.view()
    }
}
