//! A network port over two descriptor rings that a NIC processes in order.
//!
//! The port outlives its card, because frames that the stack holds return to its pools.
//! Invariant: every buffer is in a pool, in one of the two rings, or with the caller.

use super::{Error, Host, PAGE_BYTES, Result, invalid, wait_until};
use crate::limits::{CARD_RECEIVE_FRAMES_MAX, NETWORK_SEND_FRAMES_MAX, NETWORK_SEND_SEGMENTS_MAX};
use crate::virtio::network::frames::{BufferPlan, ETHERNET_BYTES, FramePools};
use crate::virtio::transport::ProtocolError;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::rc::Rc;
use alloc::vec::Vec;
use rayos_base::buffer::Buffer;
use rayos_base::limits::NETWORK_RECEIVE_FRAMES_MAX;
use rayos_base::network_port::{FRAME_START, Frame, NetworkPort, NicCounters, NicInfo, Offload};
use rayos_base::time::{Duration, Instant};
use rayos_platform::memory;

pub(crate) const MTU: usize = 1500;
/// The most bytes that a card may write to a receive buffer. Buffers are whole pages, so they are large enough.
pub(crate) const RECEIVE_BYTES: usize = 2048;
/// The size of a receive ring with a head and a tail, which cannot be completely full.
pub(crate) const RECEIVE_ENTRIES: usize = 2 * CARD_RECEIVE_FRAMES_MAX;
/// A card gets more receive buffers than a virtio card only while they fit in this fraction of the free memory.
const RECEIVE_MEMORY_DIVISOR: u64 = 32;
/// How often drivers read a card's counter of missed frames, at most.
pub(crate) const STATISTICS_MILLIS: u64 = 500;
pub(crate) const SEND_ENTRIES: usize = 1024;
/// The buffer size per descriptor that every supported card can handle.
pub(crate) const FRAGMENT_BYTES: usize = 4096;
const SEGMENTS_BYTES_MAX: usize = 65_535;
/// The number of ring entries needed to send the largest frame. Besides the data descriptors, one entry describes the
/// offload and one must stay empty.
const FRAME_ENTRIES_MAX: usize = SEGMENTS_BYTES_MAX.div_ceil(FRAGMENT_BYTES) + 2;
/// The number of new receive buffers that makes a full batch to publish to the card.
const BATCH: usize = 32;
/// Polling interval while the stack waits for transmit buffers; sent frames raise no interrupt.
const SEND_POLL: Duration = Duration::from_micros(200);
const SEND_TIMEOUT: Duration = Duration::from_secs(10);

/// The descriptor rings of a card, implemented once per card type. Ring positions count descriptors since the card was
/// started, and never wrap.
pub(crate) trait NicRings {
    /// Whether the card supports checksum offload and TCP segmentation offload.
    fn has_offloads(&self) -> bool {
        true
    }
    /// Offset of a received frame in its buffer.
    fn frame_start(&self) -> usize {
        FRAME_START
    }
    /// The length to which frames are padded before the card gets them.
    fn frame_bytes_min(&self) -> usize {
        0
    }
    fn revision(&self) -> Option<u16> {
        None
    }
    fn receive_buffers_max(&self) -> usize {
        CARD_RECEIVE_FRAMES_MAX
    }
    fn send_entries(&self) -> usize {
        SEND_ENTRIES
    }
    fn is_link_up(&self, host: &Host) -> bool {
        host.is_link_up.get()
    }
    fn add_buffer(&self, at: usize, address: u64);
    fn publish_buffers(&self, host: &Host, end: usize);
    /// Length of the frame received at position `at`, if any; 0 for a damaged frame.
    fn received(&mut self, at: usize) -> Result<Option<usize>>;
    /// Moves the oldest received frame into its buffer, if the card has not put it there by DMA.
    fn copy_received(&mut self, _buffer: &mut [u8]) {}
    /// Writes the descriptors of a frame; returns the position after them.
    fn add_frame(&mut self, at: usize, frame: (u64, &[u8]), tcp: Option<TcpOffload>) -> usize;
    fn publish_frames(&self, host: &Host, end: usize);
    /// Whether the card has sent the frame whose descriptors end at `end`.
    fn is_sent(&mut self, end: usize) -> Result<bool>;
}

