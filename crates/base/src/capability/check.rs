//! The full capability check, its denials, and the fast check's cache.
//!
//! The cache has one word per subject. The low 16 bits are the capabilities that the subject holds without constraints
//! and that the security policy allows. The next 16 bits are the capabilities that it holds only under constraints. A
//! check is one load, one mask and one compare.
//!
//! The cache is never stale. There is one copy, which only `Grants` writes, and every call that changes rights updates
//! it before returning. `Grants::expire_rights` removes expired rights. It runs at the start of each tick and in every check
//! that is given the time, and `next_deadline` schedules a tick for the next expiry. Only the first eight capabilities
//! are cached; ADMIN always needs a full check.

use super::grants::{Grants, Right};
use super::{Capability, CapabilitySet};
use crate::fixed::{Handle, Vec};
use crate::limits::{DELEGATION_HOPS_MAX, SUBJECTS_MAX};
use crate::subject::Subject;
use crate::time::Instant;
use core::fmt;
use core::sync::atomic::{AtomicU64, Ordering};

/// The capabilities that have a bit in the cache: the first eight.
const CACHED: CapabilitySet = CapabilitySet::from_bits(0xff);
const CONSTRAINED_SHIFT: u32 = 16;

/// An operation to check.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CapabilityRequest {
    pub subject: Subject,
    pub capability: Capability,
    /// The remote port, or `None` for packets without ports. If a frame is too short to contain its port, this is 0,
    /// which matches no port range.
    pub port: Option<u16>,
    pub bytes: u64,
}

impl CapabilityRequest {
    /// Creates a request for an operation that has no port and transfers no data.
    pub const fn of(subject: Subject, capability: Capability) -> Self {
        Self {
            subject,
            capability,
            port: None,
            bytes: 0,
        }
    }
}

/// The reason why an operation is allowed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AccessBasis {
    Standing,
    /// The operation is allowed by the grant or delegation with this number.
    Right(u64),
}

/// The result of a successful check.
#[derive(PartialEq, Eq, Debug)]
pub struct CapabilityPermit {
    /// Why the operation is allowed, or `None` if the fast check allowed it.
    pub basis: Option<AccessBasis>,
    /// The ticket to release when the operation ends. It is present only if a constraint limits concurrency.
    pub ticket: Option<ConcurrencyTicket>,
}

/// The slots that an operation occupies, one for each concurrency constraint in the delegation chain.
#[must_use = "its places are taken until it is released"]
#[derive(PartialEq, Eq, Debug)]
pub struct ConcurrencyTicket {
    slots: Vec<Handle, { DELEGATION_HOPS_MAX + 1 }>,
}

impl Grants {
    /// The fast check: whether the subject holds all of `needed` without constraints.
    ///
    /// This always returns false for ADMIN. After a false result, call `check` for the definitive answer.
    #[inline]
    pub fn allows_unconstrained(&self, subject: Subject, needed: CapabilitySet) -> bool {
        self.cache.allows(subject, needed)
    }

    /// Ends expired rights, then runs the fast check for one capability. A check that passes is counted.
    #[inline]
    pub fn check_fast(&mut self, now: Instant, subject: Subject, capability: Capability) -> bool {
        self.expire_rights(now);
        let has_passed = self.cache.allows(subject, capability.into());
        if has_passed && let Some(count) = self.passes[subject.index()].get_mut(capability.index())
        {
            *count += 1;
        }
        has_passed
    }

    /// How many times the fast check has passed.
    pub fn fast_pass_count(&self, subject: Subject, capability: Capability) -> u64 {
        let counts = &self.passes[subject.index()];
        counts.get(capability.index()).copied().unwrap_or_default()
    }

    /// Runs the full check. If the operation is allowed, it counts towards the right's bandwidth and concurrency
    /// limits.
    pub fn check(
        &mut self,
        now: Instant,
        request: &CapabilityRequest,
    ) -> Result<CapabilityPermit, CapabilityDenial> {
        let subject = request.subject;
        let capability = request.capability;
        if self.check_fast(now, subject, capability) {
            return Ok(CapabilityPermit {
                basis: None,
                ticket: None,
            });
        }
        let found = self.access_basis(now, request);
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
    pub fn access_basis(
        &self,
        now: Instant,
        request: &CapabilityRequest,
    ) -> Result<AccessBasis, CapabilityDenial> {
        let subject = request.subject;
        let capability = request.capability;
        if !self.policy_limit(subject).contains(capability) {
            return Err(CapabilityDenial::Policy);
        }

        if self.standing_capabilities(subject).contains(capability) {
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
                Err(denial) => nearest = nearest.least_severe(denial),
            }
        }
        Err(nearest)
    }

