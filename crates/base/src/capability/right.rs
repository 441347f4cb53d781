//! Grants, and the delegations made from them.
//!
//! Limits: `GRANTS_MAX`, `DELEGATIONS_MAX`, `DELEGATION_HOPS_MAX` delegations in a chain.
//! Invariants: numbers grow and are never reused, so both lists are sorted by number; a
//! source has a smaller number than its delegations, and ends no earlier.

use super::active_constraint::ConstraintHandles;
use super::constraint::Constraints;
use super::{Capability, CapabilitySet};
use crate::fixed::{Full, Table};
use crate::limits::{DELEGATIONS_MAX, GRANTS_MAX};
use crate::metric::Usage;
use crate::subject::Subject;
use crate::time::Instant;

#[derive(Clone, Debug)]
pub struct Right {
    /// The sequence number among all grants and delegations since boot.
    pub number: u64,
    pub to: Subject,
    pub capabilities: CapabilitySet,
    pub expires_at: Instant,
    pub by: Subject,
    /// The version of the change that created it.
    pub version: u64,
    /// The right it was delegated from; `None` for a grant.
    pub source: Option<u64>,
    /// The number of delegations between this right and the grant.
    pub hops: usize,
    /// The constraints set on this right itself.
    pub constraints: Constraints,
    /// The effective constraints: the tightest of each kind in the chain.
    pub effective: Constraints,
    pub(super) conditions: ConstraintHandles,
}

impl Right {
    /// The capabilities that constraints apply to.
    pub(crate) fn constrained(&self) -> CapabilitySet {
        self.effective.constrained(self.capabilities)
    }

    pub(crate) fn covers(&self, subject: Subject, capability: Capability) -> bool {
        self.to == subject && self.capabilities.contains(capability)
    }
}

#[derive(Default)]
pub(crate) struct Rights {
    grants: Table<Right, GRANTS_MAX>,
    delegations: Table<Right, DELEGATIONS_MAX>,
}

fn position(rights: &[Right], number: u64) -> Option<usize> {
    let found = rights.binary_search_by_key(&number, |right| right.number);
    found.ok()
}

impl Rights {
    /// Checks the capacity for a grant (`None`) or a delegation; a failure is counted.
    pub(crate) fn check_capacity(&mut self, source: Option<u64>) -> Result<(), Full> {
        match source {
            None => self.grants.check_capacity(),
            Some(_) => self.delegations.check_capacity(),
        }
    }

    /// Appends a right. The caller has checked the capacity, and the number is the largest so far.
    pub(crate) fn push(&mut self, right: Right) {
        let pushed = match right.source {
            None => self.grants.push(right),
            Some(_) => self.delegations.push(right),
        };
        crate::invariant!(
            pushed.is_ok(),
            "nobody asked whether there is room for a right"
        );
    }

    pub(crate) fn find(&self, number: u64) -> Option<&Right> {
        match position(&self.grants, number) {
            Some(position) => self.grants.get(position),
            None => self.delegations.get(position(&self.delegations, number)?),
        }
    }

    fn remove(&mut self, number: u64) -> Option<Right> {
        match position(&self.grants, number) {
            Some(position) => self.grants.remove(position),
            None => self
                .delegations
                .remove(position(&self.delegations, number)?),
        }
    }

    /// The right, its source, and so on up to the grant.
    pub(crate) fn chain(&self, number: u64) -> impl Iterator<Item = &Right> {
        let first = self.find(number);
        core::iter::successors(first, |right| self.find(right.source?))
    }

    /// Grants, then delegations, each oldest first.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Right> {
        self.grants.iter().chain(self.delegations.iter())
    }

    /// Removes a right and everything delegated from it, sources first.
    pub(crate) fn remove_tree(&mut self, number: u64, on_removed: &mut dyn FnMut(&Right)) {
        if let Some(right) = self.remove(number) {
            on_removed(&right);
        }
        // A source comes before its delegations, so one pass is enough.
        let mut position = 0;
        while let Some(right) = self.delegations.get(position) {
            if right.source.and_then(|source| self.find(source)).is_some() {
                position += 1;
            } else if let Some(right) = self.delegations.remove(position) {
                on_removed(&right);
            }
        }
    }

    /// The number of an expired right, if any; a source comes before its delegations.
    pub(crate) fn find_expired(&self, now: Instant) -> Option<u64> {
        let mut rights = self.iter();
        let right = rights.find(|right| right.expires_at <= now)?;
        Some(right.number)
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.iter().map(|right| right.expires_at).min()
    }

    pub(crate) fn usages(&self) -> [Usage; 2] {
        [
            self.grants.usage("GRANTS_MAX"),
            self.delegations.usage("DELEGATIONS_MAX"),
        ]
    }
}