/// A NIC that has started but has no name yet, with its MAC address.
pub struct PendingCard(Box<dyn NicRings>, [u8; 6]);

impl PendingCard {
    /// `number` is the MAC address, with its first byte in the lowest bits.
    pub(crate) fn new(rings: Box<dyn NicRings>, number: u64) -> Result<Self> {
        if number == 0 || number & 1 != 0 {
            return invalid("hardware address", number);
        }
        let [address @ .., _, _] = number.to_le_bytes();
        Ok(Self(rings, address))
    }
}

impl Host {
    /// Registers a card. `low` and `high` are the values of its MAC address registers.
    pub(crate) fn register_card(&self, rings: Box<dyn NicRings>, low: u32, high: u32) -> Result {
        let number = u64::from(high & 0xffff) << 32 | u64::from(low);
        self.card.set(Some(PendingCard::new(rings, number)?));
        self.has_changes.set(true);
        self.is_started.set(true);
        Ok(())
    }

    /// Waits until the registered card has its receive buffers, or until power-off.
    pub(crate) async fn wait_for_buffers(&self) {
        wait_until(|| self.has_buffers.get() || self.is_powering_off.get()).await;
    }

    pub(crate) fn add_missed_frames(&self, count: u64) {
        let before = self.missed_frames.get().unwrap_or(0);
        self.missed_frames.set(Some(before + count));
    }
}

/// Header offsets of a TCP segment whose checksum is offloaded.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct TcpOffload {
    pub is_ipv6: bool,
    pub ip: u32,
    pub tcp: u32,
    pub payload: u32,
    /// Segment size for segmentation offload; 0 to disable it.
    pub segment_bytes: u32,
}

pub(crate) struct Card {
    facts: NicInfo,
    frames: FramePools,
    counters: NicCounters,
    session: Option<Session>,
}

struct Session {
    host: Rc<Host>,
    rings: Box<dyn NicRings>,
    frame_start: usize,
    error: Option<Error>,
    buffers: VecDeque<Buffer>,
    /// Ring position of the first of `buffers`.
    receive_at: usize,
    buffers_published: usize,
    buffers_wanted: usize,
    lent: usize,
    is_polled: bool,
    /// The frames being sent. Each is stored with the ring position after its last descriptor and, if its buffer is
    /// borrowed, the buffer's owner.
    sending: VecDeque<(usize, Option<u8>, Frame)>,
    sent_to: usize,
    send_at: usize,
    frames_published: usize,
    /// The last observed `sent_to` and its time, for the transmit watchdog.
    progress: (usize, Instant),
    is_awaited: bool,
}

impl Card {
    pub(crate) fn new(name: &'static str) -> Self {
        Self {
            facts: NicInfo {
                name,
                mtu: MTU,
                has_checksum_offload: true,
                ..NicInfo::default()
            },
            frames: FramePools::default(),
            counters: NicCounters::default(),
            session: None,
        }
    }

    pub(crate) fn attach(
        &mut self,
        host: Rc<Host>,
        PendingCard(rings, address): PendingCard,
    ) -> Result {
        // The session of a USB adapter, which does no DMA to these buffers, lasts until the next card comes.
        self.detach();

        let free_bytes = memory::free_bytes().saturating_add(self.frames.total_bytes());
        let plan = BufferPlan {
            packet_bytes: RECEIVE_BYTES,
            receives_large: false,
            sends_large: rings.has_offloads(),
            receive: affordable_buffers(free_bytes).min(rings.receive_buffers_max()),
            send_small: NETWORK_SEND_FRAMES_MAX,
            // The ring has no room for more of the large send buffers than this.
            send_large: NETWORK_SEND_SEGMENTS_MAX / 2,
        };
        let plan = plan.shrink_to_fit(free_bytes);
        self.frames.prepare(&plan)?;

        self.facts.hardware_address = address;
        self.facts.revision = rings.revision();
        self.facts.has_checksum_offload = rings.has_offloads();
        self.facts.tso_bytes_max = if plan.sends_large {
            SEGMENTS_BYTES_MAX
        } else {
            0
        };

        self.session = Some(Session {
            progress: (0, host.now.get()),
            host: host.clone(),
            frame_start: rings.frame_start(),
            rings,
            error: None,
            buffers: VecDeque::with_capacity(plan.receive),
            receive_at: 0,
            buffers_published: 0,
            buffers_wanted: plan.receive,
            lent: 0,
            is_polled: false,
            sending: VecDeque::new(),
            sent_to: 0,
            send_at: 0,
            frames_published: 0,
            is_awaited: false,
        });
        self.refill();
        host.has_buffers.set(true);
        host.wake();
        Ok(())
    }

