//! Tests of capability sets and of the guarantees of `Grants`.

use super::super::constraint::{Constraints, PortRange};
use super::super::{
    AccessBasis, Capability, CapabilityDenial, CapabilityEventKind, CapabilityRequest,
    CapabilitySet, GrantChange, GrantError, GrantRequest, Grants,
};
use crate::limits::{CAPABILITY_EVENTS_MAX, CONSTRAINTS_MAX, DELEGATIONS_MAX, GRANTS_MAX};
use crate::subject::Subject;
use crate::tenant::Tenant;
use crate::time::{Duration, Instant};
use core::num::{NonZeroU32, NonZeroU64};
use std::format;
use std::vec::Vec;

const NET: CapabilitySet = CapabilitySet::of(Capability::Net);
const BY: Subject = Subject::KERNEL;

fn tenant(number: usize) -> Subject {
    Subject::Tenant(Tenant::new(number).unwrap())
}

fn at(seconds: u64) -> Instant {
    Instant::ZERO + Duration::from_secs(seconds)
}

fn grant_to(to: usize, seconds: u64) -> GrantRequest {
    GrantRequest {
        to: tenant(to),
        capabilities: NET,
        time_to_live: Duration::from_secs(seconds),
        constraints: Constraints::NONE,
    }
}

/// Adds constraints to `request`. A constraint of zero is left out.
fn constrain(
    mut request: GrantRequest,
    ports: [u16; 2],
    bytes_per_s: u64,
    concurrency: u32,
) -> GrantRequest {
    request.constraints.ports = PortRange::new(ports[0], ports[1]);
    request.constraints.bandwidth_bytes_per_s = NonZeroU64::new(bytes_per_s);
    request.constraints.concurrency = NonZeroU32::new(concurrency);
    request
}

fn check(
    grants: &mut Grants,
    seconds: u64,
    to: usize,
) -> Result<Option<AccessBasis>, CapabilityDenial> {
    let request = CapabilityRequest::of(tenant(to), Capability::Net);
    grants
        .check(at(seconds), &request)
        .map(|permit| permit.basis)
}

#[test]
fn at_boot_only_operators_and_the_kernel_hold_capabilities() {
    let grants = Grants::new();
    for subject in Subject::all() {
        let holds_all = match subject {
            Subject::Tenant(tenant) => tenant == Tenant::KERNEL,
            Subject::Console(_) | Subject::Api | Subject::Ssh => true,
            Subject::Anonymous | Subject::User(_) => false,
        };
        for capability in Capability::ALL {
            let found = grants.access_basis(at(0), &CapabilityRequest::of(subject, capability));
            assert_eq!(found.is_ok(), holds_all, "{subject} {capability:?}");
            let is_fast = grants.allows_unconstrained(subject, capability.into());
            let is_cached = capability != Capability::Administer;
            assert_eq!(is_fast, holds_all && is_cached, "{subject} {capability:?}");
        }
    }
}

#[test]
fn a_right_expires_on_time_with_or_without_a_tick() {
    let mut grants = Grants::new();
    grants.grant(at(0), BY, &grant_to(1, 10)).unwrap();
    assert_eq!(grants.next_deadline(), Some(at(10)));
    let last = Instant::from_nanos(at(10).as_nanos() - 1);
    assert!(grants.check_fast(last, tenant(1), Capability::Net));
    assert!(!grants.check_fast(at(10), tenant(1), Capability::Net));
    assert_eq!(check(&mut grants, 10, 1), Err(CapabilityDenial::NotHeld));
    assert_eq!(grants.next_deadline(), None);
    let expired = grants
        .events()
        .filter(|event| event.kind == CapabilityEventKind::Expire);
    assert_eq!(expired.count(), 1);
    // A tick of the loop is enough to expire a right, even if no request arrives.
    grants.grant(at(20), BY, &grant_to(1, 10)).unwrap();
    grants.expire_rights(at(30));
    assert!(!grants.allows_unconstrained(tenant(1), NET));
}

