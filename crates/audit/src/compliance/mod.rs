//! Compliance: evaluates a fixed set of requirements and records violations.
//!
//! Limits: the last `COMPLIANCE_VIOLATIONS_MAX` violations are kept.
//! Invariants: each violation has one start and one end, each with an entry in the trail; a
//! requirement whose facts are unknown is never reported as met.

use super::AuditTrail;
use super::entry::{Kind, Level, Outcome, TrailEvent, Verb};
use crate::anchors::{ANCHOR_ENTRIES, ANCHOR_PERIOD};
use crate::limits::COMPLIANCE_VIOLATIONS_MAX;
use crate::verify::VERIFY_PERIOD;
use alloc::collections::VecDeque;
use rayos_base::digest::Digest;
use rayos_base::metric::Usage;
use rayos_base::time::{Duration, Instant};

/// The shortest time between two evaluations.
const STEP_PERIOD_MIN: Duration = Duration::from_secs(1);
/// The longest time between two evaluations.
const STEP_PERIOD_MAX: Duration = Duration::from_secs(10);

/// The maximum age of the last verification, which is three verification periods.
const VERIFIED_WITHIN: Duration = Duration::from_nanos(VERIFY_PERIOD.as_nanos() * 3);
/// How late an anchor may be, in time and in entries, before the delay counts as a violation.
const ANCHOR_GRACE: Duration = Duration::from_secs(120);
const ANCHOR_GRACE_ENTRIES: u64 = ANCHOR_ENTRIES / 8;
/// The minimum length of a secret. A shorter one could be guessed by brute force.
pub(crate) const SECRET_BYTES_MIN: usize = 16;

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
    /// When the violation ended, or `None` while it is ongoing.
    pub ended: Option<Instant>,
}

pub struct ComplianceMonitor {
    rows: [RequirementState; Requirement::ALL.len()],
    /// The recent violations, oldest first. The queue never grows beyond its initial capacity.
    violations: VecDeque<Violation>,
    stepped_at: Option<Instant>,
}

impl ComplianceMonitor {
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
            .with_level(Level::Error)
            .with_outcome(Outcome::Failed)
            .with_text(format_args!("violated: {reason}"));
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
            .with_level(Level::Notice)
            .with_text(format_args!("violation ended; now {}", status.name()));
        trail.append(now, event);
    }

    pub const fn requirements(&self) -> &[RequirementState] {
        &self.rows
    }

    /// Returns the violations, oldest first.
    pub fn violations(&self) -> impl ExactSizeIterator<Item = &Violation> {
        self.violations.iter()
    }

    pub fn usage(&self) -> Usage {
        usage!(COMPLIANCE_VIOLATIONS_MAX, used: self.violations.len()).evicting()
    }
}

impl Default for ComplianceMonitor {
    fn default() -> Self {
        Self::new()
    }
}

impl AuditTrail {
    /// Adds the facts that the trail itself provides.
    pub fn add_facts(&self, facts: &mut ComplianceFacts) {
        let last = self.verification().last_result();
        facts.verification = last.map(|last| VerificationFacts {
            at: last.at,
            has_finding: last.result.is_err(),
        });
        facts.anchors = Some(AnchorFacts {
            is_anchored: self.anchors().newest_successful().is_some(),
            entries_unanchored: self.anchors().entries_unanchored(&self.head()),
            at: self.anchors().anchored_at(),
        });
    }
}

/// The inputs of an evaluation. A fact that is not known is `None`, and any requirement that needs it gets the status
/// `Unknown`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ComplianceFacts {
    pub denials: Option<DenialFacts>,
    pub boot: Option<BootFacts>,
    pub verification: Option<VerificationFacts>,
    pub anchors: Option<AnchorFacts>,
    pub policy: Option<PolicyFacts>,
    /// Number of tenants, other than the kernel, that hold ADMIN.
    pub tenants_with_admin: Option<u32>,
    pub defaults: Option<DefaultDenyFacts>,
    pub secrets: Option<SecretFacts>,
}

