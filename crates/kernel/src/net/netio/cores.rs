//! Dedicated cores that forward frames between NICs using cached verdicts.
//!
//! Invariant: once the control loop leaves the data path, no core holds an invalidated verdict.
//!
//! A frame without a cached verdict waits for the control loop, which either returns it with a verdict or forwards it
//! itself. While too many frames are waiting, the core stops reading the receive rings. Invariant: the core never
//! reorders the frames of a flow.

use super::Netio;
use super::path::{BATCH_FRAMES, DataPath};
use crate::subsystem::Machine;
use alloc::boxed::Box;
use alloc::sync::{Arc, Weak};
use alloc::vec::Vec;
use core::mem::take;
use core::sync::atomic::AtomicBool;
use core::sync::atomic::Ordering::SeqCst;
use rayos_base::job::PollOutcome;
use rayos_base::network_port::{Frame, Offload, QueuePair};
use rayos_base::sync::IrqLock;
use rayos_base::time::{Clock, Instant};
use rayos_fabric::flows::{CachedFlow, FlowAction, FlowCache, FlowVerdict};
use rayos_fabric::headers::{ETHERNET_BYTES, FrameHeaders, FrameKey, TAG_BYTES};
use rayos_fabric::packet::FabricPacket;
use rayos_fabric::queues::QUEUE_MARKS;
use rayos_fabric::switch::{PortCapabilities, PortPeer};
use rayos_fabric::{FabricDrop, VIRTUAL_NETWORKS_MAX, rewrite};
use rayos_ip::nics::NIC_COUNT;

struct Shared {
    fast_path: IrqLock<FastPath>,
    has_missed: AtomicBool,
    /// Set while the control loop waits for the lock, so that the forwarding core does not retake it at once.
    is_contended: AtomicBool,
}

/// A handle to a forwarding thread, which exits when the handle is dropped.
pub(crate) struct ForwardingCore {
    shared: Arc<Shared>,
    config: FastPathConfig,
    /// Number of frames that the core had sent at the last sweep.
    forwarded: u64,
    /// Number of frames handed over to the control loop.
    pub handed_over: u64,
}

impl ForwardingCore {
    /// Starts a forwarding thread. `rank` is its index among the forwarding cores.
    pub(crate) fn start(
        machine: &mut dyn Machine,
        rank: usize,
        flows: FlowCache,
    ) -> Result<Self, &'static str> {
        let shared = Arc::new(Shared {
            fast_path: IrqLock::new(FastPath::new(flows)),
            has_missed: AtomicBool::new(false),
            is_contended: AtomicBool::new(false),
        });
        let own = Arc::downgrade(&shared);
        let clock = machine.clock_handle();
        machine.start_poller(rank, Box::new(move || poll(&own, &clock)))?;
        Ok(Self {
            shared,
            config: FastPathConfig::default(),
            forwarded: 0,
            handed_over: 0,
        })
    }

    fn with<R>(&self, work: impl FnOnce(&mut FastPath) -> R) -> R {
        self.shared.is_contended.store(true, SeqCst);
        let result = self.shared.fast_path.with(work);
        self.shared.is_contended.store(false, SeqCst);
        result
    }

    pub(super) fn assign_queues(&self, nic: usize, pair: QueuePair) {
        self.with(|it| it.pairs[nic] = Some(pair));
    }

    /// The NICs on which this core has a queue pair.
    pub(crate) fn nics(&self) -> impl Iterator<Item = usize> {
        let has = self.with(|it| it.pairs.each_ref().map(Option::is_some));
        (0..NIC_COUNT).filter(move |nic| has[*nic])
    }

    pub(crate) fn forwarded(&self) -> u64 {
        self.forwarded + self.with(|it| it.counters.sent.iter().sum::<u64>())
    }

    pub(crate) fn flows(&self) -> Vec<CachedFlow> {
        self.with(|it| it.flows.entries.clone())
    }
}

fn poll(shared: &Weak<Shared>, clock: &Clock) -> PollOutcome {
    let Some(shared) = shared.upgrade() else {
        return PollOutcome::Ended;
    };
    if shared.is_contended.load(SeqCst) {
        return PollOutcome::Continue;
    }
    let has_missed = shared.fast_path.with(|it| {
        it.poll_round(clock);
        !it.missed.is_empty()
    });
    if !has_missed {
        return PollOutcome::Continue;
    }
    let was_signalled = shared.has_missed.swap(true, SeqCst);
    if was_signalled {
        PollOutcome::Continue
    } else {
        PollOutcome::NeedsTick
    }
}

impl Netio {
    /// Invalidates cached verdicts. Call this before changing a rule, so that the change applies on all cores by the
    /// time the command returns.
    pub(crate) fn invalidate_verdicts(&mut self) {
        self.fabric.flows.invalidate();
        self.sync_cores();
    }

