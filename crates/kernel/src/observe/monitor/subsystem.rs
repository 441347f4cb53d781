//! The monitor's subsystem and its registry entry.

use super::problems::RECEIVER_COMMAND;
use super::{Monitor, commands, dispatch, log_event, look_up_metrics, resources};
use crate::cluster::streams::{self, StreamService};
use crate::subsystem::{KernelContext, SampleSchedule, SavedSettings, Subsystem, SubsystemEntry};
use alloc::boxed::Box;
use rayos_base::log::Level;
use rayos_base::measurement::{Measurement, MeasurementVisitor, Value};
use rayos_base::metric::Usage;
use rayos_base::time::{Duration, Instant};
use rayos_monitoring::alert::rule::Severity;
use rayos_monitoring::alert::{self, EVALUATION_INTERVAL, RuleOrigin};
use rayos_notify::TIMELINE;

const SAVED_LIST: &str = "notifications";

pub(crate) const ENTRY: SubsystemEntry = SubsystemEntry {
    commands: &[commands::COMMANDS],
    limits: &[alert::LIMITS, rayos_notify::LIMITS],
    controllers: &[resources::CONTROLLER, resources::RECEIVER_CONTROLLER],
    ..SubsystemEntry::with_constructor(new)
};

fn new(cx: &mut KernelContext) -> Box<dyn Subsystem> {
    let mut monitor = Box::<Monitor>::default();
    monitor.apply(cx.config.current(), cx);
    monitor.dispatcher.reset_receiver(TIMELINE);
    streams::listen(cx, StreamService::Alerts, |task, stream| {
        Box::pin(stream.serve(task, dispatch::serve))
    });
    monitor
}

impl Monitor {
    /// Adds the limits to the pending sample, and evaluates the rules. The sampler's tick has no time left for that.
    pub(super) fn finish_evaluation(&mut self, cx: &KernelContext) {
        let Some(at) = self.sampled_at.take() else {
            return;
        };
        cx.visit_limit_measurements(&mut |measurement| self.watcher.record(measurement));
        self.watcher.end_evaluation(at, &mut |event, rule| {
            log_event(cx, &mut self.counters, event, rule)
        });
        self.is_round_due = true;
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
        self.finish_deliveries(cx);
        if core::mem::take(&mut self.is_round_due) {
            self.run_round(cx);
        }
        self.maybe_save(cx);
    }

    fn save(&self, saved: &mut SavedSettings) {
        saved.put_list(SAVED_LIST, self.saved_logs.iter());
    }

    fn restore(&mut self, _: &mut KernelContext, saved: &SavedSettings) {
        self.saved_logs = saved.list(SAVED_LIST).pop();
        if let Some(bytes) = &self.saved_logs {
            self.dispatcher.restore(bytes);
        }
    }

    fn visit_warnings(&self, visit: &mut dyn FnMut(&str, core::fmt::Arguments<'_>)) {
        for (_, text) in self.receiver_failures() {
            visit(RECEIVER_COMMAND, format_args!("{text}"));
        }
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
        self.sampled_at
    }

    fn is_idle(&self, _: &KernelContext) -> bool {
        true
    }

    fn visit_usages(&self, _: &KernelContext, visit: &mut dyn FnMut(&Usage)) {
        self.watcher.visit_usages(visit);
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
        self.counters.visit(&[], visit);
    }
}
