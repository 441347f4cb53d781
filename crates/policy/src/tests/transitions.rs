//! Which domain transitions are allowed, and who may use them.

use super::*;
use crate::*;
use PolicyError::{
    ContextInUse, ContextIsBuiltin, ContextIsReferenced, NoSuchContext, TransitionChangesLevel,
    TransitionGainsCapabilities, TransitionGainsTrust,
};
use SensitivityLevel::{Internal, Isolated, Private, Public};
use rayos_base::capability::{Capability, CapabilitySet};
use std::vec::Vec;

const DEVICES: u64 = 0b0111_1111;

fn add(policy: &mut Policy, from: &str, name: &str, to: &str) -> Result<(), PolicyError> {
    policy.apply(PolicyChange::AddTransition {
        from: Name::truncated(from),
        object: object(name),
        to: Name::truncated(to),
    })
}

#[test]
fn no_transition_gains_anything() {
    let mut policy = Policy::default();
    for (name, level, bits) in [
        ("same", Private, DEVICES),
        ("less", Private, 1),
        ("more", Private, DEVICES | 1 << 7),
        ("reserved", Private, DEVICES | 1 << 40),
        ("lower", Internal, DEVICES),
        ("higher", Isolated, DEVICES),
        ("public", Public, 0),
    ] {
        create(&mut policy, new_context(name, level, 7, bits)).unwrap();
    }

    let cases = [
        ("tenant-1", "same", Ok(())),
        ("tenant-1", "less", Ok(())),
        ("tenant-1", "more", Err(TransitionGainsCapabilities)),
        ("tenant-1", "reserved", Err(TransitionGainsCapabilities)),
        ("tenant-1", "lower", Err(TransitionChangesLevel)),
        ("tenant-1", "higher", Err(TransitionChangesLevel)),
        ("tenant-1", "operator", Err(TransitionGainsTrust)),
        ("less", "same", Err(TransitionGainsCapabilities)),
        ("visitor", "public", Err(TransitionChangesLevel)),
        ("operator", "same", Ok(())),
        ("operator", "public", Ok(())),
        ("operator", "higher", Ok(())),
        ("operator", "reserved", Err(TransitionGainsCapabilities)),
        ("operator", "api", Ok(())),
        ("tenant-1", "nobody", Err(NoSuchContext)),
        ("nobody", "same", Err(NoSuchContext)),
    ];
    for (number, (from, to, expected)) in cases.into_iter().enumerate() {
        let name = std::format!("file:f{number}");
        assert_eq!(add(&mut policy, from, &name, to), expected, "{from} {to}");
    }
}

#[test]
fn a_transition_is_taken_only_where_it_is_listed_and_may_be_executed() {
    let mut policy = Policy::default();
    let load = policy.find_context("load").unwrap();
    let program = Object::new(ObjectClass::File, LOAD_PROGRAM);
    let tenant = subject("tenant-1");
    let initial = policy.context_of(tenant);
    assert_eq!(policy.transition(initial, &program), Some(load));
    let other = Object::new(ObjectClass::File, "other");
    assert_eq!(policy.transition(initial, &other), None);
    assert_eq!(
        policy.transition(policy.context_of(subject("visitor")), &program),
        None
    );
    // The kernel may execute the program, but its context has no transition for it.
    assert_eq!(policy.transition_on_exec(subject("kernel"), &program), None);
    for denial in [
        "deny tenant-1 execute file:*",
        "deny level>=public execute file:load",
    ] {
        add_rule(&mut policy, denial, Some(4)).unwrap();
        assert_eq!(policy.transition(initial, &program), None, "{denial}");
        assert_eq!(policy.transition_on_exec(tenant, &program), None);
        policy
            .apply(PolicyChange::RemoveRule { number: 4 })
            .unwrap();
    }
    set_label(&mut policy, "file:load", Internal, "0:0", "rwxrwx---").unwrap();
    assert_eq!(policy.transition(initial, &program), None);
}

#[test]
fn a_subject_has_the_rights_of_an_entered_context_until_it_leaves() {
    let mut policy = Policy::default();
    add_rule(&mut policy, "deny load write device:disk", Some(1)).unwrap();
    let tenant = subject("tenant-1");
    let load = policy.find_context("load").unwrap();
    let version = policy.version();
    let digest = *policy.digest();
    let epoch = policy.epoch();
    let before = policy.mandatory_mask(tenant);
    assert!(before.contains(Capability::DiskWrite));
    let entered = policy.transition_on_exec(tenant, &object("file:other").as_object());
    assert_eq!(entered, None);
    assert_eq!(policy.epoch(), epoch);
    policy.transition_on_exec(tenant, &object("file:load").as_object());
    assert_eq!(policy.context_of(tenant), load);
    let without_write = before.without(CapabilitySet::of(Capability::DiskWrite));
    assert_eq!(policy.mandatory_mask(tenant), without_write);
    assert!(
        policy
            .mandatory_mask(subject("tenant-2"))
            .contains(Capability::DiskWrite)
    );
    assert!(policy.reset_context(tenant) && !policy.reset_context(tenant));
    assert_eq!(policy.mandatory_mask(tenant), before);
    // The policy is unchanged, but the results of checks have changed twice.
    assert_eq!((policy.version(), *policy.digest()), (version, digest));
    assert_eq!(policy.epoch(), epoch + 2);
}

#[test]
fn a_context_in_use_or_referenced_cannot_be_removed() {
    let mut policy = Policy::default();
    let made = create(&mut policy, new_context("made", Private, 7, 0)).unwrap();
    add(&mut policy, "tenant-1", "file:made", "made").unwrap();
    add_rule(&mut policy, "allow tenant-1 execute file:made", None).unwrap();
    set_label(&mut policy, "file:made", Private, "1001:1001", "rwx------").unwrap();
    let remove = || PolicyChange::RemoveContext {
        name: Name::truncated("made"),
    };
    assert_eq!(policy.apply(remove()), Err(ContextIsReferenced));
    policy.transition_on_exec(subject("tenant-1"), &object("file:made").as_object());
    let removal = PolicyChange::RemoveTransition {
        from: Name::truncated("tenant-1"),
        object: object("file:made"),
    };
    policy.apply(removal).unwrap();
    assert_eq!(policy.apply(remove()), Err(ContextInUse));
    policy.reset_context(subject("tenant-1"));
    assert_eq!(policy.apply(remove()), Ok(()));
    // A check with the ID of a removed context is always denied.
    let decision = policy.check_in(made, Verb::Look, &Object::command("a"));
    assert_eq!(decision.reason, DecisionReason::Default);
    let shipped: Vec<Name> = policy.contexts().map(|(_, own)| own.name.clone()).collect();
    for name in shipped {
        let change = PolicyChange::RemoveContext { name };
        assert_eq!(policy.apply(change), Err(ContextIsBuiltin));
    }
}
