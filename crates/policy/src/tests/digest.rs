//! Tests that policies have equal digests exactly when they are equal.

use super::*;
use crate::*;
use SensitivityLevel::{Internal, Private, Public};
use rayos_base::digest::Digest;
use rayos_base::prng::Prng;
use std::collections::BTreeMap;
use std::string::String;
use std::vec::Vec;

#[test]
fn digests_are_equal_exactly_when_policies_are() {
    let mut prng = Prng::new(99);
    let mut by_dump: BTreeMap<Vec<String>, Digest> = BTreeMap::new();
    let mut by_digest: BTreeMap<Digest, Vec<String>> = BTreeMap::new();
    let mut repeats = 0;
    let mut states = 0;
    for _ in 0..150 {
        let mut policy = Policy::default();
        for _ in 0..30 {
            let change = any_change(&mut prng, &policy);
            let _ = policy.apply(change);
            let dump = dump(&policy);
            let digest = *policy.digest();
            states += 1;
            if let Some(known) = by_dump.insert(dump.clone(), digest) {
                assert_eq!(known, digest, "{dump:#?}");
                repeats += 1;
            }
            if let Some(known) = by_digest.insert(digest, dump.clone()) {
                assert_eq!(known, dump);
            }
        }
    }
    assert!(
        repeats > 100 && by_digest.len() > states / 4,
        "{repeats} {states}"
    );
}

#[test]
fn only_the_order_of_rules_affects_the_digest() {
    let build = |names: [&str; 2], is_reversed: bool| {
        let mut policy = Policy::default();
        for name in names {
            create(&mut policy, new_context(name, Private, 7, 1)).unwrap();
        }
        for name in names {
            let file = std::format!("file:{name}");
            set_label(&mut policy, &file, Public, "1:2", "644").unwrap();
            policy
                .apply(PolicyChange::AddTransition {
                    from: Name::truncated("tenant-1"),
                    object: object(&file),
                    to: Name::truncated(name),
                })
                .unwrap();
        }
        let mut lines = ["deny api read key:a", "audit api read key:*"];
        if is_reversed {
            lines.reverse();
        }
        for line in lines {
            add_rule(&mut policy, line, Some(3)).unwrap();
        }
        *policy.digest()
    };
    assert_eq!(build(["x", "y"], false), build(["y", "x"], false));
    assert_ne!(build(["x", "y"], false), build(["x", "y"], true));
}

#[test]
fn every_bit_of_a_context_counts_the_reserved_capabilities_included() {
    let build = |spec: NewContext| {
        let mut policy = Policy::default();
        let id = create(&mut policy, spec.clone()).unwrap();
        assert_eq!(policy.context(id).unwrap().capabilities, spec.capabilities);
        *policy.digest()
    };
    let plain = || new_context("made", Private, 7, 1);
    let mut digests = std::vec![build(plain())];
    assert_eq!(build(plain()), digests[0]);
    for bit in 1..64 {
        digests.push(build(new_context("made", Private, 7, 1 | 1 << bit)));
    }
    digests.push(build(new_context("made", Internal, 7, 1)));
    digests.push(build(new_context("made", Private, 8, 1)));
    digests.push(build(new_context("made2", Private, 7, 1)));
    let mut other_group = plain();
    other_group.owner.gid = 8;
    digests.push(build(other_group));
    let count = digests.len();
    digests.sort_unstable();
    digests.dedup();
    assert_eq!(digests.len(), count);
}

#[test]
fn the_version_grows_with_changes_and_only_with_these() {
    let mut policy = Policy::default();
    let version = policy.version();
    let decision = policy.check(subject("api"), Verb::Read, &Object::device("disk"));
    policy.record_decision(&decision);
    assert_eq!(policy.version(), version);
    let digest = *policy.digest();
    add_rule(&mut policy, "deny visitor read key:a", None).unwrap();
    assert_eq!(policy.version(), version + 1);
    assert_ne!(*policy.digest(), digest);
    assert!(add_rule(&mut policy, "deny * * *", Some(1)).is_err());
    assert_eq!(policy.version(), version + 1);
    policy
        .apply(PolicyChange::RemoveRule { number: 8 })
        .unwrap();
    assert_eq!((policy.version(), *policy.digest()), (version + 2, digest));
}
