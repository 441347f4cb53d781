//! Grants: who holds which capability, until when, and from whom.
//!
//! A subject holds its standing capabilities, which never expire, and those of grants and
//! delegations, which do. By default it holds nothing.
//! Limits: `GRANTS_MAX`, `DELEGATIONS_MAX` in chains of `DELEGATION_HOPS_MAX`,
//! `CONSTRAINTS_MAX`, `CAPABILITY_EVENTS_MAX`.
//! Invariants: a right ends together with everything delegated from it, in the same call; a
//! delegation never has more capabilities, a longer time to live or looser constraints than
//! its source; when a call returns, the cache agrees with the rights; every change has a
//! version.
//!
//! The numbers of grants and delegations grow and are never reused, so both lists are sorted by number; a source has a
//! smaller number than its delegations, and ends no earlier.

use super::check::CapabilityCache;
use super::constraint::{ActiveConstraints, ConstraintHandles, Constraints};
use super::events::{CapabilityEvent, CapabilityEventKind, CapabilityEventLog};
use super::{Capability, CapabilitySet};
use crate::fixed::{Full, Table};
use crate::limits::{DELEGATION_HOPS_MAX, DELEGATIONS_MAX, GRANTS_MAX, SUBJECTS_MAX};
use crate::metric::Usage;
use crate::sparse::SparseTable;
use crate::subject::Subject;
use crate::time::{Duration, Instant};
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::fmt;

const TIME_TO_LIVE_MIN: Duration = Duration::from_secs(1);
const TIME_TO_LIVE_MAX: Duration = Duration::from_secs(30 * 86_400);
/// The number of capabilities with a bit in the cache.
const CACHED: usize = 8;

pub struct Grants {
    pub(super) cache: Box<CapabilityCache>,
    standing: [CapabilitySet; SUBJECTS_MAX],
    /// For each subject, the capabilities that the security policy allows it to use.
    mandatory: [CapabilitySet; SUBJECTS_MAX],
    pub(super) rights: Rights,
    pub(super) conditions: ActiveConstraints,
    pub(super) events: CapabilityEventLog,
    /// The number of fast checks that passed, by subject and capability.
    pub(super) passes: SparseTable<[u64; CACHED]>,
    /// The standard subjects and every subject that has ever held a right. New subjects are appended.
    subjects: Vec<Subject>,
    version: u64,
    next_number: u64,
    /// When the next right expires.
    next_due: Option<Instant>,
    /// The number of changes that were refused.
    refused: u64,
}

impl Grants {
    pub fn new() -> Self {
        let mut standing = [CapabilitySet::NONE; SUBJECTS_MAX];
        for subject in Subject::all() {
            standing[subject.index()] = Self::default_standing(subject);
        }
        let mut grants = Self {
            cache: Box::new(CapabilityCache::new()),
            standing,
            mandatory: [CapabilitySet::ALL; SUBJECTS_MAX],
            rights: Rights::default(),
            conditions: ActiveConstraints::default(),
            events: CapabilityEventLog::new(),
            passes: SparseTable::default(),
            subjects: Subject::all().filter(|it| it.is_standard()).collect(),
            version: 0,
            next_number: 1,
            next_due: None,
            refused: 0,
        };
        grants.recompute();
        grants
    }

    /// The standing capabilities that a subject has at boot.
    pub const fn default_standing(subject: Subject) -> CapabilitySet {
        match subject {
            Subject::KERNEL | Subject::Console(_) | Subject::Api | Subject::Ssh => {
                CapabilitySet::ALL
            }
            Subject::Tenant(_) | Subject::Anonymous | Subject::User(_) => CapabilitySet::NONE,
        }
    }

    /// Revokes the subject's grants and delegations, and all that was delegated from them.
    pub fn revoke_all(&mut self, now: Instant, subject: Subject) {
        let held = self.rights().filter(|right| right.to == subject);
        for number in Vec::from_iter(held.map(|right| right.number)) {
            // Revocation fails only if the right has just expired.
            let _ = self.revoke(now, subject, number);
        }
    }

    /// Removes a user with all rights and counters, so that another user can have the slot.
    pub fn remove_user(&mut self, now: Instant, user: Subject) {
        self.revoke_all(now, user);
        self.standing[user.index()] = CapabilitySet::NONE;
        self.passes[user.index()] = [0; CACHED];
        self.recompute();
        self.subjects.retain(|it| *it != user);
    }

