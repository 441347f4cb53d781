//! Evaluates alert rules against measurements, and emits events.
//!
//! To run an evaluation, call `begin_evaluation`, then `record` for each measurement, and finally
//! `end_evaluation`. This module uses no clock, log or network.
//!
//! Limits: `ALERT_RULES_MAX` rules and `ALERT_SERIES_MAX` series. Invariant: every series belongs to an existing rule.

use super::reading::{AlertReading, RawSample, TimedSample};
use super::rule::{AlertCondition, AlertRule, Severity, ThresholdScale};
use super::{ALERT_RULES_MAX, ALERT_SERIES_MAX};
use core::fmt::{self, Write};
use rayos_base::closest::closest_match;
use rayos_base::fixed::{Full, Table, Text};
use rayos_base::measurement::Measurement;
use rayos_base::metric::Usage;
use rayos_base::time::{Duration, Instant};
use rayos_base::unit::Unit;

pub const EVALUATION_INTERVAL: Duration = Duration::from_secs(5);
/// If no evaluation runs for this long, the timers for firing and resolving alerts restart.
const GAP: Duration = Duration::from_secs(20);

/// Where a rule comes from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RuleOrigin {
    Shipped,
    Settings,
    /// Defined by a resource.
    Added,
}

pub struct ActiveRule {
    number: u64,
    pub rule: AlertRule,
    pub origin: RuleOrigin,
    pub silent_until: Option<Instant>,
    /// The denominator of a ratio rule, if it is the same for all labels.
    total: Option<u64>,
    /// Whether the metric was present in this evaluation.
    is_measured: bool,
    /// Time of the previous evaluation. A counter that has no series yet is taken to have been 0 at that time.
    evaluated_at: Option<Instant>,
}

/// A state change of an alert.
#[derive(Clone, Debug)]
pub struct AlertEvent {
    pub labels: AlertLabels,
    pub severity: Severity,
    pub change: AlertTransition,
    pub reading: Option<AlertReading>,
    /// Whether notifications are suppressed.
    pub is_silent: bool,
}

impl AlertEvent {
    /// A human-readable summary.
    pub fn summary(&self, rule: &AlertRule) -> impl fmt::Display {
        fmt::from_fn(move |f| {
            let name = &rule.name;
            let labels = &self.labels;
            let measurement = &rule.measurement;
            let blank = if labels.is_empty() { "" } else { " " };
            write!(f, "{name}{blank}{labels}: {measurement} is ")?;
            let is_back = rule.condition == AlertCondition::Absent
                && self.change == AlertTransition::Resolved;
            match self.reading {
                Some(reading) => write!(f, "{reading}"),
                None if is_back => f.write_str("measured again"),
                None => f.write_str("not measured"),
            }
        })
    }
}

/// Callback that receives an event and its rule.
pub type AlertCallback<'t> = dyn FnMut(&AlertEvent, &AlertRule) + 't;

/// Finds the rules that may read a measurement, by the length of its name.
///
/// Comparing each of some hundred measurements with every rule would take half of a tick's budget.
#[derive(Default)]
struct RuleIndex {
    /// Each bit stands for the rule with that index.
    buckets: [u64; 32],
}

const _: () = assert!(ALERT_RULES_MAX <= u64::BITS as usize);

impl RuleIndex {
    fn of(watches: &[ActiveRule]) -> Self {
        let mut rules = Self::default();
        for (index, watch) in watches.iter().enumerate() {
            rules.insert(&watch.rule.measurement, index);
            if let Some(name) = denominator(&watch.rule) {
                rules.insert(name, index);
            }
        }
        rules
    }

    fn insert(&mut self, name: &str, index: usize) {
        self.buckets[name.len() % self.buckets.len()] |= 1 << index;
    }

    fn candidates(&self, name: &str) -> impl Iterator<Item = usize> {
        let mut bits = self.buckets[name.len() % self.buckets.len()];
        core::iter::from_fn(move || {
            let index = bits.lowest_one()?;
            bits &= bits - 1;
            Some(index as usize)
        })
    }
}

#[derive(Default)]
pub struct AlertEvaluator {
    watches: Table<ActiveRule, ALERT_RULES_MAX>,
    /// Valid during an evaluation.
    index: RuleIndex,
    series: Table<AlertSeries, ALERT_SERIES_MAX>,
    evaluated_at: Option<Instant>,
    rules: u64,
}

