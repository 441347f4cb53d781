//! A forwarding core's fast path: NIC to NIC, by cached verdicts only.
//!
//! Frames without a verdict wait for the control loop, which returns them with one or forwards them itself. While too
//! many wait, the core stops reading the receive rings.
//! Invariant: the core never reorders the frames of a flow.

use super::classes::QUEUE_MARKS;
use super::decide::{FlowAction, FlowVerdict};
use super::flows::FlowCache;
use super::headers::{ETHERNET_BYTES, FrameHeaders, TAG_BYTES};
use super::packet::FabricPacket;
use super::path::BATCH;
use super::port::{PortCapabilities, PortPeer};
use super::{NICS, VIRTUAL_NETWORKS_MAX, rewrite};
use alloc::vec::Vec;
use core::mem::take;
use rayos_base::network_port::{Frame, Offload, QueuePair};
use rayos_base::time::Instant;

/// A core's snapshot of the NIC configuration.
#[derive(Clone, Copy, Default)]
pub struct FastPathConfig {
    /// `None` if frames must leave through the control loop, because the NIC is down or shaped.
    pub egress: [Option<EgressConfig>; NICS],
    pub ingress: [IngressMode; NICS],
    /// Networks with a mirror port or a limit.
    pub is_monitored: [bool; VIRTUAL_NETWORKS_MAX],
}

#[derive(Clone, Copy)]
pub struct EgressConfig {
    pub untagged: Option<u16>,
    pub capabilities: PortCapabilities,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum IngressMode {
    /// The control loop must see each frame.
    #[default]
    SlowPath,
    ByVerdict,
    /// All frames leave on that NIC, unparsed.
    Direct(usize),
}

impl FastPathConfig {
    /// The egress NIC, if a core can apply this verdict.
    #[inline]
    pub fn egress_nic(&self, verdict: &FlowVerdict) -> Option<usize> {
        let nic = match verdict.action {
            FlowAction::Port(to) => to.index(),
            FlowAction::Wire(nic) => nic.into(),
            _ => return None,
        };
        let entered = verdict.hop.and_then(|it| it.network);
        let is_plain = !verdict.is_uncacheable
            && !verdict.is_shared
            && entered.is_none_or(|it| !self.is_monitored[usize::from(it)]);
        self.egress.get(nic)?.filter(|_| is_plain).map(|_| nic)
    }
}

impl EgressConfig {
    /// Whether the NIC can send the packet, grown by `growth` bytes, without software offloads.
    #[inline]
    fn accepts(&self, packet: &FabricPacket, growth: usize) -> bool {
        let capabilities = &self.capabilities;
        packet.wire_bytes() <= ETHERNET_BYTES + capabilities.mtu
            && match packet.frame.pending {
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
pub enum FastPathMiss {
    NoVerdict,
    /// The core cannot send this frame, whatever the verdict.
    Unsupported,
}

/// Frames per NIC since the control loop last collected the counts.
#[derive(Default)]
pub struct FastPathCounters {
    pub received: [u64; NICS],
    pub sent: [u64; NICS],
    pub dropped: [u64; NICS],
}

pub struct FastPath {
    pub pairs: [Option<QueuePair>; NICS],
    pub config: FastPathConfig,
    pub flows: FlowCache,
    pub missed: Vec<(FabricPacket, FastPathMiss)>,
    /// Frames that the loop has handed back; they are older than those in the rings.
    pub retry: Vec<FabricPacket>,
    pub counters: FastPathCounters,
    outboxes: [Vec<FabricPacket>; NICS],
    returned: Vec<(u8, Frame)>,
}

impl FastPath {
    pub fn new(flows: FlowCache) -> Self {
        Self {
            pairs: Default::default(),
            config: FastPathConfig::default(),
            flows,
            missed: Vec::with_capacity(2 * BATCH),
            retry: Vec::new(),
            counters: FastPathCounters::default(),
            outboxes: Default::default(),
            returned: Vec::new(),
        }
    }

    pub fn round(&mut self, clock: &dyn Fn() -> Instant) {
        let (now, mut batch) = (clock(), take(&mut self.retry));
        for nic in 0..NICS {
            if let Some(pair) = self.pairs[nic]
                .as_ref()
                .filter(|_| self.missed.len() < BATCH)
            {
                pair.with(|pair| {
                    let frames = core::iter::from_fn(|| pair.receive()).take(BATCH);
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
        (0..NICS).for_each(|nic| self.send(nic, clock));
        self.recycle_returned();
    }

    /// Rewrites a frame and returns its egress NIC. On a miss the frame is unchanged.
    #[inline]
    fn prepare(&mut self, now: Instant, packet: &mut FabricPacket) -> Result<usize, FastPathMiss> {
        let (from, config) = (usize::from(packet.owner), &self.config);
        let exit_for = |nic: usize, packet: &FabricPacket, growth| {
            let exit = config.egress[nic].filter(|it| it.accepts(packet, growth));
            exit.ok_or(FastPathMiss::Unsupported)
        };
        match config.ingress[from] {
            IngressMode::SlowPath => return Err(FastPathMiss::Unsupported),
            IngressMode::Direct(nic) => return exit_for(nic, packet, 0).map(|_| nic),
            IngressMode::ByVerdict => {}
        }
        let mut headers = FrameHeaders::default();
        if headers.read(PortPeer::at(from), &packet.frame).is_err() || headers.bypasses_cache {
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
            let (_, _, priority) = QUEUE_MARKS[usize::from(verdict.queue)];
            let tagged = rewrite::add_tag(&mut packet.frame, verdict.vlan, priority);
            invariant!(tagged.is_some(), "a card's buffer has no room for a tag");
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

    /// Takes back a frame that the loop does not need any more.
    pub fn release(&mut self, packet: FabricPacket) {
        self.returned.push((packet.owner, packet.frame));
    }

    fn recycle_returned(&mut self) {
        for (nic, pair) in self.pairs.iter().enumerate() {
            if let Some(pair) = pair.as_ref().filter(|_| !self.returned.is_empty()) {
                let own = self.returned.extract_if(.., |it| usize::from(it.0) == nic);
                pair.with(|pair| own.for_each(|(_, frame)| pair.recycle(frame)));
            }
        }
    }
}

impl Drop for FastPath {
    fn drop(&mut self) {
        let missed = take(&mut self.missed).into_iter().map(|it| it.0);
        missed
            .chain(take(&mut self.retry))
            .for_each(|it| self.release(it));
        self.recycle_returned();
    }
}
