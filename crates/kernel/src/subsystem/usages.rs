//! The usage of the kernel's bounded resources.

use super::KernelContext;
use crate::cmdline::limits::CONFIG_PROBLEMS_MAX;
use alloc::vec::Vec;
use rayos_base::limits::{
    COMMAND_LINE_MAX, CONSOLES_MAX, CORES_MAX, DISKS_MAX, LOG_RECORDS_MAX, THREADS_MAX,
    TRACE_EVENTS_MAX,
};
use rayos_base::metric::Usage;
use rayos_platform::limits::{
    CONTROL_STACK_BYTES, INTERRUPT_SOURCES_MAX, LARGE_STACK_BYTES, MEMORY_RANGES_MAX,
};

const NAME_BUCKETS: usize = 64;

impl KernelContext {
    /// Returns one entry per limit. If several tables share a limit, the entry has their highest usage and the sum of
    /// their rejections.
    pub fn usages(&self) -> Vec<Usage> {
        let mut usages: Vec<Usage> = Vec::with_capacity(self.limits().count());
        // A hash table of indices into `usages`. There are too many names to compare each with all others in a tick.
        let mut buckets = [const { Vec::<usize>::new() }; NAME_BUCKETS];
        self.visit_usages(&mut |usage| {
            let hash: usize = usage.name.bytes().map(usize::from).sum();
            let bucket = &mut buckets[hash % NAME_BUCKETS];
            if let Some(&index) = bucket.iter().find(|it| usages[**it].name == usage.name) {
                usages[index] = usages[index].merge(usage);
                return;
            }
            #[cfg(not(target_os = "none"))]
            assert!(
                self.limits().any(|limit| limit.name == usage.name),
                "{} has a usage but is not a declared limit",
                usage.name
            );
            bucket.push(usages.len());
            usages.push(*usage);
        });
        usages
    }

    /// Visits the usage of every bounded resource. Several resources may share one limit name.
    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        self.snapshot.usages.iter().for_each(&mut *visit);
        visit(&self.jobs.usage());
        visit(&self.user_commands.usage());
        for subsystem in self.subsystems() {
            subsystem.visit_usages(self, visit);
        }
        self.handlers.visit_usages(visit);
        self.machine.usages(visit);
        visit_machine(self, visit);
        visit_threads(self, visit);
        visit_records(self, visit);
        visit_boot(self, visit);
    }
}

fn visit_machine(cx: &KernelContext, visit: &mut dyn FnMut(&Usage)) {
    let cpu = cx.cpu();
    let online = cpu.cores.len() as u64;
    let present = cpu.cores_present as u64;
    visit(&usage!(CORES_MAX, used: online, refused: present.saturating_sub(CORES_MAX as u64)));
    let ranges = cx.memory().ranges.len() as u64;
    visit(&usage!(MEMORY_RANGES_MAX, used: ranges));
    let sources = cx.interrupts().sources.len() as u64;
    visit(&usage!(INTERRUPT_SOURCES_MAX, used: sources));
    let consoles = cx.snapshot.consoles.iter().flatten().count() as u64;
    visit(&usage!(CONSOLES_MAX, used: consoles));
    visit(&usage!(DISKS_MAX, used: cx.snapshot.disks.len()));
}

fn visit_threads(cx: &KernelContext, visit: &mut dyn FnMut(&Usage)) {
    let view = cx.threads();
    visit(&usage!(
        THREADS_MAX, used: view.threads.len(), high_water: view.high_water, refused: view.refused
    ));
    for thread in &view.threads {
        let stack_bytes = thread.stack_bytes as usize;
        let high_water = thread.stack_high_water_bytes;
        let name = match stack_bytes {
            CONTROL_STACK_BYTES => "CONTROL_STACK_BYTES",
            LARGE_STACK_BYTES => "LARGE_STACK_BYTES",
            _ => "STACK_BYTES",
        };
        visit(&Usage::of(name, stack_bytes).high_water(high_water));
    }
}

fn visit_records(cx: &KernelContext, visit: &mut dyn FnMut(&Usage)) {
    let retained = cx.log().view().retained;
    visit(&usage!(LOG_RECORDS_MAX, used: retained).evicting());
    let events = cx.trace_ring().total_count().min(TRACE_EVENTS_MAX as u64);
    visit(&usage!(TRACE_EVENTS_MAX, used: events).evicting());
    cx.spans.visit_usages(visit);
}

fn visit_boot(cx: &KernelContext, visit: &mut dyn FnMut(&Usage)) {
    let boot = cx.boot_view();
    visit(&usage!(
        COMMAND_LINE_MAX, used: boot.command_line.len(),
        refused: u64::from(boot.command_line.is_truncated())
    ));
    visit(&usage!(
        CONFIG_PROBLEMS_MAX, used: boot.config.problems.len(), refused: boot.config.problems_dropped
    ));
}
