//! Changes of the policy: each is applied completely or undone.
//!
//! Invariant: `undo` restores the tables exactly.

use crate::context::{
    CapabilityBits, ContextId, Owner, SecurityContext, SensitivityLevel, Transition,
    check_escalation, is_valid_context_name,
};
use crate::limits::POLICY_RULES_MAX;
use crate::object::{Label, Name, Object, ObjectName, Verb, command_name};
use crate::rule::Rule;
use crate::{Policy, RuleEntry, builtin, digest};
use rayos_base::subject::Subject;

/// A change that an administrator requests; rule numbers count from 1.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PolicyChange {
    /// Inserts the rule at position `number`, or appends it if no position is given.
    AddRule {
        rule: Rule,
        number: Option<usize>,
    },
    RemoveRule {
        number: usize,
    },
    /// Moves the rule to number `to`.
    MoveRule {
        number: usize,
        to: usize,
    },
    CreateContext(NewContext),
    RemoveContext {
        name: Name,
    },
    SetLabel {
        object: ObjectName,
        label: Label,
    },
    RemoveLabel {
        object: ObjectName,
    },
    AddTransition {
        from: Name,
        object: ObjectName,
        to: Name,
    },
    RemoveTransition {
        from: Name,
        object: ObjectName,
    },
}

/// A context to create; it is never trusted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NewContext {
    pub name: Name,
    pub level: SensitivityLevel,
    pub owner: Owner,
    pub capabilities: CapabilityBits,
}

/// The information needed to revert a change if it locks out the serial console.
pub(crate) enum Undo {
    InsertRule {
        index: usize,
        entry: RuleEntry,
    },
    RemoveRule {
        index: usize,
    },
    MoveRule {
        from: usize,
        to: usize,
    },
    SetLabel {
        object: ObjectName,
        label: Label,
    },
    RemoveLabel {
        object: ObjectName,
    },
    /// Nothing to revert: the change cannot affect the console's context.
    Nothing,
}

/// The commands that are needed to repair a policy.
const REPAIR_COMMANDS: [&str; 7] = [
    "security",
    "security policies",
    "security rule add",
    "security rule remove",
    "security rule move",
    "security label set",
    "security label remove",
];

impl Policy {
    /// Applies a change, unless it is invalid or would lock out the serial console.
    pub fn apply(&mut self, change: PolicyChange) -> Result<(), PolicyError> {
        let undo = self
            .change(change)
            .inspect_err(|error| self.count_refusal(*error))?;
        self.rebuild();
        if !self.can_be_administered() {
            self.undo(undo);
            self.rebuild();
            self.count_refusal(PolicyError::LocksOut);
            return Err(PolicyError::LocksOut);
        }
        self.on_change();
        Ok(())
    }

    pub const fn count_refusal(&mut self, error: PolicyError) {
        match error {
            PolicyError::Full(table) => self.counts.refused_full[table as usize] += 1,
            PolicyError::LocksOut => self.counts.refused_lock_outs += 1,
            _ => {}
        }
    }

    /// Adopts the tables of `new`. Subjects stay in their contexts, and rules that remain keep their hits.
    pub fn replace(&mut self, mut new: Self) -> Result<(), PolicyError> {
        if new.digest == self.digest {
            return Ok(());
        }
        for (index, id) in self.entered.iter().enumerate() {
            if let Some(context) = id.and_then(|id| self.context(id)) {
                new.entered[index] = Some(
                    new.find_context(&context.name)
                        .ok_or(PolicyError::ContextInUse)?,
                );
            }
        }
        for entry in &mut new.rules {
            let old = self.rules.iter_mut().find(|it| it.rule == entry.rule);
            entry.hits = old.map_or(0, |it| core::mem::take(&mut it.hits));
        }
        new.version = self.version + 1;
        new.epoch = self.epoch + 1;
        new.counts = self.counts;
        new.users = core::mem::take(&mut self.users);
        *self = new;
        Ok(())
    }