    /// Publishes the configuration to the cores and invalidates their caches, if the epoch has changed.
    pub(super) fn sync_cores(&mut self) {
        if self.cores.is_empty() || self.cores_epoch == self.fabric.flows.epoch() {
            return;
        }
        self.cores_epoch = self.fabric.flows.epoch();
        let all = self.fast_path_config();
        for core in &mut self.cores {
            core.config = core.with(|it| {
                it.flows.invalidate();
                it.config = all;
                for (exit, pair) in it.config.egress.iter_mut().zip(&it.pairs) {
                    if pair.is_none() {
                        *exit = None;
                    }
                }
                it.config
            });
        }
    }

    fn fast_path_config(&self) -> FastPathConfig {
        let mut fast_path_config = FastPathConfig::default();
        for (nic, port) in self.fabric.ports[..NIC_COUNT].iter().enumerate() {
            fast_path_config.egress[nic] =
                (port.is_up && !port.is_shaped).then_some(EgressConfig {
                    untagged: port.settings.untagged,
                    capabilities: port.capabilities,
                });
            fast_path_config.ingress[nic] = if port.is_monitored {
                IngressMode::SlowPath
            } else if !port.is_direct {
                IngressMode::ByVerdict
            } else if let Some(partner) = port.partner
                && partner < NIC_COUNT
            {
                IngressMode::Direct(partner)
            } else {
                IngressMode::SlowPath
            };
        }
        for (is_monitored, switch) in fast_path_config
            .is_monitored
            .iter_mut()
            .zip(&self.fabric.switches)
        {
            *is_monitored = switch.mirror.is_some() || switch.limit.bytes_per_s.is_some();
        }
        fast_path_config
    }

    /// Merges the cores' counters into the port counters.
    pub(crate) fn collect_core_counters(&mut self) {
        for core in &mut self.cores {
            let counts = core.with(|it| take(&mut it.counters));
            for (nic, port) in self.fabric.ports[..NIC_COUNT].iter_mut().enumerate() {
                port.received += counts.received[nic];
                port.sent += counts.sent[nic];
                port.dropped += counts.dropped[nic];
                core.forwarded += counts.sent[nic];
                self.counters.frames += counts.received[nic];
                self.drops[FabricDrop::QueueFull as usize] += counts.dropped[nic];
            }
        }
    }
}

impl DataPath<'_> {
    /// Computes verdicts for the frames that missed a core's fast path.
    pub(super) fn handle_misses(&mut self, index: usize) {
        let shared = &self.netio.cores[index].shared;
        let has_missed = shared.has_missed.swap(false, SeqCst);
        if !has_missed {
            return;
        }

        self.netio.sync_cores();
        let mut decided = Vec::new();
        let mut done = Vec::new();
        let missed = self.netio.cores[index].with(|it| take(&mut it.missed));
        for (mut packet, miss) in missed {
            match self.handle_miss(index, &mut packet, miss) {
                Some(verdict) => decided.push((packet, verdict, self.netio.fabric.flows.epoch())),
                None => done.push(packet),
            }
        }

        self.netio.sync_cores();
        let now = self.now;
        let epoch = self.netio.fabric.flows.epoch();
        self.netio.cores[index].with(|core| {
            let mut retry = take(&mut core.retry);
            for (packet, (key, verdict), as_of) in decided {
                let mut tag = core.flows.find(&key);
                if as_of == epoch {
                    core.flows.insert(now, &mut tag, &key, 0, verdict);
                }
                if tag.is_cached() || as_of != epoch {
                    retry.push(packet)
                } else {
                    // The core's cache is full of active flows.
                    core.missed.push((packet, FastPathMiss::Unsupported))
                }
            }

            // Also retry frames that missed the cache in the meantime, to preserve frame order.
            let later = core
                .missed
                .extract_if(.., |(_, miss)| *miss == FastPathMiss::NoVerdict);
            retry.extend(later.map(|(packet, _)| packet));
            core.retry = retry;

            for packet in done {
                core.release_packet(packet);
            }
        });
        self.flush();
    }

    /// Handles a frame that missed a core's cache. Returns the verdict if the core can apply it. Otherwise the control
    /// loop forwards a copy of the frame.
    fn handle_miss(
        &mut self,
        core: usize,
        packet: &mut FabricPacket,
        miss: FastPathMiss,
    ) -> Option<(FrameKey, FlowVerdict)> {
        let origin = PortPeer::at(packet.owner.into());
        let mut headers = FrameHeaders::default();
        let config = self.netio.cores[core].config;
        let is_cache_miss = miss == FastPathMiss::NoVerdict
            && config.ingress[origin.index()] == IngressMode::ByVerdict;
        let mut verdict = None;
        if is_cache_miss && let Ok(()) = headers.read(origin, &packet.frame) {
            verdict = Some(self.look_up(&headers, packet));
        }

        if let Some(verdict) = verdict
            && config.egress_nic(&verdict).is_some()
        {
            return Some((headers.key, verdict));
        }

        self.netio.cores[core].handed_over += 1;
        let mut copy = self.copy(packet)?;
        copy.frame.checksums = packet.frame.checksums;
        match verdict {
            Some(verdict) => {
                self.netio.counters.frames += 1;
                self.netio.fabric.ports[origin.index()].received += 1;
                self.apply_verdict(&verdict, &headers, copy);
            }
            None => self.on_packet(origin, copy),
        }
        None
    }
}

