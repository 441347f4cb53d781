//! Rules in, measurements and time in, events out.
//!
//! A look is `begin`, each measurement to `take`, and `end`. Nothing here knows a clock, a log
//! or a network.
//!
//! Limits: `ALERT_RULES_MAX` rules, `ALERT_SERIES_MAX` measurements under them.
//! Invariant: a series belongs to a rule that is there.

use super::reading::{Look, Reading, Taken};
use super::series::{Change, Firing, Labels, Phase, Series, says_something};
use super::{ALERT_RULES_MAX, ALERT_SERIES_MAX};
use crate::config::alert_rule::{Condition, Rule, RuleName, Scale, Severity};
use core::fmt::{self, Write};
use rayos_base::fixed::{Full, Table};
use rayos_base::measurement::Measurement;
use rayos_base::metric::Usage;
use rayos_base::time::{Duration, Instant};

pub const LOOK_EVERY: Duration = Duration::from_secs(5);
/// After such a time without a look, nobody knows what has been.
const GAP: Duration = Duration::from_secs(20);

/// Where a rule comes from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Origin {
    Shipped,
    Settings,
    /// Somebody has added it in the shell.
    Added,
}

pub struct Watch {
    number: u64,
    pub rule: Rule,
    pub origin: Origin,
    pub silent_until: Option<Instant>,
    /// The whole of which the rule wants a share, where there is one for all labels.
    whole: Option<u64>,
    /// Did this look have the measurement?
    is_measured: bool,
    /// When it was looked at before: whoever counts nothing then was at 0.
    looked_at: Option<Instant>,
}

/// What has happened to an alert.
#[derive(Clone, Debug)]
pub struct Event {
    /// Counts all since boot.
    pub number: u64,
    pub at: Instant,
    /// When the alert began to fire.
    pub since: Instant,
    pub rule: RuleName,
    pub labels: Labels,
    pub severity: Severity,
    pub change: Change,
    pub reading: Option<Reading>,
    /// Nobody is to be told.
    pub is_silent: bool,
}

impl Event {
    /// It in words, for people.
    pub const fn summary<'a>(&'a self, rule: &'a Rule) -> Summary<'a> {
        Summary { event: self, rule }
    }
}

pub struct Summary<'a> {
    event: &'a Event,
    rule: &'a Rule,
}

impl fmt::Display for Summary<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Event {
            labels,
            reading,
            change,
            ..
        } = self.event;
        let Rule {
            name,
            measured,
            condition,
            ..
        } = self.rule;
        let blank = if labels.is_empty() { "" } else { " " };
        write!(f, "{name}{blank}{labels}: {measured} is ")?;
        let is_back = *condition == Condition::Absent && *change == Change::Resolved;
        match reading {
            Some(reading) => reading.fmt(f),
            None if is_back => f.write_str("measured again"),
            None => f.write_str("not measured"),
        }
    }
}

/// Takes events, each with its rule.
pub type Tell<'t> = dyn FnMut(&Event, &Rule) + 't;

#[derive(Default)]
pub struct Watcher {
    watches: Table<Watch, ALERT_RULES_MAX>,
    series: Table<Series, ALERT_SERIES_MAX>,
    looked_at: Option<Instant>,
    rules: u64,
    events: u64,
}

impl Watcher {
    /// Adds a rule, in the place of one with the same name.
    pub fn add(
        &mut self,
        now: Instant,
        rule: Rule,
        origin: Origin,
        tell: &mut Tell<'_>,
    ) -> Result<(), Full> {
        let is_known = self.find(&rule.name).is_some();
        if !is_known {
            self.watches.room()?;
        }
        self.remove(now, &rule.name, tell);
        self.rules += 1;
        self.watches.push(Watch {
            number: self.rules,
            rule,
            origin,
            silent_until: None,
            whole: None,
            is_measured: false,
            looked_at: None,
        })
    }

    /// Removes a rule, which ends its alerts.
    pub fn remove(&mut self, now: Instant, name: &str, tell: &mut Tell<'_>) -> bool {
        let index = self
            .watches
            .iter()
            .position(|it| it.rule.name.as_str() == name);
        let Some(watch) = index.and_then(|index| self.watches.remove(index)) else {
            return false;
        };
        for series in self.series.iter().filter(|it| it.rule == watch.number) {
            if let Some(firing) = series.firing() {
                self.events += 1;
                tell(
                    &event(self.events, now, &watch, series, firing, Change::Resolved),
                    &watch.rule,
                );
            }
        }
        self.series.retain(|it| it.rule != watch.number);
        true
    }

    pub fn find(&self, name: &str) -> Option<&Watch> {
        self.watches.iter().find(|it| it.rule.name.as_str() == name)
    }

    /// Tells nobody of that rule until then.
    pub fn silence(&mut self, name: &str, until: Instant) -> bool {
        let mut watches = self.watches.iter_mut();
        let found = watches.find(|it| it.rule.name.as_str() == name);
        found
            .map(|watch| watch.silent_until = Some(until))
            .is_some()
    }

    /// Somebody sees to the alerts of a rule; says how many there are.
    pub fn acknowledge(&mut self, name: &str) -> usize {
        let number = self.find(name).map(|watch| watch.number);
        let of_rule = self.series.iter_mut().filter(|it| Some(it.rule) == number);
        let firing = of_rule.filter_map(|it| match &mut it.phase {
            Phase::Firing(firing) => Some(firing),
            _ => None,
        });
        firing.map(|firing| firing.is_acknowledged = true).count()
    }

    /// Begins a look if it is time for one.
    pub fn maybe_begin(&mut self, now: Instant) -> bool {
        let is_due = |at| now < at || now >= at + LOOK_EVERY;
        let is_due = self.looked_at.is_none_or(is_due);
        if is_due && self.looked_at.is_some_and(|at| now.since(at) >= GAP) {
            self.series.iter_mut().for_each(|it| it.on_gap(now));
        }
        is_due
    }

