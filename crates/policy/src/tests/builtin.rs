//! Tests of the built-in policy.

use super::{object, subject};
use crate::*;
use rayos_base::capability::{Capability, CapabilitySet};
use rayos_base::limits::TENANTS_MAX;
use rayos_base::subject::Subject;
use rayos_base::tenant::Tenant;
use std::string::ToString;

fn check(policy: &Policy, who: &str, verb: Verb, name: &str) -> Decision {
    policy.check(subject(who), verb, &object(name).as_object())
}

#[test]
fn every_subject_is_in_the_context_of_its_name() {
    let policy = Policy::default();
    for subject in Subject::all() {
        let context = policy.resolve_context(policy.context_of(subject)).unwrap();
        let expected = match subject {
            Subject::Console(_) | Subject::Ssh => "operator".to_string(),
            subject => subject.to_string(),
        };
        assert_eq!(context.name.to_string(), expected);
    }
    for number in 1..TENANTS_MAX {
        let id = policy.context_of(Subject::Tenant(Tenant::new(number).unwrap()));
        let context = policy.resolve_context(id).unwrap();
        assert_eq!(context.level, SensitivityLevel::Private);
        assert_eq!(context.owner.uid as usize, 1_000 + number);
    }
}

#[test]
fn operators_may_do_everything() {
    let policy = Policy::default();
    for who in ["kernel", "serial", "screen", "display", "console", "api"] {
        for verb in Verb::ALL {
            for class in ObjectClass::ALL {
                let object = Object::new(class, "whatever");
                let decision = policy.check(subject(who), verb, &object);
                assert_eq!(decision.effect, Effect::Allow, "{who} {verb} {object}");
            }
        }
    }
}

#[test]
fn an_anonymous_client_may_only_look_at_commands() {
    let policy = Policy::default();
    for verb in Verb::ALL {
        for class in ObjectClass::ALL {
            let object = Object::new(class, "whatever");
            let decision = policy.check(Subject::Anonymous, verb, &object);
            let expected = verb == Verb::Look && class == ObjectClass::Command;
            assert_eq!(decision.is_allowed(), expected, "{verb} {object}");
        }
    }
}

#[test]
fn a_tenant_may_use_devices_and_run_loads_and_nothing_else() {
    let policy = Policy::default();
    for who in ["tenant-1", "tenant-7", "tenant-8", "tenant-255"] {
        for device in ["network", "disk", "gpu", "input", "console"] {
            for verb in Verb::ALL {
                let decision = policy.check(subject(who), verb, &Object::device(device));
                let expected = matches!(verb, Verb::Read | Verb::Write | Verb::Connect);
                assert_eq!(decision.is_allowed(), expected, "{who} {verb} {device}");
            }
        }
        assert!(check(&policy, who, Verb::Execute, "file:load").is_allowed());
        for object in [
            "command:status",
            "file:a",
            "volume:a",
            "key:a",
            "log:audit",
            "network:a",
        ] {
            for verb in Verb::ALL {
                let decision = check(&policy, who, verb, object);
                assert_eq!(decision.effect, Effect::Deny, "{who} {verb} {object}");
            }
        }
        let decision = check(&policy, who, Verb::Read, "file:a");
        assert_eq!(decision.reason, DecisionReason::Default);
    }
}

#[test]
fn the_fast_check_mask_follows_the_mandatory_stages() {
    let policy = Policy::default();
    let mask = |who| policy.mandatory_mask(subject(who));
    assert_eq!(mask("kernel"), Policy::MASKED);
    assert_eq!(mask("serial"), Policy::MASKED);
    assert_eq!(mask("visitor"), CapabilitySet::NONE);
    let devices = Policy::MASKED.without(Capability::Audit.into());
    assert_eq!(mask("tenant-1"), devices);
    assert_eq!(
        policy.audited_mask(subject("tenant-1")),
        CapabilitySet::NONE
    );
}
