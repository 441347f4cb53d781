//! A naive model of grants: one list that is searched at every check.

use super::super::constraint::{Constraints, PortRange};
use super::super::{
    AccessBasis, Capability, CapabilityDenial, CapabilityRequest, CapabilitySet, GrantError,
    GrantRequest,
};
use crate::fixed::Vec as FixedVec;
use crate::limits::{CONSTRAINTS_MAX, DELEGATIONS_MAX, GRANTS_MAX, SUBJECTS_MAX};
use crate::subject::Subject;
use crate::time::{Duration, Instant};
use std::vec::Vec;

const NANOS: u128 = 1_000_000_000;
/// Number of charges recorded individually before they are compacted.
const CHARGES_MAX: usize = 32;

pub(crate) struct ModelRight {
    pub number: u64,
    pub to: Subject,
    pub capabilities: CapabilitySet,
    pub by: Subject,
    source: Option<u64>,
    expires_at: Instant,
    constraints: Constraints,
    bandwidth: BandwidthHistory,
    in_flight: u32,
}

/// A right and its sources: a grant and at most three delegations.
type Chain<'a> = FixedVec<&'a ModelRight, 4>;

/// The recent bandwidth charges with their times, and the token bucket's level before the first of them.
#[derive(Default)]
struct BandwidthHistory {
    before: Option<(Instant, u128)>,
    charges: Vec<(Instant, u64)>,
}

impl BandwidthHistory {
    fn level(&self, rate: u64, now: Instant) -> u128 {
        let burst = u128::from(rate.max(128 * 1024)) * NANOS;
        let (mut at, mut level) = self.before.unwrap_or((Instant::ZERO, burst));
        for (then, amount) in self.charges.iter().copied().chain([(now, 0)]) {
            let earned = u128::from(rate) * u128::from(then.since(at).as_nanos());
            level = (level + earned).min(burst) - u128::from(amount) * NANOS;
            at = then;
        }
        level
    }

    fn charge(&mut self, rate: u64, now: Instant, amount: u64) {
        self.charges.push((now, amount));
        if self.charges.len() == CHARGES_MAX {
            // Compact all charges but the last, which may still be refunded.
            self.charges.pop();
            let last = self.charges.last().map_or(now, |(at, _)| *at);
            self.before = Some((last, self.level(rate, last)));
            self.charges = std::vec![(now, amount)];
        }
    }

    fn check(&self, rate: u64, now: Instant, amount: u64) -> Result<(), CapabilityDenial> {
        let level = self.level(rate, now);
        let wanted = u128::from(amount) * NANOS;
        if wanted <= level {
            return Ok(());
        }
        let wait = (wanted - level).div_ceil(rate.into());
        let ready_at = now + Duration::from_nanos(u64::try_from(wait).unwrap());
        let fits_burst = amount <= rate.max(128 * 1024);
        Err(CapabilityDenial::Bandwidth {
            ready_at: fits_burst.then_some(ready_at),
        })
    }
}

/// The rights whose concurrency slots an operation occupies.
pub(crate) type Slots = Vec<u64>;

pub(crate) struct Model {
    pub rights: Vec<ModelRight>,
    pub standing: [CapabilitySet; SUBJECTS_MAX],
    pub mandatory: [CapabilitySet; SUBJECTS_MAX],
    pub version: u64,
    pub next_number: u64,
    pub expired: u64,
    pub revoked: u64,
}

impl Model {
    pub(crate) fn new(standing: [CapabilitySet; SUBJECTS_MAX]) -> Self {
        Self {
            rights: Vec::new(),
            standing,
            mandatory: [CapabilitySet::ALL; SUBJECTS_MAX],
            version: 1,
            next_number: 1,
            expired: 0,
            revoked: 0,
        }
    }

    pub(crate) fn find(&self, number: u64) -> Option<&ModelRight> {
        let index = self
            .rights
            .binary_search_by_key(&number, |right| right.number);
        Some(&self.rights[index.ok()?])
    }

    fn find_mut(&mut self, number: u64) -> Option<&mut ModelRight> {
        let index = self
            .rights
            .binary_search_by_key(&number, |right| right.number);
        Some(&mut self.rights[index.ok()?])
    }

