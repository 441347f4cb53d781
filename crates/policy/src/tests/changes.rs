//! Refused changes leave the policy unchanged.

use super::*;
use crate::limits::{
    POLICY_CONTEXTS_MAX, POLICY_LABELS_MAX, POLICY_RULES_MAX, POLICY_TRANSITIONS_MAX,
};
use crate::*;
use rayos_base::prng::Prng;
use std::format;

#[test]
fn after_every_change_the_serial_console_can_still_change_the_policy() {
    let mut prng = Prng::new(5);
    let mut lock_outs = 0;
    for _ in 0..200 {
        let mut policy = Policy::default();
        for _ in 0..40 {
            let before = dump(&policy);
            let digest = *policy.digest();
            let version = policy.version();
            let epoch = policy.epoch();

            let change = any_change(&mut prng, &policy);
            let result = policy.apply(change);
            lock_outs += u64::from(result == Err(PolicyError::LocksOut));
            if result.is_err() {
                assert_eq!(dump(&policy), before);
                assert_eq!(*policy.digest(), digest);
                assert_eq!((policy.version(), policy.epoch()), (version, epoch));
            }

            for name in [
                "security.rule.add",
                "security.rule.remove",
                "security.label.set",
            ] {
                let object = Object::command(name);
                let decision = policy.check(subject("serial"), Verb::Administer, &object);
                assert!(decision.is_allowed(), "{name}");
            }
        }
    }

    assert!(lock_outs > 30, "{lock_outs}");
}

#[test]
fn each_way_to_lock_everybody_out_is_refused_and_undone() {
    let mut policy = Policy::default();
    let before = dump(&policy);
    let mut refused = 0;
    let mut refuse = |policy: &mut Policy, result: Result<(), PolicyError>| {
        assert_eq!(result, Err(PolicyError::LocksOut));
        refused += 1;
        assert_eq!(policy.counts().refused_lock_outs, refused);
    };

    for line in [
        "deny * * *",
        "deny operator administer command:security*",
        "deny uid=1 execute command:*",
        "deny level>=isolated look command:security.rule.remove",
    ] {
        let result = add_rule(&mut policy, line, Some(2));
        refuse(&mut policy, result);
    }

    let result = policy.apply(PolicyChange::RemoveRule { number: 2 });
    refuse(&mut policy, result);

    let result = set_label(
        &mut policy,
        "command:security",
        SensitivityLevel::Internal,
        "7:7",
        "rwx------",
    );
    refuse(&mut policy, result);

    add_rule(
        &mut policy,
        "deny operator administer command:security.label.set",
        None,
    )
    .unwrap();
    let result = policy.apply(PolicyChange::MoveRule { number: 8, to: 1 });
    refuse(&mut policy, result);

    policy
        .apply(PolicyChange::RemoveRule { number: 8 })
        .unwrap();
    assert_eq!(dump(&policy), before);

    // The same rule is harmless after the operators' rule.
    add_rule(&mut policy, "deny * * *", Some(4)).unwrap();
}

