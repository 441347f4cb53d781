//! Random operations, compared with a naive model.

use super::super::constraint::{Constraints, PortRange};
use super::super::{
    AccessBasis, Capability, CapabilityDenial, CapabilityEventKind, CapabilityRequest,
    CapabilitySet, ConcurrencyTicket, GrantError, GrantRequest, Grants,
};
use super::model::{Model, Slots};
use crate::prng::Prng;
use crate::seeds::short_or_long;
use crate::subject::Subject;
use crate::time::{Duration, Instant};
use core::num::{NonZeroU32, NonZeroU64};
use std::collections::{BTreeMap, BTreeSet};
use std::string::{String, ToString};
use std::vec::Vec;

/// The number of operations in a long test run. A short run performs an eighth as many.
const OPERATIONS: u64 = 1_050_000;
/// The test switches between many long-lived and few short-lived rights after this many operations.
const PHASE_OPERATIONS: u64 = 10_000;
/// Maximum number of concurrent operations.
const TICKETS_MAX: usize = 200;

struct Rig {
    prng: Prng,
    now: Instant,
    grants: Grants,
    model: Model,
    tickets: Vec<(ConcurrencyTicket, Slots)>,
    /// True for many long-lived rights, false for few short-lived ones.
    is_long_lived: bool,
    /// A new right gets each kind of constraint with a probability of 1 in this number.
    constraint_odds: u64,
    revoked: BTreeSet<u64>,
    seen: BTreeMap<String, u64>,
    errors: BTreeMap<GrantError, u64>,
}

impl Rig {
    fn new() -> Self {
        let grants = Grants::new();
        let mut standing = [CapabilitySet::NONE; _];
        for subject in Subject::all() {
            standing[subject.index()] = grants.standing_capabilities(subject);
        }
        Self {
            prng: Prng::new(11),
            now: Instant::ZERO,
            grants,
            model: Model::new(standing),
            tickets: Vec::new(),
            is_long_lived: false,
            constraint_odds: 1,
            revoked: BTreeSet::new(),
            seen: BTreeMap::new(),
            errors: BTreeMap::new(),
        }
    }

    fn record(&mut self, what: &str) {
        match self.seen.get_mut(what) {
            Some(times) => *times += 1,
            None => drop(self.seen.insert(what.to_string(), 1)),
        }
    }

    fn subject(&mut self) -> Subject {
        let index = self.prng.below(super::model::subjects().count() as u64) as usize;
        super::model::subjects().nth(index).unwrap()
    }

    fn capability(&mut self) -> Capability {
        Capability::ALL[self.prng.below(9) as usize]
    }

    fn capabilities(&mut self) -> CapabilitySet {
        let mut set = CapabilitySet::NONE;
        for _ in 0..self.prng.below(4) {
            set = set.with(self.capability());
        }
        set
    }

    fn ports(&mut self) -> Option<PortRange> {
        let one = self.prng.below(12) as u16;
        let other = self.prng.below(12) as u16;
        PortRange::new(one.min(other), one.max(other))
    }

    fn constraints(&mut self) -> Constraints {
        let mut constraints = Constraints::NONE;
        if self.prng.one_in(self.constraint_odds) {
            constraints.ports = self.ports();
        }
        if self.prng.one_in(self.constraint_odds) {
            constraints.bandwidth_bytes_per_s = NonZeroU64::new(self.prng.below(300_000));
        }
        if self.prng.one_in(self.constraint_odds) {
            constraints.concurrency = NonZeroU32::new(self.prng.below(4) as u32);
        }
        constraints
    }

    fn grant_request(&mut self) -> GrantRequest {
        let nanos = match self.prng.below(40) {
            0 => self.prng.below(1_000_000_000),
            1 => 30 * 86_400_000_000_000 + self.prng.below(2),
            _ if self.is_long_lived => self.prng.below(3_600_000_000_000),
            _ => 1_000_000_000 + self.prng.below(20_000_000_000),
        };
        let mut capabilities = self.capabilities();
        let constraints = self.constraints();
        if constraints.ports.is_some() && !self.prng.one_in(8) {
            capabilities = capabilities.with(Capability::Net);
        }
        GrantRequest {
            to: self.subject(),
            capabilities,
            time_to_live: Duration::from_nanos(nanos),
            constraints,
        }
    }

