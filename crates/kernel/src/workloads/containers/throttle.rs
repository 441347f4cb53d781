//! Slows, pauses or refuses containers when the node is or will be overloaded.
//!
//! Invariant: throttling is never persisted, and never changes a container's settings.

use super::container::Container;
use super::runtime::ProgramError;
use super::{ContainerTable, Containers, images};
use crate::subsystem::{ConfigChange, KernelContext, TaskContext};
use crate::workloads::name::Name;
use rayos_base::failure::Failure;
use rayos_base::time::{Duration, Instant};
use rayos_reconciler::{PauseCause, State};

#[derive(Default)]
pub struct ContainerThrottle {
    /// Memory that new containers must leave free.
    pub reserve_bytes: u64,
    /// Percent of a core that the cluster's scheduler must leave free.
    pub reserve_cpu_percent: u64,
    /// Whether new containers are refused.
    pub is_closed: bool,
    /// How often every container's share of the CPU is halved: 0 leaves the shares unchanged, and 2 cuts them to a
    /// quarter.
    pub halvings: u32,
}

/// The resource usage of a running or paused container.
pub struct ProgramUsage<'a> {
    pub name: &'a Name,
    pub started: Instant,
    /// Without caches.
    pub memory_bytes: u64,
    /// `None` if the container may take all of the node's memory.
    pub limit_bytes: Option<u64>,
    pub busy: Duration,
    pub has_elastic_memory: bool,
    pub is_computing: bool,
    pub is_on_core: bool,
    pub is_paused: bool,
    pub is_scheduled: bool,
}

impl ContainerThrottle {
    /// Fails if the node is refusing new containers, or if this container would use memory that must stay free.
    /// Restarts, `exec` commands, probes and containers that the cluster has scheduled are always admitted.
    pub(super) fn admit(
        &self,
        container: &Container,
        cx: &KernelContext,
    ) -> Result<(), ProgramError> {
        let settings = &container.settings;
        let left = cx
            .spare_heap_bytes()
            .saturating_sub(container.reserved_bytes);
        if container.lifecycle.has_run() || settings.is_scheduled() || settings.parent.is_some() {
            Ok(())
        } else if self.is_closed {
            Err("the node is degraded and starts no new containers; see recover".into())
        } else if (left as u64) < self.reserve_bytes {
            Err("the free memory is reserved for forecast growth; see predict".into())
        } else {
            Ok(())
        }
    }
}

impl ContainerTable {
    pub fn programs(&self) -> impl Iterator<Item = ProgramUsage<'_>> {
        let has_program = |it: &&Container| matches!(it.state(), State::Running | State::Paused);
        self.listed().filter(has_program).map(|it| {
            let status = it.runtime_status();
            ProgramUsage {
                name: &it.settings.name,
                started: it.lifecycle.started(),
                memory_bytes: status.memory_bytes,
                limit_bytes: status.memory_limit_bytes,
                busy: it.busy,
                has_elastic_memory: it.features().has_elastic_memory,
                is_computing: it.state() == State::Running && status.is_cpu_bound,
                is_on_core: status.is_on_core,
                is_paused: it.state() == State::Paused,
                is_scheduled: it.settings.is_scheduled(),
            }
        })
    }

    /// Pauses a container until `lift_throttle` is called.
    pub fn shed(&mut self, name: &str) -> Result<(), &'static str> {
        self.find(name)?.pause(PauseCause::Overload)
    }

    pub fn shed_count(&self) -> usize {
        self.all.iter().filter(|it| is_shed(it)).count()
    }
}

fn is_shed(container: &Container) -> bool {
    container.lifecycle.pause_cause() == Some(PauseCause::Overload)
}

impl Containers {
    /// Restores CPU shares, resumes the containers that were paused to shed load, and allows new containers again.
    /// Returns whether anything changed.
    pub fn lift_throttle(&mut self) -> bool {
        let mut was_any = self.throttle.is_closed || self.throttle.halvings > 0;
        self.throttle.is_closed = false;
        self.throttle.halvings = 0;
        for container in self.table.all.iter_mut().filter(|it| is_shed(it)) {
            if container.lifecycle.resume().is_ok() {
                was_any = true;
            }
        }
        was_any
    }

    /// Whether `prune_images` would delete anything.
    pub fn has_unused_images(&self, cx: &KernelContext) -> bool {
        self.programs.unused_since(cx.now()).next().is_some()
            || !images::unused(cx.config.current(), cx).is_empty()
    }

    /// Removes the unused images.
    pub async fn prune_images(cx: &mut TaskContext) -> Result<(), Failure> {
        images::remove_unused(cx, &ConfigChange::by_kernel("recovery")).await
    }
}
