//! The loop starts forwarding cores, and decides for them.
//!
//! Invariant: when the loop's work on the path ends, no core has a verdict that the loop has invalidated.

use super::decide::FlowVerdict;
use super::flows::{CachedFlow, FlowCache};
use super::headers::{FrameKey, Headers};
use super::loss::Loss;
use super::packet::Packet;
use super::path::Path;
use super::port::Attachment;
use super::shortcut::{Entry, Exit, Miss, Shortcut, Wiring};
use super::{CARDS, Fabric};
use crate::subsystem::Machine;
use alloc::boxed::Box;
use alloc::sync::{Arc, Weak};
use alloc::vec::Vec;
use core::mem::take;
use core::sync::atomic::{AtomicBool, Ordering::SeqCst};
use rayos_base::job::Polled;
use rayos_base::network_port::QueuePair;
use rayos_base::sync::IrqLock;
use rayos_base::time::Clock;

struct Shared {
    shortcut: IrqLock<Shortcut>,
    has_missed: AtomicBool,
    /// The loop waits for the lock, which the core would otherwise take again at once.
    is_wanted: AtomicBool,
}

/// Its thread ends when this is dropped.
pub struct ForwardingCore {
    shared: Arc<Shared>,
    wiring: Wiring,
    /// Frames that the core has sent, as of the last sweep.
    forwarded: u64,
    /// Frames that the loop has taken over.
    pub handed_over: u64,
}

impl ForwardingCore {
    /// `rank` counts the forwarding cores.
    pub fn start(
        machine: &mut dyn Machine,
        rank: usize,
        flows: FlowCache,
    ) -> Result<Self, &'static str> {
        let shared = Arc::new(Shared {
            shortcut: IrqLock::new(Shortcut::new(flows)),
            has_missed: AtomicBool::new(false),
            is_wanted: AtomicBool::new(false),
        });
        let (own, clock) = (Arc::downgrade(&shared), machine.watch());
        machine.start_poller(rank, Box::new(move || poll(&own, &clock)))?;
        Ok(Self {
            shared,
            wiring: Wiring::default(),
            forwarded: 0,
            handed_over: 0,
        })
    }

    fn with<R>(&self, work: impl FnOnce(&mut Shortcut) -> R) -> R {
        self.shared.is_wanted.store(true, SeqCst);
        let result = self.shared.shortcut.with(work);
        self.shared.is_wanted.store(false, SeqCst);
        result
    }

    pub fn give(&self, card: usize, pair: QueuePair) {
        self.with(|it| it.pairs[card] = Some(pair));
    }

    /// The cards of which it has a pair of queues.
    pub fn cards(&self) -> impl Iterator<Item = usize> {
        let has = self.with(|it| it.pairs.each_ref().map(Option::is_some));
        (0..CARDS).filter(move |card| has[*card])
    }

    pub fn forwarded(&self) -> u64 {
        self.forwarded + self.with(|it| it.tally.sent.iter().sum::<u64>())
    }

    pub fn flows(&self) -> Vec<CachedFlow> {
        self.with(|it| it.flows.all.clone())
    }
}

fn poll(shared: &Weak<Shared>, clock: &Clock) -> Polled {
    let Some(shared) = shared.upgrade() else {
        return Polled::Ended;
    };
    let has_missed = !shared.is_wanted.load(SeqCst)
        && shared.shortcut.with(|it| {
            it.round(clock);
            !it.missed.is_empty()
        });
    match has_missed && !shared.has_missed.swap(true, SeqCst) {
        true => Polled::NeedsLoop,
        false => Polled::GoesOn,
    }
}

impl Fabric {
    /// Before a rule changes, so that it is in force on all cores when its command answers.
    pub(in crate::net) fn recall_verdicts(&mut self) {
        self.flows.invalidate();
        self.brief_cores();
    }

    /// Tells the cores what has changed.
    pub(super) fn brief_cores(&mut self) {
        if self.cores.is_empty() || self.cores_epoch == self.flows.epoch() {
            return;
        }
        self.cores_epoch = self.flows.epoch();
        let all = self.wiring();
        for core in &mut self.cores {
            core.wiring = core.with(|it| {
                it.flows.invalidate();
                it.wiring = all;
                for (exit, pair) in it.wiring.exits.iter_mut().zip(&it.pairs) {
                    exit.take_if(|_| pair.is_none());
                }
                it.wiring
            });
        }
    }