    /// Updates digest, version and epoch after a change.
    pub(crate) fn on_change(&mut self) {
        self.digest = digest::of(self);
        self.version += 1;
        self.epoch += 1;
    }

    /// Rebuilds the search index.
    pub(crate) fn rebuild(&mut self) {
        let rules = self.rules.iter().map(|entry| &entry.rule);
        self.search.rebuild(rules, self.contexts.slots());
    }

    /// Whether the serial console can still repair the policy.
    pub(crate) fn can_be_administered(&self) -> bool {
        Subject::console(0).is_some_and(|serial| self.can_be_repaired_by(serial))
    }

    pub fn can_be_repaired_by(&self, subject: Subject) -> bool {
        REPAIR_COMMANDS.iter().all(|command| {
            let name = command_name(command);
            let object = Object::command(&name);
            let verbs = [Verb::Look, Verb::Execute, Verb::Administer];
            let mut verbs = verbs.into_iter();
            verbs.all(|verb| self.check(subject, verb, &object).is_allowed())
        })
    }

    pub(crate) fn change(&mut self, change: PolicyChange) -> Result<Undo, PolicyError> {
        match change {
            PolicyChange::AddRule { rule, number } => self.add_rule(rule, number),
            PolicyChange::RemoveRule { number } => {
                let index = self.index_of(number)?;
                let entry = self.rules.remove(index);
                Ok(Undo::InsertRule { index, entry })
            }
            PolicyChange::MoveRule { number, to } => {
                let from = self.index_of(number)?;
                let to = self.index_of(to)?;
                self.move_rule(from, to);
                Ok(Undo::MoveRule { from: to, to: from })
            }
            PolicyChange::CreateContext(spec) => self.create_context(spec),
            PolicyChange::RemoveContext { name } => self.remove_context(&name),
            PolicyChange::SetLabel { object, label } => {
                let before = self.labels.set(&object, label);
                let before = before.map_err(|_| PolicyError::Full(PolicyTable::Labels))?;
                Ok(match before {
                    Some(label) => Undo::SetLabel { object, label },
                    None => Undo::RemoveLabel { object },
                })
            }
            PolicyChange::RemoveLabel { object } => {
                let label = self.labels.remove(&object.as_object());
                let label = label.ok_or(PolicyError::NoSuchLabel)?;
                Ok(Undo::SetLabel { object, label })
            }
            PolicyChange::AddTransition { from, object, to } => {
                self.add_transition(&from, object, &to)
            }
            PolicyChange::RemoveTransition { from, object } => {
                let from = self.id_of(&from)?;
                let removed = self.transitions.remove(from, &object.as_object());
                removed.ok_or(PolicyError::NoSuchTransition)?;
                Ok(Undo::Nothing)
            }
        }
    }

    fn undo(&mut self, undo: Undo) {
        match undo {
            Undo::InsertRule { index, entry } => self.rules.insert(index, entry),
            Undo::RemoveRule { index } => drop(self.rules.remove(index)),
            Undo::MoveRule { from, to } => self.move_rule(from, to),
            Undo::SetLabel { object, label } => {
                let is_set = self.labels.set(&object, label).is_ok();
                invariant!(is_set, "cannot restore a label");
            }
            Undo::RemoveLabel { object } => drop(self.labels.remove(&object.as_object())),
            Undo::Nothing => {}
        }
    }

    fn add_rule(&mut self, rule: Rule, number: Option<usize>) -> Result<Undo, PolicyError> {
        if self.rules.len() == POLICY_RULES_MAX {
            return Err(PolicyError::Full(PolicyTable::Rules));
        }
        let end = self.rules.len();
        let index = number.map_or(end, |number| number.saturating_sub(1).min(end));
        self.rules.insert(index, RuleEntry::new(rule));
        Ok(Undo::RemoveRule { index })
    }

    fn move_rule(&mut self, from: usize, to: usize) {
        let entry = self.rules.remove(from);
        self.rules.insert(to, entry);
    }

