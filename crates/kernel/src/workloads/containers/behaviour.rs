//! Behaviour counters and controls for the threat monitor.
//!
//! The runtimes count what a container does, and report suspicious actions to the monitor, which can then limit, pause
//! or stop the container.

use super::ContainerTable;
use super::container::Container;
use super::service::ServiceResource;
use crate::workloads::name::Name;
use rayos_base::digest::Digest;
use rayos_base::evidence::{EvidenceQueue, Suspect, SuspectAction};
use rayos_base::time::{Duration, Instant};
use rayos_config::Configuration;
use rayos_reconciler::{PauseCause, State};

/// A container's behaviour counters. They are not reset when the container restarts.
#[derive(Default)]
pub(super) struct BehaviourCounters {
    pub(super) cpu_time: Duration,
    pub(super) clock_reads: u64,
    /// A CPU limit imposed by the threat monitor, in percent of a core. The container's own limit also applies.
    pub(super) cpu_cap: Option<u64>,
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
        let record = resource.and_then(|it| it.kind.into_record());
        let of_compose = record.and_then(|it| settings.compose_service(&it.labels));
        of_compose.unwrap_or_else(|| settings.service().clone())
    }

    /// Whether the container may accept connections. This is always true for a Linux container, because other
    /// containers in its network can reach all of its ports, even those that it has not declared.
    pub(super) fn may_have_clients(&self) -> bool {
        self.features().has_network_stack || self.settings.listening_ports().next().is_some()
    }

    pub(super) fn report_mining(&mut self, now: Instant, evidence: &mut EvidenceQueue) {
        if core::mem::take(&mut self.network.meter.uploads.is_mining) {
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
            is_running: it.state() == State::Running,
            cpu_time: it.behaviour.cpu_time,
            uploaded_bytes: it.network.meter.uploads.bytes,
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

    pub fn set_paused(&mut self, name: &str, is_paused: bool) -> Result<(), &'static str> {
        if is_paused {
            self.find(name)?.pause(PauseCause::User)
        } else {
            self.find(name)?.lifecycle.resume()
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
            container.lifecycle.start()?;
        } else if container.settings.is_scheduled() {
            return Err("the cluster would restart it; use schedule scale to stop its service");
        } else {
            container.stop(now)?;
        }
        self.is_dirty = true;
        Ok(())
    }
}
