//! Measures what this node offers to the cluster, and what is in use.

use super::{Lookup, node};
use crate::storage::Storage;
use crate::storage::bundle;
use crate::subsystem::KernelContext;
use crate::workloads::containers::Containers;
use crate::workloads::name::Name;
use crate::workloads::real_time::RealTime;
use crate::workloads::vm::Guests;
use crate::workloads::vm::sandbox::worker_count;
use alloc::vec::Vec;
use rayos_base::time::{Duration, Instant};
use rayos_drivers::devices::entry::DeviceStatus;
use rayos_planner::memory::MemoryMeter;
use rayos_planner::state::{LinuxMemory, Resources, ScheduleState};
use rayos_platform::memory::guest::METADATA_DIVISOR;

const INTERVAL: Duration = Duration::from_secs(2);
/// The reported load and capacity are rounded to these steps, so that noise neither decides where a replica is placed
/// nor makes the leader compute its plan again.
const CPU_STEP_PERCENT: u64 = 5;
const MEMORY_STEP_BYTES: u64 = 4 << 20;
const NETWORK_STEP_BYTES: u64 = 64 << 10;
/// A change of the used memory by less than this part is not reported. Even a sleeping Linux touches a page now and
/// then, and each new report is a write to the disk.
const MEMORY_NOISE_DIVISOR: u64 = 64;
/// Memory is offered to VMs in units of this size. One unit is kept back for the node.
const MACHINE_STEP_BYTES: u64 = 16 << 20;

#[derive(Default)]
pub struct ResourceGauge {
    pub load: Resources,
    pub machine_bytes: u64,
    pub memory: MemoryMeter,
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
    pub fn step(&mut self, state: &ScheduleState, cx: &KernelContext) {
        let now = cx.now();
        if self.measured_at.is_some_and(|at| now < at + INTERVAL) {
            return;
        }

        let containers = cx.get::<Containers>();
        let totals = Vec::from_iter(containers.table.listed().map(|it| ContainerTotals {
            name: it.settings.name.clone(),
            busy_ns: it.busy.as_nanos(),
            traffic_bytes: it.network.meter.bytes,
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
        let listed = containers.table.listed();
        let mut memory_bytes: u64 = listed.map(|it| it.memory_bytes as u64).sum();
        let reported_bytes = self.load.memory_bytes;
        if memory_bytes.abs_diff(reported_bytes) < reported_bytes / MEMORY_NOISE_DIVISOR {
            memory_bytes = reported_bytes;
        }
        self.load = Resources {
            cpu_percent: cpu_percent - cpu_percent % CPU_STEP_PERCENT,
            memory_bytes,
            network_bytes_per_s: bytes_per_s - bytes_per_s % NETWORK_STEP_BYTES,
            ..Resources::NONE
        };

        self.hardware = hardware(cx);
        let guests = cx.get::<Guests>();
        let unreserved = cx.memory().free_bytes + guests.reclaimable_bytes() as u64;
        let available = unreserved + guests.scheduled_memory_bytes();
        let available = available - available / METADATA_DIVISOR as u64;
        let steps = (available / MACHINE_STEP_BYTES).saturating_sub(1);
        if cx.machine.check_virtualization().is_err() {
            self.machine_bytes = 0;
            return;
        }
        self.machine_bytes = steps * MACHINE_STEP_BYTES;

        let needs = containers.table.memory_needs(guests);
        let available_bytes = guests.available_bytes() as u64;
        self.memory
            .update(now, node(cx), state, &needs, available_bytes);
    }

    /// Returns the node's capacity, less a reserve for the predicted growth of its load. While this node refuses new
    /// containers (`ContainerThrottle::is_closed`), the number of containers is 0, so that the leader places none here.
    pub fn capacity(&self, cx: &KernelContext) -> Resources {
        let is_compiled = bundle::has_compiler(cx);
        let (containers, memory_bytes) = cx.get::<Containers>().schedulable_capacity(is_compiled);
        let throttle = &cx.get::<Containers>().throttle;
        let rounded = |reserve: u64, step: u64| (reserve + step / 2) / step * step;
        let reserved_cpu = rounded(throttle.reserve_cpu_percent, CPU_STEP_PERCENT);

        // The leader does not know the containers that belong to this node.
        let listed = cx.get::<Containers>().table.listed();
        let bound = listed.filter(|it| !it.settings.is_scheduled() && it.is_alive());
        let bound_percent: u64 = bound
            .map(|it| it.settings.spec.resources.real_time_percent())
            .sum();

        Resources {
            real_time_percent: self
                .hardware
                .real_time_percent
                .saturating_sub(bound_percent),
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
        Ok(()) if bundle::has_compiler(cx) => LinuxMemory::Shared,
        Ok(()) => {
            let (_, memory_bytes) = cx.get::<Containers>().schedulable_capacity(true);
            LinuxMemory::Separate(memory_bytes as u64)
        }
    }
}

/// Returns this node's total CPU, real time, GPUs, bandwidth and disk space. Other fields, such as memory, are zero.
pub(super) fn hardware(cx: &KernelContext) -> Resources {
    let cores = worker_count(cx);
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
        real_time_percent: cx.get::<RealTime>().offered_percent(cx),
        ..Resources::NONE
    }
}
