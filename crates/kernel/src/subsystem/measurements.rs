//! All measurements, and those of the machine, which no subsystem has.

use super::Around;
use crate::handlers::{Counts, Device};
use rayos_base::fixed::Text;
use rayos_base::log::Level as LogLevel;
use rayos_base::measurement::Value::{Count, Lasts, Level, Spent};
use rayos_base::measurement::{Visit, hand_out};
use rayos_base::time::{Duration, Instant};

/// What it costs to collect all measurements.
#[derive(Clone, Copy, Debug, Default)]
pub struct Collecting {
    pub times: u64,
    /// Of the last time.
    pub measurements: u64,
    pub last: Duration,
    /// Of all times, with what was done with the measurements.
    pub spent: Duration,
    pub longest: Duration,
}

impl Around {
    /// What was counted and timed; that of a subsystem at work is missing.
    pub fn visit_measurements(&self, visit: &mut Visit<'_>) {
        self.collect(visit, visit_limits);
    }

    /// The same without limits, which take longer than all the rest.
    pub fn visit_events(&self, visit: &mut Visit<'_>) {
        self.collect(visit, |_, _| {});
    }

    fn collect(&self, visit: &mut Visit<'_>, visit_more: fn(&Self, &mut Visit<'_>)) {
        let (began, mut measurements) = (self.now(), 0);
        let visit: &mut Visit<'_> = &mut |measurement| {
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
        let last = self.now().since(began);
        let before = self.collecting.get();
        self.collecting.set(Collecting {
            times: before.times + 1,
            measurements,
            last,
            spent: before.spent.plus(last),
            longest: before.longest.max(last),
        });
    }

    pub const fn collecting(&self) -> Collecting {
        self.collecting.get()
    }
}

fn visit_machine(around: &Around, visit: &mut Visit<'_>) {
    let (memory, tick) = (around.memory(), &around.tick);
    let uptime = around.now().since(Instant::ZERO);
    let own = [
        ("uptime", "Time since boot.", Lasts(uptime)),
        ("ticks", "Rounds of the control loop.", Count(tick.ticks)),
        (
            "ticks_slow",
            "Phases of a tick that took longer than planned.",
            Count(tick.overruns()),
        ),
        (
            "memory_total_bytes",
            "Memory of the machine.",
            Level(memory.total_bytes),
        ),
        (
            "memory_free_bytes",
            "Memory that nobody has.",
            Level(memory.free_bytes),
        ),
        (
            "heap_total_bytes",
            "Size that the heap can grow to.",
            Level(memory.heap_used_bytes + around.machine.heap_free_bytes()),
        ),
        (
            "heap_used_bytes",
            "Allocated on the heap.",
            Level(memory.heap_used_bytes),
        ),
    ];
    hand_out(&[], visit, &own);
    for core in &around.cpu().cores {
        let index = Text::<4>::format(format_args!("{}", core.index));
        let measured = [
            ("cpu_busy", "Time with something to do.", Spent(core.busy)),
            ("cpu_idle", "Time without anything to do.", Spent(core.idle)),
            (
                "cpu_interrupts",
                "Interrupts that a core took.",
                Count(core.interrupts),
            ),
            (
                "cpu_switches",
                "Times that a core turned to another thread.",
                Count(core.switches),
            ),
        ];
        hand_out(&[("core", &index)], visit, &measured);
    }
}

fn visit_log(around: &Around, visit: &mut Visit<'_>) {
    for (level, count) in LogLevel::ALL.iter().zip(around.log().view().by_level) {
        let measured = [("log_records", "Messages in the kernel log.", Count(count))];
        hand_out(&[("level", level.name())], visit, &measured);
    }
}

/// What tenants did with devices; who did nothing is left out.
fn visit_devices(around: &Around, visit: &mut Visit<'_>) {
    for tenant in around.handlers.tenants() {
        let number = Text::<4>::format(format_args!("{}", tenant.index()));
        for device in Device::ALL {
            let counts = around.handlers.counts(tenant, device);
            if counts != Counts::default() {
                counts.visit(&[("tenant", &number), ("class", device.name())], visit);
            }
        }
    }
}

fn visit_limits(around: &Around, visit: &mut Visit<'_>) {
    for usage in around.usages() {
        let measured = [
            (
                "limit_used",
                "Used part of a capacity.",
                usage.used.map(Level),
            ),
            (
                "limit_capacity",
                "Capacity of a table or buffer.",
                Some(Level(usage.capacity)),
            ),
            (
                "limit_refused",
                "Refusals because a table or buffer was full.",
                usage.refused.map(Count),
            ),
        ];
        for (name, help, value) in measured {
            if let Some(value) = value {
                hand_out(&[("limit", usage.name)], visit, &[(name, help, value)]);
            }
        }
    }
}
