//! The interface for sending and receiving Ethernet frames.

use crate::buffer::Buffer;
use crate::limits::NETWORK_RECEIVE_FRAMES_MAX;
use crate::sync::IrqLock;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;
use core::ops::Range;

/// An Ethernet device, real or simulated.
pub trait NetworkPort {
    fn info(&self) -> NicInfo;

    /// Takes the oldest received frame.
    fn receive(&mut self) -> Option<Frame>;

    /// Returns the buffer of a received or unsent frame to the NIC.
    fn recycle(&mut self, frame: Frame);

    /// Allocates a transmit frame of at least `bytes` bytes. Returns `None` if all transmit buffers are in use.
    fn take_frame(&mut self, bytes: usize) -> Option<Frame>;

    /// Queues a frame. The NIC owns the buffer until the device has sent it.
    fn transmit(&mut self, frame: Frame, offload: Offload);

    /// Notifies the device of all buffers queued since the last call.
    fn flush(&mut self);

    fn counters(&self) -> NicCounters;

    /// Sends a frame whose buffer belongs to `owner` rather than to this NIC. Returns the frame if it cannot be sent.
    fn transmit_borrowed(&mut self, frame: Frame, _owner: u8) -> Result<(), Frame> {
        Err(frame)
    }

    /// Returns the borrowed frames that the device has sent, each with its owner.
    fn return_borrowed(&mut self, _returned: &mut Vec<(u8, Frame)>) {}

    /// The number of received frames that callers can hold before the NIC stops receiving.
    fn receive_buffers(&self) -> usize {
        NETWORK_RECEIVE_FRAMES_MAX
    }

    /// Tells the NIC how many of its receive buffers are queued elsewhere, so that it does not replace them with
    /// transmit buffers.
    fn set_lent(&mut self, _frames: usize) {}

    /// Turns polling on or off. A polled NIC raises no interrupts and keeps the loop awake.
    fn set_polled(&mut self, _is_polled: bool) {}

    /// Whether the device can currently send `tail` by scatter-gather, without copying.
    fn can_gather(&mut self, _tail: &[&[u8]]) -> bool {
        false
    }

    /// Sends a frame that consists of `headers` and a tail, which `can_gather` must have accepted. On failure,
    /// `headers` is handed back. Do not modify a fragment of the tail until `take_gathered` has returned the fragment's
    /// address.
    fn transmit_gathered(&mut self, headers: Frame, _tail: &[&[u8]]) -> Result<(), Frame> {
        Err(headers)
    }

    /// Returns the address of a fragment that the device has finished reading.
    fn take_gathered(&mut self) -> Option<usize> {
        None
    }

    fn visit_offloads(&self, _visit: &mut dyn FnMut(&OffloadView)) {}

    /// The number of queue pairs in addition to the first.
    fn extra_queue_pairs(&self) -> usize {
        0
    }

    /// Spreads incoming flows over at most the given number of extra queue pairs, and returns those pairs.
    fn spread_flows(&mut self, _pairs: usize) -> Vec<QueuePair> {
        Vec::new()
    }
}

/// A receive queue and a transmit queue that another core polls. Frames can be sent on the pair only with
/// `transmit_borrowed`.
pub type QueuePair = Arc<IrqLock<dyn NetworkPort + Send>>;

/// The status of one hardware offload.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OffloadView {
    pub name: &'static str,
    pub is_offered: bool,
    /// Why the offload is not used, or `None` if it is in use.
    pub unused_reason: Option<&'static str>,
}

/// The offset of a frame in its buffer. It aligns the IP header to a cache line, and leaves headroom for tunnel
/// headers, a VLAN tag and the device's header.
pub const FRAME_START: usize = 128 - 14;
/// Headroom reserved for the device's header.
const DEVICE_HEADER_BYTES: usize = 12;

/// The properties of a NIC; they may change when the device is unplugged.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct NicInfo {
    /// The display name, such as `eth0`.
    pub name: &'static str,
    pub hardware_address: [u8; 6],
    pub is_link_up: bool,
    /// `None` if the link is down, or if the device does not report its speed.
    pub link_mode: Option<LinkMode>,
    /// The revision of the chip: Realtek's XID, or the PCI revision of an Intel card.
    pub revision: Option<u16>,
    /// The maximum packet size, excluding the Ethernet header.
    pub mtu: usize,
    /// Whether the device completes TCP and UDP checksums on transmit.
    pub has_checksum_offload: bool,
    /// The maximum frame size for TCP segmentation offload, including all headers; 0 if unsupported.
    pub tso_bytes_max: usize,
}

