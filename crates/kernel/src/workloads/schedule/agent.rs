//! Starts and stops this node's containers as the plan says.

use super::Lookup;
use super::logs::{ServiceLogs, log_of};
use crate::storage::Storage;
use crate::subsystem::KernelContext;
use crate::workloads::containers::migration::MigrationTicket;
use crate::workloads::containers::{Container, ContainerSettings, ContainerState, Containers};
use crate::workloads::name::Name;
use crate::workloads::stdout::StdoutBuffer;
use crate::workloads::vm::Guests;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::digest::Digest;
use rayos_base::sorted::{SortedMap, SortedSet};
use rayos_base::time::{Duration, Instant};
use rayos_drivers::devices::entry::DeviceStatus;
use rayos_platform::memory::guest::METADATA_DIVISOR;
use rayos_tcp::Tcp;
use rayos_workloads::lease::{NodeLeases, ReplicaAction};
use rayos_workloads::migrator::WorkloadMigration;
use rayos_workloads::state::{
    LinuxMemory, MigrationOutcome, NodeNumber, Plan, PlannedMigration, Replica, ReplicaCrash,
    ReplicaId, ReplicaStatus, Resources, ScheduleState, ServiceTemplate, address_of, port_of,
};

/// How long a program must run before it counts as ready. This keeps a program that fails at once from counting as
/// ready.
const READY_AFTER: Duration = Duration::from_millis(300);
/// Minimum time to drain a replica. Other nodes may still send it requests until they have seen the plan.
const DRAIN_MIN: Duration = Duration::from_secs(1);
/// Maximum time to drain a replica. It equals the mesh's default response timeout.
pub const DRAIN_MAX: Duration = Duration::from_secs(15);
/// The maximum number of lines of a failed program's output that a report includes.
const OUTPUT_LINES: usize = 4;
const OUTPUT_BYTES: usize = 256;

const INTERVAL: Duration = Duration::from_secs(2);
/// Values are rounded to these steps, so that noise neither decides a placement nor causes a new plan.
const CPU_STEP_PERCENT: u64 = 5;
const MEMORY_STEP_BYTES: u64 = 4 << 20;
const NETWORK_STEP_BYTES: u64 = 64 << 10;
/// Memory is offered to VMs in units of this size. One unit is kept back for the node.
const MACHINE_STEP_BYTES: u64 = 16 << 20;

#[derive(Default)]
pub struct ContainerAgent {
    started: SortedMap<ReplicaId, Started>,
    pub(super) logs: ServiceLogs,
}

struct Started {
    name: String,
    revision: u32,
    draining_since: Option<Instant>,
}

impl ContainerAgent {
    /// Returns the status of each replica that is on this node or assigned to it.
    pub fn step(
        &mut self,
        now: Instant,
        node: NodeNumber,
        plan: &Plan,
        leases: &NodeLeases,
        tcp: &Tcp,
        containers: &mut Containers,
    ) -> SortedMap<ReplicaId, ReplicaStatus> {
        let own: Vec<_> = plan
            .replicas_on(node)
            .filter(|it| !it.needs.is_machine())
            .collect();
        let mut statuses = SortedMap::new();
        self.started.retain(|id, started| {
            let Some(container) = containers.table.find_scheduled(&started.name) else {
                return false;
            };
            let replica = own
                .iter()
                .find(|it| it.id == *id && it.revision == started.revision);
            let action = replica.map_or(ReplicaAction::Stop, |it| leases.action_for(now, it));
            let status = status(now, container);
            // Only a container that has ended before this round is removed in it.
            let log = if container.state.is_alive() {
                None
            } else {
                log_of(container)
            };
            // Its successor must not take over its volumes before its last changes are durable.
            let is_syncing = !container.state.is_alive() && !container.mounts.is_empty();
            let mut is_removed = false;
            if !is_syncing {
                if action == ReplicaAction::Drain && container.state.is_alive() {
                    started.draining_since.get_or_insert(now);
                }
                if started.should_remove(now, action, container, tcp) {
                    is_removed = containers.table.maybe_stop_and_remove(now, &started.name);
                }
            }
            if !is_removed {
                // Without a lease, its successor may start at any moment.
                if action == ReplicaAction::Stop && !leases.is_held(now) {
                    containers.table.kill(now, &started.name);
                }
                statuses.insert(*id, status);
            } else if let Some(log) = log {
                self.logs.keep(log);
            }
            !is_removed
        });
        self.logs.prune(plan);
        for replica in own
            .iter()
            .filter(|it| leases.action_for(now, it) == ReplicaAction::Run)
        {
            if replica.migration.is_none()
                && !self.started.contains_key(&replica.id)
                && let Some(template) = plan.template(replica)
            {
                statuses.insert(replica.id, self.start(now, replica, template, containers));
            }
        }
        statuses
    }

