//! The full capability check, which finds the right that allows an operation.

use super::active_constraint::ResourceDemand;
use super::denial::CapabilityDenial;
use super::grants::Grants;
use super::right::Right;
use super::{Capability, CapabilitySet};
use crate::fixed::{Handle, Vec};
use crate::limits::DELEGATION_HOPS_MAX;
use crate::subject::Subject;
use crate::time::Instant;

/// An operation to check.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CapabilityRequest {
    pub subject: Subject,
    pub capability: Capability,
    /// The remote port; `None` for packets without ports. A frame truncated before its port gets 0, which no range
    /// contains.
    pub port: Option<u16>,
    pub bytes: u64,
}

impl CapabilityRequest {
    /// An operation with no port and no data.
    pub const fn of(subject: Subject, capability: Capability) -> Self {
        Self {
            subject,
            capability,
            port: None,
            bytes: 0,
        }
    }

    fn demand(&self) -> ResourceDemand {
        ResourceDemand {
            is_net: self.capability == Capability::Net,
            port: self.port,
            bytes: self.bytes,
        }
    }
}

/// The reason why an operation is allowed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AccessBasis {
    Standing,
    /// The number of a grant or delegation.
    Right(u64),
}

/// The result of a successful check.
#[derive(PartialEq, Eq, Debug)]
pub struct CapabilityPermit {
    /// `None` if the fast check allowed it.
    pub basis: Option<AccessBasis>,
    /// To be released when the operation ends, if a constraint limits concurrency.
    pub ticket: Option<ConcurrencyTicket>,
}

/// The concurrency slots that an operation occupies, one for each such constraint in the
/// delegation chain.
#[must_use = "its places are taken until it is released"]
#[derive(PartialEq, Eq, Debug)]
pub struct ConcurrencyTicket {
    slots: Vec<Handle, { DELEGATION_HOPS_MAX + 1 }>,
}

impl Grants {
    /// The fast check: whether the subject holds all of `needed` without constraints.
    ///
    /// Always false for ADMIN. If false, `check` gives the definitive result.
    #[inline]
    pub fn allows(&self, subject: Subject, needed: CapabilitySet) -> bool {
        self.cache.allows(subject, needed)
    }

    /// The fast check of one capability, after ending expired rights; counted if it passes.
    #[inline]
    pub fn check_fast(&mut self, now: Instant, subject: Subject, capability: Capability) -> bool {
        self.on_time(now);
        let has_passed = self.cache.allows(subject, capability.into());
        if has_passed && let Some(count) = self.passes[subject.index()].get_mut(capability.index())
        {
            *count += 1;
        }
        has_passed
    }

    /// How often the fast check passed.
    pub fn passes(&self, subject: Subject, capability: Capability) -> u64 {
        let counts = &self.passes[subject.index()];
        counts.get(capability.index()).copied().unwrap_or_default()
    }

    /// The full check. An allowed operation is charged against its constraints.
    pub fn check(
        &mut self,
        now: Instant,
        request: &CapabilityRequest,
    ) -> Result<CapabilityPermit, CapabilityDenial> {
        let (subject, capability) = (request.subject, request.capability);
        if self.check_fast(now, subject, capability) {
            return Ok(CapabilityPermit {
                basis: None,
                ticket: None,
            });
        }
        let found = self.explain(now, request);
        let right = match found {
            Ok(AccessBasis::Right(number)) => Some(number),
            _ => None,
        };
        self.events
            .on_check(now, subject, capability, found.is_ok(), right);
        let basis = found?;
        Ok(CapabilityPermit {
            basis: Some(basis),
            ticket: right.and_then(|number| self.charge(now, number, request)),
        })
    }

    /// Returns the right that allows the operation, or why none does. Has no side effects.
    pub fn explain(
        &self,
        now: Instant,
        request: &CapabilityRequest,
    ) -> Result<AccessBasis, CapabilityDenial> {
        let (subject, capability) = (request.subject, request.capability);
        if !self.mandatory(subject).contains(capability) {
            return Err(CapabilityDenial::Policy);
        }
        if self.standing(subject).contains(capability) {
            return Ok(AccessBasis::Standing);
        }
        if !self.cache.may_hold(subject, capability) {
            return Err(CapabilityDenial::NotHeld);
        }
        let rights = || {
            let rights = self.rights.iter();
            rights.filter(|right| right.covers(subject, capability) && right.expires_at > now)
        };
        let mut unconstrained = rights().filter(|right| !right.constrained().contains(capability));
        if let Some(right) = unconstrained.next() {
            return Ok(AccessBasis::Right(right.number));
        }
        let mut nearest = CapabilityDenial::NotHeld;
        for right in rights() {
            match self.check_chain(now, right, request) {
                Ok(()) => return Ok(AccessBasis::Right(right.number)),
                Err(denial) => nearest = nearest.nearer(denial),
            }
        }
        Err(nearest)
    }

    /// All capabilities that the subject holds now, constrained or not, and that the policy
    /// allows.
    pub fn held(&self, subject: Subject) -> CapabilitySet {
        let rights = self.rights.iter().filter(|right| right.to == subject);
        let held = rights.fold(self.standing(subject), |held, right| {
            held | right.capabilities
        });
        held.intersection(self.mandatory(subject))
    }

    /// Releases the concurrency slots of a finished operation.
    pub fn release(&mut self, ticket: ConcurrencyTicket) {
        for slot in &ticket.slots {
            self.conditions.release_slot(*slot);
        }
    }

    /// Undoes the check of an operation that was not carried out.
    pub fn refund(&mut self, request: &CapabilityRequest, permit: CapabilityPermit) {
        if let Some(AccessBasis::Right(number)) = permit.basis {
            for right in self.rights.chain(number) {
                for condition in &right.conditions {
                    self.conditions.refund_bytes(*condition, request.bytes);
                }
            }
        }
        if let Some(ticket) = permit.ticket {
            self.release(ticket);
        }
    }

    /// Checks the constraints of the right and of everything it was delegated from.
    fn check_chain(
        &self,
        now: Instant,
        right: &Right,
        request: &CapabilityRequest,
    ) -> Result<(), CapabilityDenial> {
        let demand = request.demand();
        for right in self.rights.chain(right.number) {
            for condition in &right.conditions {
                self.conditions.check(now, *condition, demand)?;
            }
        }
        Ok(())
    }

    fn charge(
        &mut self,
        now: Instant,
        number: u64,
        request: &CapabilityRequest,
    ) -> Option<ConcurrencyTicket> {
        let demand = request.demand();
        let mut slots = Vec::new();
        for right in self.rights.chain(number) {
            for condition in &right.conditions {
                if self.conditions.charge(now, *condition, demand) {
                    let pushed = slots.push(*condition);
                    crate::invariant!(pushed.is_ok(), "a chain is longer than it can be");
                }
            }
        }
        (!slots.is_empty()).then_some(ConcurrencyTicket { slots })
    }
}