/// Two counts of denied operations, which must be equal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DenialFacts {
    /// The number of denials that the gate and the device handlers have counted.
    pub counted: u64,
    /// The number of denials found in the trail, from `AuditTrail::operations_denied`.
    pub recorded: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BootFacts {
    pub has_tpm: bool,
    /// Whether the machine has a TPM that has failed.
    pub is_lost: bool,
    /// Whether part of the boot is missing from the PCRs or the event log.
    pub is_incomplete: bool,
    /// Number of boot phases that have not been measured.
    pub phases_unmeasured: u32,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VerificationFacts {
    /// When the last verification ended.
    pub at: Instant,
    pub has_finding: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AnchorFacts {
    /// Whether any anchor has succeeded.
    pub is_anchored: bool,
    pub entries_unanchored: u64,
    /// The time of the newest anchor, or the boot time if there is no anchor yet.
    pub at: Instant,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PolicyFacts {
    pub active: Digest,
    /// The newest policy that was measured into PCR 10.
    pub measured: Option<Digest>,
}

/// The result of checking that tenants without grants are denied every device capability.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DefaultDenyFacts {
    pub tried: u32,
    pub allowed: u32,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SecretFacts {
    /// The length of the shortest secret; `None` without secrets.
    pub shortest_bytes: Option<usize>,
}

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum Requirement {
        DenialsRecorded => "denials-recorded",
        BootAttested => "boot-attested",
        TrailVerified => "trail-verified",
        TrailAnchored => "trail-anchored",
        PolicyMeasured => "policy-measured",
        TenantsUnprivileged => "tenants-unprivileged",
        TenantsDeniedByDefault => "tenants-denied-by-default",
        SecretsStrong => "secrets-strong",
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ComplianceStatus {
    Met,
    Violated(&'static str),
    /// The required facts are unknown.
    Unknown,
}

impl ComplianceStatus {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Met => "met",
            Self::Violated(_) => "violated",
            Self::Unknown => "unknown",
        }
    }

    fn of(is_met: bool, otherwise: &'static str) -> Self {
        if is_met {
            Self::Met
        } else {
            Self::Violated(otherwise)
        }
    }
}

impl Requirement {
    pub const fn description(self) -> &'static str {
        match self {
            Self::DenialsRecorded => "every denied operation is in the audit trail",
            Self::BootAttested => "a TPM is present and every boot phase is measured",
            Self::TrailVerified => "the trail was verified in the last 15 minutes",
            Self::TrailAnchored => {
                "no entry stays unanchored for more than an hour or 4096 entries"
            }
            Self::PolicyMeasured => "the policy in force is measured into PCR 10",
            Self::TenantsUnprivileged => "no tenant holds ADMIN",
            Self::TenantsDeniedByDefault => "tenants without grants cannot use any device",
            Self::SecretsStrong => "secrets have at least 16 bytes, and changes require one",
        }
    }

    pub fn evaluate(self, now: Instant, facts: &ComplianceFacts) -> ComplianceStatus {
        let status = match self {
            Self::DenialsRecorded => facts.denials.map(|denials| {
                let is_met = denials.counted == denials.recorded;
                ComplianceStatus::of(is_met, "denials are missing from the trail")
            }),
            Self::BootAttested => facts.boot.map(|boot| match (boot.has_tpm, boot.is_lost) {
                (false, false) => ComplianceStatus::Violated("no TPM"),
                (false, true) => ComplianceStatus::Violated("the TPM failed"),
                (true, _) if boot.is_incomplete => ComplianceStatus::Violated(
                    "the PCRs do not cover the whole boot; see tpm status",
                ),
                (true, _) => ComplianceStatus::of(
                    boot.phases_unmeasured == 0,
                    "a boot phase is not measured",
                ),
            }),
            Self::TrailVerified => facts.verification.map(|last| {
                let is_fresh = now.since(last.at) <= VERIFIED_WITHIN;
                if last.has_finding {
                    ComplianceStatus::Violated("the last verification failed")
                } else {
                    ComplianceStatus::of(is_fresh, "the last verification is too old")
                }
            }),
            Self::TrailAnchored => return evaluate_anchors(now, facts),
            Self::PolicyMeasured => facts.policy.map(|policy| {
                let is_met = policy.measured == Some(policy.active);
                ComplianceStatus::of(is_met, "the policy in force was not measured")
            }),
            Self::TenantsUnprivileged => facts
                .tenants_with_admin
                .map(|count| ComplianceStatus::of(count == 0, "a tenant holds ADMIN")),
            Self::TenantsDeniedByDefault => {
                let known = facts.defaults.filter(|defaults| defaults.tried > 0);
                known.map(|defaults| {
                    ComplianceStatus::of(
                        defaults.allowed == 0,
                        "a tenant without grants can use a device",
                    )
                })
            }
            Self::SecretsStrong => facts.secrets.map(|secrets| {
                let is_long = |bytes| bytes >= SECRET_BYTES_MIN;
                let is_met = secrets.shortest_bytes.is_none_or(is_long);
                ComplianceStatus::of(is_met, "a secret is shorter than 16 bytes")
            }),
        };
        status.unwrap_or(ComplianceStatus::Unknown)
    }
}

/// Evaluates the anchoring requirement. It is unknown until the first anchor is made or becomes overdue.
fn evaluate_anchors(now: Instant, facts: &ComplianceFacts) -> ComplianceStatus {
    let Some(anchors) = facts.anchors else {
        return ComplianceStatus::Unknown;
    };
    let is_old = now > anchors.at + ANCHOR_PERIOD + ANCHOR_GRACE;
    if anchors.entries_unanchored > ANCHOR_ENTRIES + ANCHOR_GRACE_ENTRIES {
        return ComplianceStatus::Violated("too many entries are not anchored");
    }
    match (
        anchors.entries_unanchored > 0 && is_old,
        anchors.is_anchored,
    ) {
        (true, _) => ComplianceStatus::Violated("the last anchor is too old"),
        (false, true) => ComplianceStatus::Met,
        (false, false) => ComplianceStatus::Unknown,
    }
}

#[cfg(test)]
mod tests;
