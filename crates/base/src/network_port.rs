//! The network interface of a machine: frames in both directions.

use crate::buffer::Buffer;
use crate::limits::NETWORK_RECEIVE_FRAMES_MAX;
use crate::sync::IrqLock;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;

/// An Ethernet device, real or simulated.
pub trait NetworkPort {
    fn info(&self) -> NicInfo;

    /// The oldest frame that has arrived and was not taken yet.
    fn receive(&mut self) -> Option<Frame>;

    /// Gives the memory of a received frame, or of one that was never sent, back to the port.
    fn recycle(&mut self, frame: Frame);

    /// An empty frame of at least `bytes` to build in; `None` when all are on their way.
    fn take_frame(&mut self, bytes: usize) -> Option<Frame>;

    /// Puts a frame on its way. The port keeps the memory until the device has sent it.
    fn transmit(&mut self, frame: Frame, offload: Offload);

    /// Tells the device about all that was handed over since the last call.
    fn flush(&mut self);

    fn counters(&self) -> NicCounters;

    /// Sends a frame whose memory belongs to `owner`, or refuses it.
    fn transmit_borrowed(&mut self, frame: Frame, _owner: u8) -> Result<(), Frame> {
        Err(frame)
    }

    /// Gives back borrowed frames that the device has sent, each with its owner.
    fn return_borrowed(&mut self, _returned: &mut Vec<(u8, Frame)>) {}

    /// How many received frames can be outside the port before it stops receiving.
    fn receive_buffers(&self) -> usize {
        NETWORK_RECEIVE_FRAMES_MAX
    }

    /// So many of its frames wait elsewhere; it must not replace them with its send buffers.
    fn set_lent(&mut self, _frames: usize) {}

    /// A polled port raises no interrupts, and keeps the loop awake.
    fn set_polled(&mut self, _is_polled: bool) {}

    /// Can the device read these bytes where they are, right now?
    fn can_gather(&mut self, _tail: &[&[u8]]) -> bool {
        false
    }

    /// Sends headers and a tail that `can_gather` has accepted, or refuses them. No piece of the
    /// tail may change until `take_gathered` has returned its address.
    fn transmit_gathered(&mut self, headers: Frame, _tail: &[&[u8]]) -> Result<(), Frame> {
        Err(headers)
    }

    /// The address of a piece that the device has read.
    fn take_gathered(&mut self) -> Option<usize> {
        None
    }

    fn visit_offloads(&self, _visit: &mut dyn FnMut(&OffloadView)) {}

    /// Pairs of queues that it has besides its own.
    fn extra_queue_pairs(&self) -> usize {
        0
    }

    /// Spreads the flows that arrive over up to so many further pairs of queues, and returns them.
    fn spread_flows(&mut self, _pairs: usize) -> Vec<QueuePair> {
        Vec::new()
    }
}

/// A pair of queues that another core polls. It sends only borrowed frames.
pub type QueuePair = Arc<IrqLock<dyn NetworkPort + Send>>;

/// Work that a device may do for the kernel.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OffloadView {
    pub name: &'static str,
    pub is_offered: bool,
    /// `None` if it is used.
    pub unused_reason: Option<&'static str>,
}

/// Where a frame starts in its buffer: the IP header is aligned to a cache line, and a tunnel's
/// headers, a VLAN tag and the device's header fit in front.
pub const FRAME_START: usize = 128 - 14;
/// What stays free in front of a frame for the device's header.
const DEVICE_HEADER_BYTES: usize = 12;

/// What is known of a port; it may change when its device is unplugged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NicInfo {
    /// `eth0`: the name that tables show.
    pub name: &'static str,
    pub hardware_address: [u8; 6],
    pub is_link_up: bool,
    /// Bytes of the largest packet behind the Ethernet header.
    pub mtu: usize,
    /// The device completes the checksum of a TCP or UDP segment that is sent.
    pub has_checksum_offload: bool,
    /// The device cuts TCP segments of up to so many bytes, all headers included; 0 when it does not.
    pub tso_bytes_max: usize,
}

/// A frame in memory that a device can reach; the frame's bytes are a window of it.
#[derive(Debug)]
pub struct Frame {
    buffer: Buffer,
    window: Range<usize>,
    /// What is known of the checksums inside a received frame.
    pub checksums: ChecksumStatus,
    /// What its sender has left undone; whoever forwards the frame must see to it.
    pub pending: Offload,
}

/// Who has looked at the TCP or UDP checksum of a received frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum ChecksumStatus {
    /// Nobody; the stack has to.
    #[default]
    Unchecked,
    /// The device has, or the frame never left the host.
    Trusted,
}