/// A core's snapshot of the NIC configuration.
#[derive(Clone, Copy, Default)]
pub(super) struct FastPathConfig {
    /// The egress settings of each NIC. An entry is `None` if the NIC is down or its traffic is shaped; the control
    /// loop then handles the frames.
    pub egress: [Option<EgressConfig>; NIC_COUNT],
    pub ingress: [IngressMode; NIC_COUNT],
    /// Whether each network has a mirror port or a rate limit.
    pub is_monitored: [bool; VIRTUAL_NETWORKS_MAX],
}

#[derive(Clone, Copy)]
pub(super) struct EgressConfig {
    pub untagged: Option<u16>,
    pub capabilities: PortCapabilities,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum IngressMode {
    /// The control loop must see each frame.
    #[default]
    SlowPath,
    ByVerdict,
    /// All frames leave on the given NIC without being parsed.
    Direct(usize),
}

impl FastPathConfig {
    /// The egress NIC, if a core can apply this verdict.
    #[inline]
    pub(super) fn egress_nic(&self, verdict: &FlowVerdict) -> Option<usize> {
        let nic = match verdict.action {
            FlowAction::Port(to) => to.index(),
            FlowAction::Wire(nic) => nic.into(),
            _ => return None,
        };
        let entered = verdict.hop.and_then(|it| it.network);
        let is_plain = !verdict.is_uncacheable
            && !verdict.is_shared
            && entered.is_none_or(|it| !self.is_monitored[usize::from(it)]);
        let can_send = self.egress.get(nic)?.is_some();
        (can_send && is_plain).then_some(nic)
    }
}

impl EgressConfig {
    /// Returns whether the NIC can send the packet without help from software, after `growth` bytes have been added to
    /// the packet.
    #[inline]
    fn accepts(&self, packet: &FabricPacket, growth: usize) -> bool {
        let capabilities = &self.capabilities;
        if packet.wire_bytes() > ETHERNET_BYTES + capabilities.mtu {
            return false;
        }
        match packet.frame.pending {
            Offload::None => true,
            Offload::Checksum { .. } => capabilities.completes_checksums,
            Offload::Segments { .. } => {
                packet.frame.len() + growth <= capabilities.segments_bytes_max
            }
        }
    }
}

/// Why a frame waits for the control loop.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FastPathMiss {
    NoVerdict,
    /// The core cannot send this frame, whatever the verdict.
    Unsupported,
}

/// The number of frames per NIC since the control loop last collected the counts.
#[derive(Default)]
pub(super) struct FastPathCounters {
    pub received: [u64; NIC_COUNT],
    pub sent: [u64; NIC_COUNT],
    pub dropped: [u64; NIC_COUNT],
}

pub(super) struct FastPath {
    pub pairs: [Option<QueuePair>; NIC_COUNT],
    pub config: FastPathConfig,
    pub flows: FlowCache,
    pub missed: Vec<(FabricPacket, FastPathMiss)>,
    /// Frames that the control loop has handed back. They are older than those in the receive rings, so they go first.
    pub retry: Vec<FabricPacket>,
    pub counters: FastPathCounters,
    outboxes: [Vec<FabricPacket>; NIC_COUNT],
    returned: Vec<(u8, Frame)>,
}

impl FastPath {
    pub(super) fn new(flows: FlowCache) -> Self {
        Self {
            pairs: Default::default(),
            config: FastPathConfig::default(),
            flows,
            missed: Vec::with_capacity(2 * BATCH_FRAMES),
            retry: Vec::new(),
            counters: FastPathCounters::default(),
            outboxes: Default::default(),
            returned: Vec::new(),
        }
    }

    pub(super) fn poll_round(&mut self, clock: &dyn Fn() -> Instant) {
        let now = clock();
        let mut batch = take(&mut self.retry);
        for nic in 0..NIC_COUNT {
            if let Some(pair) = &self.pairs[nic]
                && self.missed.len() < BATCH_FRAMES
            {
                pair.with(|pair| {
                    let frames = core::iter::from_fn(|| pair.receive()).take(BATCH_FRAMES);
                    batch.extend(frames.map(|frame| {
                        let mut packet = FabricPacket::new(nic, frame);
                        packet.metadata.arrived_at = now;
                        packet
                    }));
                });
            }
        }
        for mut packet in batch.drain(..) {
            match self.prepare(now, &mut packet) {
                Ok(nic) => self.outboxes[nic].push(packet),
                Err(miss) => self.missed.push((packet, miss)),
            }
        }
        self.retry = batch;
        for nic in 0..NIC_COUNT {
            self.send(nic, clock);
        }
        self.recycle_returned();
    }

