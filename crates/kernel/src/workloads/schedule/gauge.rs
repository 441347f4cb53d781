//! Measures this node's capacity and its containers' load.

use super::state::Resources;
use crate::storage::Storage;
use crate::subsystem::KernelContext;
use crate::workloads::containers::Containers;
use crate::workloads::name::Name;
use crate::workloads::vm::Guests;
use alloc::vec::Vec;
use rayos_base::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_secs(2);
/// Values are rounded to these steps, so that noise neither decides a placement nor causes a new plan.
const CPU_STEP_PERCENT: u64 = 5;
const MEMORY_STEP_BYTES: u64 = 4 << 20;
const NETWORK_STEP_BYTES: u64 = 64 << 10;
/// One step stays free for the node and for the machines' page tables.
const MACHINE_STEP_BYTES: u64 = 16 << 20;

#[derive(Default)]
pub struct ResourceGauge {
    pub load: Resources,
    pub machine_bytes: u64,
    hardware: Resources,
    measured_at: Option<Instant>,
    /// Each container's CPU nanoseconds and traffic bytes at `measured_at`.
    totals: Vec<(Name, [u64; 2])>,
}

impl ResourceGauge {
    pub fn step(&mut self, cx: &KernelContext) {
        let now = cx.now();
        if self.measured_at.is_some_and(|at| now < at + INTERVAL) {
            return;
        }
        let containers = cx.get::<Containers>();
        let totals = containers.table.listed().map(|it| {
            (
                it.settings.name.clone(),
                [it.busy.as_nanos(), it.links.meter.bytes],
            )
        });
        let before = core::mem::replace(&mut self.totals, totals.collect());
        let span = now.since(self.measured_at.replace(now).unwrap_or_default());
        let [busy_ns, bytes] = [0, 1].map(|index| {
            let grown = self.totals.iter().map(|(name, total)| {
                let known = before.iter().find(|(other, _)| other == name);
                total[index].saturating_sub(known.map_or(0, |(_, it)| it[index]))
            });
            grown.sum::<u64>() / span.as_millis().max(1) * 1000
        });
        self.load = Resources {
            cpu_percent: busy_ns / 10_000_000 / CPU_STEP_PERCENT * CPU_STEP_PERCENT,
            memory_bytes: containers
                .table
                .listed()
                .map(|it| it.memory_bytes as u64)
                .sum(),
            network_bytes_per_s: bytes - bytes % NETWORK_STEP_BYTES,
            ..Resources::NONE
        };
        self.hardware = hardware(cx);
        let available = cx.memory().free_bytes + cx.get::<Guests>().scheduled_bytes();
        let steps = (available / MACHINE_STEP_BYTES).saturating_sub(1);
        self.machine_bytes = steps * MACHINE_STEP_BYTES * u64::from(cx.machine.supports_vms());
    }

    /// Capacity minus the reserve for forecast growth. A degraded node offers no container slots.
    pub fn capacity(&self, cx: &KernelContext) -> Resources {
        let is_compiled = cx.boot().config.compiler.is_some();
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

fn hardware(cx: &KernelContext) -> Resources {
    // Programs leave the first core to the control loop, unless it is the only one.
    let cores = cx.cpu().cores.len().max(2) - 1;
    let devices = cx.devices();
    let gpus = devices
        .devices
        .iter()
        .filter(|it| it.description.contains("display") && it.state != "gone");
    let link = cx.boot().config.cluster.link_mbit_per_s;
    let files = cx.get::<Storage>().files.stats();
    Resources {
        cpu_percent: 100 * cores as u64,
        gpus: gpus.count() as u64,
        network_bytes_per_s: link.map_or(u64::MAX, |it| u64::from(it) * 125_000),
        disk_bytes: files.and_then(|it| it.free_bytes()).unwrap_or(0),
        ..Resources::NONE
    }
}