    fn create_context(&mut self, spec: NewContext) -> Result<Undo, PolicyError> {
        if !is_valid_context_name(&spec.name) {
            return Err(PolicyError::NotAContextName);
        }
        let is_subject = Subject::parse(&spec.name).is_some();
        if is_subject || self.contexts.find(&spec.name).is_some() {
            return Err(PolicyError::ContextExists);
        }
        let added = self.contexts.add(SecurityContext {
            name: spec.name,
            level: spec.level,
            owner: spec.owner,
            capabilities: spec.capabilities,
            is_trusted: false,
        });
        added.map_err(|_| PolicyError::Full(PolicyTable::Contexts))?;
        Ok(Undo::Nothing)
    }

    fn remove_context(&mut self, name: &str) -> Result<Undo, PolicyError> {
        let id = self.id_of(name)?;
        if id.index() < builtin::CONTEXTS {
            return Err(PolicyError::ContextIsBuiltin);
        }
        if self.entered.contains(&Some(id)) {
            return Err(PolicyError::ContextInUse);
        }
        if self.transitions.references(id) {
            return Err(PolicyError::ContextIsReferenced);
        }
        self.contexts.remove(id).ok_or(PolicyError::NoSuchContext)?;
        Ok(Undo::Nothing)
    }

    fn add_transition(
        &mut self,
        from: &str,
        object: ObjectName,
        to: &str,
    ) -> Result<Undo, PolicyError> {
        let from = self.id_of(from)?;
        let to = self.id_of(to)?;
        if let (Some(old), Some(new)) = (self.contexts.get(from), self.contexts.get(to)) {
            check_escalation(old, new)?;
        }
        if self.transitions.find(from, &object.as_object()).is_some() {
            return Err(PolicyError::TransitionExists);
        }
        let added = self
            .transitions
            .entries
            .push(Transition { from, object, to });
        added.map_err(|_| PolicyError::Full(PolicyTable::Transitions))?;
        Ok(Undo::Nothing)
    }

    fn index_of(&self, number: usize) -> Result<usize, PolicyError> {
        let index = number.checked_sub(1);
        let index = index.filter(|index| *index < self.rules.len());
        index.ok_or(PolicyError::NoSuchRule)
    }

    fn id_of(&self, name: &str) -> Result<ContextId, PolicyError> {
        self.contexts.find(name).ok_or(PolicyError::NoSuchContext)
    }
}

named_enum! {
    /// The tables of the policy.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum PolicyTable {
        Rules => "rules",
        Contexts => "contexts",
        Labels => "labels",
        Transitions => "transitions",
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PolicyError {
    #[error("too many {}; remove one first", .0.name())]
    Full(PolicyTable),
    #[error("no rule with that number; see security policies")]
    NoSuchRule,
    #[error("a context name has lower-case letters, digits, -, _ and ., and starts with a letter")]
    NotAContextName,
    #[error("a context or subject with that name already exists")]
    ContextExists,
    #[error("no such context; see security contexts")]
    NoSuchContext,
    #[error("cannot remove a built-in context")]
    ContextIsBuiltin,
    #[error("the context is in use; try again when its subject has left it")]
    ContextInUse,
    #[error("the context is used by a transition; remove that first (see security transitions)")]
    ContextIsReferenced,
    #[error("the object has no label of its own; see security label")]
    NoSuchLabel,
    #[error("that context already has a transition for that object; remove it first")]
    TransitionExists,
    #[error("no such transition; see security transitions")]
    NoSuchTransition,
    /// The transition would move an untrusted context to a different level.
    #[error(
        "a transition from an untrusted context cannot change the level; choose a context of the same level"
    )]
    TransitionChangesLevel,
    #[error("a transition cannot raise the level; choose a context of the same or a lower level")]
    TransitionRaisesLevel,
    #[error("a transition cannot lead from an untrusted to a trusted context")]
    TransitionGainsTrust,
    #[error(
        "a transition cannot gain capabilities; the new context may hold some that the old one may not"
    )]
    TransitionGainsCapabilities,
    #[error(
        "this would lock the serial console out of the security policy; keep a rule further up that allows it"
    )]
    LocksOut,
}
