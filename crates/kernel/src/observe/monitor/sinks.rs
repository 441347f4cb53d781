//! Alert sinks: the event history, the kernel log and the webhook.
//!
//! Events are posted to the webhook one at a time, in order. Temporary failures are retried with backoff; permanently
//! rejected events are dropped.
//!
//! Limits: `ALERT_NOTIFICATIONS_MAX` queued events; on overflow the oldest is dropped.
//!
//! Payload format: <https://prometheus.io/docs/alerting/latest/configuration/#webhook_config>

use super::{ALERT_EVENTS_MAX, ALERT_NOTIFICATIONS_MAX, Lookup};
use crate::clients::delivery::{DeliveryOutcome, HttpDelivery};
use crate::cluster::Cluster;
use crate::net::network::Network;
use crate::subsystem::KernelContext;
use alloc::format;
use core::fmt::{self, Display, Write};
use rayos_base::digest::{Hex, sha256};
use rayos_base::fixed::{Table, Text};
use rayos_base::json::JsonString;
use rayos_base::log::Level;
use rayos_base::metric::Usage;
use rayos_base::time::Instant;
use rayos_base::wall_clock::WallClock;
use rayos_http::{PostBody, Url};
use rayos_monitoring::alert::rule::{AlertRule, Severity};
use rayos_monitoring::alert::{AlertEvent, AlertTransition};

/// The value that stands for an unknown time in the webhook payload.
const NO_TIME: &str = "0001-01-01T00:00:00Z";
/// Cluster-wide metrics. Their alerts have the same identity on all nodes, so receivers see a single alert.
const CLUSTER_WIDE: [&str; 6] = [
    "cluster_nodes_gone",
    "raft_leader",
    "raft_members",
    "schedule_replicas_ready",
    "store_keys",
    "store_used_bytes",
];

counters! {
    /// Alert statistics since boot.
    pub struct AlertCounters: "alerts" {
        /// Alerts that started firing.
        fired,
        /// Alerts escalated to critical because they were not acknowledged.
        escalated,
        /// Alerts that were resolved.
        resolved,
    }
}

#[derive(Default)]
pub(super) struct AlertSinks {
    pub history: Table<AlertEvent, ALERT_EVENTS_MAX>,
    pub counters: AlertCounters,
    pub webhook: Webhook,
    pub url: Option<Url>,
}

impl AlertSinks {
    pub(super) fn notify(&mut self, cx: &KernelContext, event: &AlertEvent, rule: &AlertRule) {
        let (counter, level) = match event.change {
            AlertTransition::Fired => (&mut self.counters.fired, level_of(event.severity)),
            AlertTransition::Escalated => (&mut self.counters.escalated, level_of(event.severity)),
            AlertTransition::Resolved => (&mut self.counters.resolved, Level::Info),
        };
        *counter += 1;
        self.history
            .push_evicting(event.clone(), |event| event.number);
        if event.is_silent {
            return;
        }
        let change = event.change.name();
        let summary = event.summary(rule);
        cx.write_log(level, "monitor", format_args!("{change}: {summary}"));
        if self.url.is_some() {
            let event = event.clone();
            let rule = rule.clone();
            self.webhook.push(AlertNotice { event, rule });
        }
    }

    pub(super) fn set_url(&mut self, url: Option<Url>) {
        self.webhook.reset(url.is_some());
        self.url = url;
    }

    /// Queues an alert's newest event for the webhook again.
    pub(super) fn requeue_newest(
        &mut self,
        rule: &AlertRule,
        matches: impl Fn(&AlertEvent) -> bool,
    ) {
        let events = self.history.iter().filter(|event| matches(event));
        if let Some(event) = events.max_by_key(|event| event.number).cloned() {
            let rule = rule.clone();
            self.webhook.push(AlertNotice { event, rule });
        }
    }

    /// Handles the outcome of the last notification, and posts the next one.
    pub(super) fn post_next(&mut self, cx: &mut KernelContext) {
        let now = cx.now();
        if let Some(outcome) = self.webhook.sender.take_outcome(now) {
            self.webhook.on_outcome(outcome);
        }
        let Some(url) = &self.url else {
            return;
        };
        let Some(notice) = self.webhook.begin_delivery(now) else {
            return;
        };
        let address = cx.get::<Network>().stack().first_address();
        let instance = address.map_or_else(Text::new, |(address, _)| {
            Text::<40>::format(format_args!("{address}"))
        });
        let payload = AlertPayload {
            notice,
            clock: &cx.clock,
            instance: &instance,
            node: cx.get::<Cluster>().node_id(),
        };
        let request = PostBody {
            content_type: "application/json",
            body: format!("{payload}").into_bytes().into(),
        };
        if let Some(outcome) = self.webhook.sender.post(cx, url, request) {
            self.webhook.on_outcome(outcome);
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.webhook.next_deadline()
    }

    pub(super) fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        visit(&self.history.occupancy("ALERT_EVENTS_MAX").evicting());
        visit(&self.webhook.usage());
    }
}

/// Maps an alert's severity to a log level. Consoles show warnings and errors immediately.
const fn level_of(severity: Severity) -> Level {
    match severity {
        Severity::Info => Level::Info,
        Severity::Warning => Level::Warn,
        Severity::Critical => Level::Critical,
    }
}

/// An event queued for the webhook, with a copy of its rule at the time of the event.
pub(super) struct AlertNotice {
    pub event: AlertEvent,
    pub rule: AlertRule,
}