    /// Reclaims all buffers. The card's DMA must be disabled.
    pub(crate) fn detach(&mut self) {
        if let Some(session) = self.session.take() {
            session
                .buffers
                .into_iter()
                .for_each(|it| self.frames.put(it));
            session
                .sending
                .into_iter()
                .for_each(|it| release(&mut self.frames, it));
            self.frames.reserve_for_rx(0);
        }
    }

    /// Called before the loop sleeps. Returns true if work is pending.
    pub(crate) fn prepare_sleep(&mut self, now: Instant) -> Result<bool> {
        self.reclaim_sent();
        self.refill();
        let Some(session) = &mut self.session else {
            return Ok(false);
        };
        session.error.map_or(Ok(()), Err)?;
        let now = now - session.host.paused.get();
        let is_busy = session.sent_to < session.frames_published && session.is_link_up();
        if !is_busy || session.progress.0 != session.sent_to {
            session.progress = (session.sent_to, now);
        } else if now.since(session.progress.1) >= SEND_TIMEOUT {
            return Err(ProtocolError::Timeout {
                name: "transmission",
            }
            .into());
        }
        let is_awaited = core::mem::take(&mut session.is_awaited);
        if is_awaited && is_busy {
            session.host.wake_at(now + SEND_POLL);
        }
        let has_space_again = is_awaited && session.sending.is_empty();
        Ok(session.is_polled || has_space_again || session.has_received()?)
    }

    fn refill(&mut self) {
        let Some(session) = &mut self.session else {
            return;
        };
        let wanted = session.buffers_wanted.saturating_sub(session.lent);
        let mut end = session.receive_at + session.buffers.len();
        while session.buffers.len() < wanted
            && let Some(buffer) = self.frames.take_rx_buffer()
        {
            session
                .rings
                .add_buffer(end, buffer.device_address() + session.frame_start as u64);
            session.buffers.push_back(buffer);
            end += 1;
        }
        self.frames
            .reserve_for_rx(wanted.saturating_sub(session.buffers.len()));
        // Register writes are slow, so batch them while the card has plenty of buffers.
        if end - session.buffers_published >= (session.buffers.len() / 4).clamp(1, BATCH) {
            session.buffers_published = end;
            session.rings.publish_buffers(&session.host, end);
        }
    }

    fn reclaim_sent(&mut self) {
        let Some(session) = &mut self.session else {
            return;
        };
        while let Some(&(end, ..)) = session.sending.front() {
            let is_sent = session.rings.is_sent(end);
            session.error = session.error.or(is_sent.err());
            let Some(sent) = session.sending.pop_front_if(|_| is_sent == Ok(true)) else {
                return;
            };
            session.sent_to = end;
            release(&mut self.frames, sent);
        }
    }

    fn send(&mut self, mut frame: Frame, owner: Option<u8>) -> core::result::Result<(), Frame> {
        if self.session.as_ref().is_some_and(Session::is_full) {
            self.flush();
            self.reclaim_sent();
        }
        let session = self.session.as_mut();
        let session = session.filter(|it| it.is_link_up() && !it.is_full());
        let Some((session, tcp)) = session.and_then(|it| Some((it, prepare(&mut frame)?))) else {
            self.counters.send_refused += 1;
            return Err(frame);
        };
        self.counters.sent_frames += 1;
        self.counters.sent_bytes += frame.len() as u64;
        let bytes = frame.len();
        if let padding @ 1.. = session.rings.frame_bytes_min().saturating_sub(bytes)
            && frame.grow(0, padding).is_some()
        {
            frame.bytes_mut()[bytes..].fill(0);
        }
        let address = frame.buffer().device_address() + frame.window().start as u64;
        session.send_at = session
            .rings
            .add_frame(session.send_at, (address, frame.bytes()), tcp);
        session.sending.push_back((session.send_at, owner, frame));
        Ok(())
    }
}

