//! Virtio network cards: frames are passed in shared buffers, without copying.
//!
//! Each frame has one buffer, with the virtio header in front. Received frames, including coalesced segments of up to
//! 64 KiB, are contiguous; frames are sent from the buffer in which they were built.
//! Invariant: every buffer is in a pool, in one of the two queues, or with the caller.
//!
//! Additional queue pairs (virtio 1.2, 5.1.6.5.6 and 5.1.6.5.7) outlive resets, and get their buffers when first used.
//! Invariant: no flow is steered to a pair before the pair has buffers.

pub(crate) mod frames;
mod header;
mod queues;
mod settings;

use super::transport::{ProtocolError, set_driver_ok};
use crate::devices::driver::{DeviceEvent, Driver};
use crate::devices::entry::PortView;
use crate::limits::{
    FORWARDING_CORES_MAX, NETWORK_PORTS_MAX, NETWORK_SEND_FRAMES_MAX, NETWORK_SEND_SEGMENTS_MAX,
};
use crate::virtio::queue::{DmaRegion, QueueView, Virtqueue};
use crate::virtio::transport::{StartError, Transport};
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use frames::{BufferPlan, FramePools, LARGE_BYTES};
use queues::{VirtioRxQueue, VirtioTxQueue};
use rayos_base::limits::NETWORK_RECEIVE_FRAMES_MAX;
use rayos_base::network_port::{
    Frame, NetworkPort, NicCounters, NicInfo, Offload, OffloadView, QueuePair,
};
use rayos_base::sync::IrqLock;
use rayos_base::time::Instant;
use rayos_platform::memory::{self, SharedMemory};
use settings::VirtioNetConfig;

/// The virtio device ID.
pub(crate) const KIND: u16 = 1;

pub(crate) const NAMES: [&str; NETWORK_PORTS_MAX] = ["eth0", "eth1", "eth2", "eth3"];
/// The largest frame that can be sent with segmentation offload, including headers.
const SEGMENT_FRAME_BYTES_MAX: usize = 65_535;

const RECEIVE_FRAMES: usize = 128;
const CLASS_PAIRS: u8 = 4;
const SET_PAIRS: u8 = 0;
const SET_RSS: u8 = 1;
const TABLE_ENTRIES_MAX: u16 = 128;
/// The fields that the device hashes: the addresses and the TCP or UDP ports, for both IPv4 and IPv6.
const HASH_TYPES: u32 = 0x3f;
/// A key that hashes both directions of a connection alike, so they reach the same core (Woo and Park, 2012).
const KEY: [[u8; 2]; 20] = [[0x6d, 0x5a]; 20];
/// The offset of the device's acknowledgement. The space before it fits the longest command.
const ACK_AT: usize = 512;

/// The state that exists only while there is a device.
struct Session {
    transport: Box<dyn Transport>,
    settings: VirtioNetConfig,
    receiver: VirtioRxQueue,
    sender: VirtioTxQueue,
    /// The protocol error that ended the session; the device table then resets the device.
    error: Option<ProtocolError>,
    /// Whether the session has stopped, after which the device must not be accessed.
    is_stopped: bool,
}

impl Session {
    fn new(
        transport: Box<dyn Transport>,
        settings: VirtioNetConfig,
        (receiver, sender): (VirtioRxQueue, VirtioTxQueue),
    ) -> Self {
        Self {
            transport,
            settings,
            receiver,
            sender,
            error: None,
            is_stopped: false,
        }
    }
}

#[derive(Default)]
pub(crate) struct ExtraQueuePairs {
    all: Vec<Arc<IrqLock<NetworkCard>>>,
    control: Option<(Virtqueue, SharedMemory)>,
    /// The requested number of pairs; `steered` is the number last configured in the device.
    wanted: usize,
    steered: usize,
    /// Whether the device or `wanted` has changed.
    is_changed: bool,
}