counters! {
    /// Webhook delivery statistics.
    pub struct WebhookCounters: "webhook" {
        /// Notifications accepted by the webhook receiver.
        delivered,
        /// Failed delivery attempts that were or will be retried.
        retried,
        /// Notifications permanently rejected by the webhook receiver.
        refused,
    }
}

#[derive(Default)]
pub(super) struct Webhook {
    pub counters: WebhookCounters,
    waiting: Table<AlertNotice, ALERT_NOTIFICATIONS_MAX>,
    /// The number of notices dropped because the queue was full.
    dropped: u64,
    /// The sequence number of the event that is being sent.
    sending: Option<u64>,
    pub sender: HttpDelivery,
}

impl Webhook {
    pub(super) fn push(&mut self, notice: AlertNotice) {
        self.dropped += u64::from(self.waiting.is_full());
        self.waiting
            .push_evicting(notice, |notice| notice.event.number);
    }

    /// Returns the next notice and marks it as in flight, or returns `None` if nothing may be posted now.
    pub(super) fn begin_delivery(&mut self, now: Instant) -> Option<&AlertNotice> {
        let is_free = self.sending.is_none() && self.sender.may_post(now);
        let first = self.waiting.first().filter(|_| is_free)?;
        self.sending = Some(first.event.number);
        Some(first)
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let is_waiting = self.sending.is_none() && !self.waiting.is_empty();
        self.sender.next_deadline(is_waiting)
    }

    /// Handles the outcome of the notice in flight.
    pub(super) fn on_outcome(&mut self, outcome: DeliveryOutcome) {
        let number = self.sending.take();
        match outcome {
            DeliveryOutcome::Accepted => self.counters.delivered += 1,
            DeliveryOutcome::Rejected => self.counters.refused += 1,
            DeliveryOutcome::Retry => {
                self.counters.retried += 1;
                return;
            }
        }
        self.waiting
            .retain(|notice| Some(notice.event.number) != number);
    }

    /// Resets delivery after the URL was changed or removed, cancelling any attempt in flight.
    pub(super) fn reset(&mut self, is_enabled: bool) {
        if !is_enabled {
            self.waiting.clear();
        }
        self.sender = HttpDelivery::default();
        self.sending = None;
    }

    pub(super) fn queued_count(&self) -> usize {
        self.waiting.len()
    }

    pub(super) fn usage(&self) -> Usage {
        self.waiting
            .occupancy("ALERT_NOTIFICATIONS_MAX")
            .refused(self.dropped)
    }
}

pub(super) struct AlertPayload<'a> {
    pub notice: &'a AlertNotice,
    pub clock: &'a WallClock,
    /// This node's address.
    pub instance: &'a str,
    /// This node's number in the cluster.
    pub node: Option<u8>,
}

impl AlertPayload<'_> {
    /// Writes the labels that identify the alert. The severity is left out, because it can change.
    fn write_identity(&self, out: &mut dyn Write) -> fmt::Result {
        let AlertNotice { event, rule } = self.notice;
        write!(out, "\"alertname\":{}", JsonString(&event.rule))?;
        for label in event.labels.split(',') {
            if let Some((key, value)) = label.split_once('=') {
                write!(out, ",{}:{}", JsonString(key), JsonString(value))?;
            }
        }
        if self.node.is_some() && CLUSTER_WIDE.contains(&rule.measurement.as_str()) {
            return Ok(());
        }
        write!(out, ",\"instance\":{}", JsonString(self.instance))?;
        self.node
            .map_or(Ok(()), |node| write!(out, ",\"node\":\"{node}\""))
    }

    fn time(&self, at: Instant) -> Text<20> {
        let time = self.clock.at(at);
        time.map_or_else(|| Text::truncated(NO_TIME), |time| time.text())
    }
}

impl Display for AlertPayload<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let AlertNotice { event, rule } = self.notice;
        let (status, ends_at) = match event.change {
            AlertTransition::Resolved => ("resolved", self.time(event.at)),
            AlertTransition::Fired | AlertTransition::Escalated => {
                ("firing", Text::truncated(NO_TIME))
            }
        };
        let mut identity = Text::<512>::new();
        self.write_identity(&mut identity)?;
        let severity = event.severity.name();
        let labels =
            Text::<560>::format(format_args!("{{{identity},\"severity\":\"{severity}\"}}"));
        let summary = Text::<160>::format(format_args!("{}", event.summary(rule)));
        let annotations = Text::<640>::format(format_args!(
            "{{\"summary\":{},\"description\":{}}}",
            JsonString(&summary),
            JsonString(&rule.text)
        ));
        let starts_at = self.time(event.since);
        let instance = self.instance;
        let digest = sha256(&[identity.as_bytes()]);
        write!(
            f,
            "{{\"version\":\"4\",\"groupKey\":{},\"truncatedAlerts\":0,\"status\":\"{status}\",",
            JsonString(&identity)
        )?;
        write!(
            f,
            "\"receiver\":\"rayos\",\"groupLabels\":{{{identity}}},\"commonLabels\":{labels},"
        )?;
        write!(
            f,
            "\"commonAnnotations\":{annotations},\"externalURL\":\"http://{instance}/\","
        )?;
        write!(
            f,
            "\"alerts\":[{{\"status\":\"{status}\",\"labels\":{labels},\"annotations\":{annotations},"
        )?;
        write!(
            f,
            "\"startsAt\":\"{starts_at}\",\"endsAt\":\"{ends_at}\",\"generatorURL\":\"http://{instance}/api/v1/monitor/rules\",\"fingerprint\":\"{}\"}}]}}",
            Hex(&digest[..8])
        )
    }
}