    /// Returns the right's delegation chain, or `None` if any right in the chain is revoked or expired.
    fn chain(&self, number: u64, now: Instant) -> Option<Chain<'_>> {
        let mut chain = Chain::new();
        let mut next = Some(number);
        while let Some(number) = next {
            let right = self.find(number).filter(|right| now < right.expires_at)?;
            chain.push(right).unwrap();
            next = right.source;
        }
        Some(chain)
    }

    fn chain_numbers(&self, number: u64, now: Instant) -> Vec<u64> {
        let chain = self.chain(number, now).unwrap();
        chain.iter().map(|right| right.number).collect()
    }

    pub(crate) fn is_live(&self, number: u64, now: Instant) -> bool {
        self.chain(number, now).is_some()
    }

    /// Removes expired and orphaned rights, and counts the expired ones.
    pub(crate) fn on_time(&mut self, now: Instant) {
        if self.rights.iter().all(|right| now < right.expires_at) {
            return;
        }
        let has_source = |right: &ModelRight| self.is_live(right.number, Instant::ZERO);
        let has_source: Vec<bool> = self.rights.iter().map(has_source).collect();
        let mut has_source = has_source.into_iter();
        self.rights.retain(|_| has_source.next() == Some(true));
        let before = self.rights.len();
        self.rights.retain(|right| now < right.expires_at);
        let expired = (before - self.rights.len()) as u64;
        self.expired += expired;
        self.version += u64::from(expired > 0);
    }

    pub(crate) fn held(&self, subject: Subject, now: Instant) -> CapabilitySet {
        let own = self.rights.iter().filter(|right| right.to == subject);
        let own = own.filter(|right| self.is_live(right.number, now));
        let held = own.fold(self.standing[subject.index()], |held, right| {
            held | right.capabilities
        });
        held.intersection(self.mandatory[subject.index()])
    }

    pub(crate) fn is_administrator(&self, subject: Subject, now: Instant) -> bool {
        self.held(subject, now).contains(Capability::Administer)
    }

    pub(crate) fn create(
        &mut self,
        now: Instant,
        by: Subject,
        source: Option<u64>,
        request: &GrantRequest,
    ) -> Result<u64, GrantError> {
        if request.capabilities.is_empty() {
            return Err(GrantError::NoCapabilities);
        }
        let seconds = request.time_to_live.as_nanos() as f64 / 1e9;
        if !(1.0..=2_592_000.0).contains(&seconds) {
            return Err(GrantError::InvalidTimeToLive);
        }
        if request.constraints.ports.is_some() && !request.capabilities.contains(Capability::Net) {
            return Err(GrantError::PortsWithoutNet);
        }
        if let Some(source) = source {
            self.check_source(now, by, source, request)?;
        }

        let living = || {
            self.rights
                .iter()
                .filter(|right| self.is_live(right.number, now))
        };
        let alike = living().filter(|right| right.source.is_some() == source.is_some());
        match (source, alike.count()) {
            (None, GRANTS_MAX) => return Err(GrantError::GrantsFull),
            (Some(_), DELEGATIONS_MAX) => return Err(GrantError::DelegationsFull),
            _ => {}
        }

        let constraints: usize = living().map(|right| right.constraints.count()).sum();
        if constraints + request.constraints.count() > CONSTRAINTS_MAX {
            return Err(GrantError::ConstraintsFull);
        }

        let number = self.next_number;
        self.next_number += 1;
        self.version += 1;
        self.rights.push(ModelRight {
            number,
            to: request.to,
            capabilities: request.capabilities,
            by,
            source,
            expires_at: now + request.time_to_live,
            constraints: request.constraints,
            bandwidth: BandwidthHistory::default(),
            in_flight: 0,
        });
        Ok(number)
    }

    fn check_source(
        &self,
        now: Instant,
        by: Subject,
        source: u64,
        request: &GrantRequest,
    ) -> Result<(), GrantError> {
        let chain = self.chain(source, now).ok_or(GrantError::NoSuchRight)?;
        if chain[0].to != by && !self.is_administrator(by, now) {
            return Err(GrantError::NotTheHolder);
        }
        for capability in request.capabilities.iter() {
            if !chain[0].capabilities.contains(capability) {
                return Err(GrantError::NotInSource);
            }
        }

        // A chain is full once it has a grant and three delegations.
        if chain.len() == 4 {
            return Err(GrantError::TooManyHops);
        }
        if chain.iter().any(|right| right.to == request.to) {
            return Err(GrantError::Cycle);
        }
        if now + request.time_to_live > chain[0].expires_at {
            return Err(GrantError::OutlivesSource);
        }

        let wanted = request.constraints;
        for Constraints {
            ports,
            bandwidth_bytes_per_s,
            concurrency,
        } in chain.iter().map(|right| right.constraints)
        {
            let fits = |wanted: PortRange, own: PortRange| {
                (1..=u16::MAX).all(|port| !wanted.contains(port) || own.contains(port))
            };
            let is_wider = |(own, wanted)| !fits(wanted, own);
            if ports.zip(wanted.ports).is_some_and(is_wider)
                || bandwidth_bytes_per_s
                    .zip(wanted.bandwidth_bytes_per_s)
                    .is_some_and(|(own, wanted)| wanted > own)
                || concurrency
                    .zip(wanted.concurrency)
                    .is_some_and(|(own, wanted)| wanted > own)
            {
                return Err(GrantError::LooserConstraint);
            }
        }

        Ok(())
    }

    /// Revokes a right; returns all rights that ended, with their holders.
    pub(crate) fn revoke(
        &mut self,
        now: Instant,
        by: Subject,
        number: u64,
    ) -> Result<Vec<(Subject, CapabilitySet, u64)>, GrantError> {
        let chain = self.chain(number, now).ok_or(GrantError::NoSuchRight)?;
        let is_entitled = chain[0].to == by
            || chain[0].by == by
            || chain.get(1).is_some_and(|source| source.to == by);
        drop(chain);
        if !is_entitled && !self.is_administrator(by, now) {
            return Err(GrantError::NotTheHolder);
        }
        let is_descendant = |right: &&ModelRight| {
            let chain = self.chain(right.number, now);
            chain.is_some_and(|chain| chain.iter().any(|right| right.number == number))
        };
        let ended = self.rights.iter().filter(is_descendant);
        let ended = ended.map(|right| (right.to, right.capabilities, right.number));
        let ended: Vec<_> = ended.collect();
        self.rights.retain(|right| right.number != number);
        self.version += 1;
        self.revoked += ended.len() as u64;
        Ok(ended)
    }

    pub(crate) fn set_standing(
        &mut self,
        subject: Subject,
        wanted: CapabilitySet,
    ) -> Result<(), GrantError> {
        let admin = Capability::Administer;
        let mut after = self.standing;
        after[subject.index()] = wanted;
        let is_admin_interface =
            |subject: &Subject| matches!(subject, Subject::Console(_) | Subject::Api);
        let count = |standing: &[CapabilitySet; SUBJECTS_MAX]| {
            let interfaces = Subject::all().filter(is_admin_interface);
            interfaces
                .filter(|subject| standing[subject.index()].contains(admin))
                .count()
        };
        if count(&self.standing) > 0 && count(&after) == 0 {
            return Err(GrantError::LastAdministrator);
        }
        self.version += u64::from(after != self.standing);
        self.standing = after;
        Ok(())
    }

    pub(crate) fn set_mandatory(&mut self, subject: Subject, allowed: CapabilitySet) {
        self.version += u64::from(self.mandatory[subject.index()] != allowed);
        self.mandatory[subject.index()] = allowed;
    }

    /// Whether any constraint in the chain applies to the capability.
    fn is_limited(chain: &[&ModelRight], capability: Capability) -> bool {
        chain.iter().any(|right| {
            let own = right.constraints;
            own.bandwidth_bytes_per_s.is_some()
                || own.concurrency.is_some()
                || (own.ports.is_some() && capability == Capability::Net)
        })
    }

    pub(crate) fn explain(
        &self,
        now: Instant,
        request: &CapabilityRequest,
    ) -> Result<AccessBasis, CapabilityDenial> {
        let subject = request.subject;
        let capability = request.capability;
        if !self.mandatory[subject.index()].contains(capability) {
            return Err(CapabilityDenial::Policy);
        }
        if self.standing[subject.index()].contains(capability) {
            return Ok(AccessBasis::Standing);
        }
        let own = self.rights.iter().filter(|right| right.to == subject);
        let own = own.filter(|right| right.capabilities.contains(capability));
        let own = own.filter_map(|right| self.chain(right.number, now));
        let (grants, delegations): (Vec<_>, Vec<_>) = own.partition(|chain| chain.len() == 1);
        let chains = || grants.iter().chain(&delegations);
        if let Some(free) = chains().find(|chain| !Self::is_limited(chain, capability)) {
            return Ok(AccessBasis::Right(free[0].number));
        }
        let mut denials = Vec::new();
        for chain in chains() {
            match Self::check_chain(now, chain, request) {
                Ok(()) => return Ok(AccessBasis::Right(chain[0].number)),
                Err(denial) => denials.push(denial),
            }
        }
        Err(nearest(&denials))
    }

    fn check_chain(
        now: Instant,
        chain: &[&ModelRight],
        request: &CapabilityRequest,
    ) -> Result<(), CapabilityDenial> {
        for right in chain {
            if let (Some(ports), Some(port)) = (right.constraints.ports, request.port)
                && request.capability == Capability::Net
                && !ports.contains(port)
            {
                return Err(CapabilityDenial::Port);
            }
            if let Some(rate) = right.constraints.bandwidth_bytes_per_s {
                right.bandwidth.check(rate.get(), now, request.bytes)?;
            }
            if let Some(max) = right.constraints.concurrency
                && right.in_flight >= max.get()
            {
                return Err(CapabilityDenial::Concurrency);
            }
        }
        Ok(())
    }

    /// The expected cache word of a subject: its unconstrained and its constrained capabilities.
    pub(crate) fn words_of(
        &self,
        subject: Subject,
        now: Instant,
    ) -> (CapabilitySet, CapabilitySet) {
        let mut free = self.standing[subject.index()];
        let mut limited = CapabilitySet::NONE;
        for right in self.rights.iter().filter(|right| right.to == subject) {
            let Some(chain) = self.chain(right.number, now) else {
                continue;
            };
            for capability in right.capabilities.iter() {
                if Self::is_limited(&chain, capability) {
                    limited = limited.with(capability);
                } else {
                    free = free.with(capability);
                }
            }
        }
        let allowed = self.mandatory[subject.index()];
        let cached = allowed.without(Capability::Administer.into());
        let free = free.intersection(cached);
        (free, limited.intersection(cached).without(free))
    }

    /// The expected cache words of all subjects.
    pub(crate) fn words(&self, now: Instant) -> [(CapabilitySet, CapabilitySet); SUBJECTS_MAX] {
        let mut words = [(CapabilitySet::NONE, CapabilitySet::NONE); SUBJECTS_MAX];
        for subject in subjects() {
            words[subject.index()] = self.words_of(subject, now);
        }
        words
    }

    /// Charges the right found by `explain`; returns the rights in which a slot was taken.
    pub(crate) fn charge(
        &mut self,
        now: Instant,
        number: u64,
        request: &CapabilityRequest,
    ) -> Slots {
        let numbers = self.chain_numbers(number, now);
        let mut slots = Vec::new();
        for number in numbers {
            let right = self.find_mut(number).unwrap();
            if let Some(rate) = right.constraints.bandwidth_bytes_per_s {
                right.bandwidth.charge(rate.get(), now, request.bytes);
            }
            if right.constraints.concurrency.is_some() {
                right.in_flight += 1;
                slots.push(number);
            }
        }
        slots
    }

    /// Undoes the last `charge`.
    pub(crate) fn refund(&mut self, now: Instant, number: u64, slots: &Slots) {
        let numbers = self.chain_numbers(number, now);
        for number in numbers {
            let right = self.find_mut(number).unwrap();
            if right.constraints.bandwidth_bytes_per_s.is_some() {
                right.bandwidth.charges.pop();
            }
        }
        self.release(slots);
    }

    pub(crate) fn release(&mut self, slots: &Slots) {
        for number in slots {
            if let Some(right) = self.find_mut(*number) {
                right.in_flight -= 1;
            }
        }
    }

    pub(crate) fn in_flight(&self, number: u64) -> Option<u32> {
        let right = self.find(number)?;
        right.constraints.concurrency.map(|_| right.in_flight)
    }
}

/// Picks the denial closest to success: bandwidth (earliest first), concurrency, port, not held.
fn nearest(denials: &[CapabilityDenial]) -> CapabilityDenial {
    let bandwidths = denials.iter().filter_map(|denial| match denial {
        CapabilityDenial::Bandwidth { ready_at } => Some(*ready_at),
        _ => None,
    });
    let bandwidths: Vec<_> = bandwidths.collect();
    if !bandwidths.is_empty() {
        let ready_at = bandwidths.iter().flatten().min().copied();
        return CapabilityDenial::Bandwidth { ready_at };
    }
    let known = [CapabilityDenial::Concurrency, CapabilityDenial::Port];
    let found = known.into_iter().find(|known| denials.contains(known));
    found.unwrap_or(CapabilityDenial::NotHeld)
}

/// Returns the kernel, the last tenants and all non-tenants. The set is small so that operations often affect the same
/// subject.
pub(crate) fn subjects() -> impl Iterator<Item = Subject> {
    let last = Subject::all().skip(crate::limits::TENANTS_MAX - 7);
    core::iter::once(Subject::KERNEL).chain(last)
}
