//! What the threat monitor sees of containers, and what it can do to them.

use super::Containers;
use super::container::{Container, Slice, State};
use super::program::{SLICE, Turn};
use crate::workloads::name::Name;
use rayos_base::digest::Digest;
use rayos_base::evidence::{Deed, EvidenceQueue, Suspect};
use rayos_base::oneshot::question;
use rayos_base::time::{Duration, Instant};

/// How both engines describe an access outside of a program's memory or stack.
const MEMORY_TRAPS: [&str; 2] = ["out of bounds", "call stack exhausted"];
/// The methods of Stratum, by which miners get work, begin like this.
const MINING_METHOD: &[u8] = b"\"mining.";
const INSPECTED_BYTES: usize = 96;

/// What a container has done in all its runs.
#[derive(Default)]
pub struct Conduct {
    computed: Duration,
    clock_reads: u64,
    slice_ended: Instant,
    /// Percent of a core, below its own limit.
    cpu_cap: Option<u64>,
}

/// What a container has sent on connections that it has opened.
#[derive(Default)]
pub struct Uploads {
    bytes: u64,
    is_mining: bool,
}

impl Uploads {
    pub(super) fn on_sent(&mut self, bytes: &[u8]) {
        self.bytes += bytes.len() as u64;
        if bytes.first() == Some(&b'{') {
            let mut parts = bytes[..bytes.len().min(INSPECTED_BYTES)].windows(MINING_METHOD.len());
            self.is_mining |= parts.any(|part| part == MINING_METHOD);
        }
    }
}

pub struct ConductView<'a> {
    pub name: &'a Name,
    pub program: &'a Digest,
    pub is_running: bool,
    pub computed: Duration,
    pub uploaded_bytes: u64,
    pub clock_reads: u64,
}

impl Container {
    /// Reports what a slice did wrong; says how long the program has to pause for its cap.
    pub(super) fn watch_slice(
        &mut self,
        now: Instant,
        slice: &mut Slice,
        evidence: &mut EvidenceQueue,
    ) -> Duration {
        let world = slice.instance.world_mut();
        self.conduct.clock_reads += core::mem::take(&mut world.clock_reads);
        let mut report = |deed| {
            evidence.push(now, Suspect::Container(self.settings.name.clone()), deed);
        };
        if world.forbidden_calls > 0 {
            report(Deed::ForbiddenCalls(core::mem::take(
                &mut world.forbidden_calls,
            )));
        }
        if world.bad_buffers > 0 {
            report(Deed::BadBuffers(core::mem::take(&mut world.bad_buffers)));
        }
        let since = now.since(core::mem::replace(&mut self.conduct.slice_ended, now));
        let computed = match &slice.turn {
            Turn::Failed(why) if MEMORY_TRAPS.iter().any(|trap| why.contains(trap)) => {
                report(Deed::MemoryTrap);
                slice.took
            }
            // A program whose wait is over at once keeps a core busy, however short its slices are.
            Turn::Waits(Some(until)) if *until <= now => slice.took.max(since.min(SLICE)),
            _ => slice.took,
        };
        self.conduct.computed = self.conduct.computed.plus(computed);
        let pause = |cap| computed.as_nanos() * (100 - cap) / cap;
        Duration::from_nanos(self.conduct.cpu_cap.map_or(0, pause))
    }

    pub(super) fn watch_uploads(&mut self, now: Instant, evidence: &mut EvidenceQueue) {
        if core::mem::take(&mut self.links.meter.uploads.is_mining) {
            let suspect = Suspect::Container(self.settings.name.clone());
            evidence.push(now, suspect, Deed::MiningProtocol);
        }
    }
}

impl Containers {
    pub fn conduct(&self) -> impl Iterator<Item = ConductView<'_>> {
        self.listed().map(|it| ConductView {
            name: &it.settings.name,
            program: &it.settings.digest,
            is_running: it.state == State::Running,
            computed: it.conduct.computed,
            uploaded_bytes: it.links.meter.uploads.bytes,
            clock_reads: it.conduct.clock_reads,
        })
    }

    /// Can clients reach it, directly or through another container of its pod?
    pub fn has_clients(&self, name: &str) -> bool {
        let mut own = self.listed().filter(|it| it.settings.name == *name);
        own.any(|own| {
            let is_mate = |it: &&Container| own.settings.shares_with(&it.settings);
            let mut pod = self.listed().filter(is_mate).chain([own]);
            pod.any(|it| it.settings.listeners().next().is_some())
        })
    }

    /// Holds a container to 1 to 100 percent of a core, or no longer.
    pub fn cap_processor(&mut self, name: &str, percent: Option<u64>) -> Result<(), &'static str> {
        self.find(name)?.conduct.cpu_cap = percent.map(|it| it.clamp(1, 100));
        Ok(())
    }

    pub fn set_paused(
        &mut self,
        now: Instant,
        name: &str,
        is_paused: bool,
    ) -> Result<(), &'static str> {
        match is_paused {
            true => self.find(name)?.pause(),
            false => self.find(name)?.resume(now),
        }
    }

    /// Stops a container, or starts it without waiting for the result.
    pub fn set_stopped(
        &mut self,
        now: Instant,
        name: &str,
        is_stopped: bool,
    ) -> Result<(), &'static str> {
        let container = self.find(name)?;
        match is_stopped {
            true if container.settings.is_scheduled => {
                return Err("the cluster would start it again; use schedule");
            }
            true => container.stop(now)?,
            false => container.start(now, question().0)?,
        }
        self.memory.is_changed = true;
        Ok(())
    }
}