#[test]
fn revoking_a_right_ends_exactly_its_delegation_tree() {
    let mut grants = Grants::new();
    let root = grants.grant(at(0), BY, &grant_to(1, 100)).unwrap();
    let other = grants.grant(at(0), BY, &grant_to(5, 100)).unwrap();
    let second = grants.delegate(at(0), tenant(1), root, &grant_to(2, 90));
    let third = grants.delegate(at(0), tenant(2), second.unwrap(), &grant_to(3, 80));
    let fourth = grants.delegate(at(0), tenant(3), third.unwrap(), &grant_to(4, 70));
    let hops = grants.delegate(at(0), tenant(4), fourth.unwrap(), &grant_to(6, 60));
    assert_eq!(hops, Err(GrantError::TooManyHops));
    let aside = grants.delegate(at(0), tenant(5), other, &grant_to(4, 50));
    assert_eq!(grants.descendant_count(root), 3);
    grants.revoke(at(1), BY, second.unwrap()).unwrap();
    assert!(
        grants.allows_unconstrained(tenant(1), NET) && !grants.allows_unconstrained(tenant(2), NET)
    );
    assert!(!grants.allows_unconstrained(tenant(3), NET));
    // Tenant 4 still holds NET through the other chain.
    assert!(grants.allows_unconstrained(tenant(4), NET));
    grants.revoke(at(1), BY, other).unwrap();
    assert!(!grants.allows_unconstrained(tenant(4), NET) && grants.find(aside.unwrap()).is_none());
    let ended = grants
        .events()
        .filter(|event| event.kind == CapabilityEventKind::Revoke);
    let ended: Vec<u64> = ended.filter_map(|event| event.right).collect();
    assert_eq!(ended, [3, 4, 5, 2, 6]);
}

#[test]
fn a_delegation_cannot_exceed_or_outlive_its_source_or_form_a_cycle() {
    let mut grants = Grants::new();
    let web = |request| constrain(request, [80, 443], 1_000, 4);
    let first = web(grant_to(1, 100));
    let root = grants.grant(at(0), BY, &first).unwrap();
    let second = grants.delegate(at(0), tenant(1), root, &grant_to(2, 50));
    let second = second.unwrap();

    let looser = [
        constrain(grant_to(3, 10), [79, 100], 0, 0),
        constrain(grant_to(3, 10), [0, 0], 1_001, 0),
        constrain(grant_to(3, 10), [0, 0], 0, 5),
    ];
    // The constraints of the root grant also bind indirect delegations.
    for request in looser {
        let result = grants.delegate(at(0), tenant(2), second, &request);
        assert_eq!(result, Err(GrantError::LooserConstraint));
    }

    let more = GrantRequest {
        capabilities: NET.with(Capability::Gpu),
        ..grant_to(3, 10)
    };
    let cases = [
        (tenant(2), more, GrantError::NotInSource),
        (tenant(2), grant_to(3, 51), GrantError::OutlivesSource),
        (tenant(2), grant_to(1, 10), GrantError::Cycle),
        (tenant(2), grant_to(2, 10), GrantError::Cycle),
        (tenant(1), grant_to(3, 10), GrantError::NotTheHolder),
        (
            Subject::Anonymous,
            grant_to(3, 10),
            GrantError::NotTheHolder,
        ),
    ];
    for (by, request, error) in cases {
        assert_eq!(grants.delegate(at(0), by, second, &request), Err(error));
    }

    assert_eq!(
        grants.revoke(at(0), tenant(3), second),
        Err(GrantError::NotTheHolder)
    );
    let missing = grants.delegate(at(0), BY, 99, &grant_to(3, 10));
    assert_eq!(missing, Err(GrantError::NoSuchRight));
    assert_eq!(grants.refused_count(), 11);

    let equal = web(grant_to(3, 10));
    assert!(grants.delegate(at(0), tenant(2), second, &equal).is_ok());
}

#[test]
fn a_delegation_is_charged_against_its_source() {
    let mut grants = Grants::new();
    let first = constrain(grant_to(1, 100), [0, 0], 0, 1);
    let root = grants.grant(at(0), BY, &first).unwrap();
    let delegation = grants.delegate(at(0), BY, root, &grant_to(2, 50)).unwrap();
    let request = |number| CapabilityRequest::of(tenant(number), Capability::Net);
    let permit = grants.check(at(1), &request(2)).unwrap();
    assert_eq!(permit.basis, Some(AccessBasis::Right(delegation)));
    assert_eq!(check(&mut grants, 1, 1), Err(CapabilityDenial::Concurrency));
    // The source gets its slot back even if the delegation was revoked in the meantime.
    grants.revoke(at(1), BY, delegation).unwrap();
    assert_eq!(check(&mut grants, 1, 1), Err(CapabilityDenial::Concurrency));
    grants.release(permit.ticket.unwrap());
    let permit = grants.check(at(1), &request(1)).unwrap();
    // Releasing the ticket of a removed right does not affect the right that reuses its slot.
    grants.revoke(at(1), BY, root).unwrap();
    let again = grants.grant(at(1), BY, &first).unwrap();
    let held = grants.check(at(1), &request(1)).unwrap();
    grants.release(permit.ticket.unwrap());
    let right = grants.find(again).unwrap();
    assert_eq!(grants.in_flight(right), Some(1));
    grants.release(held.ticket.unwrap());
}