impl ExtraQueuePairs {
    /// Sets up the queues in a device that is starting.
    pub(crate) fn start(
        &mut self,
        device: &mut dyn Transport,
        settings: &VirtioNetConfig,
        facts: NicInfo,
    ) -> Result<(), StartError> {
        let count = usize::from(settings.pairs - 1).min(FORWARDING_CORES_MAX);
        let mut started = Vec::new();
        for pair in 1..=count as u16 {
            let mut receiver = VirtioRxQueue::start(device, settings, pair, RECEIVE_FRAMES)?;
            receiver.is_polled = true;
            receiver.prepare_sleep()?;
            started.push((receiver, VirtioTxQueue::start(device, settings, pair)?));
        }

        for (index, queues) in started.into_iter().enumerate() {
            let session = Session::new(device.duplicate(), *settings, queues);
            if index == self.all.len() {
                let card = NetworkCard {
                    facts,
                    ..NetworkCard::default()
                };
                self.all.push(Arc::new(IrqLock::new(card)));
            }
            // Only the first pair tracks the link state.
            self.all[index].with(|it| {
                it.session = Some(session);
                it.facts.is_link_up = true;
            });
        }

        if count > 0 {
            let queue = Virtqueue::start(device, 2 * settings.pairs, 4, settings.features)?;
            self.control = Some((queue, SharedMemory::allocate(ACK_AT + 1)?));
            self.is_changed = true;
        }
        Ok(())
    }

    pub(crate) fn spread(&mut self, pairs: usize) -> Vec<QueuePair> {
        self.is_changed |= core::mem::replace(&mut self.wanted, pairs) != pairs;
        let used = self.all.iter().take(pairs);
        used.map(|it| it.clone() as QueuePair).collect()
    }

    /// Whether a command is ready to be sent.
    pub(crate) fn has_pending_command(&self) -> bool {
        self.is_changed
            && self
                .control
                .as_ref()
                .is_some_and(|it| it.0.in_flight() == 0)
    }

    pub(crate) fn for_each(&self, mut work: impl FnMut(&mut NetworkCard)) {
        self.all.iter().for_each(|it| it.with(&mut work));
    }

    pub(crate) fn reclaim(&mut self) {
        self.for_each(NetworkCard::reclaim);
        self.control = None;
        self.steered = 0;
    }

    /// Applies the requested steering, and reports the errors of all pairs.
    pub(crate) fn poll(
        &mut self,
        device: &mut dyn Transport,
        settings: &VirtioNetConfig,
    ) -> Result<(), ProtocolError> {
        let Some((queue, memory)) = &mut self.control else {
            return Ok(());
        };
        if queue.pop()?.is_some() && memory.read_u8(ACK_AT) != 0 {
            // The device rejected the command; all frames still arrive on the first pair.
            self.steered = 0;
        }
        if queue.in_flight() == 0 && self.is_changed {
            self.is_changed = false;
            let wanted = self.all.iter().take(self.wanted);
            let ready = wanted.take_while(|it| it.with(NetworkCard::fill)).count();
            if ready != core::mem::replace(&mut self.steered, ready) {
                send(queue, memory, &steering_command(settings, ready as u16));
                queue.enable_interrupt()?;
                queue.flush(device);
            }
        }
        // If another core has locked a pair, check that pair in a later tick.
        let mut used = self.all.iter().take(self.steered);
        let error = used.find_map(|pair| pair.try_with(|it| it.session.as_ref()?.error)?);
        error.map_or(Ok(()), Err)
    }
}

/// One queue pair of a card. The first pair also owns the additional ones.
#[derive(Default)]
pub(crate) struct NetworkCard {
    facts: NicInfo,
    frames: FramePools,
    counters: NicCounters,
    session: Option<Session>,
    pairs: ExtraQueuePairs,
}

impl NetworkCard {
    /// Creates port number `instance`, with no card attached yet. Returns `None` if there are too many ports.
    pub(crate) fn new(instance: usize) -> Option<Self> {
        let mut card = Self::default();
        card.facts.name = NAMES.get(instance)?;
        Some(card)
    }

