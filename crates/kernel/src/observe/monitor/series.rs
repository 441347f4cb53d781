//! One measurement under one rule: calm, pending or firing.

use super::reading::{Look, Reading, Taken};
use crate::config::alert_rule::{Bound, Condition, Rule, Scale, Severity};
use rayos_base::fixed::Text;
use rayos_base::time::Instant;

/// Such as `disk=0`; empty where there is only one.
pub type Labels = Text<48>;

pub struct Series {
    /// The number of its rule.
    pub rule: u64,
    pub labels: Labels,
    /// What this look has brought.
    pub taken: Option<Taken>,
    pub whole: Option<u64>,
    pub before: Option<Look>,
    pub reading: Option<Reading>,
    pub phase: Phase,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Phase {
    Calm,
    /// The condition holds, but not long enough.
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
    /// Was anybody told? Not while the rule is silenced.
    pub is_told: bool,
    /// All is well again since then, but not long enough.
    calm_since: Option<Instant>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Change {
    Fired,
    Escalated,
    Resolved,
}

impl Change {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Fired => "firing",
            Self::Escalated => "escalated",
            Self::Resolved => "resolved",
        }
    }
}

impl Series {
    pub const fn new(rule: u64, labels: Labels) -> Self {
        Self {
            rule,
            labels,
            taken: None,
            whole: None,
            before: None,
            reading: None,
            phase: Phase::Calm,
        }
    }

    pub const fn firing(&self) -> Option<&Firing> {
        match &self.phase {
            Phase::Firing(firing) => Some(firing),
            _ => None,
        }
    }

    /// Is there nothing to remember?
    pub const fn is_over(&self) -> bool {
        matches!(self.phase, Phase::Calm) && self.before.is_none()
    }

    /// Ends a look; what was not measured in it is calm. In silence nothing becomes worse.
    pub fn on_look(
        &mut self,
        now: Instant,
        rule: &Rule,
        whole: Option<u64>,
        is_silent: bool,
    ) -> Option<Change> {
        let whole = self.whole.take().or(whole);
        let look = self.taken.take().map(|taken| Look {
            at: now,
            taken,
            whole,
        });
        let (is_beyond, is_calm) = match &rule.condition {
            Condition::Absent => (look.is_some(), look.is_none()),
            Condition::Beyond(bound) => {
                let read = |look: &Look| look.read(&bound.scale, self.before.as_ref());
                self.reading = look.as_ref().and_then(read);
                let is =
                    |judge: fn(&Reading, &Bound) -> bool| self.reading.map(|it| judge(&it, bound));
                let is_beyond = is(Reading::is_beyond).unwrap_or(false);
                (
                    is_beyond,
                    !is_beyond && is(Reading::is_calm).unwrap_or(true),
                )
            }
        };
        self.before = look;
        if let Phase::Firing(firing) = &mut self.phase {
            if firing.has_calmed(now, rule, is_calm) {
                self.phase = Phase::Calm;
                return Some(Change::Resolved);
            }
            let escalates = !is_silent && firing.maybe_escalate(now, rule);
            return escalates.then_some(Change::Escalated);
        }
        self.maybe_fire(now, rule, is_beyond)
    }

    fn maybe_fire(&mut self, now: Instant, rule: &Rule, is_beyond: bool) -> Option<Change> {
        let since = match self.phase {
            Phase::Pending { since } => since,
            _ => now,
        };
        self.phase = match is_beyond {
            false => Phase::Calm,
            true if now.since(since) < rule.hold => Phase::Pending { since },
            true => Phase::Firing(Firing {
                since: now,
                severity: rule.severity,
                is_acknowledged: false,
                is_told: false,
                calm_since: None,
            }),
        };
        self.firing().map(|_| Change::Fired)
    }

    /// Nobody knows what was while nobody looked.
    pub fn on_gap(&mut self, now: Instant) {
        match &mut self.phase {
            Phase::Calm => {}
            Phase::Pending { since } => *since = now,
            Phase::Firing(firing) => firing.calm_since = None,
        }
    }
}

impl Firing {
    fn has_calmed(&mut self, now: Instant, rule: &Rule, is_calm: bool) -> bool {
        self.calm_since = is_calm.then(|| self.calm_since.unwrap_or(now));
        let calm_for = self.calm_since.map(|since| now.since(since));
        calm_for.is_some_and(|calm_for| calm_for >= rule.quiet)
    }

    fn maybe_escalate(&mut self, now: Instant, rule: &Rule) -> bool {
        let late = rule.critical_after.map(|after| self.since + after);
        let is_late = late.is_some_and(|late| now >= late);
        let escalates = is_late && !self.is_acknowledged && self.severity < Severity::Critical;
        if escalates {
            self.severity = Severity::Critical;
        }
        escalates
    }
}

/// Does a counter at 0 say anything? If not, it takes no room.
pub fn says_something(rule: &Rule, taken: &Taken) -> bool {
    match &rule.condition {
        Condition::Absent => true,
        Condition::Beyond(bound) => {
            let needs_looks = matches!(bound.scale, Scale::Of(_)) || !bound.is_above;
            needs_looks || !taken.is_unused_counter()
        }
    }
}
