//! Alert sinks: the event history, the kernel log and the webhook.

use super::ALERT_EVENTS_MAX;
use super::payload::AlertPayload;
use super::series::AlertTransition;
use super::watcher::AlertEvent;
use super::webhook::{AlertNotice, Webhook};
use crate::cluster::Cluster;
use crate::config::alert_rule::{AlertRule, Severity};
use crate::net::network::Network;
use crate::subsystem::KernelContext;
use alloc::format;
use rayos_base::fixed::{Table, Text};
use rayos_base::log::Level;
use rayos_base::metric::Usage;
use rayos_base::time::Instant;
use rayos_http::{PostBody, Url};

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
pub struct AlertSinks {
    pub history: Table<AlertEvent, ALERT_EVENTS_MAX>,
    pub counters: AlertCounters,
    pub webhook: Webhook,
    pub url: Option<Url>,
    /// Whether the URL was set in the shell.
    pub is_url_overridden: bool,
}

impl AlertSinks {
    pub fn notify(&mut self, cx: &KernelContext, event: &AlertEvent, rule: &AlertRule) {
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
        let (change, summary) = (event.change.name(), event.summary(rule));
        cx.write_log(level, "monitor", format_args!("{change}: {summary}"));
        if self.url.is_some() {
            let (event, rule) = (event.clone(), rule.clone());
            self.webhook.push(AlertNotice { event, rule });
        }
    }

    pub fn set_url(&mut self, url: Option<Url>) {
        self.webhook.reset(url.is_some());
        self.url = url;
    }

    /// Queues an alert's newest event for the webhook again.
    pub fn post_newest(&mut self, rule: &AlertRule, matches: impl Fn(&AlertEvent) -> bool) {
        let events = self.history.iter().filter(|event| matches(event));
        if let Some(event) = events.max_by_key(|event| event.number).cloned() {
            let rule = rule.clone();
            self.webhook.push(AlertNotice { event, rule });
        }
    }

    /// Handles the outcome of the last notification, and posts the next one.
    pub fn post(&mut self, cx: &mut KernelContext) {
        let now = cx.now();
        if let Some(outcome) = self.webhook.sender.take_outcome(now) {
            self.webhook.on_outcome(outcome);
        }
        let Some(url) = &self.url else {
            return;
        };
        let Some(notice) = self.webhook.begin(now) else {
            return;
        };
        let address = cx.get::<Network>().view().first_address();
        let instance = address.map_or_else(Text::new, |(address, _)| {
            Text::<40>::format(format_args!("{address}"))
        });
        let payload = AlertPayload {
            notice,
            clock: &cx.clock,
            instance: &instance,
            node: cx.get::<Cluster>().node(),
        };
        let request = PostBody {
            content_type: "application/json",
            body: format!("{payload}").into_bytes().into(),
        };
        if let Some(outcome) = self.webhook.sender.post(cx, url, request) {
            self.webhook.on_outcome(outcome);
        }
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        self.webhook.next_deadline()
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        visit(&self.history.occupancy("ALERT_EVENTS_MAX").ring());
        visit(&self.webhook.usage());
    }
}

/// Consoles show warnings and errors at once.
const fn level_of(severity: Severity) -> Level {
    match severity {
        Severity::Info => Level::Info,
        Severity::Warning => Level::Warn,
        Severity::Critical => Level::Critical,
    }
}
