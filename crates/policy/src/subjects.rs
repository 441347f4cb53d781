//! The contexts of subjects, and the device capabilities they may use.

use crate::context::ContextId;
use crate::object::Object;
use crate::rule::Effect;
use crate::verb::Verb;
use crate::{Policy, builtin, stages};
use rayos_base::capability::{Capability, CapabilitySet};
use rayos_base::subject::Subject;

impl Policy {
    /// The current context of a subject.
    pub fn context_of(&self, subject: Subject) -> ContextId {
        self.entered[subject.index()].unwrap_or(builtin::default_context(subject))
    }

    /// Whether the first rule that matches the access denies it.
    pub fn has_denial(&self, subject: Subject, verb: Verb, object: &Object<'_>) -> bool {
        let first = self.first_rule(self.context_of(subject), verb, object);
        first.is_some_and(|index| !self.rules[index].rule.effect.allows())
    }

    /// The context that executing the object leads to, if that is permitted.
    pub(crate) fn transition(&self, from: ContextId, object: &Object<'_>) -> Option<ContextId> {
        let to = self.transitions.find(from, object)?;
        let decision = self.check_in(from, Verb::Execute, object);
        decision.is_allowed().then_some(to)
    }

    /// Applies the transition for executing the object, if there is one; it lasts until `leave`.
    pub fn execute(&mut self, subject: Subject, object: &Object<'_>) -> Option<ContextId> {
        let to = self.transition(self.context_of(subject), object)?;
        self.entered[subject.index()] = Some(to);
        self.epoch += 1;
        Some(to)
    }

    /// Returns the subject to its own context; true if it was in another one.
    pub fn leave(&mut self, subject: Subject) -> bool {
        let had_entered = self.entered[subject.index()].take().is_some();
        self.epoch += u64::from(had_entered);
        had_entered
    }

    /// The capabilities in `mandatory_mask`: those with a bit in the fast check.
    pub const MASKED: CapabilitySet =
        CapabilitySet::ALL.without(CapabilitySet::of(Capability::Administer));

    /// The device capabilities that the mandatory stages allow the subject to use, if it holds
    /// them. Call again when `epoch` has changed.
    pub fn mandatory_mask(&self, subject: Subject) -> CapabilitySet {
        self.mask(subject, Effect::allows)
    }

    /// The capabilities in `mandatory_mask` whose use must be audited.
    pub fn audited_mask(&self, subject: Subject) -> CapabilitySet {
        let all = self.mandatory_mask(subject);
        all.without(self.mask(subject, |effect| effect == Effect::Allow))
    }

    fn mask(&self, subject: Subject, wanted: fn(Effect) -> bool) -> CapabilitySet {
        let id = self.context_of(subject);
        let Some(context) = &self.resolve(id) else {
            return CapabilitySet::NONE;
        };
        let is_allowed = |capability| {
            let (verbs, object) = stages::accesses_of(capability);
            let label = self.labels.of(&object);
            verbs.iter().all(|verb| {
                let checked = self.check_mandatory(id, context, *verb, &object, &label);
                checked.is_ok_and(|(_, effect)| wanted(effect))
            })
        };
        let allowed = Self::MASKED
            .iter()
            .filter(|capability| is_allowed(*capability));
        allowed.fold(CapabilitySet::NONE, CapabilitySet::with)
    }
}