    fn start(
        &mut self,
        now: Instant,
        replica: &Replica,
        template: &ServiceTemplate,
        containers: &mut Containers,
    ) -> ReplicaStatus {
        if !containers.programs.contains(&template.digest) {
            return ReplicaStatus::Pulling;
        }
        let name = replica.name();
        let options: Vec<_> = template.options.iter().map(String::as_str).collect();
        let started =
            ContainerSettings::parse(&template.image, &options).and_then(|mut settings| {
                settings.name = Name::truncated(&name);
                settings.digest = template.digest;
                settings.has_distributed_volumes = replica.needs.node.is_none();
                if !settings.exposed.is_empty() {
                    settings.inner_ports.push(settings.exposed.remove(0));
                    settings.ports.push(port_of(replica.id));
                }
                containers.add_scheduled(now, settings, address_of(replica.id))
            });
        if let Err(failure) = started {
            return status_after_failed_start(failure.text);
        }
        let started = Started {
            name,
            revision: replica.revision,
            draining_since: None,
        };
        self.started.insert(replica.id, started);
        ReplicaStatus::Starting
    }

    pub fn savable_replicas(&self, containers: &Containers) -> SortedSet<ReplicaId> {
        let savable = self.started.iter().filter(|(_, it)| {
            containers
                .table
                .find_scheduled(&it.name)
                .is_some_and(Container::can_migrate)
        });
        savable.map(|(id, _)| *id).collect()
    }

    pub fn is_idle(&self) -> bool {
        self.started.is_empty()
    }
}

pub struct ContainerMover<'a> {
    pub now: Instant,
    pub node: NodeNumber,
    pub state: &'a ScheduleState,
    pub agent: &'a mut ContainerAgent,
    pub containers: &'a mut Containers,
    /// The images that this node has failed to fetch.
    pub unavailable: Vec<Digest>,
}

impl WorkloadMigration for ContainerMover<'_> {
    fn has(&self, replica: &Replica) -> bool {
        self.containers
            .table
            .find_scheduled(&replica.name())
            .is_some()
    }

    fn maybe_begin(
        &mut self,
        replica: &Replica,
        migration: PlannedMigration,
    ) -> Result<bool, String> {
        let is_source = replica.node == self.node;
        let destination = self.state.cluster_address(migration.to);
        let ticket = MigrationTicket {
            number: migration.number,
            container: replica.name(),
            is_source,
            other_node: if is_source {
                migration.to
            } else {
                replica.node
            },
            destination: destination.ok_or("the destination has left the cluster network")?,
        };
        if !is_source {
            let template = self
                .state
                .plan
                .template(replica)
                .ok_or("it is being replaced")?;
            match self
                .agent
                .start(self.now, replica, template, self.containers)
            {
                ReplicaStatus::Pulling if self.unavailable.contains(&template.digest) => {
                    return Err("the destination cannot fetch the image".into());
                }
                ReplicaStatus::Pulling => return Ok(false),
                ReplicaStatus::Failed(crash) => return Err(crash.reason),
                _ => {}
            }
        } else if !self.has(replica) {
            return Err("the container has stopped".into());
        }
        self.containers.migration.begin(self.now, ticket);
        Ok(true)
    }

    fn cancel(&mut self, why: String) {
        self.containers.migration.cancel(why);
    }

    fn take_outcome(&mut self) -> Option<MigrationOutcome> {
        self.containers.migration.take_outcome()
    }
}