#[test]
fn bandwidth_allows_a_one_second_burst_and_reports_when_to_retry() {
    let mut grants = Grants::new();
    let slow = constrain(grant_to(1, 100), [0, 0], 200_000, 0);
    grants.grant(at(0), BY, &slow).unwrap();
    let transfer = |bytes| CapabilityRequest {
        bytes,
        ..CapabilityRequest::of(tenant(1), Capability::Net)
    };
    assert!(grants.check(at(1), &transfer(200_000)).is_ok());
    let later = CapabilityDenial::Bandwidth {
        ready_at: Some(at(2)),
    };
    assert_eq!(grants.check(at(1), &transfer(200_000)), Err(later));
    assert!(grants.check(at(2), &transfer(200_000)).is_ok());
    let never = CapabilityDenial::Bandwidth { ready_at: None };
    assert_eq!(grants.check(at(50), &transfer(200_001)), Err(never));
}

#[test]
fn the_policy_overrides_rights_without_removing_them() {
    let mut grants = Grants::new();
    grants.set_policy_limit(BY, CapabilitySet::ALL.without(NET));
    assert!(!grants.allows_unconstrained(BY, NET));
    let request = CapabilityRequest::of(BY, Capability::Net);
    assert_eq!(grants.check(at(0), &request), Err(CapabilityDenial::Policy));
    grants.grant(at(0), BY, &grant_to(0, 10)).unwrap();
    assert_eq!(grants.check(at(0), &request), Err(CapabilityDenial::Policy));
    grants.set_policy_limit(BY, CapabilitySet::ALL);
    assert!(grants.allows_unconstrained(BY, NET));
}

#[test]
fn the_last_administrator_cannot_be_removed() {
    let mut grants = Grants::new();
    let interfaces: Vec<Subject> = Subject::all()
        .filter(|subject| matches!(subject, Subject::Console(_) | Subject::Api))
        .collect();
    let (last, others) = interfaces.split_last().unwrap();
    for subject in others {
        let set = grants.set_standing_capabilities(at(0), *last, *subject, CapabilitySet::NONE);
        assert_eq!(set, Ok(()));
    }
    let without = CapabilitySet::ALL.without(Capability::Administer.into());
    let set = grants.set_standing_capabilities(at(0), *last, *last, without);
    assert_eq!(set, Err(GrantError::LastAdministrator));
    assert_eq!(grants.standing_capabilities(*last), CapabilitySet::ALL);
    // A temporary ADMIN grant does not count as another administrator.
    let admin = GrantRequest {
        to: others[0],
        capabilities: Capability::Administer.into(),
        ..grant_to(0, 60)
    };
    grants.grant(at(0), *last, &admin).unwrap();
    let set = grants.set_standing_capabilities(at(0), others[0], *last, without);
    assert_eq!(set, Err(GrantError::LastAdministrator));
}

#[test]
fn full_tables_report_distinct_errors_and_leak_nothing() {
    let mut grants = Grants::new();
    let limited = constrain(grant_to(1, 100), [1, 9], 9, 9);
    for _ in 0..CONSTRAINTS_MAX / 3 {
        grants.grant(at(0), BY, &limited).unwrap();
    }
    let full = grants.grant(at(0), BY, &limited);
    assert_eq!(full, Err(GrantError::ConstraintsFull));

    for _ in CONSTRAINTS_MAX / 3..GRANTS_MAX {
        grants.grant(at(0), BY, &grant_to(1, 100)).unwrap();
    }
    let full = grants.grant(at(0), BY, &grant_to(1, 100));
    assert_eq!(full, Err(GrantError::GrantsFull));

    for _ in 0..DELEGATIONS_MAX {
        grants.delegate(at(0), BY, 200, &grant_to(2, 50)).unwrap();
    }
    let full = grants.delegate(at(0), BY, 200, &grant_to(2, 50));
    assert_eq!(full, Err(GrantError::DelegationsFull));

    let mut usages = Vec::new();
    grants.visit_usages(&mut |usage| usages.push((usage.name, usage.used, usage.refused)));
    let expected = [
        ("GRANTS_MAX", Some(256), Some(1)),
        ("DELEGATIONS_MAX", Some(128), Some(1)),
        ("CONSTRAINTS_MAX", Some(510), Some(1)),
        ("CAPABILITY_EVENTS_MAX", Some(384), None),
    ];
    assert_eq!(usages, expected);

    grants.revoke(at(0), BY, 200).unwrap();
    grants.grant(at(0), BY, &grant_to(1, 100)).unwrap();

    // All rights expire together, which frees every slot.
    grants.expire_rights(at(100));
    assert_eq!(grants.rights().count(), 0);
    assert!(grants.grant(at(100), BY, &limited).is_ok());
}

