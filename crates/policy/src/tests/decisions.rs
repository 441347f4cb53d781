//! The first match decides, and `explain` agrees with the decision.

use super::*;
use crate::limits::{POLICY_NAME_MAX, POLICY_RULES_MAX};
use crate::*;
use SensitivityLevel::{Internal, Isolated, Private, Public};
use rayos_base::prng::Prng;
use std::format;
use std::string::String;
use std::vec::Vec;

#[test]
fn the_first_matching_rule_decides_and_is_reported() {
    let mut policy = Policy::default();
    let shipped = policy.rules().len();
    for number in shipped..POLICY_RULES_MAX {
        add_rule(
            &mut policy,
            &format!("allow tenant-1 read device:d{number}"),
            None,
        )
        .unwrap();
    }
    for index in shipped..POLICY_RULES_MAX {
        let name = format!("d{index}");
        let decision = policy.check(subject("tenant-1"), Verb::Read, &Object::device(&name));
        // The built-in rule for all devices comes first.
        assert_eq!(decision.rule, Some(4), "{name}");
    }
    policy
        .apply(PolicyChange::MoveRule { number: 5, to: 256 })
        .unwrap();
    for index in shipped..POLICY_RULES_MAX {
        let name = format!("d{index}");
        let decision = policy.check(subject("tenant-1"), Verb::Read, &Object::device(&name));
        assert_eq!(decision.reason, DecisionReason::Rule(index - 1), "{name}");
        let decision = policy.check(subject("tenant-2"), Verb::Read, &Object::device(&name));
        assert_eq!(decision.reason, DecisionReason::Rule(POLICY_RULES_MAX - 1));
    }
}

#[test]
fn a_star_matches_any_suffix_and_other_names_match_exactly() {
    let mut policy = Policy::default();
    add_rule(&mut policy, "allow level>=private read file:ab*", None).unwrap();
    add_rule(&mut policy, "allow level>=private write file:ab", None).unwrap();
    set_label(
        &mut policy,
        "file:ab",
        SensitivityLevel::Private,
        "1001:0",
        "rwx------",
    )
    .unwrap();
    set_label(
        &mut policy,
        "file:abc",
        SensitivityLevel::Private,
        "1001:0",
        "rwx------",
    )
    .unwrap();
    let allows = |verb, name| {
        let object = Object::new(ObjectClass::File, name);
        policy
            .check(subject("tenant-1"), verb, &object)
            .is_allowed()
    };
    assert!(allows(Verb::Read, "ab") && allows(Verb::Read, "abc"));
    assert!(!allows(Verb::Read, "a") && !allows(Verb::Read, "b"));
    assert!(allows(Verb::Write, "ab") && !allows(Verb::Write, "abc"));
}

#[test]
fn an_overlong_name_matches_only_by_prefix() {
    let mut policy = Policy::default();
    let longest: String = "n".repeat(POLICY_NAME_MAX);
    add_rule(
        &mut policy,
        &format!("deny api read file:{longest}"),
        Some(1),
    )
    .unwrap();
    add_rule(
        &mut policy,
        &format!("deny api write file:{longest}*"),
        Some(1),
    )
    .unwrap();
    let decide = |verb, name: &str| {
        let object = Object::new(ObjectClass::File, name);
        policy.check(subject("api"), verb, &object).is_allowed()
    };
    let longer = format!("{longest}n");
    assert!(!decide(Verb::Read, &longest) && decide(Verb::Read, &longer));
    assert!(!decide(Verb::Write, &longest) && !decide(Verb::Write, &longer));
    assert!(decide(Verb::Write, &longest[1..]) && decide(Verb::Write, ""));
}

#[test]
fn decisions_are_counted_by_effect_stage_and_rule() {
    let mut policy = Policy::default();
    let cases = [
        ("api", Verb::Read, "file:a"),
        ("tenant-1", Verb::Write, "network:a"),
        ("visitor", Verb::Execute, "command:a"),
        ("visitor", Verb::Look, "command:a"),
    ];
    for (who, verb, name) in cases {
        let decision = policy.check(subject(who), verb, &object(name).as_object());
        policy.record_decision(&decision);
    }
    let counts = *policy.counts();
    assert_eq!(counts.check_count(), 4);
    assert_eq!(counts.by_effect, [2, 2, 0]);
    assert_eq!(counts.denied_by_stage, [1, 1, 0]);
    let hits = policy.rules().iter().map(|entry| entry.hits);
    assert!(hits.eq([0, 0, 1, 1, 0, 0, 0]));
}