    /// Rewrites a frame and returns its egress NIC. On a miss the frame is unchanged.
    #[inline]
    fn prepare(&mut self, now: Instant, packet: &mut FabricPacket) -> Result<usize, FastPathMiss> {
        let from = usize::from(packet.owner);
        let config = &self.config;
        let exit_for = |nic: usize, packet: &FabricPacket, growth| {
            let exit = config.egress[nic].filter(|it| it.accepts(packet, growth));
            exit.ok_or(FastPathMiss::Unsupported)
        };

        match config.ingress[from] {
            IngressMode::SlowPath => return Err(FastPathMiss::Unsupported),
            IngressMode::Direct(nic) => {
                exit_for(nic, packet, 0)?;
                return Ok(nic);
            }
            IngressMode::ByVerdict => {}
        }

        let mut headers = FrameHeaders::default();
        let parsed = headers.read(PortPeer::at(from), &packet.frame);
        if parsed.is_err() || headers.bypasses_cache {
            return Err(FastPathMiss::Unsupported);
        }

        let tag = self.flows.find(&headers.key);
        let verdict = *self
            .flows
            .verdict(now, tag)
            .ok_or(FastPathMiss::NoVerdict)?;
        let nic = config
            .egress_nic(&verdict)
            .ok_or(FastPathMiss::Unsupported)?;
        let exit = exit_for(nic, packet, TAG_BYTES.into())?;

        if verdict
            .hop
            .is_some_and(|it| it.drop_reason(&headers, packet).is_some())
        {
            return Err(FastPathMiss::Unsupported);
        }

        self.flows.on_packet(now, tag, packet.frame.len());
        packet.metadata.flow = tag;

        if let Some(class) = verdict.mark {
            let ip = &mut packet.frame.bytes_mut()[headers.ip..];
            rewrite::set_dscp(ip, headers.key.ether_type, class.dscp());
        }
        if let Some(hop) = &verdict.hop {
            hop.rewrite(&headers, packet);
        }
        if verdict.vlan != 0 || verdict.hop.is_some() {
            rewrite::remove_tag(&mut packet.frame, &headers);
        }
        if matches!(verdict.action, FlowAction::Port(_)) && exit.untagged != Some(verdict.vlan) {
            let priority = QUEUE_MARKS[usize::from(verdict.queue)].vlan_priority;
            let tagged = rewrite::add_tag(&mut packet.frame, verdict.vlan, priority);
            invariant!(tagged.is_some(), "a NIC buffer has no space for a VLAN tag");
        }
        Ok(nic)
    }

    fn send(&mut self, nic: usize, clock: &dyn Fn() -> Instant) {
        let Some(pair) = &self.pairs[nic] else {
            return;
        };
        pair.with(|pair| {
            if !self.outboxes[nic].is_empty() {
                let now = clock();
                for FabricPacket {
                    frame,
                    owner,
                    metadata,
                } in self.outboxes[nic].drain(..)
                {
                    self.counters.received[usize::from(owner)] += 1;
                    self.flows
                        .on_sent(metadata.flow, now.since(metadata.arrived_at));
                    match pair.transmit_borrowed(frame, owner) {
                        Ok(()) => self.counters.sent[nic] += 1,
                        Err(frame) => {
                            self.counters.dropped[nic] += 1;
                            self.returned.push((owner, frame));
                        }
                    }
                }
            }
            pair.flush();
            pair.return_borrowed(&mut self.returned);
        });
    }

    /// Queues a packet's buffer to be returned to its NIC. Call this once the control loop has finished with the
    /// packet.
    pub(super) fn release_packet(&mut self, packet: FabricPacket) {
        self.returned.push((packet.owner, packet.frame));
    }

    fn recycle_returned(&mut self) {
        for (nic, pair) in self.pairs.iter().enumerate() {
            if let Some(pair) = pair
                && !self.returned.is_empty()
            {
                let own = self
                    .returned
                    .extract_if(.., |(owner, _)| usize::from(*owner) == nic);
                pair.with(|pair| own.for_each(|(_, frame)| pair.recycle(frame)));
            }
        }
    }
}

impl Drop for FastPath {
    fn drop(&mut self) {
        for (packet, _) in take(&mut self.missed) {
            self.release_packet(packet);
        }
        for packet in take(&mut self.retry) {
            self.release_packet(packet);
        }
        self.recycle_returned();
    }
}