impl Started {
    fn should_remove(
        &self,
        now: Instant,
        action: ReplicaAction,
        container: &Container,
        tcp: &Tcp,
    ) -> bool {
        // A replica that was stopped manually is recreated.
        if !container.state.is_alive() {
            return true;
        }
        match action {
            ReplicaAction::Run | ReplicaAction::Keep => false,
            ReplicaAction::Drain => {
                let drained = now.since(self.draining_since.unwrap_or(now));
                // Wait for queued data: removing the container drops its address and would cut off slow clients.
                let is_sending = tcp.connections().any(|(_, it)| {
                    Some(it.local.address) == container.address && it.send_queue_bytes > 0
                });
                let is_busy = container.has_connections() || is_sending;
                let timeout = if is_busy { DRAIN_MAX } else { DRAIN_MIN };
                drained >= timeout
            }
            ReplicaAction::Stop => true,
        }
    }
}

fn status(now: Instant, container: &Container) -> ReplicaStatus {
    let uptime = now.since(container.started);
    let mut errors = container.probes.0.iter().map(|it| &it.error);
    let probe_error = errors.find(|it| !it.is_empty());
    match (container.state, probe_error) {
        (ContainerState::Running, _) if container.probes.is_ready() && uptime >= READY_AFTER => {
            ReplicaStatus::Ready
        }
        (ContainerState::Running, Some(error)) if uptime >= container.probes.grace_period() => {
            crash_status(&container.stdout, error)
        }
        (ContainerState::Running, Some(error)) => ReplicaStatus::Unready(error.clone()),
        (ContainerState::Restarting, _) => crash_status(&container.stdout, &container.exit_reason),
        (ContainerState::Paused, _) => ReplicaStatus::Unready("paused".into()),
        _ if container.is_waiting => ReplicaStatus::Unready(container.exit_reason.as_str().into()),
        _ => ReplicaStatus::Starting,
    }
}

pub const fn status_after_failed_start(reason: String) -> ReplicaStatus {
    let output = String::new();
    ReplicaStatus::Failed(ReplicaCrash { reason, output })
}

pub fn crash_status(stdout: &StdoutBuffer, reason: &str) -> ReplicaStatus {
    let mut output = String::new();
    stdout.visit_lines(OUTPUT_LINES, |line| output.extend([line, "\n"]));
    output.truncate(output.floor_char_boundary(OUTPUT_BYTES));
    ReplicaStatus::Failed(ReplicaCrash {
        reason: reason.into(),
        output,
    })
}

#[derive(Default)]
pub struct ResourceGauge {
    pub load: Resources,
    pub machine_bytes: u64,
    hardware: Resources,
    measured_at: Option<Instant>,
    /// Each container's CPU nanoseconds and traffic bytes at `measured_at`.
    totals: Vec<ContainerTotals>,
}

struct ContainerTotals {
    name: Name,
    busy_ns: u64,
    traffic_bytes: u64,
}

