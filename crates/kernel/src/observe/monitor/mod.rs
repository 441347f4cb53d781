//! Monitoring: alert rules over metrics, and alert delivery.
//!
//! `rayos_monitoring` evaluates rules, `sinks` delivers alerts, and `resources` follows the configuration.

mod commands;
mod resources;
mod shipped;
mod sinks;
mod subsystem;
mod summary;

pub(crate) use commands::add_firing_alerts;
pub(crate) use subsystem::ENTRY;
pub(crate) use summary::firing_alerts;

use crate::cluster::Cluster;
use crate::net::Network;
use crate::subsystem::{KernelContext, uses};
use alloc::string::String;
use rayos_base::sorted::SortedMap;
use rayos_base::time::Duration;
use rayos_base::time::Instant;
use rayos_base::wall_time::WallTime;
use rayos_http::Url;
use rayos_monitoring::alert::rule::AlertRule;
use rayos_monitoring::alert::{AlertEvaluator, RuleMetrics};
use sinks::AlertSinks;

uses!(Monitor: Network, Cluster);

limits! {
    /// The maximum number of alert events kept for `monitor history`.
    ALERT_EVENTS_MAX = 1024;
    /// The maximum number of alert notifications queued for the webhook.
    ALERT_NOTIFICATIONS_MAX = 64;
}

#[derive(Default)]
pub(crate) struct Monitor {
    watcher: AlertEvaluator,
    sinks: AlertSinks,
    /// When the silence of each rule ends.
    silences: SortedMap<String, WallTime>,
    /// Whether the configured rules have been checked against their metrics' units.
    is_checked: bool,
    /// The time of the sample whose evaluation is not finished yet.
    sampled_at: Option<Instant>,
}

impl Monitor {
    /// Converts the ends of silences to uptime. This is repeated, because the wall clock may be set at any time.
    fn update_silences(&mut self, cx: &KernelContext) {
        let now = cx.now();
        self.watcher.set_silences(|name| {
            let end = self.silences.get(name)?;
            let time = cx.clock.at(now)?;
            Some(now + Duration::from_nanos(end.as_nanos().checked_sub(time.as_nanos())?))
        });
    }

    /// Sets the webhook, and notifies it of alerts that are already firing.
    fn set_webhook(&mut self, url: Option<Url>) {
        let is_wanted = url.is_some();
        self.sinks.set_url(url);
        let alerts = self.watcher.alerts().filter(|_| is_wanted);
        for (watch, series) in alerts.filter(|(_, series)| series.firing().is_some()) {
            let name = &watch.rule.name;
            let labels = &series.labels;
            self.sinks.requeue_newest(&watch.rule, |event| {
                event.rule == *name && event.labels == *labels
            });
        }
    }
}

fn look_up_metrics(cx: &KernelContext, rule: &AlertRule) -> RuleMetrics {
    let mut metrics = RuleMetrics::default();
    cx.visit_measurements(&mut |it| metrics.record(it, rule));
    metrics
}

#[cfg(test)]
mod tests;
