//! The built-in requirements: each evaluates a part of the facts.

use super::facts::ComplianceFacts;
use crate::security::audit::anchors::{ANCHOR_ENTRIES, ANCHOR_PERIOD};
use crate::security::audit::verification::VERIFY_PERIOD;
use rayos_base::time::{Duration, Instant};

/// The last verification may be as old as three periods.
const VERIFIED_WITHIN: Duration = Duration::from_nanos(VERIFY_PERIOD.as_nanos() * 3);
/// Grace period for an anchor that is due, and how many entries may arrive meanwhile.
const ANCHOR_GRACE: Duration = Duration::from_secs(120);
const ANCHOR_GRACE_ENTRIES: u64 = ANCHOR_ENTRIES / 8;
/// Shorter secrets can be brute-forced.
pub const SECRET_BYTES_MIN: usize = 16;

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
        match is_met {
            true => Self::Met,
            false => Self::Violated(otherwise),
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
                match last.has_finding {
                    true => ComplianceStatus::Violated("the last verification failed"),
                    false => ComplianceStatus::of(is_fresh, "the last verification is too old"),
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
                match secrets.is_open_without_token {
                    true => ComplianceStatus::Violated("changes are possible without a token"),
                    false => ComplianceStatus::of(
                        secrets.shortest_bytes.is_none_or(is_long),
                        "a secret is shorter than 16 bytes",
                    ),
                }
            }),
        };
        status.unwrap_or(ComplianceStatus::Unknown)
    }
}

/// The result is unknown until the first anchor, unless the first anchor is overdue.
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