    /// Picks the number of a random right, or occasionally an arbitrary number that may be invalid.
    fn number(&mut self) -> u64 {
        match self.model.rights.len() as u64 {
            count if count > 0 && !self.prng.one_in(20) => {
                self.model.rights[self.prng.below(count) as usize].number
            }
            _ => self.prng.below(self.model.next_number + 2),
        }
    }

    fn holder(&mut self, number: u64) -> Subject {
        let is_any = self.prng.one_in(4);
        match self.model.find(number) {
            Some(right) if !is_any => right.to,
            _ => self.subject(),
        }
    }

    fn assert_same<T: PartialEq + core::fmt::Debug>(
        &mut self,
        what: &str,
        actual: &Result<T, GrantError>,
        model: &Result<T, GrantError>,
    ) {
        assert_eq!(actual, model, "{what} at {:?}", self.now);
        self.record(what);
        if let Err(error) = actual {
            *self.errors.entry(*error).or_default() += 1;
        }
    }

    fn grant(&mut self) {
        let by = self.subject();
        let grant_request = self.grant_request();
        let actual = self.grants.grant(self.now, by, &grant_request);
        self.model.on_time(self.now);
        let model = self.model.create(self.now, by, None, &grant_request);
        self.assert_same("grant", &actual, &model);
    }

    /// Attempts a delegation, usually one that the source permits.
    fn delegate(&mut self) {
        let source = self.number();
        let mut grant_request = self.grant_request();
        let by = self.holder(source);
        let held = self.grants.find(source).cloned();
        if let Some(right) = held
            && !self.prng.one_in(3)
        {
            grant_request.capabilities =
                grant_request.capabilities.intersection(right.capabilities);
            if grant_request.capabilities.is_empty() {
                grant_request.capabilities = right.capabilities;
            }
            let left = right.expires_at.since(self.now).as_nanos();
            let nanos = grant_request.time_to_live.as_nanos().min(left);
            grant_request.time_to_live = Duration::from_nanos(nanos);
            if self.prng.one_in(2) {
                grant_request.constraints = right.effective;
            }
        }
        let actual = self.grants.delegate(self.now, by, source, &grant_request);
        self.model.on_time(self.now);
        let model = self
            .model
            .create(self.now, by, Some(source), &grant_request);
        self.assert_same("delegate", &actual, &model);
    }

    fn revoke(&mut self) {
        let number = self.number();
        let by = self.holder(number);
        let actual = self.grants.revoke(self.now, by, number);
        self.model.on_time(self.now);
        let model = self.model.revoke(self.now, by, number);
        let ended = model.clone().unwrap_or_default();
        self.assert_same("revoke", &actual, &model.map(|_| ()));
        if ended.len() > 1 {
            self.record("revoke with heirs");
        }
        for (subject, capabilities, number) in ended {
            self.revoked.insert(number);
            assert!(self.grants.find(number).is_none());
            // Every kind of check must now deny the subject, unless another right gives it the capability.
            for capability in capabilities.iter() {
                let request = CapabilityRequest::of(subject, capability);
                let held = self.model.held(subject, self.now);
                if held.contains(capability) {
                    continue;
                }
                assert!(!self.grants.allows_unconstrained(subject, capability.into()));
                assert!(self.grants.access_basis(self.now, &request).is_err());
                assert!(self.grants.check(self.now, &request).is_err());
                self.record("kept out after a revoke");
            }
        }
        self.compare_words();
    }

    fn request(&mut self) -> CapabilityRequest {
        let mut request = CapabilityRequest::of(self.subject(), self.capability());
        // Usually pick a capability that the subject holds.
        let count = self.model.rights.len() as u64;
        if count > 0 && !self.prng.one_in(4) {
            let right = &self.model.rights[self.prng.below(count) as usize];
            let nth = self.prng.below(9) as usize % right.capabilities.iter().count();
            request.subject = right.to;
            request.capability = right.capabilities.iter().nth(nth).unwrap();
        }
        request.port = (!self.prng.one_in(4)).then(|| self.prng.below(13) as u16);
        request.bytes = match self.prng.below(4) {
            0 => 0,
            1 => self.prng.below(400_000),
            _ => self.prng.below(130_000),
        };
        request
    }

