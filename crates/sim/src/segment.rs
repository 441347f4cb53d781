//! A simulated Ethernet segment, with its ports and faults.

use crate::frames;
use crate::heap::uncharged;
use crate::offload;
use rayos_base::network_port::{ChecksumStatus, Frame, NetworkPort, NicCounters, NicInfo, Offload};
use rayos_base::prng::Prng;
use rayos_base::time::{Duration, Instant};
use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Capacity of a port's receive ring.
const RING_FRAMES: usize = 256;
/// Maximum number of frames that a kernel may hold at once.
const OUTSTANDING_MAX: usize = 512;
/// A port's hardware address is this prefix and its index plus one.
const ADDRESS_PREFIX: [u8; 5] = [0x52, 0x54, 0x00, 0x77, 0x00];

/// The fault rates of a segment. A rate of `n` affects one in `n` frames, and 0 disables the fault.
#[derive(Clone, Copy, Debug)]
pub struct Faults {
    pub loss_one_in: u64,
    pub duplicate_one_in: u64,
    pub corrupt_one_in: u64,
    /// One in this many frames is delayed, so that later frames overtake it.
    pub reorder_one_in: u64,
    pub delay: Duration,
    /// Maximum random extra delay of a reordered frame.
    pub reorder_by: Duration,
}

impl Default for Faults {
    fn default() -> Self {
        Self {
            loss_one_in: 0,
            duplicate_one_in: 0,
            corrupt_one_in: 0,
            reorder_one_in: 0,
            delay: Duration::from_micros(20),
            reorder_by: Duration::from_millis(2),
        }
    }
}

/// Capabilities of the devices on a segment.
#[derive(Clone, Copy, Debug)]
pub struct NicFeatures {
    pub mtu: usize,
    pub completes_checksums: bool,
    pub segments_bytes_max: usize,
    /// Whether received frames are marked as having verified checksums.
    pub is_trusted: bool,
}

impl Default for NicFeatures {
    fn default() -> Self {
        Self {
            mtu: 1500,
            completes_checksums: true,
            segments_bytes_max: 65_550,
            is_trusted: false,
        }
    }
}

/// Frame statistics of a segment.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct SegmentCounters {
    pub frames: u64,
    pub lost: u64,
}

struct Arrival {
    at: Instant,
    bytes: Vec<u8>,
}

struct PortState {
    is_up: bool,
    is_plugged: bool,
    arrivals: VecDeque<Arrival>,
}

struct Wire {
    now: Instant,
    prng: Prng,
    faults: Faults,
    ports: Vec<PortState>,
    /// Blocked (sender, receiver) pairs.
    cuts: BTreeSet<(usize, usize)>,
    is_switched: bool,
    counters: SegmentCounters,
}

/// A handle to a segment, shared by machines and tests.
#[derive(Clone)]
pub struct Segment {
    wire: Arc<Mutex<Wire>>,
    features: NicFeatures,
}

impl Segment {
    pub fn new(seed: u64) -> Self {
        Self::with_features(seed, NicFeatures::default())
    }

    pub fn with_features(seed: u64, features: NicFeatures) -> Self {
        let wire = Wire {
            now: Instant::ZERO,
            prng: Prng::new(seed),
            faults: Faults::default(),
            ports: Vec::new(),
            cuts: BTreeSet::new(),
            is_switched: false,
            counters: SegmentCounters::default(),
        };
        Self {
            wire: Arc::new(Mutex::new(wire)),
            features,
        }
    }

    /// Delivers a frame for a port's own address only to that port, which spares the other kernels a tick.
    pub fn enable_switching(&self) {
        self.lock().is_switched = true;
    }

    pub fn set_faults(&self, faults: Faults) {
        self.lock().faults = faults;
    }

    pub fn counters(&self) -> SegmentCounters {
        self.lock().counters
    }

    /// Sets a port's link up or down.
    pub fn set_link(&self, index: usize, is_up: bool) {
        let mut wire = self.lock();
        wire.ports[index].is_up = is_up;
        wire.ports[index].arrivals.clear();
    }

