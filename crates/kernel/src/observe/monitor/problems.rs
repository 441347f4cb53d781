//! Carries the problems of `status` to the dispatcher, as alerts.

use super::Monitor;
use crate::cluster::streams::local_node;
use crate::observe::problems::{self, Problem};
use crate::subsystem::KernelContext;
use crate::update::UPDATING_WARNING;
use crate::workloads::schedule::overview::ClusterOverview;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::wall_time::WallTime;
use rayos_monitoring::alert::rule::Severity;
use rayos_notify::{ActiveAlert, FoundProblem, ReceiverKind, receiver_label};

/// The commands that show the same on all nodes. A problem that refers to one belongs to the cluster, and is sent once
/// however many nodes find it, unless its text speaks of "this node".
const CLUSTER_WIDE: &[&str] = &[
    "backup status",
    "cluster address",
    "cluster keys",
    "cluster nodes",
    "cron",
    "diststore",
    "help kv",
    "schedule",
    "storage schedules",
    "storage snapshots",
    "tls status",
    "update status",
];
pub(super) const RECEIVER_COMMAND: &str = "monitor test";

impl Monitor {
    pub(super) fn track_problems(&mut self, cx: &KernelContext) {
        let node = local_node(cx);
        let mut found = Vec::new();
        for problem in problems::find(cx, &ClusterOverview::new(cx)) {
            if problem.severity == Severity::Info {
                continue;
            }
            let mut it = FoundProblem::new(problem.severity, &problem.text, &problem.next, node);
            if let Some(subject) = problem.subject {
                it.key.labels = format!("about={subject}");
                it.has_fixed_key = true;
            }
            if is_cluster_wide(&problem) {
                it.key.node = None;
            }
            it.is_covered = self.is_covered(&problem);
            it.is_usually_transient = is_usually_transient(&problem);
            found.push(it);
        }

        // The monitor is not among the context's subsystems while it runs, so its own warnings were not found.
        for (name, text) in self.receiver_failures() {
            let mut it = FoundProblem::new(Severity::Warning, &text, RECEIVER_COMMAND, node);
            it.key.labels = receiver_label(name);
            it.is_covered = self.is_leaderless();
            // Heartbeats fail whenever the router reboots, and their service reports a long gap by itself.
            it.is_usually_transient = self.is_heartbeat(name);
            found.push(it);
        }

        let now = cx.now();
        let unix_secs = cx.clock.at(now).map_or(0, WallTime::as_secs);
        self.problems.update(now, unix_secs, found);
    }

    /// Returns the name of each receiver that this node has failed to reach, and the warning about it.
    pub(super) fn receiver_failures(&self) -> impl Iterator<Item = (&str, String)> {
        self.receivers.iter().filter_map(|receiver| {
            let name = receiver.name.as_str();
            let problem = self.dispatcher.problem(name)?;
            Some((name, format!("cannot send to receiver {name}: {problem}")))
        })
    }

    pub(super) fn is_leaderless(&self) -> bool {
        let mut alerts = self.watcher.alerts();
        alerts.any(|(watch, _)| watch.rule.name.as_str() == "leader-lost")
    }

    fn is_heartbeat(&self, name: &str) -> bool {
        let mut receivers = self.receivers.iter();
        receivers.any(|it| it.name == name && it.kind == ReceiverKind::Heartbeat)
    }

    fn is_covered(&self, problem: &Problem) -> bool {
        let Some(cover) = &problem.cover else {
            return false;
        };
        self.watcher.alerts().any(|(watch, series)| {
            let has_labels = cover.labels.is_empty() || cover.labels == series.labels.as_str();
            watch.rule.name.as_str() == cover.rule && has_labels
        })
    }

    pub(super) fn problem_alerts(&self, cx: &KernelContext) -> Vec<ActiveAlert> {
        let now = cx.now();
        let mut alerts = Vec::from_iter(self.problems.alerts(now));
        if let Some(time) = cx.clock.at(now) {
            for alert in &mut alerts {
                let end = self.silences.get(&alert.key.rule);
                alert.is_muted = end.is_some_and(|end| time.as_secs() < end.as_secs());
            }
        }
        alerts
    }
}

/// An admin has started the update, and an order of a certificate is repeated long before the old one expires.
fn is_usually_transient(problem: &Problem) -> bool {
    problem.text.starts_with(UPDATING_WARNING) || problem.next == "tls status"
}

fn is_cluster_wide(problem: &Problem) -> bool {
    let is_shared = CLUSTER_WIDE.iter().any(|it| problem.next.starts_with(it));
    is_shared && !problem.text.contains("this node")
}