/// The speed and duplex mode of a link.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LinkMode {
    pub megabits: u16,
    pub is_full_duplex: bool,
}

impl LinkMode {
    /// Whether the link has 10 Mbit/s or half duplex, which points to a fault.
    pub const fn is_degraded(self) -> bool {
        self.megabits <= 10 || !self.is_full_duplex
    }

    pub const fn duplex(self) -> &'static str {
        if self.is_full_duplex { "full" } else { "half" }
    }
}

impl fmt::Display for LinkMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} Mbit/s, {} duplex", self.megabits, self.duplex())
    }
}

/// An Ethernet frame, stored as a window into a DMA buffer.
#[derive(Debug)]
pub struct Frame {
    buffer: Buffer,
    window: Range<usize>,
    /// The checksum status of a received frame.
    pub checksums: ChecksumStatus,
    /// The offload work that the sender requested. It must be completed when the frame is forwarded.
    pub pending: Offload,
}

/// Whether the TCP or UDP checksum of a received frame has been verified.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum ChecksumStatus {
    /// The stack must verify the checksum.
    #[default]
    Unchecked,
    /// The device verified the checksum, or the frame never left the host.
    Trusted,
}

impl Frame {
    /// Creates a frame from the bytes in `window`, which is clamped to the buffer.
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

    /// Shortens the frame; a greater length has no effect.
    pub fn truncate(&mut self, length: usize) {
        self.window.end = self.window.end.min(self.window.start + length);
    }

    /// Extends the frame at both ends; `None` if headroom or tailroom is insufficient.
    pub fn grow(&mut self, front: u8, back: usize) -> Option<()> {
        let start = self.window.start.checked_sub(front.into())?;
        let end = self.window.end + back;
        (start >= DEVICE_HEADER_BYTES && end <= self.buffer.capacity()).then(|| {
            self.window = start..end;
            self.pending.shift(front.into());
        })
    }

    /// Removes `bytes` bytes from the start of the frame.
    pub fn trim_front(&mut self, bytes: u8) {
        self.window.start = self.window.end.min(self.window.start + usize::from(bytes));
        self.pending.shift(-i16::from(bytes));
    }

    /// The range of the buffer that holds the frame.
    #[inline]
    pub fn window(&self) -> Range<usize> {
        self.window.clone()
    }

    pub const fn buffer(&self) -> &Buffer {
        &self.buffer
    }

    /// The whole buffer, including the headroom.
    #[inline]
    pub const fn buffer_mut(&mut self) -> &mut Buffer {
        &mut self.buffer
    }

    #[inline]
    pub fn into_buffer(self) -> Buffer {
        self.buffer
    }
}

/// The transmit offload requested for a frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Offload {
    /// The frame is sent unchanged.
    #[default]
    None,
    /// The device computes the checksum from `start` to the end of the frame. It stores the result at `start + offset`,
    /// which must already hold the pseudo-header sum.
    Checksum { start: u16, offset: u16 },
    /// The device splits the TCP payload into segments of `segment_bytes` bytes and completes their checksums.
    Segments {
        start: u16,
        offset: u16,
        /// The total length of the Ethernet, IP and TCP headers.
        headers_bytes: u16,
        segment_bytes: u16,
        is_ipv6: bool,
    },
}

impl Offload {
    /// Adjusts the offsets after the start of the frame has moved. Cancels the offload if its header was stripped.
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

    /// Returns the offset at which summing starts and the offset at which the checksum is stored.
    #[inline]
    pub const fn checksum_offsets(self) -> Option<(usize, usize)> {
        match self {
            Self::None => None,
            Self::Checksum { start, offset } | Self::Segments { start, offset, .. } => {
                Some((start as usize, start as usize + offset as usize))
            }
        }
    }
}

/// Statistics of a NIC since its device was discovered.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct NicCounters {
    pub received_frames: u64,
    pub received_bytes: u64,
    pub sent_frames: u64,
    pub sent_bytes: u64,
    /// The number of frames that were not sent because no buffer was free or the link was down.
    pub send_refused: u64,
    /// The number of received frames that were too short or too long.
    pub receive_errors: u64,
    /// The number of frames that the device dropped for lack of buffers; `None` if it does not count them.
    pub missed_frames: Option<u64>,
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