impl Session {
    fn is_link_up(&self) -> bool {
        self.rings.is_link_up(&self.host)
    }

    fn is_full(&self) -> bool {
        self.send_at - self.sent_to + FRAME_ENTRIES_MAX > self.rings.send_entries()
    }

    /// Whether a frame is ready. Fails if the card has skipped a buffer, which would block all later frames for ever.
    fn has_received(&mut self) -> Result<bool> {
        if self.peek()?.is_some() {
            return Ok(true);
        }
        let has_next =
            self.buffers.len() > 1 && self.rings.received(self.receive_at + 1)?.is_some();
        if has_next && self.peek()?.is_none() {
            invalid("skipped descriptor", self.receive_at as u64)
        } else {
            Ok(has_next)
        }
    }

    fn peek(&mut self) -> Result<Option<usize>> {
        if self.buffers.is_empty() {
            return Ok(None);
        }
        match self.rings.received(self.receive_at)? {
            Some(bytes) if bytes > RECEIVE_BYTES => invalid("frame length", bytes as u64),
            bytes => Ok(bytes),
        }
    }
}

/// The number of receive buffers to plan for. `BufferPlan::shrink_to_fit` reduces it further on the smallest machines.
fn affordable_buffers(free_bytes: u64) -> usize {
    let count = free_bytes / RECEIVE_MEMORY_DIVISOR / PAGE_BYTES as u64;
    1 << count.max(NETWORK_RECEIVE_FRAMES_MAX as u64).ilog2()
}

fn release(frames: &mut FramePools, (_, owner, frame): (usize, Option<u8>, Frame)) {
    match owner {
        Some(owner) => frames.borrowed.push((owner, frame)),
        None => frames.put(frame.into_buffer()),
    }
}

/// Chooses the offloads for a frame; `None` if it cannot be sent. Emulated cards parse the headers themselves, so only
/// plain, untunnelled TCP is offloaded.
fn prepare(frame: &mut Frame) -> Option<Option<TcpOffload>> {
    let pending = frame.pending;
    let bytes = frame.bytes_mut();
    let is_short = (ETHERNET_BYTES..=RECEIVE_BYTES).contains(&bytes.len());
    let Some((start, checksum_at)) = pending.checksum_offsets() else {
        return is_short.then_some(None);
    };

    let partial_sum = u16::from_be_bytes(*bytes.get(checksum_at..)?.first_chunk()?);
    let tcp = find_tcp(bytes).filter(|it| it.tcp as usize == start && checksum_at == start + 16);
    let (checksum, tcp) = match (tcp, pending) {
        (
            Some(mut tcp),
            Offload::Segments {
                segment_bytes: size @ 1..=1460,
                ..
            },
        ) if (tcp.payload as usize + usize::from(size) + 1..=SEGMENTS_BYTES_MAX)
            .contains(&bytes.len()) =>
        {
            tcp.segment_bytes = size.into();
            if !tcp.is_ipv6 {
                bytes[tcp.ip as usize + 10..][..2].fill(0);
            }
            // The card adds the length of each segment to the pseudo header's sum.
            let length = (bytes.len() - start) as u16;
            (fold(u64::from(partial_sum) + u64::from(!length)), Some(tcp))
        }
        _ if !is_short => return None,
        (Some(tcp), _) => (partial_sum, Some(tcp)),
        (None, _) => (checksum(&bytes[start..]), None),
    };

    bytes[checksum_at..checksum_at + 2].copy_from_slice(&checksum.to_be_bytes());
    Some(tcp)
}

fn find_tcp(frame: &[u8]) -> Option<TcpOffload> {
    const TCP: u8 = 6;
    let ip = if frame.get(12..14)? == [0x81, 0] {
        18
    } else {
        14
    };
    let header = frame.get(ip..ip + 20)?;
    let (is_ipv6, tcp) = match frame[ip - 2..ip] {
        [0x08, 0x00] if header[9] == TCP => (false, ip + usize::from(header[0] & 15) * 4),
        [0x86, 0xdd] if header[6] == TCP => (true, ip + 40),
        _ => return None,
    };
    Some(TcpOffload {
        is_ipv6,
        ip: ip as u32,
        tcp: tcp as u32,
        payload: tcp as u32 + u32::from(frame.get(tcp + 12)? >> 4) * 4,
        segment_bytes: 0,
    })
}