impl AlertEvaluator {
    /// Adds a rule, replacing any rule of the same name.
    pub fn add(
        &mut self,
        rule: AlertRule,
        origin: RuleOrigin,
        notify: &mut AlertCallback<'_>,
    ) -> Result<(), Full> {
        let is_known = self.find(&rule.name).is_some();
        if !is_known {
            self.watches.check_capacity()?;
        }
        self.remove(&rule.name, notify);
        self.rules += 1;
        self.watches.push(ActiveRule {
            number: self.rules,
            rule,
            origin,
            silent_until: None,
            total: None,
            is_measured: false,
            evaluated_at: None,
        })
    }

    /// Removes a rule, which ends its alerts.
    pub fn remove(&mut self, name: &str, notify: &mut AlertCallback<'_>) -> bool {
        let index = self
            .watches
            .iter()
            .position(|it| it.rule.name.as_str() == name);
        let Some(watch) = index.and_then(|index| self.watches.remove(index)) else {
            return false;
        };
        for series in self.series.iter().filter(|it| it.rule == watch.number) {
            if let Some(firing) = series.firing() {
                let change = AlertTransition::Resolved;
                let event = event(series, firing, change);
                notify(&event, &watch.rule);
            }
        }
        self.series.retain(|it| it.rule != watch.number);
        true
    }

    pub fn find(&self, name: &str) -> Option<&ActiveRule> {
        self.watches.iter().find(|it| it.rule.name.as_str() == name)
    }

    /// Suppresses each rule's notifications until the time that `until` returns for its name.
    pub fn set_silences(&mut self, until: impl Fn(&str) -> Option<Instant>) {
        for watch in self.watches.iter_mut() {
            watch.silent_until = until(&watch.rule.name);
        }
    }

    /// Acknowledges a rule's firing alerts, and returns how many were acknowledged.
    pub fn acknowledge(&mut self, name: &str) -> usize {
        let number = self.find(name).map(|watch| watch.number);
        let of_rule = self.series.iter_mut().filter(|it| Some(it.rule) == number);
        let firing = of_rule.filter_map(|it| match &mut it.phase {
            AlertPhase::Firing(firing) => Some(firing),
            _ => None,
        });
        firing.map(|firing| firing.is_acknowledged = true).count()
    }

    pub fn begin_evaluation(&mut self, now: Instant) {
        self.index = RuleIndex::of(&self.watches);
        if self.evaluated_at.is_some_and(|at| now.since(at) >= GAP) {
            self.series.iter_mut().for_each(|it| it.on_gap(now));
        }
    }

    pub fn record(&mut self, measurement: &Measurement<'_>) {
        for index in self.index.candidates(measurement.name) {
            let watch = &mut self.watches[index];
            let rule = &watch.rule;
            if rule.measurement.as_str() == measurement.name && matches_label(rule, measurement) {
                watch.is_measured = true;
                if rule.condition != AlertCondition::Absent {
                    let sample = RawSample::of(measurement);
                    let series = series_of(&mut self.series, watch, measurement, &sample);
                    series.into_iter().for_each(|it| it.sample = Some(sample));
                }
            }
            if !is_denominator(&watch.rule, measurement) {
                continue;
            }
            let sample = RawSample::of(measurement);
            if measurement.labels.is_empty() {
                watch.total = Some(sample.amount);
            } else if matches_label(&watch.rule, measurement) {
                let series = series_of(&mut self.series, watch, measurement, &sample);
                series
                    .into_iter()
                    .for_each(|it| it.total = Some(sample.amount));
            }
        }
    }