    /// Applies a change on behalf of `by`, and returns the number of the new right if one is created.
    ///
    /// The caller must check that `by` may change rights at all. This method checks only that `by` may delegate or
    /// revoke the right in question.
    pub fn apply(
        &mut self,
        now: Instant,
        by: Subject,
        change: &GrantChange,
    ) -> Result<Option<u64>, GrantError> {
        match change {
            GrantChange::Grant(request) => self.grant(now, by, request).map(Some),
            GrantChange::Delegate { source, request } => {
                self.delegate(now, by, *source, request).map(Some)
            }
            GrantChange::Revoke { number } => self.revoke(now, by, *number).map(|()| None),
            GrantChange::SetStanding {
                subject,
                capabilities,
            } => self
                .set_standing_capabilities(now, by, *subject, *capabilities)
                .map(|()| None),
        }
    }

    pub fn grant(
        &mut self,
        now: Instant,
        by: Subject,
        request: &GrantRequest,
    ) -> Result<u64, GrantError> {
        self.expire_rights(now);
        let checked = check_request(request);
        let created = checked.and_then(|()| self.create(now, by, request, None));
        self.count_if_refused(created)
    }

    /// Delegates a part of a right on behalf of its holder.
    pub(crate) fn delegate(
        &mut self,
        now: Instant,
        by: Subject,
        source: u64,
        request: &GrantRequest,
    ) -> Result<u64, GrantError> {
        self.expire_rights(now);
        let checked =
            check_request(request).and_then(|()| self.check_source(now, by, source, request));
        let created = checked.and_then(|()| self.create(now, by, request, Some(source)));
        self.count_if_refused(created)
    }

    /// Revokes a right and every right delegated from it, with immediate effect.
    pub fn revoke(&mut self, now: Instant, by: Subject, number: u64) -> Result<(), GrantError> {
        self.expire_rights(now);
        let checked = match self.rights.find(number) {
            None => Err(GrantError::NoSuchRight),
            Some(right) if self.may_revoke(by, right) => Ok(()),
            Some(_) => Err(GrantError::NotTheHolder),
        };
        self.count_if_refused(checked)?;
        self.end(now, number, CapabilityEventKind::Revoke, Some(by));
        self.recompute();
        Ok(())
    }

    /// Sets the subject's standing capabilities, which never expire.
    pub fn set_standing_capabilities(
        &mut self,
        now: Instant,
        by: Subject,
        subject: Subject,
        capabilities: CapabilitySet,
    ) -> Result<(), GrantError> {
        self.expire_rights(now);

        let index = subject.index();
        let before = self.standing[index];
        let added = capabilities.without(before);
        let removed = before.without(capabilities);
        if removed.contains(Capability::Administer) && self.is_last_administrator(subject) {
            return self.count_if_refused(Err(GrantError::LastAdministrator));
        }

        self.standing[index] = capabilities;
        self.track_subject(subject);

        for (kind, changed) in [
            (CapabilityEventKind::Grant, added),
            (CapabilityEventKind::Revoke, removed),
        ] {
            if !changed.is_empty() {
                self.events.push(CapabilityEvent {
                    at: now,
                    kind,
                    subject,
                    capabilities: changed,
                    right: None,
                    by: Some(by),
                    count: 1,
                });
            }
        }

        if before != capabilities {
            self.recompute();
        }
        Ok(())
    }

    /// Sets the capabilities that the security policy allows the subject to use.
    pub fn set_policy_limit(&mut self, subject: Subject, allowed: CapabilitySet) {
        let before = core::mem::replace(&mut self.mandatory[subject.index()], allowed);
        if before != allowed {
            self.recompute();
        }
    }

    /// Ends expired rights. Costs one comparison if there are none.
    pub fn expire_rights(&mut self, now: Instant) {
        if self.next_due.is_none_or(|due| now < due) {
            return;
        }
        while let Some(number) = self.rights.find_expired(now) {
            self.end(now, number, CapabilityEventKind::Expire, None);
        }
        self.recompute();
    }

    /// When the next right expires.
    pub const fn next_deadline(&self) -> Option<Instant> {
        self.next_due
    }

    /// Returns the version of the rights, which every change increments.
    pub const fn version(&self) -> u64 {
        self.version
    }

    /// Returns the number that the next grant or delegation will be given.
    pub const fn next_right_number(&self) -> u64 {
        self.next_number
    }

    pub const fn standing_capabilities(&self, subject: Subject) -> CapabilitySet {
        self.standing[subject.index()]
    }

    pub const fn policy_limit(&self, subject: Subject) -> CapabilitySet {
        self.mandatory[subject.index()]
    }

    /// Returns all grants followed by all delegations, oldest first.
    pub fn rights(&self) -> impl Iterator<Item = &Right> {
        self.rights.iter()
    }