    /// Blocks traffic from one port to another, in that direction only.
    pub fn cut(&self, from: usize, to: usize) {
        self.lock().cuts.insert((from, to));
    }

    /// Removes all cuts.
    pub fn heal(&self) {
        self.lock().cuts.clear();
    }

    /// Plugs in or unplugs a port's device.
    pub fn set_plugged(&self, index: usize, is_plugged: bool) {
        let mut wire = self.lock();
        wire.ports[index].is_plugged = is_plugged;
        wire.ports[index].arrivals.clear();
    }

    /// Adds a port to the segment. `name` is the port's device name on its machine.
    pub fn add_port(&self, name: &'static str) -> SegmentPort {
        let mut wire = self.lock();
        let index = wire.ports.len();
        wire.ports.push(PortState {
            is_up: true,
            is_plugged: true,
            arrivals: VecDeque::new(),
        });
        drop(wire);
        SegmentPort {
            segment: self.clone(),
            name,
            index,
            outstanding: 0,
            borrowed: Vec::new(),
            counters: NicCounters::default(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Wire> {
        self.wire.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Wire {
    fn is_hit(&mut self, one_in: u64) -> bool {
        one_in > 0 && self.prng.one_in(one_in)
    }

    fn destinations(&self, frame: &[u8]) -> Range<usize> {
        let number = frame
            .strip_prefix(&ADDRESS_PREFIX)
            .and_then(|it| it.first());
        let number = number.map_or(0, |it| usize::from(*it));
        if self.is_switched && (1..=self.ports.len()).contains(&number) {
            number - 1..number
        } else {
            0..self.ports.len()
        }
    }

    /// Sends a frame to the other ports, with independent faults for each.
    fn broadcast(&mut self, from: usize, bytes: &[u8]) {
        self.counters.frames += 1;
        if !self.ports[from].is_up {
            return;
        }
        for to in self.destinations(bytes) {
            let port = &self.ports[to];
            let is_cut = self.cuts.contains(&(from, to));
            if to == from || is_cut || !port.is_up || !port.is_plugged {
                continue;
            }
            let faults = self.faults;
            if self.is_hit(faults.loss_one_in) {
                self.counters.lost += 1;
                continue;
            }
            let copies = 1 + usize::from(self.is_hit(faults.duplicate_one_in));
            for _ in 0..copies {
                self.deliver(to, bytes.to_vec());
            }
        }
    }

    fn deliver(&mut self, to: usize, mut bytes: Vec<u8>) {
        let faults = self.faults;
        if self.is_hit(faults.corrupt_one_in) {
            let bit = self.prng.below(bytes.len() as u64 * 8) as usize;
            bytes[bit / 8] ^= 1 << (bit % 8);
        }
        let mut at = self.now + faults.delay;
        if self.is_hit(faults.reorder_one_in) {
            at = at + Duration::from_nanos(self.prng.below(faults.reorder_by.as_nanos()));
        }
        let arrivals = &mut self.ports[to].arrivals;
        if arrivals.len() < RING_FRAMES {
            let position = arrivals.partition_point(|other| other.at <= at);
            arrivals.insert(position, Arrival { at, bytes });
        }
    }
}

/// A port on a segment, which a kernel can use as a network device.
pub struct SegmentPort {
    segment: Segment,
    name: &'static str,
    index: usize,
    /// Number of frames held by the kernel.
    outstanding: usize,
    /// Transmitted frames whose buffers belong to other owners.
    borrowed: Vec<(u8, Frame)>,
    counters: NicCounters,
}

impl SegmentPort {
    pub const fn index(&self) -> usize {
        self.index
    }

    /// Number of frames that the kernel has taken or received and not released.
    pub const fn outstanding_frames(&self) -> usize {
        self.outstanding
    }

    /// Forgets the frames that the kernel held when it went down.
    pub(crate) fn reset(&mut self) {
        self.outstanding = 0;
        self.borrowed.clear();
    }

    pub fn is_plugged(&self) -> bool {
        self.segment.lock().ports[self.index].is_plugged
    }

    pub fn advance(&mut self, now: Instant) {
        let mut wire = self.segment.lock();
        wire.now = wire.now.max(now);
    }

    /// The arrival time of the next frame.
    pub fn next_event(&self) -> Option<Instant> {
        let wire = self.segment.lock();
        let port = &wire.ports[self.index];
        port.arrivals.front().map(|arrival| arrival.at)
    }

    pub const fn hardware_address(&self) -> [u8; 6] {
        let [a, b, c, d, e] = ADDRESS_PREFIX;
        [a, b, c, d, e, self.index as u8 + 1]
    }

    /// Returns the next received frame as bytes. Simulated hosts that do not run a kernel use this method.
    pub fn receive_bytes(&mut self) -> Option<Vec<u8>> {
        let frame = self.receive()?;
        let bytes = frame.bytes().to_vec();
        self.recycle(frame);
        Some(bytes)
    }

    fn broadcast(&mut self, frame: &mut Frame) {
        self.counters.sent_frames += 1;
        self.counters.sent_bytes += frame.len() as u64;
        let mut wire = self.segment.lock();
        let pending = frame.pending;
        uncharged(|| {
            offload::apply(frame.bytes_mut(), pending, &mut |bytes| {
                wire.broadcast(self.index, bytes);
            });
        });
    }

    /// Sends `bytes` as one Ethernet frame, without offloads.
    pub fn send(&mut self, bytes: &[u8]) {
        if let Some(mut frame) = self.take_frame(bytes.len()) {
            frame.bytes_mut().copy_from_slice(bytes);
            self.transmit(frame, Offload::None);
        }
    }
}

impl NetworkPort for SegmentPort {
    fn info(&self) -> NicInfo {
        let features = self.segment.features;
        NicInfo {
            name: self.name,
            hardware_address: self.hardware_address(),
            is_link_up: self.segment.lock().ports[self.index].is_up,
            mtu: features.mtu,
            has_checksum_offload: features.completes_checksums,
            tso_bytes_max: features.segments_bytes_max,
            ..NicInfo::default()
        }
    }

    fn receive(&mut self) -> Option<Frame> {
        let mut wire = self.segment.lock();
        let now = wire.now;
        let arrivals = &mut wire.ports[self.index].arrivals;
        arrivals.front().filter(|arrival| arrival.at <= now)?;
        let bytes = arrivals.pop_front()?.bytes;
        drop(wire);
        let mut frame = uncharged(|| frames::take(bytes.len()))?;
        frame.bytes_mut().copy_from_slice(&bytes);
        if self.segment.features.is_trusted {
            frame.checksums = ChecksumStatus::Trusted;
        }
        self.outstanding += 1;
        self.counters.received_frames += 1;
        self.counters.received_bytes += bytes.len() as u64;
        Some(frame)
    }

    fn recycle(&mut self, frame: Frame) {
        self.outstanding -= 1;
        frames::release(frame);
    }

    fn take_frame(&mut self, bytes: usize) -> Option<Frame> {
        if self.outstanding >= OUTSTANDING_MAX {
            return None;
        }
        let frame = uncharged(|| frames::take(bytes))?;
        self.outstanding += 1;
        Some(frame)
    }

    fn transmit(&mut self, mut frame: Frame, offload: Offload) {
        self.outstanding -= 1;
        frame.pending = offload;
        self.broadcast(&mut frame);
        frames::release(frame);
    }

    fn transmit_borrowed(&mut self, mut frame: Frame, owner: u8) -> Result<(), Frame> {
        self.broadcast(&mut frame);
        self.borrowed.push((owner, frame));
        Ok(())
    }

    fn return_borrowed(&mut self, returned: &mut Vec<(u8, Frame)>) {
        returned.append(&mut self.borrowed);
    }

    fn flush(&mut self) {}

    fn counters(&self) -> NicCounters {
        self.counters
    }
}
