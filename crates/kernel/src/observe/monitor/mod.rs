//! Monitoring: alert rules over metrics, and alert delivery.
//!
//! `watcher` evaluates rules, `sinks` delivers alerts, and `persist` saves changes made in the shell.
//!
//! Each log record holds all changes; only the newest is used.

mod commands;
mod reading;
mod shipped;
mod sinks;
mod subsystem;
mod watcher;

pub(crate) use commands::add_firing_alerts;
pub(crate) use subsystem::ENTRY;

use crate::config::alert_rule::{ALERT_LINE_BYTES_MAX, AlertRule};
use crate::storage::Storage;
use crate::subsystem::KernelContext;
use alloc::string::String;
use core::fmt::Write;
use rayos_base::fixed::Full;
use rayos_http::Url;
use rayos_http::limits::HTTP_URL_MAX;
use rayos_wal::LogArea;
use rayos_wal::limits::LOG_SMALL_BATCH_BYTES;
use sinks::AlertSinks;
use watcher::{AlertEvaluator, RuleOrigin};

pub(crate) const LOG: LogArea = LogArea::small("alerts", 25, 1);

limits! {
    /// The maximum number of alert rules, including the built-in ones.
    ALERT_RULES_MAX = 35;
    /// The maximum number of series that alert rules track, such as one per limit, service, disk or core.
    ALERT_SERIES_MAX = 512;
    /// The maximum number of alert events kept for `monitor history`.
    ALERT_EVENTS_MAX = 1024;
    /// The maximum number of alert notifications queued for the webhook.
    ALERT_NOTICES_MAX = 64;
}

// All changes made in the shell must fit into one log record.
const _: () = assert!(
    ALERT_RULES_MAX * (ALERT_LINE_BYTES_MAX + 8) + HTTP_URL_MAX + 256 <= LOG_SMALL_BATCH_BYTES
);

#[derive(Default)]
pub(crate) struct AlertPersistence {
    /// The newest record replayed from the disk.
    replayed: Option<String>,
    /// Whether this disk's log has been replayed.
    is_loaded: bool,
    /// Whether there are unsaved changes.
    pub is_changed: bool,
}

#[derive(Default)]
pub(crate) struct Monitor {
    watcher: AlertEvaluator,
    sinks: AlertSinks,
    persistence: AlertPersistence,
    /// Whether the configured rules have been checked against their metrics' units.
    is_checked: bool,
}

impl Monitor {
    fn add(&mut self, cx: &KernelContext, rule: AlertRule, origin: RuleOrigin) -> Result<(), Full> {
        let (now, sinks) = (cx.now(), &mut self.sinks);
        let mut notify = |event: &_, rule: &_| sinks.notify(cx, event, rule);
        self.watcher.add(now, rule, origin, &mut notify)
    }

    fn remove(&mut self, cx: &KernelContext, name: &str) -> bool {
        let sinks = &mut self.sinks;
        let mut notify = |event: &_, rule: &_| sinks.notify(cx, event, rule);
        self.watcher.remove(cx.now(), name, &mut notify)
    }

    /// Returns the changes made to the built-in and configured rules, one per line.
    fn changes(&self) -> String {
        let mut text = String::new();
        let added = self.watcher.rules().iter();
        for watch in added.filter(|watch| watch.origin == RuleOrigin::Added) {
            // Writing to a string cannot fail.
            let _ = writeln!(text, "add {}", watch.rule.to_line());
        }
        for rule in shipped::rules().filter(|rule| self.watcher.find(&rule.name).is_none()) {
            let _ = writeln!(text, "remove {}", rule.name);
        }
        if self.sinks.is_url_overridden {
            let _ = match &self.sinks.url {
                Some(url) => writeln!(text, "webhook {url}"),
                None => writeln!(text, "webhook off"),
            };
        }
        text
    }

    /// Reapplies the changes made in the shell before the restart. Changes made after the restart take precedence.
    fn restore(&mut self, cx: &KernelContext, text: &str) {
        for (verb, argument) in text.lines().filter_map(|line| line.split_once(' ')) {
            let name = argument.split(' ').next().unwrap_or_default();
            let origin = self.watcher.find(name).map(|watch| watch.origin);
            match verb {
                "add" if origin != Some(RuleOrigin::Added) => {
                    // The error can be ignored, because a full rule table counts the rejection itself.
                    let rule = AlertRule::parse(argument).ok();
                    let _ = rule.map(|rule| self.add(cx, rule, RuleOrigin::Added));
                }
                "remove" if origin == Some(RuleOrigin::Shipped) => {
                    self.remove(cx, name);
                }
                "webhook" if !self.sinks.is_url_overridden => {
                    self.set_webhook(Url::parse(argument).ok().filter(|_| argument != "off"));
                }
                _ => {}
            }
        }
    }

    /// Sets the webhook, and notifies it of alerts that are already firing.
    fn set_webhook(&mut self, url: Option<Url>) {
        let is_wanted = url.is_some();
        self.sinks.is_url_overridden = true;
        self.sinks.set_url(url);
        let alerts = self.watcher.alerts().filter(|_| is_wanted);
        for (watch, series) in alerts.filter(|(_, series)| series.firing().is_some()) {
            let (name, labels) = (&watch.rule.name, &series.labels);
            self.sinks.requeue_newest(&watch.rule, |event| {
                event.rule == *name && event.labels == *labels
            });
        }
    }

    fn persist(&mut self, cx: &mut KernelContext) {
        let now = cx.now();
        cx.with(|storage: &mut Storage, cx| {
            let replayed = &mut self.persistence.replayed;
            let log = storage.step_log(&LOG, now, &mut |_, record| {
                *replayed = core::str::from_utf8(record).ok().map(String::from);
            });
            let Some(log) = log else {
                self.persistence.is_loaded = false;
                return;
            };
            if !log.is_open() {
                return;
            }
            if let Some(text) = self.persistence.replayed.take()
                && !self.persistence.is_loaded
            {
                self.restore(cx, &text);
            }
            self.persistence.is_loaded = true;
            if self.persistence.is_changed {
                let appended = log.append_evicting(self.changes().as_bytes());
                // If the log is busy, retry in the next tick.
                self.persistence.is_changed = appended.is_err();
            }
        });
    }

    /// Returns true if all changes are durable, or if there is no log to write them to.
    fn is_persisted(&self, cx: &KernelContext) -> bool {
        let logs = cx.get::<Storage>().system_disk.logs();
        logs.is_none_or(|logs| {
            let log = logs.get(&LOG);
            !log.is_open() || (!self.persistence.is_changed && log.is_flushed())
        })
    }
}

#[cfg(test)]
mod tests;