    pub fn find(&self, number: u64) -> Option<&Right> {
        self.rights.find(number)
    }

    /// Returns the number of rights delegated from right `number`, directly or indirectly.
    pub fn descendant_count(&self, number: u64) -> usize {
        let is_descendant = |right: &&Right| {
            let mut sources = self.rights.chain(right.number).skip(1);
            sources.any(|source| source.number == number)
        };
        self.rights.iter().filter(is_descendant).count()
    }

    /// Returns the number of operations in flight that count towards the right's own concurrency limit.
    pub fn in_flight(&self, right: &Right) -> Option<u32> {
        let mut own = right.conditions.iter();
        own.find_map(|handle| self.conditions.in_flight(*handle))
    }

    /// Returns the logged events, oldest first.
    pub fn events(&self) -> impl ExactSizeIterator<Item = &CapabilityEvent> {
        self.events.ring.iter()
    }

    pub const fn events_dropped(&self) -> u64 {
        self.events.dropped
    }

    /// Returns the number of events of this kind since boot, including merged ones.
    pub const fn event_count(&self, kind: CapabilityEventKind) -> u64 {
        self.events.counts[kind as usize]
    }

    /// Returns the number of changes that were refused.
    pub const fn refused_count(&self) -> u64 {
        self.refused
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        visit(&self.rights.grants.usage("GRANTS_MAX"));
        visit(&self.rights.delegations.usage("DELEGATIONS_MAX"));
        visit(&self.conditions.usage());
        visit(&self.events.usage());
    }

    /// The standard subjects and every subject that has ever held a right. Unlisted subjects hold no capabilities.
    pub fn subjects(&self) -> &[Subject] {
        &self.subjects
    }

    fn track_subject(&mut self, subject: Subject) {
        if !self.subjects.contains(&subject) {
            self.subjects.push(subject);
        }
    }

    fn count_if_refused<T>(&mut self, result: Result<T, GrantError>) -> Result<T, GrantError> {
        self.refused += u64::from(result.is_err());
        result
    }

    fn check_source(
        &self,
        now: Instant,
        by: Subject,
        source: u64,
        request: &GrantRequest,
    ) -> Result<(), GrantError> {
        let right = self.rights.find(source).ok_or(GrantError::NoSuchRight)?;
        let mut chain = self.rights.chain(source);
        if by != right.to && !self.is_administrator(by) {
            Err(GrantError::NotTheHolder)
        } else if !right.capabilities.contains_all(request.capabilities) {
            Err(GrantError::NotInSource)
        } else if right.hops == DELEGATION_HOPS_MAX {
            Err(GrantError::TooManyHops)
        } else if chain.any(|earlier| earlier.to == request.to) {
            Err(GrantError::Cycle)
        } else if now + request.time_to_live > right.expires_at {
            Err(GrantError::OutlivesSource)
        } else if request.constraints.is_looser_than(&right.effective) {
            Err(GrantError::LooserConstraint)
        } else {
            Ok(())
        }
    }

    /// Creates the right for a validated request.
    fn create(
        &mut self,
        now: Instant,
        by: Subject,
        request: &GrantRequest,
        source: Option<u64>,
    ) -> Result<u64, GrantError> {
        let (full, kind) = match source {
            None => (GrantError::GrantsFull, CapabilityEventKind::Grant),
            Some(_) => (GrantError::DelegationsFull, CapabilityEventKind::Delegate),
        };
        self.rights.check_capacity(source).map_err(|_| full)?;
        let conditions = self.conditions.add(&request.constraints);
        let conditions = conditions.map_err(|_| GrantError::ConstraintsFull)?;

        let parent = source.and_then(|source| self.rights.find(source));
        let (hops, parent) = match parent {
            None => (0, Constraints::NONE),
            Some(right) => (right.hops + 1, right.effective),
        };

        let number = self.next_number;
        self.next_number += 1;
        self.track_subject(request.to);
        self.rights.push(Right {
            number,
            to: request.to,
            capabilities: request.capabilities,
            expires_at: now + request.time_to_live,
            by,
            version: self.version + 1,
            source,
            hops,
            constraints: request.constraints,
            effective: request.constraints.within(parent),
            conditions,
        });

        self.events.push(CapabilityEvent {
            at: now,
            kind,
            subject: request.to,
            capabilities: request.capabilities,
            right: Some(number),
            by: Some(by),
            count: 1,
        });

        self.recompute();
        Ok(number)
    }

