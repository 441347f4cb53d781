//! The security policy: which subject may do what to which object.
//!
//! A check has three stages, and the first that denies decides: the levels of context and
//! object, then the rules (first match; no match is a denial), then the object's mode and
//! the capabilities that the context may hold. The first two are mandatory access control.
//!
//! [`Policy::check`] returns a [`Decision`], [`Policy::apply`] makes a [`PolicyChange`], and
//! [`parser::parse_rule`] parses a [`Rule`].
//!
//! Limits: `POLICY_RULES_MAX`, `POLICY_CONTEXTS_MAX`, `POLICY_LABELS_MAX`,
//! `POLICY_TRANSITIONS_MAX`.
//! Invariants: `check` changes nothing and allocates nothing; after every change the serial
//! console can still administer the policy; equal policies have equal digests.
//!
//! # Example
//!
//! ```
//! use rayos_base::subject::Subject;
//! use rayos_policy::{Object, Policy, PolicyChange, Verb, parser::parse_rule};
//!
//! let mut policy = Policy::builtin();
//! let mem = Object::command("mem");
//! assert!(policy.check(Subject::Anonymous, Verb::Look, &mem).is_allowed());
//!
//! let rule = parse_rule(&["deny", "visitor", "look", "command:mem"]).unwrap().rule;
//! policy.apply(PolicyChange::AddRule { rule, number: Some(1) }).unwrap();
//! assert!(!policy.check(Subject::Anonymous, Verb::Look, &mem).is_allowed());
//! ```
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

extern crate alloc;
#[macro_use]
extern crate rayos_base;

mod builtin;
mod change;
mod context;
mod decision;
mod digest;
pub mod limits;
mod object;
pub mod parser;
mod rule;
mod search;
#[cfg(test)]
mod tests;
mod text;

pub use builtin::LOAD_PROGRAM;
pub use change::{NewContext, PolicyChange};
pub use change::{PolicyError, PolicyTable};
pub use context::SensitivityLevel;
pub use context::Transition;
pub use context::{CapabilityBits, ContextId, Owner, SecurityContext, is_valid_context_name};
pub use decision::{Decision, DecisionReason, Explanation, PolicyStage};
pub use object::{Label, Party, PermissionMode};
pub use object::{Name, Object, ObjectClass, ObjectName, command_name};
pub use object::{Verb, VerbSet};
pub use parser::{Excerpt, PolicySyntaxError, excerpt};
pub use rule::{Effect, NamePattern, ObjectPattern, Rule, SubjectPattern};
pub use text::{PolicyLineError, PolicyText};

use crate::limits::{
    POLICY_CONTEXTS_MAX, POLICY_LABELS_MAX, POLICY_NAME_MAX, POLICY_RULES_MAX,
    POLICY_TRANSITIONS_MAX,
};
use alloc::borrow::Cow;
use alloc::vec::Vec;
use context::{Contexts, Transitions};
use object::Labels;
use rayos_base::digest::{DIGEST_BYTES, Digest};
use rayos_base::fixed::Text;
use rayos_base::limits::{SUBJECTS_MAX, TENANTS_MAX};
use rayos_base::metric::Usage;
use rayos_base::subject::Subject;
use search::RuleIndex;

pub struct Policy {
    rules: Vec<RuleEntry>,
    contexts: Contexts,
    labels: Labels,
    transitions: Transitions,
    search: RuleIndex,
    /// The contexts that subjects have entered by a transition.
    entered: [Option<ContextId>; SUBJECTS_MAX],
    /// The named users. Each has a copy of the context `operator` under their own name.
    users: Vec<Subject>,
    digest: Digest,
    version: u64,
    epoch: u64,
    counts: PolicyCounts,
}

/// A rule, and the number of recorded decisions in which it was the first rule to match.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RuleEntry {
    pub rule: Rule,
    pub hits: u64,
}

/// Totals since boot.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct PolicyCounts {
    /// Decisions by effect, in the order of `Effect::ALL`.
    pub by_effect: [u64; Effect::ALL.len()],
    /// Denials by stage, in the order of `PolicyStage::ALL`.
    pub denied_by_stage: [u64; PolicyStage::ALL.len()],
    /// Number of changes refused because a table was full, in the order of `PolicyTable::ALL`.
    pub refused_full: [u64; PolicyTable::ALL.len()],
    /// Number of changes refused because they would have locked out the serial console.
    pub refused_lock_outs: u64,
}

impl PolicyCounts {
    pub fn check_count(&self) -> u64 {
        self.by_effect.iter().sum()
    }
}

impl Default for Policy {
    fn default() -> Self {
        Self::builtin()
    }
}

