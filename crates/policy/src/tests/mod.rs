//! Tests of the built-in policy and of random policies.

mod builtin;
mod changes;
mod decisions;
mod digest;
mod parser;
mod reference;
mod speed;
mod transitions;

use crate::parser::parse_rule;
use crate::*;
use rayos_base::prng::Prng;
use rayos_base::subject::Subject;
use std::format;
use std::string::{String, ToString};
use std::vec::Vec;

pub(crate) const NAMES: [&str; 14] = [
    "a",
    "ab",
    "abc",
    "abd",
    "b",
    "network",
    "disk",
    "gpu",
    "input",
    "console",
    "audit",
    "load",
    "security",
    "a-name-of-as-many-letters-as-names-can-have-48-x",
];
const PREFIXES: [&str; 7] = [
    "",
    "a",
    "ab",
    "abc",
    "net",
    "security.",
    "a-name-of-as-many",
];
const SUBJECTS: [&str; 12] = [
    "*",
    "tenant-*",
    "tenant-1",
    "load",
    "visitor",
    "made-*",
    "made-1",
    "level>=internal",
    "level>=private",
    "uid=1001",
    "uid=7",
    "api",
];
const CONTEXTS: [&str; 6] = ["made-1", "made-2", "made-3", "other", "tenant-1", "visitor"];

pub(crate) fn pick<T: Clone>(prng: &mut Prng, from: &[T]) -> T {
    from[prng.below(from.len() as u64) as usize].clone()
}

pub(crate) fn subject(name: &str) -> Subject {
    Subject::parse(name).unwrap()
}

pub(crate) fn object(text: &str) -> ObjectName {
    ObjectName::parse(text).unwrap()
}

pub(crate) fn rule(line: &str) -> Rule {
    let words: Vec<&str> = line.split_whitespace().collect();
    parse_rule(&words).unwrap().rule
}

pub(crate) fn add_rule(
    policy: &mut Policy,
    line: &str,
    number: Option<usize>,
) -> Result<(), PolicyError> {
    let rule = rule(line);
    policy.apply(PolicyChange::AddRule { rule, number })
}

pub(crate) fn set_label(
    policy: &mut Policy,
    name: &str,
    level: SensitivityLevel,
    owner: &str,
    mode: &str,
) -> Result<(), PolicyError> {
    policy.apply(PolicyChange::SetLabel {
        object: object(name),
        label: Label {
            level,
            owner: Owner::parse(owner).unwrap(),
            mode: PermissionMode::parse(mode).unwrap(),
        },
    })
}

pub(crate) fn new_context(name: &str, level: SensitivityLevel, id: u32, bits: u64) -> NewContext {
    NewContext {
        name: Name::truncated(name),
        level,
        owner: Owner { uid: id, gid: id },
        capabilities: CapabilityBits(bits),
    }
}

pub(crate) fn create(policy: &mut Policy, spec: NewContext) -> Result<ContextId, PolicyError> {
    let name = spec.name.clone();
    policy.apply(PolicyChange::CreateContext(spec))?;
    Ok(policy.find_context(&name).unwrap())
}

pub(crate) fn any_object(prng: &mut Prng) -> ObjectName {
    let class = pick(prng, &ObjectClass::ALL);
    ObjectName::new(class, pick(prng, &NAMES)).unwrap()
}

pub(crate) fn any_rule(prng: &mut Prng) -> Rule {
    let effect = pick(prng, &Effect::ALL);
    let verbs = if prng.one_in(3) {
        VerbSet::ALL
    } else {
        VerbSet::of(pick(prng, &Verb::ALL)).with(pick(prng, &Verb::ALL))
    };
    let class = pick(prng, &ObjectClass::ALL);
    let object = match prng.below(4) {
        0 => "*".to_string(),
        1 => format!("{class}:{}*", pick(prng, &PREFIXES)),
        _ => format!("{class}:{}", pick(prng, &NAMES)),
    };
    let subject = pick(prng, &SUBJECTS);
    rule(&format!("{effect} {subject} {verbs} {object}"))
}

fn any_label(prng: &mut Prng) -> Label {
    let id = |prng: &mut Prng| pick(prng, &[0, 7, 1_001, 1_002, 65_534]);
    Label {
        level: pick(prng, &SensitivityLevel::ALL),
        owner: Owner {
            uid: id(prng),
            gid: id(prng),
        },
        mode: PermissionMode::from_bits(if prng.one_in(3) {
            prng.next_u64() as u16
        } else {
            0o777
        }),
    }
}

fn any_context(prng: &mut Prng) -> NewContext {
    NewContext {
        name: Name::truncated(pick(prng, &CONTEXTS)),
        level: pick(prng, &SensitivityLevel::ALL),
        owner: Owner {
            uid: pick(prng, &[0, 7, 1_001]),
            gid: pick(prng, &[0, 7, 1_001]),
        },
        capabilities: CapabilityBits(prng.next_u64() | prng.next_u64()),
    }
}

/// A random change, which may be invalid or lock everybody out.
pub(crate) fn any_change(prng: &mut Prng, policy: &Policy) -> PolicyChange {
    let rules = policy.rules().len() as u64;
    let number = |prng: &mut Prng| prng.below(rules + 2) as usize;
    let name = |prng: &mut Prng| Name::truncated(pick(prng, &CONTEXTS));

    match prng.below(14) {
        0..=3 => PolicyChange::AddRule {
            rule: any_rule(prng),
            number: prng.one_in(2).then(|| number(prng)),
        },
        4 => PolicyChange::RemoveRule {
            number: number(prng),
        },
        5 => PolicyChange::MoveRule {
            number: number(prng),
            to: number(prng),
        },
        6 | 7 => PolicyChange::CreateContext(any_context(prng)),
        8 => PolicyChange::RemoveContext { name: name(prng) },
        9 | 10 => PolicyChange::SetLabel {
            object: any_object(prng),
            label: any_label(prng),
        },
        11 => PolicyChange::RemoveLabel {
            object: any_object(prng),
        },
        12 => PolicyChange::AddTransition {
            from: name(prng),
            object: any_object(prng),
            to: name(prng),
        },
        _ => PolicyChange::RemoveTransition {
            from: name(prng),
            object: any_object(prng),
        },
    }
}

/// Builds a random policy by applying up to `changes` valid changes.
pub(crate) fn any_policy(prng: &mut Prng, changes: u64) -> Policy {
    let mut policy = Policy::default();
    for _ in 0..prng.below(changes + 1) {
        let change = any_change(prng, &policy);
        // A refused change has no effect.
        let _ = policy.apply(change);
    }
    policy
}

/// Returns a text dump of everything that affects decisions. Rules keep their order, and all other entries are sorted.
pub(crate) fn dump(policy: &Policy) -> Vec<String> {
    let rules = policy.rules().iter();
    let mut lines: Vec<String> = rules.map(|entry| entry.rule.to_string()).collect();
    let mut rest: Vec<String> = policy
        .contexts()
        .map(|(_, context)| format!("{context:?}"))
        .collect();
    let labels = policy.labels().iter();
    rest.extend(labels.map(|label| format!("{label:?}")));
    let name = |id| policy.context(id).unwrap().name.to_string();
    rest.extend(policy.transitions().iter().map(|transition| {
        let from = name(transition.from);
        let to = name(transition.to);
        format!("{from} {} {to}", transition.object)
    }));
    rest.sort();
    lines.extend(rest);
    lines
}
