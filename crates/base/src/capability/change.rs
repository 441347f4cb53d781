//! Changes of rights that an administrator can request.

use super::CapabilitySet;
use super::constraint::Constraints;
use crate::subject::Subject;
use crate::time::Duration;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum GrantChange {
    Grant(GrantRequest),
    /// Delegates a part of the right `source` on behalf of its holder.
    Delegate {
        source: u64,
        request: GrantRequest,
    },
    /// Ends a right and everything delegated from it.
    Revoke {
        number: u64,
    },
    /// Replaces the standing capabilities of a subject.
    SetStanding {
        subject: Subject,
        capabilities: CapabilitySet,
    },
}

/// A right to create, with its time to live.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct GrantRequest {
    pub to: Subject,
    pub capabilities: CapabilitySet,
    pub time_to_live: Duration,
    pub constraints: Constraints,
}
