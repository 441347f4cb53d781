//! Compliance: evaluates a fixed set of requirements and records violations.
//!
//! Limits: the last `COMPLIANCE_VIOLATIONS_MAX` violations are kept.
//! Invariants: each violation has one start and one end, each with an entry in the trail; a
//! requirement whose facts are unknown is never reported as met.

mod facts;
mod requirements;
#[cfg(test)]
mod tests;

pub use facts::{
    AnchorFacts, BootFacts, ComplianceFacts, DefaultFacts, Denials, PolicyFacts, SecretFacts,
    VerificationFacts,
};
pub use requirements::{ComplianceStatus, Requirement, SECRET_BYTES_MIN};

use super::AuditTrail;
use super::event::TrailEvent;
use super::vocabulary::{Kind, Level, Outcome, Verb};
use crate::security::limits::COMPLIANCE_VIOLATIONS_MAX;
use alloc::collections::VecDeque;
use rayos_base::metric::Usage;
use rayos_base::time::{Duration, Instant};

/// The shortest time between two evaluations.
const STEP_PERIOD_MIN: Duration = Duration::from_secs(1);
/// The longest time between two evaluations.
const STEP_PERIOD_MAX: Duration = Duration::from_secs(10);

/// The current state of a requirement, and its history.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RequirementState {
    pub requirement: Requirement,
    pub status: ComplianceStatus,
    /// Time of the last status change; `None` before the first evaluation.
    pub since: Option<Instant>,
    pub violations: u64,
    /// When the newest violation began.
    pub last_violation: Option<Instant>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Violation {
    pub requirement: Requirement,
    pub reason: &'static str,
    pub began: Instant,
    /// `None` while the violation is ongoing.
    pub ended: Option<Instant>,
}

pub struct Compliance {
    rows: [RequirementState; Requirement::ALL.len()],
    /// Oldest first; never grows beyond its initial capacity.
    violations: VecDeque<Violation>,
    stepped_at: Option<Instant>,
}

impl Compliance {
    pub fn new() -> Self {
        Self {
            rows: Requirement::ALL.map(|requirement| RequirementState {
                requirement,
                status: ComplianceStatus::Unknown,
                since: None,
                violations: 0,
                last_violation: None,
            }),
            violations: VecDeque::with_capacity(COMPLIANCE_VIOLATIONS_MAX),
            stepped_at: None,
        }
    }

    /// Whether an evaluation is due.
    pub fn is_due(&self, now: Instant) -> bool {
        let has_elapsed = |at: Instant| now >= at + STEP_PERIOD_MIN;
        self.stepped_at.is_none_or(has_elapsed)
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        Some(
            self.stepped_at
                .map_or(Instant::ZERO, |at| at + STEP_PERIOD_MAX),
        )
    }

    /// Evaluates all requirements, at most once a second.
    pub fn step(&mut self, now: Instant, facts: &ComplianceFacts, trail: &mut AuditTrail) {
        if !self.is_due(now) {
            return;
        }
        self.stepped_at = Some(now);
        for index in 0..self.rows.len() {
            let row = self.rows[index];
            let status = row.requirement.evaluate(now, facts);
            if row.since.is_some() && row.status == status {
                continue;
            }
            if let ComplianceStatus::Violated(_) = row.status {
                self.end(now, row.requirement, status, trail);
            }
            let row = &mut self.rows[index];
            row.status = status;
            row.since = Some(now);
            if let ComplianceStatus::Violated(reason) = status {
                row.violations += 1;
                row.last_violation = Some(now);
                let requirement = row.requirement;
                self.begin(now, requirement, reason, trail);
            }
        }
    }

    fn begin(
        &mut self,
        now: Instant,
        requirement: Requirement,
        reason: &'static str,
        trail: &mut AuditTrail,
    ) {
        if self.violations.len() == COMPLIANCE_VIOLATIONS_MAX {
            self.violations.pop_front();
        }
        self.violations.push_back(Violation {
            requirement,
            reason,
            began: now,
            ended: None,
        });
        let event = TrailEvent::new(Kind::Security, Verb::Comply, requirement.name())
            .level(Level::Error)
            .outcome(Outcome::Failed)
            .text(format_args!("violated: {reason}"));
        trail.append(now, event);
    }

    fn end(
        &mut self,
        now: Instant,
        requirement: Requirement,
        status: ComplianceStatus,
        trail: &mut AuditTrail,
    ) {
        let mut open = self.violations.iter_mut().rev();
        let is_match = |violation: &&mut Violation| {
            violation.requirement == requirement && violation.ended.is_none()
        };
        if let Some(violation) = open.find(is_match) {
            violation.ended = Some(now);
        }
        let event = TrailEvent::new(Kind::Security, Verb::Comply, requirement.name())
            .level(Level::Notice)
            .text(format_args!("violation ended; now {}", status.name()));
        trail.append(now, event);
    }

    pub const fn rows(&self) -> &[RequirementState] {
        &self.rows
    }

    /// Oldest first.
    pub fn violations(&self) -> impl ExactSizeIterator<Item = &Violation> {
        self.violations.iter()
    }

    pub fn usage(&self) -> Usage {
        usage!(COMPLIANCE_VIOLATIONS_MAX, used: self.violations.len()).ring()
    }
}

impl Default for Compliance {
    fn default() -> Self {
        Self::new()
    }
}

impl AuditTrail {
    /// Adds the facts that the trail itself provides.
    pub fn add_facts(&self, facts: &mut ComplianceFacts) {
        let last = self.verification().last();
        facts.verification = last.map(|last| VerificationFacts {
            at: last.at,
            has_finding: last.result.is_err(),
        });
        facts.anchors = Some(AnchorFacts {
            is_anchored: self.anchors().newest().is_some(),
            entries_unanchored: self.anchors().entries_unanchored(&self.head()),
            at: self.anchors().anchored_at(),
        });
    }
}
