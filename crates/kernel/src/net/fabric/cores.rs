//! Forwarding cores; the control loop starts them and handles their misses.
//!
//! Invariant: once the control loop leaves the data path, no core holds an invalidated verdict.

use super::decide::FlowVerdict;
use super::drop_reason::FabricDrop;
use super::fast_path::{EgressConfig, FastPath, FastPathConfig, FastPathMiss, IngressMode};
use super::flows::{CachedFlow, FlowCache};
use super::headers::{FrameHeaders, FrameKey};
use super::packet::FabricPacket;
use super::path::DataPath;
use super::port::PortPeer;
use super::{Fabric, NICS};
use crate::subsystem::Machine;
use alloc::boxed::Box;
use alloc::sync::{Arc, Weak};
use alloc::vec::Vec;
use core::mem::take;
use core::sync::atomic::{AtomicBool, Ordering::SeqCst};
use rayos_base::job::PollOutcome;
use rayos_base::network_port::QueuePair;
use rayos_base::sync::IrqLock;
use rayos_base::time::Clock;

struct Shared {
    fast_path: IrqLock<FastPath>,
    has_missed: AtomicBool,
    /// Set while the control loop waits for the lock, which the core would otherwise retake at once.
    is_contended: AtomicBool,
}

/// A handle to a forwarding thread, which exits when the handle is dropped.
pub struct ForwardingCore {
    shared: Arc<Shared>,
    config: FastPathConfig,
    /// Frames that the core has sent, as of the last sweep.
    forwarded: u64,
    /// Frames handed over to the control loop.
    pub handed_over: u64,
}

impl ForwardingCore {
    /// `rank` is the index among the forwarding cores.
    pub fn start(
        machine: &mut dyn Machine,
        rank: usize,
        flows: FlowCache,
    ) -> Result<Self, &'static str> {
        let shared = Arc::new(Shared {
            fast_path: IrqLock::new(FastPath::new(flows)),
            has_missed: AtomicBool::new(false),
            is_contended: AtomicBool::new(false),
        });
        let (own, clock) = (Arc::downgrade(&shared), machine.clock_handle());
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

    pub fn assign_queues(&self, nic: usize, pair: QueuePair) {
        self.with(|it| it.pairs[nic] = Some(pair));
    }

    /// The NICs on which this core has a queue pair.
    pub fn nics(&self) -> impl Iterator<Item = usize> {
        let has = self.with(|it| it.pairs.each_ref().map(Option::is_some));
        (0..NICS).filter(move |nic| has[*nic])
    }

    pub fn forwarded(&self) -> u64 {
        self.forwarded + self.with(|it| it.counters.sent.iter().sum::<u64>())
    }

    pub fn flows(&self) -> Vec<CachedFlow> {
        self.with(|it| it.flows.entries.clone())
    }
}

fn poll(shared: &Weak<Shared>, clock: &Clock) -> PollOutcome {
    let Some(shared) = shared.upgrade() else {
        return PollOutcome::Ended;
    };
    let has_missed = !shared.is_contended.load(SeqCst)
        && shared.fast_path.with(|it| {
            it.round(clock);
            !it.missed.is_empty()
        });
    match has_missed && !shared.has_missed.swap(true, SeqCst) {
        true => PollOutcome::NeedsTick,
        false => PollOutcome::Continue,
    }
}

impl Fabric {
    /// Call before a rule changes, so that the change applies on all cores when the command returns.
    pub(in crate::net) fn invalidate_verdicts(&mut self) {
        self.flows.invalidate();
        self.sync_cores();
    }

    /// Publishes the configuration to the cores and invalidates their caches, if the epoch has changed.
    pub(super) fn sync_cores(&mut self) {
        if self.cores.is_empty() || self.cores_epoch == self.flows.epoch() {
            return;
        }
        self.cores_epoch = self.flows.epoch();
        let all = self.fast_path_config();
        for core in &mut self.cores {
            core.config = core.with(|it| {
                it.flows.invalidate();
                it.config = all;
                for (exit, pair) in it.config.egress.iter_mut().zip(&it.pairs) {
                    exit.take_if(|_| pair.is_none());
                }
                it.config
            });
        }
    }