#[test]
fn a_flood_of_checks_does_not_evict_other_events() {
    let mut grants = Grants::new();
    grants.grant(at(0), BY, &grant_to(2, 2_000)).unwrap();
    for millis in 0..9_500 {
        let now = Instant::ZERO + Duration::from_millis(millis);
        let request = CapabilityRequest::of(tenant(1), Capability::Net);
        assert_eq!(grants.check(now, &request), Err(CapabilityDenial::NotHeld));
    }

    let events: Vec<_> = grants.events().copied().collect();
    assert_eq!(
        (events.len(), events[0].kind),
        (11, CapabilityEventKind::Grant)
    );
    assert!(events[1..10].iter().all(|event| event.count == 1_000));
    assert_eq!(grants.event_count(CapabilityEventKind::CheckFail), 9_500);

    // Checks that pass in the cache are counted, but record no event.
    for _ in 0..500 {
        assert_eq!(check(&mut grants, 10, 2), Ok(None));
    }
    assert_eq!(grants.fast_pass_count(tenant(2), Capability::Net), 500);
    assert_eq!(grants.events().len(), 11);

    for second in 0..CAPABILITY_EVENTS_MAX as u64 {
        let _ = check(&mut grants, 20 + second, 3);
    }
    assert_eq!(grants.events().len(), CAPABILITY_EVENTS_MAX);
    assert_eq!(grants.events_dropped(), 11);

    // After the ring has wrapped, a repeated check is still merged into the latest event.
    let newest = grants.events().last().copied().unwrap();
    let _ = check(&mut grants, 19 + CAPABILITY_EVENTS_MAX as u64, 3);
    assert_eq!(grants.events().last().unwrap().count, newest.count + 1);
}

#[test]
fn only_effective_changes_increment_the_version() {
    let mut grants = Grants::new();
    let before = grants.version();
    let granted = grants.apply(at(0), BY, &GrantChange::Grant(grant_to(1, 10)));
    let number = granted.unwrap().unwrap();
    assert_eq!(grants.find(number).unwrap().version, before + 1);
    assert!(grants.grant(at(0), BY, &grant_to(1, 0)).is_err());
    let same = GrantChange::SetStanding {
        subject: BY,
        capabilities: CapabilitySet::ALL,
    };
    assert_eq!(grants.apply(at(0), BY, &same), Ok(None));
    assert_eq!(grants.version(), before + 1);
    assert_eq!(
        grants.apply(at(0), BY, &GrantChange::Revoke { number }),
        Ok(None)
    );
    assert_eq!(grants.version(), before + 2);
}

#[test]
fn a_set_contains_and_displays_its_members() {
    let set = CapabilitySet::of(Capability::Net).with(Capability::Administer);
    assert!(set.contains(Capability::Net) && !set.contains(Capability::Gpu));
    assert_eq!(format!("{set}"), "NET|ADMIN");
    assert_eq!(format!("{}", CapabilitySet::NONE), "none");
    assert_eq!(CapabilitySet::from_bits(set.bits() | 1 << 15), set);
    assert!(CapabilitySet::ALL.contains_all(set) && !set.contains_all(CapabilitySet::ALL));
    assert_eq!(
        set.without(Capability::Net.into()),
        Capability::Administer.into()
    );
}

#[test]
fn every_capability_is_found_by_its_name() {
    for capability in Capability::ALL {
        assert_eq!(Capability::parse(capability.name()), Some(capability));
    }
    assert_eq!(Capability::parse("disk_r"), Some(Capability::DiskRead));
    assert_eq!(Capability::parse("ROOT"), None);
}