    /// Ends an evaluation and reports the state changes.
    pub fn end_evaluation(&mut self, now: Instant, notify: &mut AlertCallback<'_>) {
        for watch in self.watches.iter_mut() {
            let is_absent = watch.rule.condition == AlertCondition::Absent && !watch.is_measured;
            if is_absent {
                let series = find_or_add(&mut self.series, watch, AlertLabels::new(), None);
                series
                    .into_iter()
                    .for_each(|it| it.sample = Some(RawSample::MISSING));
            }

            let own = self.series.iter_mut().filter(|it| it.rule == watch.number);
            for series in own {
                let ended = series.firing().copied();
                let is_silent = watch.silent_until.is_some_and(|until| now < until);
                let mut change = series.evaluate(now, &watch.rule, watch.total, is_silent);
                if let AlertPhase::Firing(firing) = &mut series.phase {
                    // An alert that fired during a silence is announced when the silence ends.
                    change = change
                        .or((!firing.is_notified && !is_silent).then_some(AlertTransition::Fired));
                    firing.is_notified |= !is_silent;
                }
                if let (Some(change), Some(firing)) = (change, series.firing().copied().or(ended)) {
                    notify(&event(series, &firing, change), &watch.rule);
                }
            }

            watch.total = None;
            watch.is_measured = false;
            watch.evaluated_at = Some(now);
        }

        self.series.retain(|it| !it.is_stale());
        self.evaluated_at = Some(now);
    }

    pub fn rules(&self) -> &[ActiveRule] {
        &self.watches
    }

    /// The pending and firing alerts, each with its rule.
    pub fn alerts(&self) -> impl Iterator<Item = (&ActiveRule, &AlertSeries)> {
        let active = self
            .series
            .iter()
            .filter(|it| it.phase != AlertPhase::Inactive);
        active.filter_map(|series| {
            let mut watches = self.watches.iter();
            Some((watches.find(|it| it.number == series.rule)?, series))
        })
    }

    /// Returns the number of firing alerts with the given severity.
    pub fn firing_count(&self, severity: Severity) -> usize {
        let firing = self.series.iter().filter_map(AlertSeries::firing);
        firing.filter(|it| it.severity == severity).count()
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        visit(&self.watches.usage("ALERT_RULES_MAX"));
        visit(&self.series.usage("ALERT_SERIES_MAX"));
    }
}

fn event(series: &AlertSeries, firing: &FiringAlert, change: AlertTransition) -> AlertEvent {
    AlertEvent {
        labels: series.labels.clone(),
        severity: firing.severity,
        change,
        reading: series.reading,
        is_silent: !firing.is_notified,
    }
}

/// Returns whether `measurement` is the denominator of the rule's ratio.
/// The measurement by which a ratio rule divides.
fn denominator(rule: &AlertRule) -> Option<&str> {
    let AlertCondition::Beyond(bound) = &rule.condition else {
        return None;
    };
    let ThresholdScale::FractionOf(total) = &bound.scale else {
        return None;
    };
    Some(total.as_str())
}

fn is_denominator(rule: &AlertRule, measurement: &Measurement<'_>) -> bool {
    denominator(rule) == Some(measurement.name)
}

fn matches_label(rule: &AlertRule, measurement: &Measurement<'_>) -> bool {
    let mut labels = measurement.labels.iter();
    rule.label.is_empty() || labels.any(|(_, value)| rule.label.as_str() == *value)
}

type AllSeries = Table<AlertSeries, ALERT_SERIES_MAX>;

/// Returns the series that tracks a measurement, or `None` if no series is needed or the table is full.
fn series_of<'s>(
    all: &'s mut AllSeries,
    watch: &ActiveRule,
    measurement: &Measurement<'_>,
    sample: &RawSample,
) -> Option<&'s mut AlertSeries> {
    // Fast path for the common case, which avoids formatting the labels.
    if !needs_series(&watch.rule, sample) && all.iter().all(|it| it.rule != watch.number) {
        return None;
    }
    let mut labels = AlertLabels::new();
    for (index, (key, value)) in measurement.labels.iter().enumerate() {
        let comma = if index > 0 { "," } else { "" };
        // Writing to a `Text` truncates and never fails.
        let _ = write!(labels, "{comma}{key}={value}");
    }
    find_or_add(all, watch, labels, Some(sample))
}

fn find_or_add<'s>(
    all: &'s mut AllSeries,
    watch: &ActiveRule,
    labels: AlertLabels,
    sample: Option<&RawSample>,
) -> Option<&'s mut AlertSeries> {
    let number = watch.number;
    let known = all
        .iter()
        .position(|it| it.rule == number && it.labels == labels);
    if let Some(index) = known {
        return all.get_mut(index);
    }

    if sample.is_some_and(|sample| !needs_series(&watch.rule, sample)) {
        return None;
    }

    let mut series = AlertSeries {
        rule: number,
        labels,
        ..AlertSeries::default()
    };
    if let (Some(at), Some(sample)) = (watch.evaluated_at, sample) {
        // A counter without a series was 0 at the previous evaluation.
        let sample = sample.zeroed();
        series.previous = sample.is_counter.then_some(TimedSample {
            at,
            sample,
            total: None,
        });
    }

    if all.check_capacity().is_err() {
        let index = series_to_evict(all, number)?;
        all.remove(index);
    }
    all.push(series).ok()?;
    all.last_mut()
}

