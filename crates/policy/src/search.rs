//! Finds the first matching rule quickly.
//!
//! After every policy change, three kinds of rule set are precomputed as bitmaps: the rules for each context, the rules
//! for each verb and class, and the rules for each object name or prefix. The last kind is kept in a hash table. A
//! check looks up the object's name there, and each of its prefixes whose length occurs in a rule. The rules that are
//! in all three sets are the candidates.
//!
//! Invariant: hashes only exclude rules; names are compared before a rule applies.

use crate::context::{ContextId, SecurityContext};
use crate::limits::{POLICY_CONTEXTS_MAX, POLICY_NAME_MAX, POLICY_RULES_MAX};
use crate::object::{Object, ObjectClass, Verb};
use crate::rule::{ObjectPattern, Rule};
use alloc::vec::Vec;

const WORDS: usize = POLICY_RULES_MAX / 64;
/// The number of slots in the hash table. It is twice the maximum number of names, so that failed lookups end quickly.
const SLOTS: usize = 2 * POLICY_RULES_MAX;
const _: () = assert!(POLICY_RULES_MAX.is_multiple_of(64) && SLOTS.is_power_of_two());
const _: () = assert!(POLICY_NAME_MAX < u64::BITS as usize);

/// One bit per rule.
type RuleSet = [u64; WORDS];
const NONE: RuleSet = [0; WORDS];

pub(crate) struct RuleIndex {
    by_context: Vec<RuleSet>,
    by_operation: [[RuleSet; ObjectClass::ALL.len()]; Verb::ALL.len()],
    by_name: Vec<Slot>,
    /// The lengths of the prefixes that occur in rules, one bit per length.
    lengths: u64,
}

/// A hash table slot, holding the rules whose object name has this hash. A free slot has no rules.
#[derive(Clone, Copy)]
struct Slot {
    hash: Hash,
    rules: RuleSet,
}

impl Slot {
    const FREE: Self = Self {
        hash: Hash::EMPTY,
        rules: NONE,
    };
}

impl RuleIndex {
    pub(crate) fn new() -> Self {
        let mut by_name = Vec::with_capacity(SLOTS);
        by_name.resize(SLOTS, Slot::FREE);
        Self {
            by_context: Vec::with_capacity(POLICY_CONTEXTS_MAX),
            by_operation: [[NONE; ObjectClass::ALL.len()]; Verb::ALL.len()],
            by_name,
            lengths: 0,
        }
    }

    pub(crate) fn rebuild<'r>(
        &mut self,
        rules: impl Iterator<Item = &'r Rule> + Clone,
        contexts: &[Option<SecurityContext>],
    ) {
        self.by_context.clear();
        self.by_context.extend(contexts.iter().map(|context| {
            let matches = |rule: &Rule| {
                let context = context.as_ref();
                context.is_some_and(|context| rule.subject.matches(context))
            };
            set_of(rules.clone(), matches)
        }));
        for (verb, by_class) in Verb::ALL.into_iter().zip(&mut self.by_operation) {
            for (class, set) in ObjectClass::ALL.into_iter().zip(by_class) {
                let is_of_class = |rule: &Rule| match &rule.object {
                    ObjectPattern::Any => true,
                    ObjectPattern::Of(own, _) => *own == class,
                };
                let matches = |rule: &Rule| rule.verbs.contains(verb) && is_of_class(rule);
                *set = set_of(rules.clone(), matches);
            }
        }
        self.by_name.fill(Slot::FREE);
        self.lengths = 0;
        for (index, rule) in rules.enumerate() {
            self.index_name(index, &rule.object);
        }
    }

    fn index_name(&mut self, index: usize, object: &ObjectPattern) {
        let (name, is_prefix) = match object {
            ObjectPattern::Any => ("", true),
            ObjectPattern::Of(_, pattern) => (pattern.name.as_str(), pattern.is_prefix),
        };
        let mut hash = name.bytes().fold(Hash::EMPTY, Hash::with);
        if is_prefix {
            hash = hash.with(STAR);
            self.lengths |= 1 << name.len();
        }
        let slot = self.slot_of(hash);
        let slot = &mut self.by_name[slot];
        slot.hash = hash;
        slot.rules[index / 64] |= 1 << (index % 64);
    }

    /// Returns the indexes of the candidate rules in order. The caller must check whether each one matches.
    pub(crate) fn candidates(
        &self,
        context: ContextId,
        verb: Verb,
        object: &Object<'_>,
    ) -> impl Iterator<Item = usize> {
        let mut rules = self.named(object.name);
        let by_operation = &self.by_operation[verb.index()][object.class.index()];
        // A context that is not in the table has no precomputed set, so the caller must check each rule's subject.
        let by_context = self
            .by_context
            .get(context.index())
            .unwrap_or(&[u64::MAX; WORDS]);
        for (word, rules) in rules.iter_mut().enumerate() {
            *rules &= by_operation[word] & by_context[word];
        }
        indices(rules)
    }

    /// The rules whose object pattern matches this name, exactly or as a wildcard prefix.
    fn named(&self, name: &str) -> RuleSet {
        let mut rules = NONE;
        let mut hash = Hash::EMPTY;
        let mut lengths = self.lengths;
        let mut add = |hash| {
            let slot = &self.by_name[self.slot_of(hash)];
            for (rules, own) in rules.iter_mut().zip(slot.rules) {
                *rules |= own;
            }
        };
        for byte in name.bytes().take(POLICY_NAME_MAX) {
            if lengths & 1 != 0 {
                add(hash.with(STAR));
            }
            lengths >>= 1;
            hash = hash.with(byte);
        }
        if lengths & 1 != 0 {
            add(hash.with(STAR));
        }
        if name.len() <= POLICY_NAME_MAX {
            add(hash);
        }
        rules
    }

    /// Returns the slot that holds `hash`, or the free slot where it would be inserted.
    fn slot_of(&self, hash: Hash) -> usize {
        let mut slot = hash.spread() % SLOTS;
        // There is always a free slot: there are more slots than names.
        while self.by_name[slot].hash != hash && self.by_name[slot].rules != NONE {
            slot = (slot + 1) % SLOTS;
        }
        slot
    }
}

/// Distinguishes prefixes from names, since a star cannot occur in a name.
const STAR: u8 = b'*';

/// FNV-1a with 64 bits.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Hash(u64);

impl Hash {
    const EMPTY: Self = Self(0xcbf2_9ce4_8422_2325);
    const PRIME: u64 = 0x0000_0100_0000_01b3;

    const fn with(self, byte: u8) -> Self {
        Self((self.0 ^ byte as u64).wrapping_mul(Self::PRIME))
    }

    const fn spread(self) -> usize {
        (self.0 ^ self.0 >> 32) as usize
    }
}

fn set_of<'r>(rules: impl Iterator<Item = &'r Rule>, matches: impl Fn(&Rule) -> bool) -> RuleSet {
    let mut set = NONE;
    for (index, rule) in rules.enumerate() {
        set[index / 64] |= u64::from(matches(rule)) << (index % 64);
    }
    set
}

fn indices(rules: RuleSet) -> impl Iterator<Item = usize> {
    let mut word = 0;
    let mut remaining = rules[0];
    core::iter::from_fn(move || {
        while remaining == 0 {
            word += 1;
            remaining = *rules.get(word)?;
        }
        let index = word * 64 + remaining.trailing_zeros() as usize;
        remaining &= remaining - 1;
        Some(index)
    })
}