impl Frame {
    /// `window` must lie inside of the buffer; it is cut where it does not.
    #[inline]
    pub fn new(buffer: Buffer, window: Range<usize>) -> Self {
        let end = window.end.min(buffer.capacity());
        Self {
            window: window.start.min(end)..end,
            buffer,
            checksums: ChecksumStatus::Unchecked,
            pending: Offload::None,
        }
    }

    #[inline]
    pub fn bytes(&self) -> &[u8] {
        &self.buffer.bytes()[self.window.clone()]
    }

    #[inline]
    pub fn bytes_mut(&mut self) -> &mut [u8] {
        &mut self.buffer.bytes_mut()[self.window.clone()]
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.window.len()
    }

    pub fn is_empty(&self) -> bool {
        self.window.is_empty()
    }

    /// Makes the frame shorter; longer lengths change nothing.
    pub fn truncate(&mut self, length: usize) {
        self.window.end = self.window.end.min(self.window.start + length);
    }

    /// Adds bytes in front and behind; `None` if the buffer has no room for them.
    pub fn grow(&mut self, front: u8, back: usize) -> Option<()> {
        let start = self.window.start.checked_sub(front.into())?;
        let end = self.window.end + back;
        (start >= DEVICE_HEADER_BYTES && end <= self.buffer.capacity()).then(|| {
            self.window = start..end;
            self.pending.shift(front.into());
        })
    }

    /// Takes bytes off the front.
    pub fn skip(&mut self, bytes: u8) {
        self.window.start = self.window.end.min(self.window.start + usize::from(bytes));
        self.pending.shift(-i16::from(bytes));
    }

    /// Where in the buffer the frame's bytes are.
    #[inline]
    pub fn window(&self) -> Range<usize> {
        self.window.clone()
    }

    pub const fn buffer(&self) -> &Buffer {
        &self.buffer
    }

    /// The whole buffer, the room in front of the frame included.
    #[inline]
    pub const fn buffer_mut(&mut self) -> &mut Buffer {
        &mut self.buffer
    }

    #[inline]
    pub fn into_buffer(self) -> Buffer {
        self.buffer
    }
}

/// What the device does to a frame on its way out.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Offload {
    /// Sends it as it is.
    #[default]
    None,
    /// Sums from `start` to the end and stores the result `offset` bytes behind `start`,
    /// where the pseudo header's sum already stands.
    Checksum { start: u16, offset: u16 },
    /// Cuts the TCP segment into ones of `segment_bytes` of payload and completes their checksums.
    Segments {
        start: u16,
        offset: u16,
        /// Bytes in front of the payload: Ethernet, IP and TCP headers.
        headers_bytes: u16,
        segment_bytes: u16,
        is_ipv6: bool,
    },
}

impl Offload {
    /// The headers have moved in their frame; a checksum that was cut off is not needed any more.
    fn shift(&mut self, by: i16) {
        if let Self::Segments { headers_bytes, .. } = self {
            *headers_bytes = headers_bytes.saturating_add_signed(by);
        }
        if let Self::Checksum { start, .. } | Self::Segments { start, .. } = self {
            match start.checked_add_signed(by) {
                Some(moved) => *start = moved,
                None => *self = Self::None,
            }
        }
    }

    /// Where the open checksum begins to sum, and where it is stored.
    #[inline]
    pub const fn partial_checksum(self) -> Option<(usize, usize)> {
        match self {
            Self::None => None,
            Self::Checksum { start, offset } | Self::Segments { start, offset, .. } => {
                Some((start as usize, start as usize + offset as usize))
            }
        }
    }
}

/// What has gone through a port since its device was found.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct NicCounters {
    pub received_frames: u64,
    pub received_bytes: u64,
    pub sent_frames: u64,
    pub sent_bytes: u64,
    /// Frames that were to be sent while no memory or no link was there.
    pub send_refused: u64,
    /// Frames of the device that were no frames: too short, too long.
    pub receive_errors: u64,
}

impl NicInfo {
    pub const fn supports_tso(&self) -> bool {
        self.tso_bytes_max > 0 && self.has_checksum_offload
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn buffer(length: usize) -> Buffer {
        Buffer::new(std::boxed::Box::leak(std::vec![0; length].into()), 0)
    }

    #[test]
    fn a_window_never_leaves_its_buffer() {
        let mut frame = Frame::new(buffer(8), 4..20);
        assert_eq!((frame.window(), frame.len()), (4..8, 4));
        frame.truncate(9);
        assert_eq!(frame.len(), 4);
        frame.truncate(1);
        assert_eq!(frame.bytes().len(), 1);
        assert!(Frame::new(buffer(8), 12..20).is_empty());
    }
}