/// A rule with less than its share of a full table takes the newest series of one with more.
fn series_to_evict(all: &[AlertSeries], rule: u64) -> Option<usize> {
    const SHARE: usize = ALERT_SERIES_MAX / ALERT_RULES_MAX;
    let count = |rule: u64| all.iter().filter(|it| it.rule == rule).count();
    if count(rule) >= SHARE {
        return None;
    }
    all.iter().rposition(|it| count(it.rule) > SHARE)
}

/// The labels of a series, such as `disk=0`; empty if the metric has only one series.
pub type AlertLabels = Text<48>;

#[derive(Default)]
pub struct AlertSeries {
    /// The number of the rule that the series belongs to.
    pub rule: u64,
    pub labels: AlertLabels,
    /// The sample of the current evaluation.
    sample: Option<RawSample>,
    total: Option<u64>,
    previous: Option<TimedSample>,
    pub reading: Option<AlertReading>,
    pub phase: AlertPhase,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum AlertPhase {
    #[default]
    Inactive,
    /// The condition holds, but has not yet held long enough for the alert to fire.
    Pending {
        since: Instant,
    },
    Firing(FiringAlert),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FiringAlert {
    pub since: Instant,
    pub severity: Severity,
    pub is_acknowledged: bool,
    /// Whether a notification was sent. Silenced rules send no notifications.
    pub is_notified: bool,
    /// When the reading recovered. This is set only while the quiet period is running.
    recovered_at: Option<Instant>,
}

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum AlertTransition {
        Fired => "firing",
        Escalated => "escalated",
        Resolved => "resolved",
    }
}

impl AlertSeries {
    pub const fn firing(&self) -> Option<&FiringAlert> {
        match &self.phase {
            AlertPhase::Firing(firing) => Some(firing),
            _ => None,
        }
    }

    /// Whether the series has no state left and can be removed.
    pub(super) const fn is_stale(&self) -> bool {
        matches!(self.phase, AlertPhase::Inactive) && self.previous.is_none()
    }

    /// Completes an evaluation. A series without a sample counts as recovered; silenced alerts do not escalate.
    pub(super) fn evaluate(
        &mut self,
        now: Instant,
        rule: &AlertRule,
        total: Option<u64>,
        is_silent: bool,
    ) -> Option<AlertTransition> {
        let total = self.total.take().or(total);
        let current = self.sample.take().map(|sample| TimedSample {
            at: now,
            sample,
            total,
        });

        let (is_breached, is_recovered) = match &rule.condition {
            AlertCondition::Absent => (current.is_some(), current.is_none()),
            AlertCondition::Beyond(bound) => {
                let read =
                    |current: &TimedSample| current.read(&bound.scale, self.previous.as_ref());
                self.reading = current.as_ref().and_then(read);
                let is_breached = self.reading.is_some_and(|it| it.is_breached(bound));
                let is_recovered = self.reading.is_none_or(|it| it.is_recovered(bound));
                (is_breached, !is_breached && is_recovered)
            }
        };
        self.previous = current.filter(|it| breaches_alone(rule, &it.sample).is_none());

        if let AlertPhase::Firing(firing) = &mut self.phase {
            if firing.has_recovered(now, rule, is_recovered) {
                self.phase = AlertPhase::Inactive;
                return Some(AlertTransition::Resolved);
            }
            let escalates = !is_silent && firing.maybe_escalate(now, rule);
            return escalates.then_some(AlertTransition::Escalated);
        }

        self.maybe_fire(now, rule, is_breached)
    }

    fn maybe_fire(
        &mut self,
        now: Instant,
        rule: &AlertRule,
        is_breached: bool,
    ) -> Option<AlertTransition> {
        let since = match self.phase {
            AlertPhase::Pending { since } => since,
            _ => now,
        };
        self.phase = if !is_breached {
            AlertPhase::Inactive
        } else if elapsed(since, now) < rule.hold {
            AlertPhase::Pending { since }
        } else {
            AlertPhase::Firing(FiringAlert {
                since: now,
                severity: rule.severity,
                is_acknowledged: false,
                is_notified: false,
                recovered_at: None,
            })
        };
        self.firing().map(|_| AlertTransition::Fired)
    }

