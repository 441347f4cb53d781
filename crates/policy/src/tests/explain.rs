//! `explain` shows every stage, and agrees with the decision.

use super::rig::*;
use crate::*;
use SensitivityLevel::{Internal, Isolated, Private, Public};
use rayos_base::prng::Prng;
use std::vec::Vec;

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
                let expected = match verb.observes() {
                    true => own >= object_level,
                    false => own <= object_level,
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