    pub fn next_look(&self) -> Instant {
        self.looked_at.map_or(Instant::ZERO, |at| at + LOOK_EVERY)
    }

    pub fn take(&mut self, measurement: &Measurement<'_>) {
        for watch in self.watches.iter_mut() {
            let rule = &watch.rule;
            if rule.measured.as_str() == measurement.name && is_for(rule, measurement) {
                watch.is_measured = true;
                if rule.condition != Condition::Absent {
                    let taken = Taken::of(measurement);
                    let series = series_of(&mut self.series, watch, measurement, &taken);
                    series.into_iter().for_each(|it| it.taken = Some(taken));
                }
            }
            let Condition::Beyond(bound) = &watch.rule.condition else {
                continue;
            };
            if !matches!(&bound.scale, Scale::Of(whole) if whole.as_str() == measurement.name) {
                continue;
            }
            let taken = Taken::of(measurement);
            if measurement.labels.is_empty() {
                watch.whole = Some(taken.amount);
            } else if is_for(&watch.rule, measurement) {
                let series = series_of(&mut self.series, watch, measurement, &taken);
                series
                    .into_iter()
                    .for_each(|it| it.whole = Some(taken.amount));
            }
        }
    }

    /// Ends a look and says what has changed.
    pub fn end(&mut self, now: Instant, tell: &mut Tell<'_>) {
        for watch in self.watches.iter_mut() {
            let is_missed = watch.rule.condition == Condition::Absent && !watch.is_measured;
            if is_missed {
                let series = find_or_add(&mut self.series, watch, Labels::new(), None);
                series
                    .into_iter()
                    .for_each(|it| it.taken = Some(Taken::NOTHING));
            }
            let own = self.series.iter_mut().filter(|it| it.rule == watch.number);
            for series in own {
                let ended = series.firing().copied();
                let is_silent = watch.silent_until.is_some_and(|until| now < until);
                let mut change = series.on_look(now, &watch.rule, watch.whole, is_silent);
                if let Phase::Firing(firing) = &mut series.phase {
                    // Whoever was not told in the silence is told behind it.
                    change = change.or((!firing.is_told && !is_silent).then_some(Change::Fired));
                    firing.is_told |= !is_silent;
                }
                if let (Some(change), Some(firing)) = (change, series.firing().copied().or(ended)) {
                    self.events += 1;
                    tell(
                        &event(self.events, now, watch, series, &firing, change),
                        &watch.rule,
                    );
                }
            }
            watch.whole = None;
            watch.is_measured = false;
            watch.looked_at = Some(now);
        }
        self.series.retain(|it| !it.is_over());
        self.looked_at = Some(now);
    }

    pub fn watches(&self) -> &[Watch] {
        &self.watches
    }

    /// What is pending or firing, each with its rule.
    pub fn alerts(&self) -> impl Iterator<Item = (&Watch, &Series)> {
        let active = self.series.iter().filter(|it| it.phase != Phase::Calm);
        active.filter_map(|series| {
            let mut watches = self.watches.iter();
            Some((watches.find(|it| it.number == series.rule)?, series))
        })
    }

    /// How many alerts of that severity fire.
    pub fn firing(&self, severity: Severity) -> usize {
        let firing = self.series.iter().filter_map(Series::firing);
        firing.filter(|it| it.severity == severity).count()
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        visit(&self.watches.usage("ALERT_RULES_MAX"));
        visit(&self.series.usage("ALERT_SERIES_MAX"));
    }
}

fn event(
    number: u64,
    at: Instant,
    watch: &Watch,
    series: &Series,
    firing: &Firing,
    change: Change,
) -> Event {
    Event {
        number,
        at,
        since: firing.since,
        rule: watch.rule.name.clone(),
        labels: series.labels.clone(),
        severity: firing.severity,
        change,
        reading: series.reading,
        is_silent: !firing.is_told,
    }
}

fn is_for(rule: &Rule, measurement: &Measurement<'_>) -> bool {
    let mut labels = measurement.labels.iter();
    rule.label.is_empty() || labels.any(|(_, value)| rule.label.as_str() == *value)
}

type AllSeries = Table<Series, ALERT_SERIES_MAX>;

/// `None` where there is nothing to remember, or no room.
fn series_of<'s>(
    all: &'s mut AllSeries,
    watch: &Watch,
    measurement: &Measurement<'_>,
    taken: &Taken,
) -> Option<&'s mut Series> {
    let mut labels = Labels::new();
    for (index, (key, value)) in measurement.labels.iter().enumerate() {
        let comma = if index > 0 { "," } else { "" };
        // Writing to a `Text` cuts and never fails.
        let _ = write!(labels, "{comma}{key}={value}");
    }
    find_or_add(all, watch, labels, Some(taken))
}

fn find_or_add<'s>(
    all: &'s mut AllSeries,
    watch: &Watch,
    labels: Labels,
    taken: Option<&Taken>,
) -> Option<&'s mut Series> {
    let number = watch.number;
    let known = all
        .iter()
        .position(|it| it.rule == number && it.labels == labels);
    if let Some(index) = known {
        return all.get_mut(index);
    }
    if taken.is_some_and(|taken| !says_something(&watch.rule, taken)) {
        return None;
    }
    let mut series = Series::new(number, labels);
    if let (Some(at), Some(taken)) = (watch.looked_at, taken) {
        // It had counted nothing when it was not there.
        let taken = taken.before_all();
        series.before = taken.is_counted().then_some(Look {
            at,
            taken,
            whole: None,
        });
    }
    all.push(series).ok()?;
    all.last_mut()
}