    fn count_found(&mut self, found: &Result<AccessBasis, CapabilityDenial>) {
        match found {
            Ok(AccessBasis::Standing) => self.record("by standing"),
            Ok(AccessBasis::Right(number)) => {
                assert!(!self.revoked.contains(number), "let in by what was revoked");
                self.record("by a right");
            }
            Err(CapabilityDenial::Bandwidth { ready_at: None }) => self.record("Bandwidth never"),
            Err(CapabilityDenial::Bandwidth { .. }) => self.record("Bandwidth later"),
            Err(denial) => self.record(&std::format!("{denial:?}")),
        }
    }

    fn check(&mut self, is_refunded: bool) {
        let request = self.request();
        self.model.on_time(self.now);
        let word = self.model.words_of(request.subject, self.now);
        let is_fast = word.0.contains(request.capability);
        let found = self.model.explain(self.now, &request);
        self.count_found(&found);

        let actual = self.grants.check(self.now, &request);
        let permit = match (actual, found) {
            (Err(actual), Err(model)) => return assert_eq!(actual, model, "{request:?}"),
            (Ok(permit), Ok(basis)) => {
                assert_eq!(permit.basis, (!is_fast).then_some(basis), "{request:?}");
                permit
            }
            (actual, model) => panic!("{request:?}: {actual:?}, and not {model:?}"),
        };
        self.record(if is_fast {
            "by the cache"
        } else {
            "by a search"
        });

        let number = match permit.basis {
            Some(AccessBasis::Right(number)) => number,
            _ => return assert_eq!(permit.ticket, None),
        };
        let slots = self.model.charge(self.now, number, &request);
        assert_eq!(permit.ticket.is_some(), !slots.is_empty());

        if is_refunded || (self.tickets.len() == TICKETS_MAX && !slots.is_empty()) {
            self.grants.refund(&request, permit);
            self.model.refund(self.now, number, &slots);
            self.record("take back");
        } else if let Some(ticket) = permit.ticket {
            self.tickets.push((ticket, slots));
        }
    }

    fn explain(&mut self) {
        let request = self.request();
        let actual = self.grants.access_basis(self.now, &request);
        let model = self.model.explain(self.now, &request);
        assert_eq!(actual, model, "{request:?}");
        self.record("explain");
    }

    fn release(&mut self) {
        if !self.tickets.is_empty() {
            let index = self.prng.below(self.tickets.len() as u64) as usize;
            let (ticket, slots) = self.tickets.swap_remove(index);
            self.grants.release(ticket);
            self.model.release(&slots);
            self.record("release");
        }
    }

    fn set_standing(&mut self) {
        let by = self.subject();
        let subject = self.subject();
        let capabilities = match self.prng.below(3) {
            0 => CapabilitySet::NONE,
            1 => self.capabilities(),
            _ => CapabilitySet::from_bits(self.prng.below(1 << 9) as u16),
        };
        let actual = self
            .grants
            .set_standing_capabilities(self.now, by, subject, capabilities);
        self.model.on_time(self.now);
        let model = self.model.set_standing(subject, capabilities);
        self.assert_same("set standing", &actual, &model);
    }

    fn set_mandatory(&mut self) {
        let subject = self.subject();
        let allowed = if self.prng.one_in(3) {
            CapabilitySet::from_bits(self.prng.below(1 << 9) as u16)
        } else {
            CapabilitySet::ALL
        };
        self.grants.set_policy_limit(subject, allowed);
        self.model.set_mandatory(subject, allowed);
        self.record("set mandatory");
    }