#[test]
fn every_table_is_full_at_its_limit_counts_it_and_takes_more_after_a_removal() {
    let mut policy = Policy::default();
    let change = |table: PolicyTable, number: usize| match table {
        PolicyTable::Rules => PolicyChange::AddRule {
            rule: rule(&format!("allow tenant-1 read file:f{number}")),
            number: None,
        },
        PolicyTable::Contexts => PolicyChange::CreateContext(new_context(
            &format!("made-{number}"),
            SensitivityLevel::Private,
            7,
            0,
        )),
        PolicyTable::Labels => PolicyChange::SetLabel {
            object: object(&format!("file:f{number}")),
            label: Label::default_for(ObjectClass::File),
        },
        PolicyTable::Transitions => PolicyChange::AddTransition {
            from: Name::truncated("tenant-1"),
            object: object(&format!("file:f{number}")),
            to: Name::truncated("load"),
        },
    };

    let removal = |table: PolicyTable, number: usize| match table {
        PolicyTable::Rules => PolicyChange::RemoveRule { number },
        PolicyTable::Contexts => PolicyChange::RemoveContext {
            name: Name::truncated(&format!("made-{number}")),
        },
        PolicyTable::Labels => PolicyChange::RemoveLabel {
            object: object(&format!("file:f{number}")),
        },
        PolicyTable::Transitions => PolicyChange::RemoveTransition {
            from: Name::truncated("tenant-1"),
            object: object(&format!("file:f{number}")),
        },
    };

    let limits = [
        ("POLICY_RULES_MAX", POLICY_RULES_MAX),
        ("POLICY_CONTEXTS_MAX", POLICY_CONTEXTS_MAX),
        ("POLICY_LABELS_MAX", POLICY_LABELS_MAX),
        ("POLICY_TRANSITIONS_MAX", POLICY_TRANSITIONS_MAX),
    ];
    for (table, (name, limit)) in PolicyTable::ALL.into_iter().zip(limits) {
        let used = |policy: &Policy| policy.usages()[table as usize].used.unwrap() as usize;
        let shipped = used(&policy);
        for number in shipped..limit {
            policy.apply(change(table, number)).unwrap();
        }

        let refused = policy.apply(change(table, limit));
        assert_eq!(refused, Err(PolicyError::Full(table)));
        let usage = policy.usages()[table as usize];
        assert_eq!((usage.name, usage.capacity), (name, limit as u64));
        assert_eq!((used(&policy), usage.refused), (limit, Some(1)));

        // An existing label can be changed even if the table is full.
        if table == PolicyTable::Labels {
            policy.apply(change(table, limit - 1)).unwrap();
        }

        policy.apply(removal(table, limit - 1)).unwrap();
        policy.apply(change(table, limit)).unwrap();
    }
}

#[test]
fn invalid_changes_return_specific_errors() {
    let mut policy = Policy::default();
    let shipped = policy.rules().len();
    for number in [0, shipped + 1, usize::MAX] {
        for change in [
            PolicyChange::RemoveRule { number },
            PolicyChange::MoveRule { number, to: 1 },
            PolicyChange::MoveRule {
                number: 1,
                to: number,
            },
        ] {
            assert_eq!(policy.apply(change), Err(PolicyError::NoSuchRule));
        }
    }

    let cases = [
        ("", PolicyError::NotAContextName),
        ("1st", PolicyError::NotAContextName),
        ("Upper", PolicyError::NotAContextName),
        ("load", PolicyError::ContextExists),
        ("tenant-1", PolicyError::ContextExists),
        ("screen", PolicyError::ContextExists),
        ("api", PolicyError::ContextExists),
    ];
    for (name, expected) in cases {
        let change = PolicyChange::CreateContext(new_context(name, SensitivityLevel::Public, 7, 0));
        assert_eq!(policy.apply(change), Err(expected), "{name}");
    }

    let name = Name::truncated("nobody");
    let change = PolicyChange::RemoveContext { name };
    assert_eq!(policy.apply(change), Err(PolicyError::NoSuchContext));

    let object = object("file:none");
    let change = PolicyChange::RemoveLabel { object };
    assert_eq!(policy.apply(change), Err(PolicyError::NoSuchLabel));
}

#[test]
fn hit_counts_move_with_their_rule() {
    let mut policy = Policy::default();
    let decision = policy.check(subject("visitor"), Verb::Look, &Object::command("a"));
    policy.record_decision(&decision);
    policy
        .apply(PolicyChange::MoveRule { number: 4, to: 7 })
        .unwrap();
    assert_eq!(policy.rules()[6].hits, 1);
    let refused = policy.apply(PolicyChange::RemoveRule { number: 2 });
    assert_eq!(refused, Err(PolicyError::LocksOut));
    assert_eq!(policy.rules()[6].hits, 1);
}