impl ResourceGauge {
    pub fn step(&mut self, cx: &KernelContext) {
        let now = cx.now();
        if self.measured_at.is_some_and(|at| now < at + INTERVAL) {
            return;
        }
        let containers = cx.get::<Containers>();
        let totals = Vec::from_iter(containers.table.listed().map(|it| ContainerTotals {
            name: it.settings.name.clone(),
            busy_ns: it.busy.as_nanos(),
            traffic_bytes: it.links.meter.bytes,
        }));
        let mut busy_ns = 0;
        let mut bytes = 0;
        for total in &totals {
            let before = self.totals.iter().find(|it| it.name == total.name);
            let busy_ns_before = before.map_or(0, |it| it.busy_ns);
            let bytes_before = before.map_or(0, |it| it.traffic_bytes);
            busy_ns += total.busy_ns.saturating_sub(busy_ns_before);
            bytes += total.traffic_bytes.saturating_sub(bytes_before);
        }
        let span = now.since(self.measured_at.unwrap_or_default());
        self.totals = totals;
        self.measured_at = Some(now);
        let per_second = |amount: u64| amount / span.as_millis().max(1) * 1000;
        let cpu_percent = per_second(busy_ns) / 10_000_000;
        let bytes_per_s = per_second(bytes);
        self.load = Resources {
            cpu_percent: cpu_percent - cpu_percent % CPU_STEP_PERCENT,
            memory_bytes: containers
                .table
                .listed()
                .map(|it| it.memory_bytes as u64)
                .sum(),
            network_bytes_per_s: bytes_per_s - bytes_per_s % NETWORK_STEP_BYTES,
            ..Resources::NONE
        };
        self.hardware = hardware(cx);
        let available = cx.memory().free_bytes + cx.get::<Guests>().scheduled_memory_bytes();
        let available = available - available / METADATA_DIVISOR as u64;
        let steps = (available / MACHINE_STEP_BYTES).saturating_sub(1);
        self.machine_bytes = if cx.machine.check_virtualization().is_ok() {
            steps * MACHINE_STEP_BYTES
        } else {
            0
        };
    }

    /// Returns the node's capacity, less what is reserved for predicted growth. A degraded node offers no container
    /// slots.
    pub fn capacity(&self, cx: &KernelContext) -> Resources {
        let is_compiled = cx.boot_view().config.has_compiler();
        let (containers, memory_bytes) = cx.get::<Containers>().schedulable_capacity(is_compiled);
        let throttle = &cx.get::<Containers>().throttle;
        let rounded = |reserve: u64, step: u64| (reserve + step / 2) / step * step;
        let reserved_cpu = rounded(throttle.reserve_cpu_percent, CPU_STEP_PERCENT);
        Resources {
            cpu_percent: self.hardware.cpu_percent.saturating_sub(reserved_cpu),
            memory_bytes: (memory_bytes as u64)
                .saturating_sub(rounded(throttle.reserve_bytes, MEMORY_STEP_BYTES)),
            containers: if throttle.is_closed {
                0
            } else {
                containers as u64
            },
            ..self.hardware
        }
    }
}

pub(super) fn linux_memory(cx: &KernelContext) -> LinuxMemory {
    match cx.machine.check_virtualization() {
        Err(_) => LinuxMemory::Unavailable,
        Ok(()) if cx.boot_view().config.has_compiler() => LinuxMemory::Shared,
        Ok(()) => {
            let (_, memory_bytes) = cx.get::<Containers>().schedulable_capacity(true);
            LinuxMemory::Separate(memory_bytes as u64)
        }
    }
}

pub(super) fn hardware(cx: &KernelContext) -> Resources {
    // Programs leave the first core to the control loop, unless it is the only one.
    let cores = cx.cpu().cores.len().max(2) - 1;
    let devices = cx.devices();
    let gpus = devices
        .devices
        .iter()
        .filter(|it| it.is_display() && it.state != DeviceStatus::Gone);
    let link = cx.boot_view().config.cluster.link_mbit_per_s;
    let pool_bytes = cx.get::<Storage>().volumes.view().size_bytes;
    Resources {
        cpu_percent: 100 * cores as u64,
        gpus: gpus.count() as u64,
        network_bytes_per_s: link.map_or(u64::MAX, |it| u64::from(it) * 125_000),
        disk_bytes: pool_bytes,
        ..Resources::NONE
    }
}