    fn pass_time(&mut self) {
        let nanos = match (self.is_long_lived, self.prng.below(200)) {
            (true, 0) => self.prng.below(20_000_000_000),
            (true, _) => self.prng.below(2_000_000),
            (false, _) => self.prng.below(2_000_000_000),
        };
        self.now = self.now + Duration::from_nanos(nanos);
        // Occasionally jump exactly to the next expiry.
        if self.prng.one_in(8)
            && let Some(due) = self.grants.next_deadline()
        {
            self.now = self.now.max(due);
        }
        self.record("time");
        if self.prng.one_in(2) {
            let expired = self.model.expired;
            self.grants.expire_rights(self.now);
            self.model.on_time(self.now);
            if self.model.expired > expired {
                self.record("expire");
            }
            self.compare_words();
        }
    }

    /// Checks every cache word against the model.
    fn compare_words(&self) {
        for (index, (free, limited)) in self.model.words(self.now).iter().enumerate() {
            let word = u64::from(free.bits()) | u64::from(limited.bits()) << 16;
            assert_eq!(self.grants.cache.read(index), word, "subject {index}");
        }
    }

    fn compare_all(&mut self) {
        self.grants.expire_rights(self.now);
        self.model.on_time(self.now);
        self.compare_words();
        assert_eq!(self.grants.version(), self.model.version);
        assert_eq!(
            self.grants.event_count(CapabilityEventKind::Expire),
            self.model.expired
        );
        let mut numbers: Vec<u64> = self.grants.rights().map(|right| right.number).collect();
        numbers.sort_unstable();
        let model = self.model.rights.iter().map(|right| right.number);
        let living = model.filter(|number| self.model.is_live(*number, self.now));
        assert!(living.eq(numbers));
        for right in self.grants.rights() {
            let running = self.model.in_flight(right.number);
            assert_eq!(self.grants.in_flight(right), running);
        }
    }

    fn operate(&mut self) {
        match self.prng.below(100) {
            0..14 => self.grant(),
            14..34 => self.delegate(),
            34..38 => self.revoke(),
            38..42 if !self.is_long_lived => self.revoke(),
            38..72 => self.check(false),
            72..76 => self.check(true),
            76..80 => self.explain(),
            80..87 => self.release(),
            87..90 => self.set_standing(),
            90..92 => self.set_mandatory(),
            _ => self.pass_time(),
        }
    }
}

#[test]
fn random_operations_match_the_model_and_revoked_rights_never_pass() {
    let mut rig = Rig::new();
    let divisor: u64 = short_or_long(8, 1);
    for operation in 0..OPERATIONS / divisor {
        if operation % PHASE_OPERATIONS == 0 {
            rig.is_long_lived = operation / PHASE_OPERATIONS % 2 == 1;
            rig.constraint_odds = 1 + operation / PHASE_OPERATIONS % 3;
        }
        rig.operate();
        if operation % 64 == 0 {
            rig.compare_all();
        }
    }

    for (ticket, slots) in core::mem::take(&mut rig.tickets) {
        rig.grants.release(ticket);
        rig.model.release(&slots);
    }
    rig.compare_all();
    assert!(
        rig.grants
            .rights()
            .all(|right| rig.grants.in_flight(right).unwrap_or(0) == 0)
    );

    std::println!("{:#?}", rig.seen);
    let each = [
        ("grant", 100_000),
        ("delegate", 100_000),
        ("revoke", 30_000),
        ("revoke with heirs", 1_000),
        ("kept out after a revoke", 1_000),
        ("by a right", 30_000),
        ("by the cache", 10_000),
        ("by a search", 10_000),
        ("by standing", 10_000),
        ("take back", 5_000),
        ("explain", 30_000),
        ("release", 10_000),
        ("set standing", 30_000),
        ("set mandatory", 20_000),
        ("time", 80_000),
        ("expire", 1_000),
    ];

    let frequent = rig.errors.values().filter(|times| *times * divisor >= 200);
    assert_eq!(frequent.count(), 14, "every GrantError: {:?}", rig.errors);

    let denials = [
        "NotHeld",
        "Policy",
        "Port",
        "Concurrency",
        "Bandwidth later",
        "Bandwidth never",
    ];
    for (name, min) in each.into_iter().chain(denials.map(|name| (name, 500))) {
        let times = rig.seen.get(name).copied().unwrap_or_default();
        assert!(times * divisor >= min, "{name}: only {times} times");
    }
}