    /// Returns the capabilities that the subject holds and the security policy allows, including those with
    /// constraints.
    pub fn held_capabilities(&self, subject: Subject) -> CapabilitySet {
        let rights = self.rights.iter().filter(|right| right.to == subject);
        let held = rights.fold(self.standing_capabilities(subject), |held, right| {
            held | right.capabilities
        });
        held.intersection(self.policy_limit(subject))
    }

    /// Releases the concurrency slots of a finished operation.
    pub fn release(&mut self, ticket: ConcurrencyTicket) {
        for slot in &ticket.slots {
            self.conditions.release_slot(*slot);
        }
    }

    /// Refunds the bandwidth and concurrency slots that `check` charged. Call this if the operation was not carried
    /// out.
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
        for right in self.rights.chain(right.number) {
            for condition in &right.conditions {
                self.conditions.check(now, *condition, request)?;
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
        let mut slots = Vec::new();
        for right in self.rights.chain(number) {
            for condition in &right.conditions {
                if self.conditions.charge(now, *condition, request) {
                    let pushed = slots.push(*condition);
                    crate::invariant!(pushed.is_ok(), "the delegation chain is too long");
                }
            }
        }
        (!slots.is_empty()).then_some(ConcurrencyTicket { slots })
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CapabilityDenial {
    /// The subject does not hold the capability.
    NotHeld,
    /// The security policy denies the capability, even if the subject holds it.
    Policy,
    /// The subject holds the capability, but not for this port.
    Port,
    /// The subject holds the capability, but has too many operations in flight.
    Concurrency,
    /// The subject holds the capability, but has used up its bandwidth. `ready_at` is `None` if the operation exceeds
    /// the burst size and so can never pass.
    Bandwidth { ready_at: Option<Instant> },
}

impl CapabilityDenial {
    /// Returns the denial that came closer to success.
    pub(crate) fn least_severe(self, other: Self) -> Self {
        match (self, other) {
            (Self::Bandwidth { ready_at: own }, Self::Bandwidth { ready_at: others }) => {
                let ready_at = own.into_iter().chain(others).min();
                Self::Bandwidth { ready_at }
            }
            _ if self.rank() >= other.rank() => self,
            _ => other,
        }
    }

    const fn rank(self) -> u8 {
        match self {
            Self::NotHeld => 0,
            Self::Policy => 1,
            Self::Port => 2,
            Self::Concurrency => 3,
            Self::Bandwidth { .. } => 4,
        }
    }

    pub const fn reason(self) -> &'static str {
        match self {
            Self::NotHeld => "not held",
            Self::Policy => "denied by the security policy",
            Self::Port => "held for other ports only",
            Self::Concurrency => "too many operations in flight",
            Self::Bandwidth { ready_at: Some(_) } => "bandwidth limit reached for now",
            Self::Bandwidth { ready_at: None } => {
                "larger than its bandwidth limit ever allows at once"
            }
        }
    }
}

impl fmt::Display for CapabilityDenial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.reason())
    }
}

pub(crate) struct CapabilityCache {
    words: [AtomicU64; SUBJECTS_MAX],
}

impl CapabilityCache {
    pub(crate) const fn new() -> Self {
        Self {
            words: [const { AtomicU64::new(0) }; SUBJECTS_MAX],
        }
    }

    /// Whether the subject holds all of `needed` without constraints.
    #[inline]
    pub(crate) fn allows(&self, subject: Subject, needed: CapabilitySet) -> bool {
        let word = self.words[subject.index()].load(Ordering::Acquire);
        word & needed.bits() as u64 == needed.bits() as u64
    }

    /// Returns whether a full check could succeed. If the subject does not hold the capability at all, the check can
    /// fail without searching the rights. This keeps a flood of denials cheap.
    pub(crate) fn may_hold(&self, subject: Subject, capability: Capability) -> bool {
        let word = self.words[subject.index()].load(Ordering::Acquire);
        let either = CapabilitySet::from_bits((word | word >> CONSTRAINED_SHIFT) as u16);
        !CACHED.contains(capability) || either.contains(capability)
    }

    pub(super) fn write(
        &self,
        index: usize,
        unconstrained: CapabilitySet,
        constrained: CapabilitySet,
    ) {
        let unconstrained = unconstrained.intersection(CACHED);
        let constrained = constrained.intersection(CACHED).without(unconstrained);
        let word =
            u64::from(unconstrained.bits()) | u64::from(constrained.bits()) << CONSTRAINED_SHIFT;
        self.words[index].store(word, Ordering::Release);
    }

    #[cfg(test)]
    pub(super) fn read(&self, index: usize) -> u64 {
        self.words[index].load(Ordering::Acquire)
    }
}