    /// Chooses the number and size of buffers for the features that the device offers.
    const fn plan(offered: u64) -> BufferPlan {
        BufferPlan {
            packet_bytes: settings::DEFAULT_MTU,
            receives_large: VirtioNetConfig::offers_lro(offered),
            sends_large: VirtioNetConfig::offers_tso(offered),
            receive: NETWORK_RECEIVE_FRAMES_MAX,
            send_small: NETWORK_SEND_FRAMES_MAX,
            send_large: NETWORK_SEND_SEGMENTS_MAX,
        }
    }

    fn start(&mut self, mut transport: Box<dyn Transport>) -> Result<Session, StartError> {
        let device = transport.as_mut();
        let free_bytes = memory::free_bytes().saturating_add(self.frames.total_bytes());
        let offered = device.offered_features();
        let mut plan = Self::plan(offered).shrink_to_fit(free_bytes);
        let settings = VirtioNetConfig::negotiate(device, offered, plan.receives_large)?;
        plan.packet_bytes = settings.mtu;
        plan = plan.shrink_to_fit(free_bytes);
        plan.receives_large &= settings.has_lro();
        plan.sends_large &= settings.has_tso();
        self.frames.prepare(&plan)?;
        let receiver = VirtioRxQueue::start(device, &settings, 0, plan.receive)?;
        let sender = VirtioTxQueue::start(device, &settings, 0)?;
        self.pairs.start(device, &settings, self.facts)?;
        set_driver_ok(device);
        self.facts.hardware_address = settings.hardware_address;
        self.facts.mtu = settings.mtu;
        self.facts.is_link_up = settings.is_link_up;
        self.facts.has_checksum_offload = settings.completes_checksums();
        self.facts.tso_bytes_max = if plan.sends_large {
            SEGMENT_FRAME_BYTES_MAX.min(LARGE_BYTES)
        } else {
            0
        };
        let mut session = Session::new(transport, settings, (receiver, sender));
        session.receiver.refill(&mut self.frames);
        session.receiver.publish(session.transport.as_mut());
        Ok(session)
    }

    /// Reclaims the buffers of sent frames.
    fn reclaim_sent(&mut self) {
        if let Some(session) = Self::running(&mut self.session) {
            session.error = session.sender.reclaim(&mut self.frames).err();
        }
    }

    #[inline]
    fn send(&mut self, frame: Frame, owner: Option<u8>, tail: &[&[u8]]) -> Result<(), Frame> {
        if self.session.as_ref().is_some_and(|it| it.sender.is_full()) {
            self.reclaim_sent();
        }
        let bytes = frame.len() + tail.iter().map(|it| it.len()).sum::<usize>();
        let sent = match Self::running(&mut self.session).filter(|_| self.facts.is_link_up) {
            Some(session) if tail.is_empty() => session.sender.send(frame, owner),
            Some(session) => session.sender.send_gathered(frame, tail),
            None => Err(frame),
        };
        if sent.is_ok() {
            self.counters.sent_frames += 1;
            self.counters.sent_bytes += bytes as u64;
        } else {
            self.counters.send_refused += 1;
        }
        sent
    }

    /// Returns the session, or `None` if the device must not be accessed.
    fn running(session: &mut Option<Session>) -> Option<&mut Session> {
        session
            .as_mut()
            .filter(|session| !session.is_stopped && session.error.is_none())
    }

    /// Allocates and posts the buffers of an additional pair. Returns false if there is no device or not enough memory.
    fn fill(&mut self) -> bool {
        let Some(session) = Self::running(&mut self.session) else {
            return false;
        };
        let plan = BufferPlan {
            packet_bytes: session.settings.mtu,
            receives_large: session.settings.has_lro(),
            sends_large: false,
            receive: RECEIVE_FRAMES,
            send_small: 0,
            send_large: 0,
        };
        let fitted =
            plan.shrink_to_fit(memory::free_bytes().saturating_add(self.frames.total_bytes()));
        let plan = BufferPlan {
            receive: fitted.receive,
            ..plan
        };
        if self.frames.prepare(&plan).is_err() {
            return false;
        }
        session.receiver.refill(&mut self.frames);
        self.flush();
        true
    }
}

