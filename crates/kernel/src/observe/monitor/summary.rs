//! Alerts as sentences, for receivers, `monitor alerts` and `status`.

use super::{Lookup, Monitor, shipped};
use crate::cluster::streams::local_node;
use crate::subsystem::KernelContext;
use crate::update::Updates;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::time::Duration;
use rayos_monitoring::alert::rule::{AlertRule, Severity};
use rayos_monitoring::alert::{AlertEvaluator, AlertPhase, AlertSeries};
use rayos_notify::{ActiveAlert, AlertKey};

/// What all nodes measure alike. Its alerts belong to the cluster, and not to a node.
const CLUSTER_WIDE: &[&str] = &[
    "backup_is_overdue",
    "cluster_node_is_down",
    "cluster_nodes_gone",
    "cron_job_failing",
    "raft_leader",
    "raft_members",
    "schedule_replicas_missing",
    "schedule_replicas_ready",
    "store_keys",
    "store_used_bytes",
    "tls_order_has_failed",
    "volume_used_percent",
];
/// A recovering alert with so short a quiet period is not announced any more. Otherwise a node that was cut off would
/// report on its return that the others are lost.
const SHORT_QUIET: Duration = Duration::from_secs(10);
/// For so long, receivers do not hear of a node that is down for an update.
const REBOOT_GRACE: Duration = Duration::from_secs(600);

pub(crate) struct AlertSummary {
    pub text: String,
    /// The command that shows more.
    pub see: &'static str,
}

pub(crate) struct FiringAlertView<'a> {
    pub name: &'a str,
    pub severity: Severity,
    pub summary: AlertSummary,
}

impl AlertSummary {
    pub(super) fn new(rule: &AlertRule, series: &AlertSeries) -> Self {
        let measurement = &rule.measurement;
        let (mut text, see) = match (shipped::explain(rule), series.reading) {
            (Some((text, see)), _) => (text.into(), see),
            (None, Some(value)) => (
                format!("{measurement} has reached {value}"),
                "monitor rules",
            ),
            (None, None) => (format!("{measurement} is not measured"), "monitor rules"),
        };
        if !series.labels.is_empty() {
            text += &format!(" ({})", series.labels);
        }
        Self { text, see }
    }
}

pub(crate) fn firing_alerts(cx: &KernelContext) -> impl Iterator<Item = FiringAlertView<'_>> {
    let alerts = cx.get::<Monitor>().watcher.alerts();
    alerts.filter_map(|(watch, series)| {
        Some(FiringAlertView {
            name: &watch.rule.name,
            severity: series.firing()?.severity,
            summary: AlertSummary::new(&watch.rule, series),
        })
    })
}

/// This node's pending and firing alerts.
pub(super) fn active_alerts(evaluator: &AlertEvaluator, cx: &KernelContext) -> Vec<ActiveAlert> {
    let now = cx.now();
    let rebooting = cx.get::<Updates>().rebooting_node();
    let mut alerts = Vec::new();
    for (watch, series) in evaluator.alerts() {
        let rule = &watch.rule;
        let since = match series.phase {
            AlertPhase::Inactive => continue,
            AlertPhase::Pending { since } => since,
            AlertPhase::Firing(firing) => firing.since,
        };

        let firing = series.firing();
        let is_local = !CLUSTER_WIDE.contains(&rule.measurement.as_str());
        let is_silenced = watch.silent_until.is_some_and(|until| now < until);
        let is_ending = rule.quiet <= SHORT_QUIET && firing.is_some_and(|it| it.is_recovering());
        let is_planned = rule.measurement.as_str() == "cluster_node_is_down"
            && rebooting.is_some_and(|node| series.labels.as_str() == format!("node={node}"))
            && now.since(since) < REBOOT_GRACE;

        let AlertSummary { text, see } = AlertSummary::new(rule, series);
        alerts.push(ActiveAlert {
            key: AlertKey {
                rule: rule.name.to_string(),
                labels: series.labels.to_string(),
                node: is_local.then(|| local_node(cx)),
            },
            severity: firing.map_or(rule.severity, |it| it.severity),
            is_firing: firing.is_some(),
            is_muted: is_silenced || is_ending || is_planned,
            is_acknowledged: firing.is_some_and(|it| it.is_acknowledged),
            for_ns: now.since(since).as_nanos(),
            since_unix_secs: cx.clock.at(since).map_or(0, |it| it.as_secs()),
            value: series.reading.map(|it| it.to_string()),
            condition: rule.text.to_string(),
            summary: format!("{text}; see {see}"),
        });
    }
    alerts
}
