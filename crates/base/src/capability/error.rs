//! Errors from changing rights.

use core::fmt;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum GrantError {
    NoCapabilities,
    InvalidTimeToLive,
    PortsWithoutNet,
    NoSuchRight,
    NotTheHolder,
    NotInSource,
    TooManyHops,
    Cycle,
    OutlivesSource,
    LooserConstraint,
    LastAdministrator,
    GrantsFull,
    DelegationsFull,
    ConstraintsFull,
}

impl GrantError {
    pub const ALL: [Self; 14] = [
        Self::NoCapabilities,
        Self::InvalidTimeToLive,
        Self::PortsWithoutNet,
        Self::NoSuchRight,
        Self::NotTheHolder,
        Self::NotInSource,
        Self::TooManyHops,
        Self::Cycle,
        Self::OutlivesSource,
        Self::LooserConstraint,
        Self::LastAdministrator,
        Self::GrantsFull,
        Self::DelegationsFull,
        Self::ConstraintsFull,
    ];

    pub const fn reason(self) -> &'static str {
        match self {
            Self::NoCapabilities => "no capability given; name at least one, such as NET",
            Self::InvalidTimeToLive => {
                "the time to live must be between 1 second and 30 days, such as 10min or 2h"
            }
            Self::PortsWithoutNet => "ports= applies only to NET; add NET or remove the constraint",
            Self::NoSuchRight => "no grant or delegation with that number; see cap list",
            Self::NotTheHolder => {
                "only its holder, its grantor or an administrator can do that; see cap list"
            }
            Self::NotInSource => {
                "cannot delegate a capability that the source does not have; see cap list"
            }
            Self::TooManyHops => {
                "the delegation chain is full (3 delegations at most); delegate from an earlier link"
            }
            Self::Cycle => "that subject is already in the delegation chain; choose another one",
            Self::OutlivesSource => {
                "a delegation cannot outlive its source; use a shorter time to live"
            }
            Self::LooserConstraint => {
                "a constraint cannot be looser than the source's; see cap list"
            }
            Self::LastAdministrator => {
                "cannot revoke the last ADMIN of the consoles and the API; grant it to another one first"
            }
            Self::GrantsFull => "too many grants; revoke one first",
            Self::DelegationsFull => "too many delegations; revoke one first",
            Self::ConstraintsFull => "too many constraints; revoke a right that has some first",
        }
    }
}

impl fmt::Display for GrantError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.reason())
    }
}
