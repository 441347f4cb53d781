//! The facts for the compliance requirements, as plain data.

use rayos_base::digest::Digest;
use rayos_base::time::Instant;

/// Inputs of an evaluation. An unknown fact is `None`, and makes the requirement that needs it unknown.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ComplianceFacts {
    pub denials: Option<Denials>,
    pub boot: Option<BootFacts>,
    pub verification: Option<VerificationFacts>,
    pub anchors: Option<AnchorFacts>,
    pub policy: Option<PolicyFacts>,
    /// Tenants other than the kernel that hold ADMIN.
    pub tenants_with_admin: Option<u32>,
    pub defaults: Option<DefaultFacts>,
    pub secrets: Option<SecretFacts>,
}

/// Denied operations.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Denials {
    /// As counted by the gate and the device handlers.
    pub counted: u64,
    /// As found in the trail: `AuditTrail::operations_denied`.
    pub recorded: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BootFacts {
    pub has_tpm: bool,
    /// There was a TPM, but it failed.
    pub is_lost: bool,
    /// A part of the boot is missing from the measurements or the log.
    pub is_incomplete: bool,
    /// Boot phases that have not been measured.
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

/// The result of checking every device capability for every tenant without grants.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DefaultFacts {
    pub tried: u32,
    pub allowed: u32,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SecretFacts {
    /// The length of the shortest secret; `None` without secrets.
    pub shortest_bytes: Option<usize>,
    /// Whether an HTTP client can make changes without a token.
    pub is_open_without_token: bool,
}
