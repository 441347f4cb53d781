//! Monitoring: rules for measurements, and who is told of alerts.
//!
//! `watcher` decides, `outlets` tells, `memory` keeps what the shell has changed.

mod commands;
mod fit;
mod memory;
mod outlets;
mod payload;
mod reading;
mod series;
mod shipped;
#[cfg(test)]
mod tests;
mod turn;
mod watcher;
mod webhook;

pub use commands::add_firing;
pub use turn::ENTRY;

use crate::config::alert_rule::{ALERT_LINE_BYTES_MAX, Rule};
use crate::subsystem::Around;
use alloc::string::String;
use core::fmt::Write;
use memory::Memory;
use outlets::Outlets;
use rayos_base::fixed::Full;
use rayos_base::limits::{HTTP_URL_MAX, LOG_SMALL_BATCH_BYTES};
use rayos_http::Url;
use watcher::{Origin, Watcher};

limits! {
    /// Rules for alerts, the shipped ones included.
    ALERT_RULES_MAX = 35;
    /// Measurements that rules follow: one rule for every limit and service, and some for disks and cores.
    ALERT_SERIES_MAX = 512;
    /// Events that `monitor history` remembers.
    ALERT_EVENTS_MAX = 1024;
    /// Alerts that wait until the webhook's receiver takes them.
    ALERT_NOTICES_MAX = 64;
}

// What the shell has changed is one record of the log.
const _: () = assert!(
    ALERT_RULES_MAX * (ALERT_LINE_BYTES_MAX + 8) + HTTP_URL_MAX + 256 <= LOG_SMALL_BATCH_BYTES
);

#[derive(Default)]
pub struct Monitor {
    watcher: Watcher,
    outlets: Outlets,
    memory: Memory,
    /// Were the limits of the settings compared with what is measured?
    is_checked: bool,
}

impl Monitor {
    fn add(&mut self, around: &Around, rule: Rule, origin: Origin) -> Result<(), Full> {
        let (now, outlets) = (around.now(), &mut self.outlets);
        let mut tell = |event: &_, rule: &_| outlets.tell(around, event, rule);
        self.watcher.add(now, rule, origin, &mut tell)
    }

    fn remove(&mut self, around: &Around, name: &str) -> bool {
        let outlets = &mut self.outlets;
        let mut tell = |event: &_, rule: &_| outlets.tell(around, event, rule);
        self.watcher.remove(around.now(), name, &mut tell)
    }

    /// What differs from the shipped rules and the settings, in lines.
    fn changes(&self) -> String {
        let mut text = String::new();
        let added = self.watcher.watches().iter();
        for watch in added.filter(|watch| watch.origin == Origin::Added) {
            // Writing to a string cannot fail.
            let _ = writeln!(text, "add {}", watch.rule.line());
        }
        for rule in shipped::rules().filter(|rule| self.watcher.find(&rule.name).is_none()) {
            let _ = writeln!(text, "remove {}", rule.name);
        }
        if self.outlets.is_url_added {
            let _ = match &self.outlets.url {
                Some(url) => writeln!(text, "webhook {url}"),
                None => writeln!(text, "webhook off"),
            };
        }
        text
    }

    /// Does again what the shell had changed before the restart; what it has changed since
    /// then is newer.
    fn restore(&mut self, around: &Around, text: &str) {
        for (what, about) in text.lines().filter_map(|line| line.split_once(' ')) {
            let name = about.split(' ').next().unwrap_or_default();
            let origin = self.watcher.find(name).map(|watch| watch.origin);
            match what {
                "add" if origin != Some(Origin::Added) => {
                    // A full table counts what it refuses.
                    let rule = Rule::parse(about).ok();
                    let _ = rule.map(|rule| self.add(around, rule, Origin::Added));
                }
                "remove" if origin == Some(Origin::Shipped) => {
                    self.remove(around, name);
                }
                "webhook" if !self.outlets.is_url_added => {
                    self.set_webhook(Url::parse(about).ok().filter(|_| about != "off"));
                }
                _ => {}
            }
        }
    }

    /// Whoever is told from now on is told of what fires already, too.
    fn set_webhook(&mut self, url: Option<Url>) {
        let is_wanted = url.is_some();
        self.outlets.is_url_added = true;
        self.outlets.set_url(url);
        let alerts = self.watcher.alerts().filter(|_| is_wanted);
        for (watch, series) in alerts.filter(|(_, series)| series.firing().is_some()) {
            let (name, labels) = (&watch.rule.name, &series.labels);
            self.outlets.post_newest(&watch.rule, |event| {
                event.rule == *name && event.labels == *labels
            });
        }
    }
}