    /// Removes a right and everything delegated from it; the caller updates the cache.
    fn end(&mut self, at: Instant, number: u64, kind: CapabilityEventKind, by: Option<Subject>) {
        let conditions = &mut self.conditions;
        let events = &mut self.events;
        self.rights.remove_tree(number, &mut |right| {
            conditions.remove(&right.conditions);
            events.push(CapabilityEvent {
                at,
                kind,
                subject: right.to,
                capabilities: right.capabilities,
                right: Some(right.number),
                by,
                count: 1,
            });
        });
    }

    /// Updates the version, the cache and the next deadline. This is called after each change.
    fn recompute(&mut self) {
        self.version += 1;
        self.next_due = self.rights.next_deadline();
        let mut constrained = [CapabilitySet::NONE; SUBJECTS_MAX];
        let mut unconstrained = self.standing;
        for right in self.rights.iter() {
            let index = right.to.index();
            let right_constrained = right.constrained();
            constrained[index] = constrained[index] | right_constrained;
            unconstrained[index] =
                unconstrained[index] | right.capabilities.without(right_constrained);
        }
        for index in self.subjects.iter().map(|subject| subject.index()) {
            let allowed = self.mandatory[index];
            let unconstrained = unconstrained[index].intersection(allowed);
            let constrained = constrained[index].intersection(allowed);
            self.cache.write(index, unconstrained, constrained);
        }
    }

    /// Whether `by` may revoke the right, as its holder, its grantor, the holder of its source or an administrator.
    fn may_revoke(&self, by: Subject, right: &Right) -> bool {
        let source = right.source.and_then(|source| self.rights.find(source));
        by == right.to
            || by == right.by
            || source.is_some_and(|source| source.to == by)
            || self.is_administrator(by)
    }

    fn is_administrator(&self, subject: Subject) -> bool {
        self.held_capabilities(subject)
            .contains(Capability::Administer)
    }

    fn is_last_administrator(&self, subject: Subject) -> bool {
        let mut others =
            Subject::all().filter(|other| *other != subject && is_admin_interface(*other));
        let is_held = |other: Subject| {
            self.standing_capabilities(other)
                .contains(Capability::Administer)
        };
        is_admin_interface(subject) && !others.any(is_held)
    }
}

impl Default for Grants {
    fn default() -> Self {
        Self::new()
    }
}

/// Whether the subject can run commands that change state. `ssh` is excluded because its last key can be removed.
const fn is_admin_interface(subject: Subject) -> bool {
    matches!(subject, Subject::Console(_) | Subject::Api)
}

fn check_request(request: &GrantRequest) -> Result<(), GrantError> {
    let has_net = request.capabilities.contains(Capability::Net);
    if request.capabilities.is_empty() {
        Err(GrantError::NoCapabilities)
    } else if !(TIME_TO_LIVE_MIN..=TIME_TO_LIVE_MAX).contains(&request.time_to_live) {
        Err(GrantError::InvalidTimeToLive)
    } else if request.constraints.ports.is_some() && !has_net {
        Err(GrantError::PortsWithoutNet)
    } else {
        Ok(())
    }
}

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

#[derive(Clone, Debug)]
pub struct Right {
    /// The sequence number among all grants and delegations since boot.
    pub number: u64,
    pub to: Subject,
    pub capabilities: CapabilitySet,
    pub expires_at: Instant,
    pub by: Subject,
    /// The version of the change that created this right.
    pub version: u64,
    /// The right that this one was delegated from, or `None` for a grant.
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
    /// Returns an error and counts the refusal if there is no room for another right. `source` is `None` for a grant.
    pub(crate) fn check_capacity(&mut self, source: Option<u64>) -> Result<(), Full> {
        match source {
            None => self.grants.check_capacity(),
            Some(_) => self.delegations.check_capacity(),
        }
    }

    /// Appends a right. The caller must ensure that there is room, and that the right has the highest number so far.
    pub(crate) fn push(&mut self, right: Right) {
        let pushed = match right.source {
            None => self.grants.push(right),
            Some(_) => self.delegations.push(right),
        };
        crate::invariant!(
            pushed.is_ok(),
            "the caller did not check for a full rights table"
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

    /// Returns the delegation chain, from right `number` up to the original grant.
    pub(crate) fn chain(&self, number: u64) -> impl Iterator<Item = &Right> {
        let first = self.find(number);
        core::iter::successors(first, |right| self.find(right.source?))
    }

    /// Returns all grants followed by all delegations, oldest first.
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

    /// Returns the number of the first expired right. A right is found before those delegated from it.
    pub(crate) fn find_expired(&self, now: Instant) -> Option<u64> {
        let mut rights = self.iter();
        let right = rights.find(|right| right.expires_at <= now)?;
        Some(right.number)
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.iter().map(|right| right.expires_at).min()
    }
}