    /// Restarts the timers after a gap in evaluation, during which the state was unknown.
    pub(super) fn on_gap(&mut self, now: Instant) {
        match &mut self.phase {
            AlertPhase::Inactive => {}
            AlertPhase::Pending { since } => *since = now,
            AlertPhase::Firing(firing) => firing.recovered_at = None,
        }
    }
}

impl FiringAlert {
    /// Whether the alert only waits for the end of its quiet period.
    pub const fn is_recovering(&self) -> bool {
        self.recovered_at.is_some()
    }

    fn has_recovered(&mut self, now: Instant, rule: &AlertRule, is_recovered: bool) -> bool {
        self.recovered_at = is_recovered.then(|| self.recovered_at.unwrap_or(now));
        let recovered_for = self.recovered_at.map(|since| elapsed(since, now));
        recovered_for.is_some_and(|recovered_for| recovered_for >= rule.quiet)
    }

    fn maybe_escalate(&mut self, now: Instant, rule: &AlertRule) -> bool {
        let firing_for = elapsed(self.since, now);
        let is_late = rule.critical_after.is_some_and(|after| firing_for >= after);
        let escalates = is_late && !self.is_acknowledged && self.severity < Severity::Critical;
        if escalates {
            self.severity = Severity::Critical;
        }
        escalates
    }
}

/// The time between two evaluations, rounded to seconds. Otherwise a timer that was started in a slightly late
/// evaluation would run for one more interval.
fn elapsed(since: Instant, now: Instant) -> Duration {
    Duration::from_secs((now.since(since).as_millis() + 500) / 1000)
}

/// Whether a sample breaches the rule; `None` if that depends on other samples.
fn breaches_alone(rule: &AlertRule, sample: &RawSample) -> Option<bool> {
    let AlertCondition::Beyond(bound) = &rule.condition else {
        return None;
    };
    let alone = TimedSample {
        at: Instant::ZERO,
        sample: *sample,
        total: None,
    };
    Some(alone.read(&bound.scale, None)?.is_breached(bound))
}

/// Returns whether a series must be created for the sample. A counter at 0 is tracked only if the rule requires it.
pub(super) fn needs_series(rule: &AlertRule, sample: &RawSample) -> bool {
    if let Some(is_breached) = breaches_alone(rule, sample) {
        return is_breached;
    }
    match &rule.condition {
        AlertCondition::Absent => true,
        AlertCondition::Beyond(bound) => {
            let needs_zero =
                matches!(bound.scale, ThresholdScale::FractionOf(_)) || !bound.is_above;
            needs_zero || !sample.is_unused_counter()
        }
    }
}

pub type RuleDiagnostic = Text<200>;

/// The current state of the metrics that a rule refers to.
#[derive(Default)]
pub struct RuleMetrics {
    measured: Option<RawSample>,
    /// The denominator, if the rule tests a ratio.
    total: Option<RawSample>,
    /// A similar name to suggest for an unknown metric.
    suggestion: Option<&'static str>,
}

impl RuleMetrics {
    pub fn record(&mut self, it: &Measurement<'_>, rule: &AlertRule) {
        let measured = rule.measurement.as_str();
        if it.name == measured {
            self.measured = Some(RawSample::of(it));
        }
        if is_denominator(rule, it) {
            self.total = Some(RawSample::of(it));
        }
        self.suggestion = self
            .suggestion
            .or(closest_match(measured, [it.name]).map(|_| it.name));
    }

    /// A hint for the user if the metric does not currently exist.
    pub fn missing_metric_hint(&self, rule: &AlertRule) -> Option<RuleDiagnostic> {
        let measured = &rule.measurement;
        let mut hint = RuleDiagnostic::new();
        if self.measured.is_none() {
            hint = Text::format(format_args!("there is no measurement {measured} now"));
            if let Some(suggestion) = self.suggestion {
                hint.push_truncated("; did you mean ");
                hint.push_truncated(suggestion);
                hint.push_truncated("?");
            }
        }
        (!hint.is_empty()).then_some(hint)
    }