impl Driver for NetworkCard {
    fn name(&self) -> &'static str {
        "virtio-net"
    }

    fn label(&self) -> &'static str {
        self.facts.name
    }

    fn attach(&mut self, transport: Box<dyn Transport>, _: Instant) -> Result<(), StartError> {
        self.session = Some(self.start(transport)?);
        Ok(())
    }

    fn poll(&mut self, _: Instant, event: DeviceEvent) -> Result<(), ProtocolError> {
        let Some(session) = &mut self.session else {
            return Ok(());
        };
        if let Some(error) = session.error {
            return Err(error);
        }
        if session.is_stopped {
            return Ok(());
        }
        let transport = session.transport.as_mut();
        if event.has_config_changed {
            self.facts.is_link_up = session.settings.read_link(transport);
        }
        self.pairs.poll(transport, &session.settings)
    }

    fn prepare_sleep(&mut self) -> Result<bool, ProtocolError> {
        let Some(session) = Self::running(&mut self.session) else {
            return Ok(false);
        };
        if !session.receiver.is_full() {
            // Sent buffers can be reused for receiving.
            session.sender.reclaim(&mut self.frames)?;
        }
        session.receiver.refill(&mut self.frames);
        session.receiver.publish(session.transport.as_mut());
        let has_received = session.receiver.prepare_sleep()?;
        let has_sent = session.sender.prepare_sleep()?;
        Ok(has_received || has_sent || self.pairs.has_pending_command())
    }

    fn stop(&mut self) {
        self.facts.is_link_up = false;
        if let Some(session) = &mut self.session {
            session.is_stopped = true;
        }
        self.pairs.for_each(Self::stop);
    }

    fn reclaim(&mut self) {
        if let Some(mut session) = self.session.take() {
            session.receiver.drain(&mut self.frames);
            session.sender.drain(&mut self.frames);
            self.frames.reserve_for_rx(0);
        }
        self.pairs.reclaim();
    }

    fn visit_queues(&self, visit: &mut dyn FnMut(&QueueView)) {
        if let Some(session) = &self.session {
            visit(&session.receiver.queue.view());
            visit(&session.sender.queue.view());
        }
    }

    fn network_port(&mut self) -> Option<&mut dyn NetworkPort> {
        Some(self)
    }

    fn port_view(&self) -> Option<PortView> {
        Some(PortView::of(self))
    }
}

impl NetworkPort for NetworkCard {
    fn info(&self) -> NicInfo {
        self.facts
    }

    fn receive(&mut self) -> Option<Frame> {
        let session = Self::running(&mut self.session)?;
        let received = session
            .receiver
            .receive(&mut self.frames, &mut self.counters);
        received.inspect_err(|it| session.error = Some(*it)).ok()?
    }

    fn recycle(&mut self, frame: Frame) {
        self.frames.put(frame.into_buffer());
        if let Some(session) = Self::running(&mut self.session) {
            session.receiver.refill(&mut self.frames);
            session.receiver.publish_batch(session.transport.as_mut());
        }
    }

    fn take_frame(&mut self, bytes: usize) -> Option<Frame> {
        self.frames.take_tx_frame(bytes).or_else(|| {
            // Reclaiming the buffers of sent frames may free a suitable buffer.
            self.reclaim_sent();
            let session = Self::running(&mut self.session)?;
            let frame = self.frames.take_tx_frame(bytes);
            session.sender.is_awaited = frame.is_none();
            frame
        })
    }

    fn transmit(&mut self, mut frame: Frame, offload: Offload) {
        frame.pending = offload;
        if let Err(frame) = self.send(frame, None, &[]) {
            self.frames.put(frame.into_buffer());
        }
    }

    fn transmit_borrowed(&mut self, frame: Frame, owner: u8) -> Result<(), Frame> {
        self.send(frame, Some(owner), &[])
    }

