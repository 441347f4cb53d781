//! Its turn in a tick, and its entry in the roster.

use super::fit::Known;
use super::memory::LOG;
use super::watcher::Origin;
use super::{Monitor, OWN, commands, shipped};
use crate::config::alert_rule::{Rule, Severity};
use crate::subsystem::{Around, Entry, Subsystem};
use alloc::boxed::Box;
use rayos_base::log::Level;
use rayos_base::measurement::{Measurement, Value, Visit};
use rayos_base::metric::Usage;
use rayos_base::time::Instant;
use rayos_http::Url;

pub const ENTRY: Entry = Entry {
    commands: &[commands::ROWS],
    limits: &[OWN],
    logs: &[LOG],
    ..Entry::of(new)
};

fn new(around: &mut Around) -> Box<dyn Subsystem> {
    let mut monitor = Box::<Monitor>::default();
    let config = &around.boot().config;
    let set = config
        .alerts
        .iter()
        .filter_map(|rule| Rule::parse(rule).ok());
    let set = set.map(|rule| (rule, Origin::Settings));
    for (rule, origin) in shipped::rules()
        .map(|rule| (rule, Origin::Shipped))
        .chain(set)
    {
        let added = monitor.add(around, rule, origin);
        invariant!(added.is_ok(), "no room for the first rules");
    }
    match config.webhook.as_deref().map(Url::parse) {
        Some(Ok(url)) => monitor.outlets.set_url(Some(url)),
        Some(Err(reason)) => around.note(Level::Warn, "monitor", format_args!("webhook: {reason}")),
        None => {}
    }
    monitor
}

impl Monitor {
    /// At boot, nothing was measured yet that the limits of the settings could be compared with.
    fn maybe_check_settings(&mut self, around: &Around) {
        if core::mem::replace(&mut self.is_checked, true) {
            return;
        }
        let watches = self.watcher.watches().iter();
        for watch in watches.filter(|watch| watch.origin == Origin::Settings) {
            if let Some(reason) = Known::look_up(around, &watch.rule).misfit(&watch.rule) {
                let name = &watch.rule.name;
                around.note(
                    Level::Warn,
                    "monitor",
                    format_args!("alert {name}: {reason}"),
                );
            }
        }
    }
}

impl Subsystem for Monitor {
    fn step(&mut self, around: &mut Around) {
        self.remember(around);
        let now = around.now();
        if around.boot().config.is_observed && self.watcher.maybe_begin(now) {
            around.look();
            let (watcher, outlets) = (&mut self.watcher, &mut self.outlets);
            around.visit_measurements(&mut |measurement| watcher.take(measurement));
            watcher.end(now, &mut |event, rule| outlets.tell(around, event, rule));
            self.maybe_check_settings(around);
        }
        self.outlets.post(around);
    }

    fn next_deadline(&self, around: &Around) -> Option<Instant> {
        let is_observed = around.boot().config.is_observed;
        let look = is_observed.then(|| self.watcher.next_look());
        look.into_iter().chain(self.outlets.next_deadline()).min()
    }

    fn is_at_rest(&self, _: &Around) -> bool {
        true
    }

    fn visit_usages(&self, _: &Around, visit: &mut dyn FnMut(&Usage)) {
        self.watcher.visit_usages(visit);
        self.outlets.visit_usages(visit);
    }

    fn visit_measurements(&self, _: &Around, visit: &mut Visit<'_>) {
        for severity in Severity::ALL {
            visit(&Measurement {
                name: "alerts_active",
                help: "Alerts that fire now.",
                value: Value::Level(self.watcher.firing(severity) as u64),
                labels: &[("severity", severity.name())],
            });
        }
        self.outlets.counters.visit(&[], visit);
        self.outlets.webhook.counters.visit(&[], visit);
    }

    fn is_settled(&self, around: &Around) -> bool {
        self.is_remembered(around)
    }
}
