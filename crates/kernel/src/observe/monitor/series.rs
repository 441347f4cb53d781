//! The alert state of one series under one rule: inactive, pending or firing.

use super::reading::{AlertReading, RawSample, TimedSample};
use crate::config::alert_rule::{
    AlertCondition, AlertRule, AlertThreshold, Severity, ThresholdScale,
};
use rayos_base::fixed::Text;
use rayos_base::time::Instant;

/// The labels of a series, such as `disk=0`; empty if the metric has only one series.
pub type AlertLabels = Text<48>;

pub struct AlertSeries {
    /// The number of its rule.
    pub rule: u64,
    pub labels: AlertLabels,
    /// The sample of the current evaluation.
    pub sample: Option<RawSample>,
    pub total: Option<u64>,
    pub previous: Option<TimedSample>,
    pub reading: Option<AlertReading>,
    pub phase: AlertPhase,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AlertPhase {
    Inactive,
    /// The condition holds, but has not yet held long enough for the alert to fire.
    Pending {
        since: Instant,
    },
    Firing(Firing),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Firing {
    pub since: Instant,
    pub severity: Severity,
    pub is_acknowledged: bool,
    /// Whether a notification was sent. Silenced rules send no notifications.
    pub is_notified: bool,
    /// When the reading recovered, while the quiet period is still running.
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
    pub const fn new(rule: u64, labels: AlertLabels) -> Self {
        Self {
            rule,
            labels,
            sample: None,
            total: None,
            previous: None,
            reading: None,
            phase: AlertPhase::Inactive,
        }
    }

    pub const fn firing(&self) -> Option<&Firing> {
        match &self.phase {
            AlertPhase::Firing(firing) => Some(firing),
            _ => None,
        }
    }

    /// Whether the series has no state left and can be removed.
    pub const fn is_stale(&self) -> bool {
        matches!(self.phase, AlertPhase::Inactive) && self.previous.is_none()
    }

    /// Completes an evaluation. A series without a sample counts as recovered; silenced alerts do not escalate.
    pub fn evaluate(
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
                let is = |predicate: fn(&AlertReading, &AlertThreshold) -> bool| {
                    self.reading.map(|it| predicate(&it, bound))
                };
                let is_breached = is(AlertReading::is_breached).unwrap_or(false);
                (
                    is_breached,
                    !is_breached && is(AlertReading::is_recovered).unwrap_or(true),
                )
            }
        };
        self.previous = current;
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
        self.phase = match is_breached {
            false => AlertPhase::Inactive,
            true if now.since(since) < rule.hold => AlertPhase::Pending { since },
            true => AlertPhase::Firing(Firing {
                since: now,
                severity: rule.severity,
                is_acknowledged: false,
                is_notified: false,
                recovered_at: None,
            }),
        };
        self.firing().map(|_| AlertTransition::Fired)
    }

    /// Restarts the timers after a gap in evaluation, during which the state was unknown.
    pub fn on_gap(&mut self, now: Instant) {
        match &mut self.phase {
            AlertPhase::Inactive => {}
            AlertPhase::Pending { since } => *since = now,
            AlertPhase::Firing(firing) => firing.recovered_at = None,
        }
    }
}

impl Firing {
    fn has_recovered(&mut self, now: Instant, rule: &AlertRule, is_recovered: bool) -> bool {
        self.recovered_at = is_recovered.then(|| self.recovered_at.unwrap_or(now));
        let recovered_for = self.recovered_at.map(|since| now.since(since));
        recovered_for.is_some_and(|recovered_for| recovered_for >= rule.quiet)
    }

    fn maybe_escalate(&mut self, now: Instant, rule: &AlertRule) -> bool {
        let late = rule.critical_after.map(|after| self.since + after);
        let is_late = late.is_some_and(|late| now >= late);
        let escalates = is_late && !self.is_acknowledged && self.severity < Severity::Critical;
        if escalates {
            self.severity = Severity::Critical;
        }
        escalates
    }
}

/// Whether a sample needs a series; counters at 0 get none unless the rule needs them.
pub fn needs_series(rule: &AlertRule, sample: &RawSample) -> bool {
    match &rule.condition {
        AlertCondition::Absent => true,
        AlertCondition::Beyond(bound) => {
            let needs_zero =
                matches!(bound.scale, ThresholdScale::FractionOf(_)) || !bound.is_above;
            needs_zero || !sample.is_unused_counter()
        }
    }
}
