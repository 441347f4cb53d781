//! Measures checks; run with `--release`, `--ignored` and `--nocapture`.

use super::*;
use crate::limits::{POLICY_CONTEXTS_MAX, POLICY_RULES_MAX};
use crate::*;
use std::format;
use std::hint::black_box;
use std::string::String;
use std::time::Instant;

fn nanos(mut check: impl FnMut()) -> u128 {
    let checks: u32 = 1_000_000;
    let start = Instant::now();
    for _ in 0..checks {
        check();
    }
    start.elapsed().as_nanos() / u128::from(checks)
}

/// A linear search without an index, for comparison.
fn linear_search(
    policy: &Policy,
    context: &SecurityContext,
    verb: Verb,
    object: &Object<'_>,
) -> usize {
    let mut rules = policy.rules().iter();
    let index = rules.position(|RuleEntry { rule, .. }| {
        rule.subject.matches(context) && rule.verbs.contains(verb) && rule.object.matches(object)
    });
    index.unwrap_or(usize::MAX)
}

/// A worst-case policy: all rules have the same tenant, verb and class, and names with a common prefix.
fn filled(name: impl Fn(usize) -> String) -> Policy {
    let mut policy = Policy::default();
    let shipped = policy.rules().len();
    policy
        .apply(PolicyChange::RemoveRule { number: 5 })
        .unwrap();
    for index in shipped - 1..POLICY_RULES_MAX {
        let line = format!("allow tenant-1 read device:{}", name(index));
        add_rule(&mut policy, &line, None).unwrap();
    }
    for number in 0..255 {
        let object = format!("device:label-{number}");
        set_label(
            &mut policy,
            &object,
            SensitivityLevel::Private,
            "0:0",
            "777",
        )
        .unwrap();
    }
    policy
}

#[test]
#[ignore = "it prints a measurement"]
fn the_time_of_a_check_is_measured() {
    let tenant = subject("tenant-1");
    std::println!("rules  names                 meets  check ns  reading ns");
    let long = |index: usize| format!("a-name-that-begins-like-all-of-the-others-{index:03}");
    let cases = [
        (
            "short",
            filled(short_name),
            short_name(POLICY_RULES_MAX - 1),
            "last",
        ),
        (
            "long, alike",
            filled(long),
            long(POLICY_RULES_MAX - 1),
            "last",
        ),
        (
            "long, alike, stars",
            filled(|index| long(index) + "*"),
            long(255) + "x",
            "last",
        ),
        ("long, alike", filled(long), long(999), "none"),
    ];

    for (names, policy, name, meets) in cases {
        let object = Object::device(&name);
        let id = policy.context_of(tenant);
        let context = policy.context(id).unwrap();
        let expected = (meets == "last").then_some(POLICY_RULES_MAX - 1);
        assert_eq!(policy.check(tenant, Verb::Read, &object).rule, expected);

        let check = nanos(|| {
            black_box(policy.check(black_box(tenant), Verb::Read, black_box(&object)));
        });
        let reading = nanos(|| {
            black_box(linear_search(
                &policy,
                context,
                Verb::Read,
                black_box(&object),
            ));
        });
        std::println!("{POLICY_RULES_MAX:>5}  {names:<20}  {meets:<5}  {check:>8}  {reading:>10}");
    }

    let policy = Policy::default();
    let object = Object::device("network");
    let check = nanos(|| {
        black_box(policy.check(black_box(tenant), Verb::Write, black_box(&object)));
    });
    let mask = nanos(|| {
        black_box(policy.mandatory_mask(black_box(tenant)));
    });
    std::println!("    7  shipped: a check takes {check} ns, a mask {mask} ns");

    let change = time_of_a_change();
    std::println!("  256  a change with every table full takes {change} us");
}

/// Measures a policy change in microseconds, including the update of the index and the digest.
fn time_of_a_change() -> u128 {
    const CHANGES: usize = 20;
    let mut policy = filled(short_name);
    for number in policy.contexts().count()..POLICY_CONTEXTS_MAX {
        create(
            &mut policy,
            new_context(&format!("made-{number}"), SensitivityLevel::Private, 7, 0),
        )
        .unwrap();
    }
    let start = Instant::now();
    for number in 0..CHANGES {
        let to = POLICY_RULES_MAX - number;
        policy
            .apply(PolicyChange::MoveRule { number: 200, to })
            .unwrap();
    }
    start.elapsed().as_micros() / CHANGES as u128
}

fn short_name(index: usize) -> String {
    format!("d{index}")
}
