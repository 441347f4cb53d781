//! The transmit queue of a card.

use super::frames::{FramePools, InFlightBuffers};
use super::header;
use super::settings::VirtioNetConfig;
use crate::limits::VIRTIO_QUEUE_ENTRIES_MAX;
use crate::virtio::protocol_error::ProtocolError;
use crate::virtio::queue::{DmaRegion, QueueView, Virtqueue};
use crate::virtio::transport::{StartError, Transport};
use alloc::collections::VecDeque;
use rayos_base::network_port::Frame;
use rayos_platform::memory::device_address_of;

/// Maximum fragments of one frame, including its headers.
const FRAGMENTS_MAX: usize = 16;

/// Token flags, above the buffer's slot index. The highest byte holds the owner of a borrowed buffer.
const BORROWED: u32 = 1 << 16;
const GATHERED: u32 = 1 << 17;
const OWNER_SHIFT: u32 = 24;

pub(crate) struct VirtioTxQueue {
    queue: Virtqueue,
    buffers: InFlightBuffers,
    /// Scatter-gather fragments in flight: the token of their frame, and their address.
    tails: VecDeque<(u32, usize)>,
    /// Whether the stack is waiting for a free buffer.
    is_awaited: bool,
}

impl VirtioTxQueue {
    pub(crate) fn start(
        transport: &mut dyn Transport,
        settings: &VirtioNetConfig,
        pair: u16,
    ) -> Result<Self, StartError> {
        let size_max = VIRTIO_QUEUE_ENTRIES_MAX as u16;
        let mut queue = Virtqueue::start(
            transport,
            2 * pair + 1,
            size_max,
            settings.has_event_index(),
        )?;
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
        self.queue.space() == 0
    }

    /// Whether `tail` can be sent by scatter-gather while leaving half of the queue free.
    pub(crate) fn can_gather(&self, tail: &[&[u8]]) -> bool {
        let spare = self.queue.space().saturating_sub(self.queue.size() / 2);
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
            (fragment.device_address, fragment.bytes) = (address, bytes.len() as u32);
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
        let (window, offload) = (frame.window(), frame.pending);
        let front = frame.buffer_mut().bytes_mut()[..window.start].last_chunk_mut();
        let Some(front) = front.filter(|_| usize::from(self.queue.space()) >= fragments.len())
        else {
            return Err(frame);
        };
        header::emit(front, offload);
        let (buffer, start) = (frame.into_buffer(), window.start - header::BYTES);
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

    /// Publishes all added frames and notifies the device.
    pub(crate) fn flush(&mut self, transport: &mut dyn Transport) {
        self.queue.flush(transport);
    }

    /// Reclaims the buffers of sent frames.
    pub(crate) fn reclaim(&mut self, frames: &mut FramePools) -> Result<(), ProtocolError> {
        while let Some(used) = self.queue.pop()? {
            self.release(used.token, frames);
        }
        Ok(())
    }

    /// Sets whether the stack waits for a free buffer.
    pub(crate) const fn set_awaited(&mut self, is_awaited: bool) {
        self.is_awaited = is_awaited;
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
        while let Some(token) = self.queue.drain() {
            self.release(token, frames);
        }
    }

    pub(crate) const fn view(&self) -> QueueView {
        self.queue.view()
    }
}
