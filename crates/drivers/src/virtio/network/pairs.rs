//! The additional queue pairs of a card, and flow steering.
//!
//! Virtio 1.2, 5.1.6.5.6 and 5.1.6.5.7. Pairs outlive resets; they get buffers when they are first used.
//! Invariant: no flow is steered to a pair before it has buffers.

use super::frames::BufferPlan;
use super::receive::VirtioRxQueue;
use super::send::VirtioTxQueue;
use super::settings::VirtioNetConfig;
use super::{NetworkCard, Session};
use crate::devices::driver::Driver;
use crate::limits::FORWARDING_CORES_MAX;
use crate::virtio::protocol_error::ProtocolError;
use crate::virtio::queue::{DmaRegion, Virtqueue};
use crate::virtio::transport::{StartError, Transport};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem::take;
use rayos_base::network_port::{NetworkPort, NicInfo, QueuePair};
use rayos_base::sync::IrqLock;
use rayos_platform::memory::{self, SharedMemory};

const RECEIVE_FRAMES: usize = 128;
const CLASS_PAIRS: u8 = 4;
const SET_PAIRS: u8 = 0;
const SET_RSS: u8 = 1;
const TABLE_ENTRIES_MAX: u16 = 128;
/// Addresses, and ports of TCP and UDP, for IPv4 and IPv6.
const HASH_TYPES: u32 = 0x3f;
/// Gives both directions of a connection the same hash (Woo and Park, 2012), and so the same core.
const KEY: [[u8; 2]; 20] = [[0x6d, 0x5a]; 20];
/// Offset of the device's acknowledgement, after the longest command.
const ACK_AT: usize = 512;

#[derive(Default)]
pub(crate) struct ExtraQueuePairs {
    all: Vec<Arc<IrqLock<NetworkCard>>>,
    control: Option<(Virtqueue, SharedMemory)>,
    /// The requested number of pairs; `steered` is the number last configured in the device.
    wanted: usize,
    steered: usize,
    /// The device or `wanted` has changed.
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
                // Only the first pair tracks the link state.
                let facts = NicInfo {
                    is_link_up: true,
                    ..facts
                };
                self.all
                    .push(Arc::new(IrqLock::new(NetworkCard::with_facts(facts))));
            }
            self.all[index].with(|it| (it.session, it.facts.is_link_up) = (Some(session), true));
        }
        if count > 0 {
            let queue =
                Virtqueue::start(device, 2 * settings.pairs, 4, settings.has_event_index())?;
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

    pub(crate) const fn count(&self) -> usize {
        self.all.len()
    }

    pub(crate) const fn are_used(&self) -> bool {
        self.steered > 0
    }

    /// Whether a command is ready to be sent.
    pub(crate) fn is_due(&self) -> bool {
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
        (self.control, self.steered) = (None, 0);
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
        if queue.in_flight() == 0 && take(&mut self.is_changed) {
            let wanted = self.all.iter().take(self.wanted);
            let ready = wanted.take_while(|it| it.with(NetworkCard::fill)).count();
            if ready != core::mem::replace(&mut self.steered, ready) {
                send(queue, memory, &command(settings, ready as u16));
                queue.enable_interrupt()?;
                queue.flush(device);
            }
        }
        // If a pair is locked by its core, check it in a later tick.
        let mut used = self.all.iter().take(self.steered);
        let error = used.find_map(|it| it.try_with(|it| it.session.as_ref()?.error)?);
        error.map_or(Ok(()), Err)
    }
}

impl NetworkCard {
    /// Allocates and posts the buffers of an additional pair; false without a device or memory.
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
        let fitted = plan.fit(memory::free_bytes().saturating_add(self.frames.bytes()));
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

/// Builds the steering command. With RSS, IP traffic goes to the additional pairs and the rest to the first; otherwise
/// the device chooses among all.
fn command(settings: &VirtioNetConfig, extra_pairs: u16) -> Vec<u8> {
    let Some(rss) = settings.rss else {
        return [[CLASS_PAIRS, SET_PAIRS], (extra_pairs + 1).to_le_bytes()].concat();
    };
    let entries: u16 = 1 << rss.table_entries.clamp(1, TABLE_ENTRIES_MAX).ilog2();
    let table = (0..entries).map(|it| it.checked_rem(extra_pairs).map_or(0, |it| it + 1));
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
    // If the queue is too small for the command, nothing is steered.
    let _ = queue.add(&[region(0, command.len())], &[region(ACK_AT, 1)], 0);
}
