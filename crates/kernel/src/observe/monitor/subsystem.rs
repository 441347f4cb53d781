//! The monitor's subsystem and its registry entry.

use super::{LIMITS, Monitor, commands, look_up_metrics, resources};
use crate::subsystem::{KernelContext, SampleSchedule, Subsystem, SubsystemEntry};
use alloc::boxed::Box;
use rayos_base::log::Level;
use rayos_base::measurement::{Measurement, MeasurementVisitor, Value};
use rayos_base::metric::Usage;
use rayos_base::time::{Duration, Instant};
use rayos_http::Url;
use rayos_monitoring::alert::rule::Severity;
use rayos_monitoring::alert::{self, EVALUATION_INTERVAL, RuleOrigin};

pub(crate) const ENTRY: SubsystemEntry = SubsystemEntry {
    commands: &[commands::COMMANDS],
    limits: &[alert::LIMITS, LIMITS],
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
    /// Adds the limits to the pending sample, and evaluates the rules. The sampler's tick has no time left for that.
    pub(super) fn finish_evaluation(&mut self, cx: &KernelContext) {
        let Some(at) = self.sampled_at.take() else {
            return;
        };
        cx.visit_limit_measurements(&mut |measurement| self.watcher.record(measurement));
        self.watcher
            .end_evaluation(at, &mut |event, rule| self.sinks.notify(cx, event, rule));
    }

    /// Checks the units of the rules after a change. This cannot be done at boot, when no metrics exist yet.
    fn maybe_check_settings(&mut self, cx: &KernelContext) {
        if core::mem::replace(&mut self.is_checked, true) {
            return;
        }
        let watches = self.watcher.rules().iter();
        for watch in watches.filter(|watch| watch.origin != RuleOrigin::Shipped) {
            if let Some(reason) = look_up_metrics(cx, &watch.rule).unit_mismatch(&watch.rule) {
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
        if self.sampled_at.is_some() && cx.maybe_claim_sampling() {
            self.finish_evaluation(cx);
            self.maybe_check_settings(cx);
        }
        self.sinks.post_next(cx);
    }

    fn sample_schedule(&self, _: &KernelContext) -> Option<SampleSchedule> {
        Some(SampleSchedule::while_observing(EVALUATION_INTERVAL))
    }

    fn begin_sample(&mut self, cx: &mut KernelContext, at: Instant) {
        self.finish_evaluation(cx);
        self.watcher.begin_evaluation(at);
        cx.refresh_snapshot();
        self.update_silences(cx);
    }

    fn on_measurement(&mut self, measurement: &Measurement<'_>) {
        self.watcher.record(measurement);
    }

    fn end_sample(&mut self, _: &mut KernelContext, at: Instant, _late: Duration) {
        self.sampled_at = Some(at);
    }

    fn next_deadline(&self, _: &KernelContext) -> Option<Instant> {
        self.sampled_at.or_else(|| self.sinks.next_deadline())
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