    fn return_borrowed(&mut self, returned: &mut Vec<(u8, Frame)>) {
        self.reclaim_sent();
        returned.append(&mut self.frames.borrowed);
    }

    fn receive_buffers(&self) -> usize {
        self.session.as_ref().map_or(0, |it| it.receiver.target)
    }

    fn set_lent(&mut self, frames: usize) {
        if let Some(session) = Self::running(&mut self.session) {
            session.receiver.lent = frames;
            session.receiver.refill(&mut self.frames);
        }
    }

    fn set_polled(&mut self, is_polled: bool) {
        if let Some(session) = &mut self.session {
            session.receiver.is_polled = is_polled;
        }
    }

    fn can_gather(&mut self, tail: &[&[u8]]) -> bool {
        self.reclaim_sent();
        Self::running(&mut self.session).is_some_and(|it| it.sender.can_gather(tail))
    }

    fn transmit_gathered(&mut self, headers: Frame, tail: &[&[u8]]) -> Result<(), Frame> {
        self.send(headers, None, tail)
    }

    fn take_gathered(&mut self) -> Option<usize> {
        if self.frames.gathered.is_empty() {
            self.reclaim_sent();
        }
        self.frames.gathered.pop()
    }

    fn visit_offloads(&self, visit: &mut dyn FnMut(&OffloadView)) {
        if let Some(session) = &self.session {
            session.settings.visit_offloads(
                self.facts.tso_bytes_max > 0,
                self.pairs.steered > 0,
                visit,
            );
        }
    }

    fn extra_queue_pairs(&self) -> usize {
        self.pairs.all.len()
    }

    fn spread_flows(&mut self, pairs: usize) -> Vec<QueuePair> {
        self.pairs.spread(pairs)
    }

    fn flush(&mut self) {
        if let Some(session) = Self::running(&mut self.session) {
            session.receiver.publish(session.transport.as_mut());
            session.sender.queue.flush(session.transport.as_mut());
        }
    }

    fn counters(&self) -> NicCounters {
        let mut sum = self.counters;
        self.pairs.for_each(|pair| {
            sum.received_frames += pair.counters.received_frames;
            sum.received_bytes += pair.counters.received_bytes;
            sum.sent_frames += pair.counters.sent_frames;
            sum.sent_bytes += pair.counters.sent_bytes;
            sum.send_refused += pair.counters.send_refused;
            sum.receive_errors += pair.counters.receive_errors;
        });
        sum
    }
}

/// Builds the steering command. With RSS, IP traffic goes to the additional pairs and other traffic to the first pair.
/// Without RSS, the device chooses among all pairs.
fn steering_command(settings: &VirtioNetConfig, extra_pairs: u16) -> Vec<u8> {
    let Some(rss) = settings.rss else {
        return [[CLASS_PAIRS, SET_PAIRS], (extra_pairs + 1).to_le_bytes()].concat();
    };
    let entries: u16 = 1 << rss.table_entries.clamp(1, TABLE_ENTRIES_MAX).ilog2();
    let table = (0..entries).map(|entry| entry.checked_rem(extra_pairs).map_or(0, |it| it + 1));
    let words = [entries - 1, 0]
        .into_iter()
        .chain(table)
        .chain([extra_pairs + 1]);
    let mut bytes = alloc::vec![CLASS_PAIRS, SET_RSS];
    bytes.extend((rss.hash_types & HASH_TYPES).to_le_bytes());
    bytes.extend(words.flat_map(u16::to_le_bytes));
    bytes.push(size_of_val(&KEY) as u8);
    bytes.extend(KEY.as_flattened());
    bytes
}

fn send(queue: &mut Virtqueue, memory: &SharedMemory, command: &[u8]) {
    memory.write_bytes(0, command);
    let region = |at, bytes| DmaRegion::of(memory, at, bytes);
    // If the queue is too small for the command, all frames keep arriving on the first pair.
    let _ = queue.add(&[region(0, command.len())], &[region(ACK_AT, 1)], 0);
}

#[cfg(test)]
mod tests;