#[test]
fn the_first_stage_that_denies_is_the_one_of_the_decision() {
    let mut prng = Prng::new(3);
    let mut stages = [0_u64; 3];
    for _ in 0..400 {
        let policy = any_policy(&mut prng, 30);
        let contexts: Vec<ContextId> = policy.contexts().map(|(id, _)| id).collect();
        for _ in 0..50 {
            let id = pick(&mut prng, &contexts);
            let verb = pick(&mut prng, &Verb::ALL);
            let object = any_object(&mut prng);

            let why = policy.explain(id, verb, &object.as_object()).unwrap();
            let decision = policy.check_in(id, verb, &object.as_object());
            assert_eq!(why.decision, decision);

            let effect = why.rule.map(|index| policy.rules()[index].rule.effect);
            let expected = match (why.levels, effect) {
                (Err(reason), _) => Some(reason),
                (_, None) => Some(DecisionReason::Default),
                (_, Some(Effect::Deny)) => why.rule.map(DecisionReason::Rule),
                _ if !why.mode_allows => Some(DecisionReason::Mode(why.party)),
                _ if !why.may_hold => why.needs.map(DecisionReason::Capability),
                _ => None,
            };

            assert_eq!(decision.is_allowed(), expected.is_none());
            if let Some(reason) = expected {
                assert_eq!(decision.reason, reason);
                stages[decision.stage().index()] += 1;
            } else {
                assert_eq!(Some(decision.effect), effect);
                assert_eq!(decision.reason, DecisionReason::Rule(why.rule.unwrap()));
            }
        }
    }

    assert!(stages.iter().all(|count| *count > 100), "{stages:?}");
}

#[test]
fn a_subject_may_only_read_down_and_write_up() {
    let mut policy = Policy::default();
    add_rule(&mut policy, "allow * * file:*", Some(1)).unwrap();
    let levels = [Public, Internal, Private];
    for own in levels {
        let name = std::format!("of-{own}");
        let id = create(&mut policy, new_context(&name, own, 7, u64::MAX)).unwrap();
        for object_level in levels {
            set_label(&mut policy, "file:a", object_level, "7:7", "rwxrwxrwx").unwrap();
            for verb in Verb::ALL {
                let decision = policy.check_in(id, verb, &object("file:a").as_object());
                let expected = if verb.is_read_access() {
                    own >= object_level
                } else {
                    own <= object_level
                };
                assert_eq!(
                    decision.is_allowed(),
                    expected,
                    "{own} {verb} {object_level}"
                );
            }
        }
    }
}

#[test]
fn isolated_objects_admit_only_their_owner_and_trusted_contexts() {
    let mut policy = Policy::default();
    add_rule(&mut policy, "allow * * key:*", Some(1)).unwrap();
    set_label(&mut policy, "key:a", Isolated, "1001:1001", "rwxrwxrwx").unwrap();
    let key = object("key:a");
    for (who, expected) in [
        ("tenant-1", true),
        ("tenant-2", false),
        ("visitor", false),
        ("serial", true),
        ("kernel", true),
    ] {
        let decision = policy.check(subject(who), Verb::Read, &key.as_object());
        assert_eq!(decision.is_allowed(), expected, "{who}");
        let is_of_levels = decision.reason == DecisionReason::Isolated;
        assert_eq!(is_of_levels, !expected, "{who}");
    }
    // Even a context at the isolated level cannot read another owner's isolated object.
    let id = create(&mut policy, new_context("high", Isolated, 7, u64::MAX)).unwrap();
    let decision = policy.check_in(id, Verb::Read, &key.as_object());
    assert_eq!(decision.reason, DecisionReason::Isolated);
}

#[test]
fn the_mode_applies_to_trusted_contexts_too() {
    let mut policy = Policy::default();
    set_label(&mut policy, "file:a", Private, "1001:1001", "rwx------").unwrap();
    for who in ["kernel", "serial", "api"] {
        let decision = policy.check(subject(who), Verb::Read, &object("file:a").as_object());
        assert_eq!(
            decision.reason,
            DecisionReason::Mode(Party::Others),
            "{who}"
        );
        // The matching rule is reported as well.
        assert!(decision.rule.is_some());
    }
}