impl Policy {
    /// Creates the built-in policy, and allocates all of its tables up front.
    pub fn builtin() -> Self {
        let mut policy = Self {
            rules: Vec::with_capacity(POLICY_RULES_MAX),
            contexts: Contexts::new(),
            labels: Labels::new(),
            transitions: Transitions::default(),
            search: RuleIndex::new(),
            entered: [None; SUBJECTS_MAX],
            users: Vec::new(),
            digest: [0; DIGEST_BYTES],
            version: 0,
            epoch: 0,
            counts: PolicyCounts::default(),
        };
        policy.load_builtin();
        policy.rebuild();
        policy.on_change();
        invariant!(
            policy.can_be_administered(),
            "the shipped policy locks everybody out"
        );
        policy
    }

    /// Creates a policy with a full rule table, for benchmarks.
    ///
    /// All rules have the same subject and verb, and only the last rule matches `FULL_TABLE_LAST_HOST`.
    pub fn with_full_table() -> Self {
        let mut policy = Self::builtin();
        policy.rules.clear();
        for number in 1..=POLICY_RULES_MAX {
            let object = match number {
                POLICY_RULES_MAX => {
                    Text::format(format_args!("network:{}", Self::FULL_TABLE_LAST_HOST))
                }
                // Patterns with a star are the expensive ones.
                _ => Text::<POLICY_NAME_MAX>::format(format_args!("network:{number:03}-host*")),
            };
            let parsed = parser::parse_rule(&["deny", "kernel", "connect", &object]);
            invariant!(parsed.is_ok(), "a benchmark rule is invalid");
            policy
                .rules
                .extend(parsed.map(|new_rule| RuleEntry::new(new_rule.rule)));
        }
        policy.rebuild();
        policy
    }

    pub const FULL_TABLE_LAST_HOST: &str = "the-last-host";

    fn load_builtin(&mut self) {
        let mut is_complete = true;
        for context in builtin::contexts() {
            is_complete &= self.contexts.add(context).is_ok();
        }
        for (object, label) in builtin::labels() {
            is_complete &= self.labels.set(&object, label).is_ok();
        }
        for (from, object) in builtin::transitions() {
            let to = builtin::LOAD;
            let transition = Transition { from, object, to };
            is_complete &= self.transitions.entries.push(transition).is_ok();
        }
        for line in builtin::RULES {
            match parser::parse_rule(&Vec::from_iter(line.split(' '))) {
                Ok(new_rule) => self.rules.push(RuleEntry::new(new_rule.rule)),
                Err(_) => is_complete = false,
            }
        }
        invariant!(
            is_complete,
            "the shipped policy does not fit its own tables"
        );
    }

    /// Decides whether the access is allowed, without side effects. Call `record_decision` to count the result.
    pub fn check(&self, subject: Subject, verb: Verb, object: &Object<'_>) -> Decision {
        self.check_in(self.context_of(subject), verb, object)
    }

    /// Like `check`, but takes a context instead of a subject.
    pub(crate) fn check_in(&self, id: ContextId, verb: Verb, object: &Object<'_>) -> Decision {
        let Some(context) = &self.resolve_context(id) else {
            return Decision::deny(DecisionReason::Default, None);
        };
        let label = self.labels.of(object);
        match self.check_mandatory(id, context, verb, object, &label) {
            Err(denied) => denied,
            Ok((index, effect)) => {
                match decision::check_discretionary(context, verb, object, &label) {
                    Err(reason) => Decision::deny(reason, Some(index)),
                    Ok(()) => Decision {
                        effect,
                        reason: DecisionReason::Rule(index),
                        rule: Some(index),
                    },
                }
            }
        }
    }

    /// Runs the mandatory stages. Returns the index and effect of the rule that allows the access, or else the denial.
    fn check_mandatory(
        &self,
        id: ContextId,
        context: &SecurityContext,
        verb: Verb,
        object: &Object<'_>,
        label: &Label,
    ) -> Result<(usize, Effect), Decision> {
        decision::check_levels(context, verb, label)
            .map_err(|reason| Decision::deny(reason, None))?;
        let Some(index) = self.first_rule(id, verb, object) else {
            return Err(Decision::deny(DecisionReason::Default, None));
        };
        match self.rules[index].rule.effect {
            Effect::Deny => Err(Decision::deny(DecisionReason::Rule(index), Some(index))),
            effect => Ok((index, effect)),
        }
    }

    fn first_rule(&self, id: ContextId, verb: Verb, object: &Object<'_>) -> Option<usize> {
        let mut candidates = self.search.candidates(id, verb, object);
        let implicit = self.implicit_context(id);
        // The rules for `operator` hold for users, too. No other implicit context is trusted.
        let shared = implicit
            .as_ref()
            .filter(|it| it.is_trusted)
            .and_then(|_| self.context(builtin::OPERATOR));
        candidates.find(|index| {
            let rule = &self.rules[*index].rule;
            let matches = |context| rule.subject.matches(context);
            rule.object.matches(object)
                && (implicit.as_ref().is_none_or(matches) || shared.is_some_and(matches))
        })
    }