    /// An error message if the threshold's unit does not match the metric.
    pub fn unit_mismatch(&self, rule: &AlertRule) -> Option<RuleDiagnostic> {
        let (AlertCondition::Beyond(bound), Some(sample)) = (&rule.condition, self.measured) else {
            return None;
        };

        let name = &rule.measurement;
        let unit = sample.unit;
        if let ThresholdScale::FractionOf(total) = &bound.scale {
            let other = self.total.map(|total| total.unit);
            let other = other.filter(|other| *other != unit)?;
            let unit = describe(unit);
            let other = describe(other);
            return Some(Text::format(format_args!(
                "{name} {unit}, and {total} {other}: their units must match"
            )));
        }

        // The rate of a histogram is its number of events per second.
        let unit = match bound.scale {
            ThresholdScale::PerSecond if sample.is_histogram() => Unit::Plain,
            _ => unit,
        };
        let is_zero = bound.limit.numerator == 0;
        let fits = match (unit, bound.unit) {
            (unit, given) if unit == given => true,
            // The unit may be omitted for bytes, but not for times.
            (Unit::Bytes, Unit::Plain) => true,
            (_, Unit::Plain) => is_zero,
            _ => false,
        };

        let example = match unit {
            Unit::Bytes => "64MiB",
            Unit::Duration(_) => "20ms",
            _ => "5",
        };
        let per_second = if bound.scale == ThresholdScale::PerSecond {
            "/s"
        } else {
            ""
        };
        (!fits).then(|| {
            let unit = describe(unit);
            Text::format(format_args!(
                "{name} {unit}; use a limit such as {example}{per_second}"
            ))
        })
    }
}

const fn describe(unit: Unit) -> &'static str {
    match unit {
        Unit::Bytes => "is measured in bytes",
        Unit::Duration(_) => "is a time",
        _ => "is a number without a unit",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_base::measurement::Value;
    use rayos_base::time::Duration;

    fn unit_mismatch(rule: &str) -> Option<RuleDiagnostic> {
        let rule = AlertRule::parse(&std::format!("a {rule}")).unwrap();
        let mut metrics = RuleMetrics::default();
        let second = Duration::from_secs(1);
        for (name, value) in [
            ("uptime", Value::TimeGauge(second)),
            ("cpu_busy", Value::TimeCounter(second)),
            ("disk_latency", Value::Distribution(&Default::default())),
            ("free_bytes", Value::Gauge(1)),
            ("keys", Value::Gauge(1)),
        ] {
            let measurement = Measurement {
                name,
                help: "",
                value,
                labels: &[],
            };
            metrics.record(&measurement, &rule);
        }
        metrics.unit_mismatch(&rule)
    }

    #[test]
    fn accepts_matching_units() {
        for rule in [
            "uptime > 5s",
            "uptime > 0",
            "cpu_busy > 90% of uptime",
            "disk_latency > 20ms",
            "disk_latency > 10/s",
            "free_bytes < 64MiB",
            "free_bytes < 64",
            "free_bytes > 1MiB/s",
            "keys > 5",
            "keys absent",
            "unheard_of > 5MiB",
        ] {
            assert_eq!(unit_mismatch(rule), None, "{rule}");
        }
    }

    #[test]
    fn explains_a_unit_mismatch() {
        for (rule, expected) in [
            (
                "uptime > 5MiB",
                "uptime is a time; use a limit such as 20ms",
            ),
            ("uptime > 5", "uptime is a time; use a limit such as 20ms"),
            (
                "free_bytes < 5s",
                "free_bytes is measured in bytes; use a limit such as 64MiB",
            ),
            (
                "free_bytes > 5ms/s",
                "free_bytes is measured in bytes; use a limit such as 64MiB/s",
            ),
            (
                "keys > 5k",
                "keys is a number without a unit; use a limit such as 5",
            ),
            (
                "disk_latency > 5ms/s",
                "disk_latency is a number without a unit; use a limit such as 5/s",
            ),
            (
                "cpu_busy > 5% of free_bytes",
                "cpu_busy is a time, and free_bytes is measured in bytes: their units must match",
            ),
        ] {
            assert_eq!(unit_mismatch(rule).as_deref(), Some(expected), "{rule}");
        }
    }
}
