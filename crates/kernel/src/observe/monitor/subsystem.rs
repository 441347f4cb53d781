//! The monitor's subsystem and its registry entry.

use super::watcher::{RuleMetrics, RuleOrigin};
use super::{LIMITS, Monitor, commands, resources};
use crate::config::alert_rule::Severity;
use crate::subsystem::{KernelContext, Subsystem, SubsystemEntry};
use alloc::boxed::Box;
use rayos_base::log::Level;
use rayos_base::measurement::{Measurement, MeasurementVisitor, Value};
use rayos_base::metric::Usage;
use rayos_base::time::Instant;
use rayos_http::Url;

pub(crate) const ENTRY: SubsystemEntry = SubsystemEntry {
    uses: &["Network", "Cluster"],
    commands: &[commands::COMMANDS],
    limits: &[LIMITS],
    controllers: &[resources::CONTROLLER, commands::WebhookConfig::CONTROLLER],
    ..SubsystemEntry::with_constructor(new)
};

fn new(cx: &mut KernelContext) -> Box<dyn Subsystem> {
    let mut monitor = Box::<Monitor>::default();
    monitor.apply(cx.config.current(), cx);
    match cx.boot_view().config.webhook.as_deref().map(Url::parse) {
        Some(Ok(url)) => monitor.sinks.set_url(Some(url)),
        Some(Err(reason)) => {
            cx.write_log(Level::Warn, "monitor", format_args!("webhook: {reason}"))
        }
        None => {}
    }
    monitor
}

impl Monitor {
    /// Checks the units of the rules after a change. This cannot be done at boot, when no metrics exist yet.
    fn maybe_check_settings(&mut self, cx: &KernelContext) {
        if core::mem::replace(&mut self.is_checked, true) {
            return;
        }
        let watches = self.watcher.rules().iter();
        for watch in watches.filter(|watch| watch.origin != RuleOrigin::Shipped) {
            if let Some(reason) = RuleMetrics::look_up(cx, &watch.rule).unit_mismatch(&watch.rule) {
                let name = &watch.rule.name;
                cx.write_log(
                    Level::Warn,
                    "monitor",
                    format_args!("alert {name}: {reason}"),
                );
            }
        }
    }
}

impl Subsystem for Monitor {
    fn step(&mut self, cx: &mut KernelContext) {
        let now = cx.now();
        if cx.is_observing() && self.watcher.is_evaluation_due(now) && cx.maybe_claim_sampling() {
            self.watcher.begin_evaluation(now);
            cx.refresh_snapshot();
            self.update_silences(cx);
            let (watcher, sinks) = (&mut self.watcher, &mut self.sinks);
            cx.visit_measurements(&mut |measurement| watcher.record(measurement));
            watcher.end_evaluation(now, &mut |event, rule| sinks.notify(cx, event, rule));
            self.maybe_check_settings(cx);
        }
        self.sinks.post_next(cx);
    }

    fn next_deadline(&self, cx: &KernelContext) -> Option<Instant> {
        let evaluation = cx.is_observing().then(|| self.watcher.next_evaluation());
        evaluation
            .into_iter()
            .chain(self.sinks.next_deadline())
            .min()
    }

    fn is_idle(&self, _: &KernelContext) -> bool {
        true
    }

    fn visit_usages(&self, _: &KernelContext, visit: &mut dyn FnMut(&Usage)) {
        self.watcher.visit_usages(visit);
        self.sinks.visit_usages(visit);
    }

    fn visit_measurements(&self, _: &KernelContext, visit: &mut MeasurementVisitor<'_>) {
        for severity in Severity::ALL {
            visit(&Measurement {
                name: "alerts_active",
                help: "Alerts that fire now.",
                value: Value::Gauge(self.watcher.firing_count(severity) as u64),
                labels: &[("severity", severity.name())],
            });
        }
        self.sinks.counters.visit(&[], visit);
        self.sinks.webhook.counters.visit(&[], visit);
    }
}