    /// Derives the context of a user, or of a tenant that has no entry in the context table.
    fn implicit_context(&self, id: ContextId) -> Option<SecurityContext> {
        let index = id.index().checked_sub(POLICY_CONTEXTS_MAX)?;
        if index < TENANTS_MAX {
            return Some(builtin::tenant(index));
        }
        let user = self.users.iter().find(|it| it.index() == index)?;
        Some(SecurityContext {
            name: Name::format(format_args!("{user}")),
            ..*self.context(builtin::OPERATOR)?
        })
    }

    /// Sets the users that exist. All others are denied everything.
    pub fn set_users(&mut self, users: Vec<Subject>) {
        self.users = users;
        self.epoch += 1;
    }

    /// Checks an access, and returns the result of every stage along with the decision. Returns `None` if the context
    /// no longer exists.
    pub fn explain(&self, id: ContextId, verb: Verb, object: &Object<'_>) -> Option<Explanation> {
        let context = &self.resolve_context(id)?;
        let label = self.labels.of(object);
        let party = decision::party(context, &label);
        let needs = decision::required_capability(verb, object);
        let has = |capability| context.capabilities.to_set().contains(capability);
        Some(Explanation {
            context: id,
            label,
            has_own_label: self.labels.get(object).is_some(),
            levels: decision::check_levels(context, verb, &label),
            rule: self.first_rule(id, verb, object),
            party,
            mode_allows: label.mode.allows(party, verb),
            needs,
            may_hold: needs.is_none_or(has),
            decision: self.check_in(id, verb, object),
        })
    }

    /// Counts a decision. Must be called before the policy next changes.
    pub fn record_decision(&mut self, decision: &Decision) {
        self.counts.by_effect[decision.effect as usize] += 1;
        if !decision.is_allowed() {
            self.counts.denied_by_stage[decision.stage().index()] += 1;
        }
        if let Some(entry) = decision.rule.and_then(|index| self.rules.get_mut(index)) {
            entry.hits += 1;
        }
    }

    /// Returns the version, which every change of the policy increments.
    pub const fn version(&self) -> u64 {
        self.version
    }

    /// Returns a counter that increases whenever a check could have a new result: when the policy changes, and when a
    /// subject enters or leaves a context.
    pub const fn epoch(&self) -> u64 {
        self.epoch
    }

    /// The SHA-256 of the policy, as of the last change.
    pub const fn digest(&self) -> &Digest {
        &self.digest
    }

    pub fn rules(&self) -> &[RuleEntry] {
        &self.rules
    }

    pub fn contexts(&self) -> impl Iterator<Item = (ContextId, &SecurityContext)> {
        self.contexts.iter()
    }

    pub fn context(&self, id: ContextId) -> Option<&SecurityContext> {
        self.contexts.get(id)
    }

    /// Like `context`, but also returns the implicit contexts of users and tenants.
    pub fn resolve_context(&self, id: ContextId) -> Option<Cow<'_, SecurityContext>> {
        let listed = self.contexts.get(id).map(Cow::Borrowed);
        listed.or_else(|| self.implicit_context(id).map(Cow::Owned))
    }

    pub fn find_context(&self, name: &str) -> Option<ContextId> {
        self.contexts.find(name)
    }

    /// The objects with a label of their own.
    pub fn labels(&self) -> &[(ObjectName, Label)] {
        self.labels.entries()
    }

    /// The object's own label, or the default of its class.
    pub fn label_of(&self, object: &Object<'_>) -> Label {
        self.labels.of(object)
    }

    pub fn transitions(&self) -> &[Transition] {
        &self.transitions.entries
    }

    pub const fn counts(&self) -> &PolicyCounts {
        &self.counts
    }

    /// Usage of the tables, in the order of `PolicyTable::ALL`.
    pub fn usages(&self) -> [Usage; PolicyTable::ALL.len()] {
        let [rules, contexts, labels, transitions] = self.counts.refused_full;
        [
            usage!(POLICY_RULES_MAX, used: self.rules.len(), refused: rules),
            usage!(POLICY_CONTEXTS_MAX, used: self.contexts().count(), refused: contexts),
            usage!(POLICY_LABELS_MAX, used: self.labels().len(), refused: labels),
            usage!(POLICY_TRANSITIONS_MAX, used: self.transitions().len(), refused: transitions),
        ]
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        self.usages().iter().for_each(visit);
    }
}

impl RuleEntry {
    const fn new(rule: Rule) -> Self {
        Self { rule, hits: 0 }
    }
}
