//! The full check: may a subject do this now, and by which right?

use super::condition::Use;
use super::grants::Grants;
use super::refusal::Refusal;
use super::right::Right;
use super::{Capability, CapabilitySet};
use crate::fixed::{Handle, Vec};
use crate::limits::DELEGATION_HOPS_MAX;
use crate::subject::Subject;
use crate::time::Instant;

/// An operation to check.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Asked {
    pub subject: Subject,
    pub capability: Capability,
    /// The remote port; `None` for packets without ports. 0, which no range contains, for a
    /// frame that is too short to have its port.
    pub port: Option<u16>,
    pub bytes: u64,
}

impl Asked {
    /// An operation without port and data.
    pub const fn of(subject: Subject, capability: Capability) -> Self {
        Self {
            subject,
            capability,
            port: None,
            bytes: 0,
        }
    }

    fn used(&self) -> Use {
        Use {
            is_net: self.capability == Capability::Net,
            port: self.port,
            bytes: self.bytes,
        }
    }
}

/// What allows an operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Basis {
    Standing,
    /// The number of a grant or delegation.
    Right(u64),
}

/// The operation is allowed.
#[derive(PartialEq, Eq, Debug)]
pub struct Passed {
    /// `None` if the fast check allowed it.
    pub basis: Option<Basis>,
    /// To be released when the operation ends, if a constraint limits concurrency.
    pub ticket: Option<Ticket>,
}

/// The concurrency slots that an operation occupies, one for each such constraint in the
/// delegation chain.
#[must_use = "its places are taken until it is released"]
#[derive(PartialEq, Eq, Debug)]
pub struct Ticket {
    places: Vec<Handle, { DELEGATION_HOPS_MAX + 1 }>,
}

impl Grants {
    /// The fast check: does the subject hold all of these without constraints?
    ///
    /// Always false for ADMIN. When it is false, `ask` gives the full answer.
    #[inline]
    pub fn allows(&self, subject: Subject, needed: CapabilitySet) -> bool {
        self.cache.allows(subject, needed)
    }

    /// The fast check of one capability, after ending expired rights; counted if it passes.
    #[inline]
    pub fn pass(&mut self, now: Instant, subject: Subject, capability: Capability) -> bool {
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

    /// The full check. An allowed operation uses up its constraints.
    pub fn ask(&mut self, now: Instant, asked: &Asked) -> Result<Passed, Refusal> {
        let (subject, capability) = (asked.subject, asked.capability);
        if self.pass(now, subject, capability) {
            return Ok(Passed {
                basis: None,
                ticket: None,
            });
        }
        let found = self.explain(now, asked);
        let right = match found {
            Ok(Basis::Right(number)) => Some(number),
            _ => None,
        };
        self.events
            .on_check(now, subject, capability, found.is_ok(), right);
        let basis = found?;
        Ok(Passed {
            basis: Some(basis),
            ticket: right.and_then(|number| self.take(now, number, asked)),
        })
    }

    /// Which right allows it, or why none does. Uses up and counts nothing.
    pub fn explain(&self, now: Instant, asked: &Asked) -> Result<Basis, Refusal> {
        let (subject, capability) = (asked.subject, asked.capability);
        if !self.mandatory(subject).contains(capability) {
            return Err(Refusal::Policy);
        }
        if self.standing(subject).contains(capability) {
            return Ok(Basis::Standing);
        }
        if !self.cache.may_hold(subject, capability) {
            return Err(Refusal::NotHeld);
        }
        let rights = || {
            let rights = self.rights.iter();
            rights.filter(|right| right.covers(subject, capability) && right.expires_at > now)
        };
        let mut free = rights().filter(|right| !right.limited().contains(capability));
        if let Some(right) = free.next() {
            return Ok(Basis::Right(right.number));
        }
        let mut nearest = Refusal::NotHeld;
        for right in rights() {
            match self.check_chain(now, right, asked) {
                Ok(()) => return Ok(Basis::Right(right.number)),
                Err(refusal) => nearest = nearest.nearer(refusal),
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

    /// Ends an operation.
    pub fn release(&mut self, ticket: Ticket) {
        for place in &ticket.places {
            self.conditions.give_back_place(*place);
        }
    }

    /// Undoes the check of an operation that was not carried out.
    pub fn take_back(&mut self, asked: &Asked, passed: Passed) {
        if let Some(Basis::Right(number)) = passed.basis {
            for right in self.rights.chain(number) {
                for condition in &right.conditions {
                    self.conditions.give_back_bytes(*condition, asked.bytes);
                }
            }
        }
        if let Some(ticket) = passed.ticket {
            self.release(ticket);
        }
    }

    /// Checks the constraints of the right and of everything it was delegated from.
    fn check_chain(&self, now: Instant, right: &Right, asked: &Asked) -> Result<(), Refusal> {
        let used = asked.used();
        for right in self.rights.chain(right.number) {
            for condition in &right.conditions {
                self.conditions.check(now, *condition, used)?;
            }
        }
        Ok(())
    }

    fn take(&mut self, now: Instant, number: u64, asked: &Asked) -> Option<Ticket> {
        let used = asked.used();
        let mut places = Vec::new();
        for right in self.rights.chain(number) {
            for condition in &right.conditions {
                if self.conditions.take(now, *condition, used) {
                    let kept = places.push(*condition);
                    crate::invariant!(kept.is_ok(), "a chain is longer than it can be");
                }
            }
        }
        (!places.is_empty()).then_some(Ticket { places })
    }
}
