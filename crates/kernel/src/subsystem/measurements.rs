//! Collects the measurements of the machine and of all subsystems.

use super::KernelContext;
use crate::handlers::{Counts, DeviceClass};
use rayos_base::fixed::Text;
use rayos_base::log::Level as LogLevel;
use rayos_base::measurement::Value::{Counter, Gauge, TimeCounter, TimeGauge};
use rayos_base::measurement::{MeasurementVisitor, emit};
use rayos_base::time::{Duration, Instant};

/// The cost of collecting measurements.
#[derive(Clone, Copy, Debug, Default)]
pub struct CollectionStats {
    pub collections: u64,
    /// Number of measurements in the last collection.
    pub measurements: u64,
    pub last: Duration,
    /// Total time of all collections, including the callbacks.
    pub spent: Duration,
    pub longest: Duration,
}

impl KernelContext {
    /// Visits all measurements, except those of a subsystem that is currently running.
    pub fn visit_measurements(&self, visit: &mut MeasurementVisitor<'_>) {
        self.collect(visit, visit_limits);
    }

    /// Like `visit_measurements`, but skips the measurements of limits, which take the most time to collect.
    pub fn visit_without_limits(&self, visit: &mut MeasurementVisitor<'_>) {
        self.collect(visit, |_, _| {});
    }

    /// Visits the measurements that `visit_without_limits` has just skipped, as part of the same collection.
    pub fn visit_limit_measurements(&self, visit: &mut MeasurementVisitor<'_>) {
        let start = self.now();
        let mut stats = self.collection_stats.get();
        visit_limits(self, &mut |measurement| {
            stats.measurements += 1;
            visit(measurement);
        });
        let took = self.now().since(start);
        stats.last = stats.last.saturating_add(took);
        stats.spent = stats.spent.saturating_add(took);
        stats.longest = stats.longest.max(stats.last);
        self.collection_stats.set(stats);
    }

    fn collect(
        &self,
        visit: &mut MeasurementVisitor<'_>,
        visit_more: fn(&Self, &mut MeasurementVisitor<'_>),
    ) {
        let start = self.now();
        let mut measurements = 0;
        let visit: &mut MeasurementVisitor<'_> = &mut |measurement| {
            measurements += 1;
            visit(measurement);
        };
        visit_machine(self, visit);
        visit_log(self, visit);
        visit_devices(self, visit);
        for subsystem in self.subsystems() {
            subsystem.visit_measurements(self, visit);
        }
        visit_more(self, visit);
        let last = self.now().since(start);
        let before = self.collection_stats.get();
        self.collection_stats.set(CollectionStats {
            collections: before.collections + 1,
            measurements,
            last,
            spent: before.spent.saturating_add(last),
            longest: before.longest.max(last),
        });
    }

    pub const fn collection_stats(&self) -> CollectionStats {
        self.collection_stats.get()
    }
}

fn visit_machine(cx: &KernelContext, visit: &mut MeasurementVisitor<'_>) {
    let memory = cx.memory();
    let tick = &cx.tick;
    let uptime = cx.now().since(Instant::ZERO);
    let own = [
        ("uptime", "Time since boot.", TimeGauge(uptime)),
        ("ticks", "Rounds of the control loop.", Counter(tick.ticks)),
        (
            "ticks_slow",
            "Phases of a tick that took longer than 100 ms.",
            Counter(tick.stalls),
        ),
        (
            "batches_timed_out",
            "Cipher and hash batches that the control loop took back from a late core.",
            Counter(cx.jobs.offload.timed_out_count()),
        ),
        (
            "memory_total_bytes",
            "Memory of the machine.",
            Gauge(memory.total_bytes),
        ),
        (
            "memory_free_bytes",
            "Memory that nobody has.",
            Gauge(memory.free_bytes),
        ),
        (
            "heap_total_bytes",
            "Size that the heap can grow to.",
            Gauge(memory.heap_used_bytes + cx.machine.heap_free_bytes()),
        ),
        (
            "heap_used_bytes",
            "Allocated on the heap.",
            Gauge(memory.heap_used_bytes),
        ),
    ];
    emit(&[], visit, &own);

    for core in &cx.cpu().cores {
        let index = Text::<4>::format(format_args!("{}", core.index));
        let measured = [
            (
                "cpu_busy",
                "Time with something to do.",
                TimeCounter(core.busy),
            ),
            (
                "cpu_idle",
                "Time without anything to do.",
                TimeCounter(core.idle),
            ),
            (
                "cpu_interrupts",
                "Interrupts that a core took.",
                Counter(core.interrupts),
            ),
            (
                "cpu_switches",
                "Times that a core turned to another thread.",
                Counter(core.switches),
            ),
        ];
        emit(&[("core", &index)], visit, &measured);
    }
}

fn visit_log(cx: &KernelContext, visit: &mut MeasurementVisitor<'_>) {
    for (level, count) in LogLevel::ALL.iter().zip(cx.log().view().by_level) {
        let measured = [("log_records", "Messages in the kernel log.", Counter(count))];
        emit(&[("level", level.name())], visit, &measured);
    }
}

/// Emits the device usage of each tenant, omitting inactive ones.
fn visit_devices(cx: &KernelContext, visit: &mut MeasurementVisitor<'_>) {
    for tenant in cx.handlers.tenants() {
        let number = Text::<4>::format(format_args!("{}", tenant.index()));
        for device in DeviceClass::ALL {
            let counts = cx.handlers.counts(tenant, device);
            if counts != Counts::default() {
                counts.visit(&[("tenant", &number), ("class", device.name())], visit);
            }
        }
    }
}

fn visit_limits(cx: &KernelContext, visit: &mut MeasurementVisitor<'_>) {
    for usage in cx.usages() {
        let measured = [
            (
                "limit_used",
                "Used part of a capacity.",
                usage.used.map(Gauge),
            ),
            (
                "limit_capacity",
                "Capacity of a table or buffer.",
                Some(Gauge(usage.capacity)),
            ),
            (
                "limit_refused",
                "Refusals because a table or buffer was full.",
                usage.refused.map(Counter),
            ),
        ];
        for (name, help, value) in measured {
            if let Some(value) = value {
                emit(&[("limit", usage.name)], visit, &[(name, help, value)]);
            }
        }
    }
}
