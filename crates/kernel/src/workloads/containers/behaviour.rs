//! Behaviour counters and controls for the threat monitor.
//!
//! A WebAssembly program runs in short time *slices*. This file counts what it does in each, and reports suspicious
//! actions to the monitor, which can then limit, pause or stop the container.

use super::ContainerTable;
use super::container::{Container, SliceResult, State};
use super::service::ServiceResource;
use super::wasm::program::{SLICE, SliceOutcome};
use crate::workloads::name::Name;
use rayos_base::digest::Digest;
use rayos_base::evidence::{EvidenceQueue, Suspect, SuspectAction};
use rayos_base::time::{Duration, Instant};
use rayos_config::Configuration;

/// A container's behaviour counters. They are not reset when the container restarts.
#[derive(Default)]
pub struct BehaviourCounters {
    pub(super) cpu_time: Duration,
    clock_reads: u64,
    slice_ended: Instant,
    /// A CPU limit imposed by the threat monitor, in percent of a core. The container's own limit also applies.
    pub(super) cpu_cap: Option<u64>,
    /// Evidence of a scan that the container had not been reported for when it ended.
    last_scan: Option<SuspectAction>,
}

pub struct ContainerBehaviour<'a> {
    pub name: &'a Name,
    pub program: &'a Digest,
    pub is_running: bool,
    pub cpu_time: Duration,
    pub uploaded_bytes: u64,
    pub clock_reads: u64,
}

impl Container {
    /// Returns the name of the container's Compose service, or else of its service. Its successors have the same.
    pub(crate) fn lasting_name(&self, config: &Configuration) -> Name {
        let settings = &self.settings;
        let resource = ServiceResource::get(config, settings.binding(), settings.service());
        let record = resource.and_then(|it| it.container);
        let of_compose = record.and_then(|it| settings.compose_service(&it.labels));
        of_compose.unwrap_or_else(|| settings.service().clone())
    }

    /// Whether the container may accept connections. This is always true for a Linux container, because other
    /// containers in its network can reach all of its ports, even those that it has not declared.
    pub(super) fn may_have_clients(&self) -> bool {
        self.is_linux() || self.settings.listening_ports().next().is_some()
    }

    /// Reports any suspicious actions from a time slice. Returns how long the program must pause to stay within
    /// `cpu_cap`.
    pub(super) fn inspect_slice(
        &mut self,
        now: Instant,
        slice: &mut SliceResult,
        evidence: &mut EvidenceQueue,
    ) -> Duration {
        let wasi = slice.instance.wasi_mut();
        self.behaviour.clock_reads += core::mem::take(&mut wasi.clock_reads);

        let mut report = |action| {
            evidence.push(now, Suspect::Container(self.settings.name.clone()), action);
        };
        if wasi.forbidden_calls > 0 {
            report(SuspectAction::ForbiddenCalls(core::mem::take(
                &mut wasi.forbidden_calls,
            )));
        }
        if wasi.bad_buffers > 0 {
            report(SuspectAction::BadBuffers(core::mem::take(
                &mut wasi.bad_buffers,
            )));
        }

        let since = now.since(self.behaviour.slice_ended);
        self.behaviour.slice_ended = now;
        let cpu_time = match &slice.outcome {
            SliceOutcome::MemoryTrap(_) => {
                report(SuspectAction::MemoryTrap);
                slice.elapsed
            }
            // The program has blocked with a timeout that has already expired, so it runs again at once. A program that
            // does this in a loop keeps a core busy, although each slice is very short. So count the whole time since
            // its previous slice ended as CPU time, up to the length of one slice.
            SliceOutcome::Blocked(Some(until)) if *until <= now => {
                slice.elapsed.max(since.min(SLICE))
            }
            _ => slice.elapsed,
        };
        self.behaviour.cpu_time = self.behaviour.cpu_time.saturating_add(cpu_time);

        match self.behaviour.cpu_cap {
            Some(cap) => Duration::from_nanos(cpu_time.as_nanos() * (100 - cap) / cap),
            None => Duration::ZERO,
        }
    }

    /// Reports a scan or a flood from a Linux container.
    pub(super) fn report_contacts(&mut self, now: Instant, evidence: &mut EvidenceQueue) {
        let action = match &self.endpoint {
            Some(endpoint) => endpoint.borrow_mut().contacts.poll(now),
            None => self.behaviour.last_scan.take(),
        };
        if let Some(action) = action {
            evidence.push(now, Suspect::Container(self.settings.name.clone()), action);
        }
    }

    /// Takes a Linux container off the network. A scanner may end before its first check, so check it once more.
    pub(super) fn drop_endpoint(&mut self) {
        if let Some(endpoint) = self.endpoint.take() {
            self.behaviour.last_scan = endpoint.borrow().contacts.scan();
        }
    }

    pub(super) fn report_mining(&mut self, now: Instant, evidence: &mut EvidenceQueue) {
        if core::mem::take(&mut self.links.meter.uploads.is_mining) {
            let suspect = Suspect::Container(self.settings.name.clone());
            evidence.push(now, suspect, SuspectAction::MiningProtocol);
        }
    }
}

impl ContainerTable {
    pub fn behaviours(&self) -> impl Iterator<Item = ContainerBehaviour<'_>> {
        self.listed().map(|it| ContainerBehaviour {
            name: &it.settings.name,
            program: &it.settings.digest,
            is_running: it.state == State::Running,
            cpu_time: it.behaviour.cpu_time,
            uploaded_bytes: it.links.meter.uploads.bytes,
            clock_reads: it.behaviour.clock_reads,
        })
    }

    /// Whether the container, or another container in its pod, may accept connections from clients.
    pub fn is_reachable(&self, name: &str) -> bool {
        self.get(name).is_some_and(|own| {
            let is_in_pod = |it: &&Container| own.settings.shares_with(&it.settings);
            let mut pod = self.listed().filter(is_in_pod).chain([own]);
            pod.any(Container::may_have_clients)
        })
    }

    /// Limits a container's CPU use to `percent` of a core, from 1 to 100. `None` removes the limit.
    pub fn cap_cpu(&mut self, name: &str, percent: Option<u64>) -> Result<(), &'static str> {
        self.find(name)?.behaviour.cpu_cap = percent.map(|it| it.clamp(1, 100));
        Ok(())
    }

    pub fn set_paused(
        &mut self,
        now: Instant,
        name: &str,
        is_paused: bool,
    ) -> Result<(), &'static str> {
        if is_paused {
            self.find(name)?.pause()
        } else {
            self.find(name)?.resume(now)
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
        if !is_stopped {
            container.start(now, None)?;
        } else if container.settings.is_scheduled() {
            return Err("the cluster would restart it; use schedule scale to stop its service");
        } else {
            container.stop(now)?;
        }
        self.is_dirty = true;
        Ok(())
    }
}
