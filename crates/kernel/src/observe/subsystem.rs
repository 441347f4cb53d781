//! Periodic observation tasks.
//!
//! Checks for full tables, updates the display's status panel and collects unclaimed input.

use super::Observer;
use super::commands::log::LogConfig;
use super::commands::metrics;
use super::tracing::{TraceConfig, apply_sampling};
use crate::subsystem::{CommandRoute, KernelContext, Subsystem, SubsystemEntry};
use alloc::boxed::Box;
use rayos_base::log::Level;
use rayos_base::measurement::MeasurementVisitor;
use rayos_base::metric::Usage;
use rayos_base::span;
use rayos_base::time::Instant;

const LOG: CommandRoute = CommandRoute {
    path: "/log",
    line: "log | text",
    content_type: "text/plain; charset=utf-8",
};

pub const ENTRY: SubsystemEntry = SubsystemEntry {
    routes: &[
        LOG,
        metrics::OPENMETRICS_ROUTE,
        metrics::PROMETHEUS_ROUTE,
        super::commands::targets::ROUTE,
    ],
    commands: super::commands::COMMANDS,
    limits: &[span::LIMITS],
    controllers: &[LogConfig::CONTROLLER, TraceConfig::CONTROLLER],
    ..SubsystemEntry::with_constructor(|cx| {
        apply_sampling(cx, None);
        Box::<Observer>::default()
    })
};

impl Subsystem for Observer {
    fn receive(&mut self, cx: &mut KernelContext) {
        let pointers = &mut self.pointers;
        cx.machine.route_input(&mut |event| pointers.push(*event));
    }

    /// Logs the tables that have rejected something since the last check.
    fn step(&mut self, cx: &mut KernelContext) {
        let now = cx.now();
        if !self.rejections.is_check_due(now) || !cx.maybe_claim_sampling() {
            self.rejections.postpone_check();
            return;
        }
        self.rejections.begin_check(now);
        let rejections = &mut self.rejections;
        cx.visit_usages(&mut |usage| rejections.on_usage(now, usage));
        self.rejections.end_check(now, &mut |notice| {
            cx.write_log(Level::Warn, "limits", format_args!("{notice}"));
        });
    }

    fn send(&mut self, cx: &mut KernelContext) {
        self.panel.maybe_update(cx);
    }

    fn next_deadline(&self, _: &KernelContext) -> Option<Instant> {
        let deadlines = [self.panel.next_deadline(), self.rejections.next_deadline()];
        deadlines.into_iter().flatten().min()
    }

    fn is_idle(&self, _: &KernelContext) -> bool {
        true
    }

    fn visit_measurements(&self, cx: &KernelContext, visit: &mut MeasurementVisitor<'_>) {
        cx.spans.counts().visit(&[], visit);
    }

    fn visit_usages(&self, _: &KernelContext, visit: &mut dyn FnMut(&Usage)) {
        visit(&self.pointers.usage());
    }
}