    fn fast_path_config(&self) -> FastPathConfig {
        let mut fast_path_config = FastPathConfig::default();
        for (nic, port) in self.ports[..NICS].iter().enumerate() {
            fast_path_config.egress[nic] =
                (port.is_up && !port.is_shaped).then_some(EgressConfig {
                    untagged: port.settings.untagged,
                    capabilities: port.capabilities,
                });
            fast_path_config.ingress[nic] = match (port.is_monitored, port.is_direct, port.partner)
            {
                (false, false, _) => IngressMode::ByVerdict,
                (false, true, Some(partner @ ..NICS)) => IngressMode::Direct(partner),
                _ => IngressMode::SlowPath,
            };
        }
        for (is_monitored, switch) in fast_path_config.is_monitored.iter_mut().zip(&self.switches) {
            *is_monitored = switch.mirror.is_some() || switch.limit.bytes_per_s.is_some();
        }
        fast_path_config
    }

    /// Merges the cores' counters into the port counters.
    pub(super) fn collect_core_counters(&mut self) {
        for core in &mut self.cores {
            let counts = core.with(|it| take(&mut it.counters));
            for (nic, port) in self.ports[..NICS].iter_mut().enumerate() {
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
        if !self.fabric.cores[index]
            .shared
            .has_missed
            .swap(false, SeqCst)
        {
            return;
        }
        self.fabric.sync_cores();
        let (mut decided, mut done) = (Vec::new(), Vec::new());
        for (mut packet, miss) in self.fabric.cores[index].with(|it| take(&mut it.missed)) {
            match self.handle_miss(index, &mut packet, miss) {
                Some(verdict) => decided.push((packet, verdict, self.fabric.flows.epoch())),
                None => done.push(packet),
            }
        }
        self.fabric.sync_cores();
        let (now, epoch) = (self.now, self.fabric.flows.epoch());
        self.fabric.cores[index].with(|core| {
            let mut retry = take(&mut core.retry);
            for (packet, (key, verdict), as_of) in decided {
                let mut tag = core.flows.find(&key);
                if as_of == epoch {
                    core.flows.insert(now, &mut tag, &key, 0, verdict);
                }
                match tag.is_cached() || as_of != epoch {
                    true => retry.push(packet),
                    // The core's cache is full of active flows.
                    false => core.missed.push((packet, FastPathMiss::Unsupported)),
                }
            }
            // Also retry frames that missed the cache in the meantime, to preserve frame order.
            let later = core
                .missed
                .extract_if(.., |it| it.1 == FastPathMiss::NoVerdict);
            retry.extend(later.map(|it| it.0));
            core.retry = retry;
            done.into_iter().for_each(|it| core.release(it));
        });
        self.flush();
    }

    /// Returns a verdict if the core can apply it; otherwise forwards a copy of the frame here.
    fn handle_miss(
        &mut self,
        core: usize,
        packet: &mut FabricPacket,
        miss: FastPathMiss,
    ) -> Option<(FrameKey, FlowVerdict)> {
        let (origin, mut headers) = (PortPeer::at(packet.owner.into()), FrameHeaders::default());
        let config = self.fabric.cores[core].config;
        let is_cache_miss = miss == FastPathMiss::NoVerdict
            && config.ingress[origin.index()] == IngressMode::ByVerdict
            && headers.read(origin, &packet.frame).is_ok();
        let verdict = is_cache_miss.then(|| self.look_up(&headers, packet));
        if let Some(verdict) = verdict.filter(|it| config.egress_nic(it).is_some()) {
            return Some((headers.key, verdict));
        }
        self.fabric.cores[core].handed_over += 1;
        let mut copy = self.copy(packet)?;
        copy.frame.checksums = packet.frame.checksums;
        match verdict {
            Some(verdict) => {
                self.fabric.counters.frames += 1;
                self.fabric.ports[origin.index()].received += 1;
                self.apply_verdict(&verdict, &headers, copy);
            }
            None => self.on_packet(origin, copy),
        }
        None
    }
}
