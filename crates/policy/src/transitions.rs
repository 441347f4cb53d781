//! Domain transitions: executing an object moves a subject to another context.
//!
//! Invariant: no transition gains rights (`check_escalation`).

use crate::context::{ContextId, SecurityContext};
use crate::limits::POLICY_TRANSITIONS_MAX;
use crate::object::{Object, ObjectName};
use crate::policy_error::PolicyError;
use rayos_base::fixed::Table;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Transition {
    pub from: ContextId,
    pub object: ObjectName,
    pub to: ContextId,
}

#[derive(Default)]
pub(crate) struct Transitions {
    /// At most one for each context and object.
    pub entries: Table<Transition, POLICY_TRANSITIONS_MAX>,
}

impl Transitions {
    pub(crate) fn find(&self, from: ContextId, object: &Object<'_>) -> Option<ContextId> {
        let index = self.index_of(from, object)?;
        Some(self.entries[index].to)
    }

    pub(crate) fn remove(&mut self, from: ContextId, object: &Object<'_>) -> Option<Transition> {
        let index = self.index_of(from, object)?;
        self.entries.remove(index)
    }

    pub(crate) fn references(&self, context: ContextId) -> bool {
        let mut all = self.entries.iter();
        all.any(|transition| transition.from == context || transition.to == context)
    }

    fn index_of(&self, from: ContextId, object: &Object<'_>) -> Option<usize> {
        self.entries.iter().position(|transition| {
            transition.from == from && transition.object.as_object() == *object
        })
    }
}

/// Refuses a transition that would gain rights.
///
/// An untrusted context must keep its level: raising it would allow more reads, and lowering it more writes. A trusted
/// context can already write down, so it may lower its level but not raise it.
pub(crate) fn check_escalation(
    from: &SecurityContext,
    to: &SecurityContext,
) -> Result<(), PolicyError> {
    if to.is_trusted && !from.is_trusted {
        return Err(PolicyError::TransitionGainsTrust);
    }
    if !from.capabilities.contains_all(to.capabilities) {
        return Err(PolicyError::TransitionGainsCapabilities);
    }
    match from.is_trusted {
        true if to.level > from.level => Err(PolicyError::TransitionRaisesLevel),
        false if to.level != from.level => Err(PolicyError::TransitionChangesLevel),
        _ => Ok(()),
    }
}