    fn wiring(&self) -> Wiring {
        let mut wiring = Wiring::default();
        for (card, port) in self.ports[..CARDS].iter().enumerate() {
            wiring.exits[card] = (port.is_up && !port.is_shaped).then_some(Exit {
                untagged: port.settings.untagged,
                abilities: port.abilities,
            });
            wiring.entries[card] = match (port.is_watched, port.is_direct, port.partner) {
                (false, false, _) => Entry::ByVerdict,
                (false, true, Some(partner @ ..CARDS)) => Entry::Direct(partner),
                _ => Entry::Watched,
            };
        }
        for (is_watched, switch) in wiring.is_watched.iter_mut().zip(&self.switches) {
            *is_watched = switch.mirror.is_some() || switch.limit.bytes_per_s.is_some();
        }
        wiring
    }

    /// Adds what the cores have counted to the counters of the ports.
    pub(super) fn count_cores(&mut self) {
        for core in &mut self.cores {
            let tally = core.with(|it| take(&mut it.tally));
            for (card, port) in self.ports[..CARDS].iter_mut().enumerate() {
                port.received += tally.received[card];
                port.sent += tally.sent[card];
                port.dropped += tally.dropped[card];
                core.forwarded += tally.sent[card];
                self.counters.frames += tally.received[card];
                self.losses[Loss::QueueFull as usize] += tally.dropped[card];
            }
        }
    }
}

impl Path<'_> {
    /// Decides about the frames that a core has missed.
    pub(super) fn help_core(&mut self, index: usize) {
        if !self.fabric.cores[index]
            .shared
            .has_missed
            .swap(false, SeqCst)
        {
            return;
        }
        self.fabric.brief_cores();
        let (mut decided, mut done) = (Vec::new(), Vec::new());
        for (mut packet, miss) in self.fabric.cores[index].with(|it| take(&mut it.missed)) {
            match self.take_over(index, &mut packet, miss) {
                Some(verdict) => decided.push((packet, verdict, self.fabric.flows.epoch())),
                None => done.push(packet),
            }
        }
        self.fabric.brief_cores();
        let (now, epoch) = (self.now, self.fabric.flows.epoch());
        self.fabric.cores[index].with(|core| {
            let mut again = take(&mut core.again);
            for (packet, (key, verdict), as_of) in decided {
                let mut tag = core.flows.find(&key);
                if as_of == epoch {
                    core.flows.remember(now, &mut tag, (&key, 0), verdict);
                }
                match tag.is_cached() || as_of != epoch {
                    true => again.push(packet),
                    // Its cache is full of busy flows.
                    false => core.missed.push((packet, Miss::Special)),
                }
            }
            // Those that have come meanwhile must not be overtaken.
            let later = core.missed.extract_if(.., |it| it.1 == Miss::NoVerdict);
            again.extend(later.map(|it| it.0));
            core.again = again;
            done.into_iter().for_each(|it| core.release(it));
        });
        self.flush();
    }

    /// Sends a copy of the frame on its way, unless the core can do so with the verdict that is returned.
    fn take_over(
        &mut self,
        core: usize,
        packet: &mut Packet,
        miss: Miss,
    ) -> Option<(FrameKey, FlowVerdict)> {
        let (origin, mut headers) = (Attachment::at(packet.home.into()), Headers::default());
        let wiring = self.fabric.cores[core].wiring;
        let is_usual = miss == Miss::NoVerdict
            && wiring.entries[origin.index()] == Entry::ByVerdict
            && headers.read(origin, &packet.frame).is_ok();
        let verdict = is_usual.then(|| self.look_up(&headers, packet));
        if let Some(verdict) = verdict.filter(|it| wiring.exit_of(it).is_some()) {
            return Some((headers.key, verdict));
        }
        self.fabric.cores[core].handed_over += 1;
        let mut copy = self.copy(packet)?;
        copy.frame.checksums = packet.frame.checksums;
        match verdict {
            Some(verdict) => {
                self.fabric.counters.frames += 1;
                self.fabric.ports[origin.index()].received += 1;
                self.follow(&verdict, &headers, copy);
            }
            None => self.on_packet(origin, copy),
        }
        None
    }
}
