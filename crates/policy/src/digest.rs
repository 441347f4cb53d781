//! The digest of the policy: equal policies have equal digests.
//!
//! The encoding starts with its version. Every list and text is prefixed with its length;
//! numbers are little-endian. Rules are in their order; contexts, labels and transitions
//! are sorted, because their order has no effect.

use crate::Policy;
use crate::context::{Owner, SecurityContext, Transition};
use crate::object::Object;
use crate::rule::{NamePattern, ObjectPattern, Rule, SubjectPattern};
use alloc::vec::Vec;
use rayos_base::digest::Digest;
use rayos_base::sort::IndirectSort;
use sha2::{Digest as _, Sha256};

const FORMAT: &str = "rayos policy 1";

struct Encoder(Sha256);

pub(crate) fn of(policy: &Policy) -> Digest {
    let mut encoder = Encoder(Sha256::new());
    encoder.text(FORMAT);
    encoder.count(policy.rules.len());
    for entry in &policy.rules {
        encoder.rule(&entry.rule);
    }
    encoder.contexts(policy);
    let labels = policy.labels.entries();
    encoder.count(labels.len());
    for (object, label) in labels {
        encoder.object(&object.as_object());
        encoder.byte(label.level as u8);
        encoder.owner(label.owner);
        encoder.number(label.mode.bits().into());
    }
    encoder.transitions(policy);
    encoder.0.finalize().into()
}

impl Encoder {
    fn byte(&mut self, byte: u8) {
        self.0.update([byte]);
    }

    fn number(&mut self, number: u64) {
        self.0.update(number.to_le_bytes());
    }

    fn count(&mut self, count: usize) {
        self.number(count as u64);
    }

    fn text(&mut self, text: &str) {
        self.count(text.len());
        self.0.update(text);
    }

    fn pattern(&mut self, pattern: &NamePattern) {
        self.byte(pattern.is_prefix.into());
        self.text(&pattern.name);
    }

    fn object(&mut self, object: &Object<'_>) {
        self.byte(object.class as u8);
        self.text(object.name);
    }

    fn owner(&mut self, owner: Owner) {
        self.number(owner.uid.into());
        self.number(owner.gid.into());
    }

    fn rule(&mut self, rule: &Rule) {
        self.byte(rule.effect as u8);
        match &rule.subject {
            SubjectPattern::Context(pattern) => {
                self.byte(0);
                self.pattern(pattern);
            }
            SubjectPattern::LevelAtLeast(level) => {
                self.byte(1);
                self.byte(*level as u8);
            }
            SubjectPattern::User(uid) => {
                self.byte(2);
                self.number(u64::from(*uid));
            }
        }
        self.byte(rule.verbs.bits());
        match &rule.object {
            ObjectPattern::Any => self.byte(0),
            ObjectPattern::Of(class, pattern) => {
                self.byte(1);
                self.byte(*class as u8);
                self.pattern(pattern);
            }
        }
    }

    fn contexts(&mut self, policy: &Policy) {
        let mut contexts: Vec<_> = policy.contexts().map(|(_, it)| it).collect();
        contexts.sort_indirect_by_key(|it| it.name.as_str());
        self.count(contexts.len());
        for context in contexts {
            self.context(context);
        }
    }

    fn context(&mut self, context: &SecurityContext) {
        self.text(&context.name);
        self.byte(context.level as u8);
        self.owner(context.owner);
        self.number(context.capabilities.0);
        self.byte(context.is_trusted.into());
    }

    fn transitions(&mut self, policy: &Policy) {
        let name = |id| policy.context(id).map_or("", |context| &context.name);
        let mut transitions = Vec::from_iter(policy.transitions());
        transitions.sort_indirect_by_key(|it| (name(it.from), it.object.as_object()));
        self.count(transitions.len());
        for Transition { from, object, to } in transitions {
            self.text(name(*from));
            self.object(&object.as_object());
            self.text(name(*to));
        }
    }
}
