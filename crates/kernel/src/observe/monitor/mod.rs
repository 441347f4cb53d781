//! Monitoring: alert rules over metrics, and alert delivery.
//!
//! `rayos_monitoring` evaluates rules, `problems` adds the problems of `status`, `dispatch` delivers alerts, and
//! `resources` follows the configuration.

mod commands;
mod delivery;
mod dispatch;
mod problems;
mod receiver_commands;
mod resources;
mod shipped;
mod subsystem;
mod summary;

pub(crate) use commands::add_firing_alerts;
pub(crate) use subsystem::ENTRY;
pub(crate) use summary::firing_alerts;

use crate::clients::NetClients;
use crate::cluster::Cluster;
use crate::cluster::kv::Database;
use crate::net::Network;
use crate::subsystem::{Failure, KernelContext, uses};
use crate::update::Updates;
use alloc::string::String;
use alloc::vec::Vec;
use delivery::Delivery;
use rayos_base::log::Level;
use rayos_base::oneshot::Receiver;
use rayos_base::sorted::SortedMap;
use rayos_base::time::Duration;
use rayos_base::time::Instant;
use rayos_base::wall_time::WallTime;
use rayos_monitoring::alert::rule::{AlertRule, Severity};
use rayos_monitoring::alert::{AlertEvaluator, AlertEvent, AlertTransition, RuleMetrics};
use rayos_notify::{AlertReceiver, Dispatcher, ProblemTracker, ReceiverKind};

uses!(Monitor: Network, NetClients, Cluster, Database, Updates);

counters! {
    /// Alert statistics since boot.
    pub struct AlertCounters: "alerts" {
        /// Alerts that started firing.
        fired,
        /// Alerts escalated to critical because they were not acknowledged.
        escalated,
        /// Alerts that were resolved.
        resolved,
        /// Messages and heartbeats that receivers have accepted from this node.
        deliveries,
        /// Attempts to reach a receiver that failed.
        delivery_failures,
    }
}

#[derive(Default)]
pub(crate) struct Monitor {
    watcher: AlertEvaluator,
    problems: ProblemTracker,
    counters: AlertCounters,
    dispatcher: Dispatcher,
    receivers: Vec<AlertReceiver>,
    /// By the name of their receiver.
    deliveries: SortedMap<String, Delivery>,
    /// The latest exchange with the other nodes.
    exchange: Option<Receiver<Result<(), Failure>>>,
    saved_logs: Option<Vec<u8>>,
    /// Whether the dispatcher has yet to see the last evaluation.
    is_round_due: bool,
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
}

/// Whether alerts reach anybody. A heartbeat carries none.
pub(crate) fn has_receiver(cx: &KernelContext) -> bool {
    let mut receivers = cx.get::<Monitor>().receivers.iter();
    receivers.any(|it| it.kind != ReceiverKind::Heartbeat)
}

/// Counts and logs an event of this node. Consoles show warnings and errors immediately.
fn log_event(
    cx: &KernelContext,
    counters: &mut AlertCounters,
    event: &AlertEvent,
    rule: &AlertRule,
) {
    match event.change {
        AlertTransition::Fired => counters.fired += 1,
        AlertTransition::Escalated => counters.escalated += 1,
        AlertTransition::Resolved => counters.resolved += 1,
    }
    let level = match (event.change, event.severity) {
        (AlertTransition::Resolved, _) | (_, Severity::Info) => Level::Info,
        (_, Severity::Warning) => Level::Warn,
        (_, Severity::Critical) => Level::Critical,
    };
    if !event.is_silent {
        let summary = event.summary(rule);
        cx.write_log(
            level,
            "monitor",
            format_args!("{}: {summary}", event.change),
        );
    }
}

fn look_up_metrics(cx: &KernelContext, rule: &AlertRule) -> RuleMetrics {
    let mut metrics = RuleMetrics::default();
    cx.visit_measurements(&mut |it| metrics.record(it, rule));
    metrics
}
