//! Runs the dispatcher: exchanges alerts with the other nodes, and sends them.

use super::delivery::Delivery;
use super::summary::active_alerts;
use super::{Lookup, Monitor};
use crate::cluster::Cluster;
use crate::cluster::kv::Database;
use crate::cluster::streams::{self, NodeStream, StreamService};
use crate::cluster::timeline::{self, EventKind, TimelineEvent};
use crate::subsystem::{Failure, KernelContext, TaskContext};
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::log::Level;
use rayos_monitoring::alert::EVALUATION_INTERVAL;
use rayos_monitoring::alert::rule::Severity;
use rayos_notify::{
    AlertAnswer, AlertChange, AlertKey, AlertReceiver, AlertRequest, ReceiverKind, Roster, TIMELINE,
};

/// The most that the notification logs take in the saved settings.
const SAVED_BYTES_MAX: usize = 4096;

impl Monitor {
    pub(super) fn set_receivers(&mut self, receivers: Vec<AlertReceiver>) {
        for old in self.receivers.iter().filter(|it| !receivers.contains(it)) {
            self.deliveries.remove(&old.name);
            if receivers.iter().all(|new| new.name != old.name) {
                self.dispatcher.remove_receiver(&old.name);
            }
        }
        for new in receivers.iter().filter(|it| !self.receivers.contains(it)) {
            self.dispatcher.reset_receiver(&new.name);
        }
        self.receivers = receivers;
    }

    pub(super) fn run_round(&mut self, cx: &mut KernelContext) {
        let now = cx.now();
        let roster = Roster {
            node: streams::local_node(cx),
            live: cx.get::<Cluster>().joined_nodes(),
            members: streams::member_nodes(cx),
            is_leaderless: self.is_leaderless(),
            is_loading_store: cx.get::<Database>().load().is_some(),
        };

        self.track_problems(cx);
        let mut alerts = active_alerts(&self.watcher, cx);
        alerts.extend(self.problem_alerts(cx));

        let dispatcher = &mut self.dispatcher;
        dispatcher.begin_round(now, roster, alerts);
        let needs_exchange = dispatcher.needs_exchange();

        if let Some(changes) = dispatcher.poll(now, TIMELINE, Severity::Info) {
            changes.iter().for_each(|change| record(cx, change));
            dispatcher.on_result(now, TIMELINE, &Ok(()));
        }

        for receiver in &self.receivers {
            let name = &receiver.name;
            let changes = if receiver.kind == ReceiverKind::Heartbeat {
                dispatcher
                    .poll_heartbeat(now, name, receiver.interval)
                    .then(Vec::new)
            } else {
                dispatcher.poll(now, name, receiver.severity_min)
            };
            if let Some(changes) = changes {
                let delivery = Delivery::start(cx, receiver.clone(), changes);
                self.deliveries.insert(name.clone(), delivery);
            }
        }

        if needs_exchange {
            self.start_exchange(cx);
        }
    }

    pub(super) fn finish_deliveries(&mut self, cx: &mut KernelContext) {
        let mut has_news = false;
        self.deliveries.retain(|name, delivery| {
            let Some(result) = delivery.take_result() else {
                return true;
            };
            if let Err(error) = &result {
                self.counters.delivery_failures += 1;
                if self.dispatcher.problem(name).is_none() {
                    let reason = &error.reason;
                    cx.write_log(
                        Level::Warn,
                        "monitor",
                        format_args!("cannot send to {name}: {reason}"),
                    );
                }
            } else {
                self.counters.deliveries += 1;
            }
            has_news |= self.dispatcher.needs_exchange();
            self.dispatcher.on_result(cx.now(), name, &result);
            false
        });
        // If this node dies before the others know, they send again.
        if has_news {
            self.start_exchange(cx);
        }
    }

    pub(super) fn maybe_save(&mut self, cx: &mut KernelContext) {
        if !self.dispatcher.take_unsaved() {
            return;
        }
        // The configuration shares the space, and comes first.
        let config_bytes = cx.config.replica.encode().len();
        let free_bytes = cx.config.capacity_bytes.saturating_sub(config_bytes);
        self.saved_logs = self.dispatcher.save(free_bytes.min(SAVED_BYTES_MAX));
        cx.is_unsaved = true;
    }

    fn start_exchange(&mut self, cx: &mut KernelContext) {
        let asked_at = cx.now();
        let request = AlertRequest::Exchange(self.dispatcher.state());
        let exchange = cx.start_task(EVALUATION_INTERVAL, async move |mut task| {
            let nodes =
                streams::ask_all::<AlertAnswer>(&mut task, StreamService::Alerts, &request).await;
            for (_, answer) in nodes.answers {
                if let AlertAnswer::State(state) = answer {
                    task.with(|cx, _| cx.get_mut::<Self>().dispatcher.merge(asked_at, state));
                }
            }
            Ok(())
        });
        self.exchange.replace(exchange);
    }

    fn answer(&mut self, cx: &KernelContext, request: AlertRequest) -> AlertAnswer {
        match request {
            AlertRequest::Exchange(state) => {
                self.dispatcher.merge(cx.now(), state);
                return AlertAnswer::State(self.dispatcher.state());
            }
            AlertRequest::Acknowledge(rule) => {
                self.watcher.acknowledge(&rule);
                self.problems.acknowledge(&rule);
            }
            AlertRequest::List => {}
        }

        // Most pending problems are effects of another alert, and `status` shows them anyway.
        let mut alerts = self.problem_alerts(cx);
        alerts.retain(|it| it.is_firing);
        alerts.extend(active_alerts(&self.watcher, cx));
        AlertAnswer::Alerts(alerts)
    }
}

pub(super) async fn serve(
    task: &mut TaskContext,
    client: &NodeStream<AlertAnswer>,
    request: AlertRequest,
) -> Result<(), Failure> {
    let answer =
        task.with(|cx, _| cx.with(|monitor: &mut Monitor, cx| monitor.answer(cx, request)));
    client.push(&answer);
    Ok(())
}

fn record(cx: &KernelContext, change: &AlertChange) {
    let event = TimelineEvent {
        kind: if change.is_firing {
            EventKind::AlertFired
        } else {
            EventKind::AlertResolved
        },
        project: project_of(cx, &change.key),
        subject: change.key.rule.clone(),
        user: None,
        text: change.to_string(),
        id: None,
    };
    timeline::record(cx, event);
}

pub(super) fn project_of(cx: &KernelContext, key: &AlertKey) -> Option<String> {
    let (_, service) = key.label_pairs().find(|(name, _)| *name == "service")?;
    cx.workload_rules()?
        .project_of_service(cx.config.current(), service)
}