/// Computes the Internet checksum (RFC 1071). The result is never 0, which means "no checksum" in UDP.
fn checksum(bytes: &[u8]) -> u16 {
    let (words, rest) = bytes.as_chunks();
    let mut last = [0; 4];
    last[..rest.len()].copy_from_slice(rest);
    let words = words.iter().chain([&last]);
    !fold(words.map(|it| u64::from(u32::from_be_bytes(*it))).sum())
}

const fn fold(sum: u64) -> u16 {
    (sum % 0xffff) as u16
}

impl NetworkPort for Card {
    fn info(&self) -> NicInfo {
        let linked = self.session.as_ref().filter(|it| it.is_link_up());
        NicInfo {
            is_link_up: linked.is_some(),
            link_mode: linked.and_then(|it| it.host.link_mode.get()),
            ..self.facts
        }
    }

    fn receive(&mut self) -> Option<Frame> {
        let session = self.session.as_mut()?;
        loop {
            let bytes = session
                .peek()
                .inspect_err(|it| session.error = Some(*it))
                .ok()??;
            let mut buffer = session.buffers.pop_front()?;
            session
                .rings
                .copy_received(&mut buffer.bytes_mut()[session.frame_start..]);
            session.receive_at += 1;
            session.host.expects_interrupt.set(true);
            if bytes >= ETHERNET_BYTES {
                self.counters.received_frames += 1;
                self.counters.received_bytes += bytes as u64;
                return Some(Frame::new(
                    buffer,
                    session.frame_start..session.frame_start + bytes,
                ));
            }
            self.counters.receive_errors += 1;
            self.frames.put(buffer);
        }
    }

    fn recycle(&mut self, frame: Frame) {
        self.frames.put(frame.into_buffer());
        self.refill();
    }

    fn take_frame(&mut self, bytes: usize) -> Option<Frame> {
        self.frames.take_tx_frame(bytes).or_else(|| {
            self.reclaim_sent();
            let session = self.session.as_mut()?;
            let frame = self.frames.take_tx_frame(bytes);
            session.is_awaited |= frame.is_none() && !session.sending.is_empty();
            frame
        })
    }

    fn transmit(&mut self, mut frame: Frame, offload: Offload) {
        frame.pending = offload;
        if let Err(frame) = self.send(frame, None) {
            self.frames.put(frame.into_buffer());
        }
    }

    fn transmit_borrowed(&mut self, frame: Frame, owner: u8) -> core::result::Result<(), Frame> {
        self.send(frame, Some(owner))
    }

    fn return_borrowed(&mut self, returned: &mut Vec<(u8, Frame)>) {
        self.reclaim_sent();
        returned.append(&mut self.frames.borrowed);
    }

    fn receive_buffers(&self) -> usize {
        self.session.as_ref().map_or(0, |it| it.buffers_wanted)
    }

    fn set_lent(&mut self, frames: usize) {
        if let Some(session) = &mut self.session {
            session.lent = frames;
        }
    }

    fn set_polled(&mut self, is_polled: bool) {
        if let Some(session) = &mut self.session {
            session.is_polled = is_polled;
        }
    }

    fn flush(&mut self) {
        if let Some(session) = self
            .session
            .as_mut()
            .filter(|it| it.frames_published != it.send_at)
        {
            session.frames_published = session.send_at;
            session.rings.publish_frames(&session.host, session.send_at);
        }
    }

    fn counters(&self) -> NicCounters {
        let session = self.session.as_ref();
        NicCounters {
            missed_frames: session.and_then(|it| it.host.missed_frames.get()),
            ..self.counters
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_receive_ring_follows_the_free_memory() {
        let counts = [0, 63, 64, 128].map(|mebibytes| affordable_buffers(mebibytes << 20));
        assert_eq!(counts, [256, 256, 512, 1024]);
    }
}
