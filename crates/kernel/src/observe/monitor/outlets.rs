//! Tells of alerts: in the history, in the kernel log and at the webhook.

use super::ALERT_EVENTS_MAX;
use super::payload::Payload;
use super::series::Change;
use super::watcher::Event;
use super::webhook::{Notice, Webhook};
use crate::cluster::Cluster;
use crate::config::alert_rule::{Rule, Severity};
use crate::net::network::Network;
use crate::subsystem::Around;
use alloc::format;
use rayos_base::fixed::{Table, Text};
use rayos_base::log::Level;
use rayos_base::metric::Usage;
use rayos_base::time::Instant;
use rayos_http::{Posted, Url};

counters! {
    /// What has happened to alerts since boot.
    pub struct AlertCounters: "alerts" {
        /// Alerts that have begun to fire.
        fired,
        /// Alerts that became critical because nobody had acknowledged them.
        escalated,
        /// Alerts that are over.
        resolved,
    }
}

#[derive(Default)]
pub struct Outlets {
    pub history: Table<Event, ALERT_EVENTS_MAX>,
    pub counters: AlertCounters,
    pub webhook: Webhook,
    pub url: Option<Url>,
    /// Has the shell set it?
    pub is_url_added: bool,
}

impl Outlets {
    pub fn tell(&mut self, around: &Around, event: &Event, rule: &Rule) {
        let (counter, level) = match event.change {
            Change::Fired => (&mut self.counters.fired, level_of(event.severity)),
            Change::Escalated => (&mut self.counters.escalated, level_of(event.severity)),
            Change::Resolved => (&mut self.counters.resolved, Level::Info),
        };
        *counter += 1;
        self.history.push_over(event.clone(), |event| event.number);
        if event.is_silent {
            return;
        }
        let (change, summary) = (event.change.name(), event.summary(rule));
        around.note(level, "monitor", format_args!("{change}: {summary}"));
        if self.url.is_some() {
            let (event, rule) = (event.clone(), rule.clone());
            self.webhook.push(Notice { event, rule });
        }
    }

    pub fn set_url(&mut self, url: Option<Url>) {
        self.webhook.begin_anew(url.is_some());
        self.url = url;
    }

    /// Has the newest event of an alert posted once more.
    pub fn post_newest(&mut self, rule: &Rule, is_its: impl Fn(&Event) -> bool) {
        let events = self.history.iter().filter(|event| is_its(event));
        if let Some(event) = events.max_by_key(|event| event.number).cloned() {
            let rule = rule.clone();
            self.webhook.push(Notice { event, rule });
        }
    }

    /// Posts the next notice, or sees what became of the last one.
    pub fn post(&mut self, around: &mut Around) {
        let now = around.now();
        if let Some(fate) = self.webhook.courier.take_fate(now) {
            self.webhook.on_fate(fate);
        }
        let Some(url) = &self.url else {
            return;
        };
        let Some(notice) = self.webhook.begin(now) else {
            return;
        };
        let address = around.get::<Network>().view().first_address();
        let instance = address.map_or_else(Text::new, |(address, _)| {
            Text::<40>::format(format_args!("{address}"))
        });
        let payload = Payload {
            notice,
            clock: &around.clock,
            instance: &instance,
            node: around.get::<Cluster>().node(),
        };
        let posted = Posted {
            content_type: "application/json",
            body: format!("{payload}").into_bytes().into(),
        };
        if let Some(fate) = self.webhook.courier.post(around, url, posted) {
            self.webhook.on_fate(fate);
        }
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        self.webhook.next_deadline()
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        visit(&self.history.level("ALERT_EVENTS_MAX").ring());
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
