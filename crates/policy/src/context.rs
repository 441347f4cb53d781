//! Security contexts: their table, their subjects and their transitions.
//!
//! Invariant: no transition gains rights (`check_escalation`).

use crate::change::PolicyError;
use crate::limits::{POLICY_CONTEXTS_MAX, POLICY_NAME_MAX, POLICY_TRANSITIONS_MAX};
use crate::object::{Name, Object, ObjectName, Verb};
use crate::rule::Effect;
use crate::{Policy, builtin, decision};
use alloc::vec::Vec;
use rayos_base::capability::{Capability, CapabilitySet};
use rayos_base::fixed::{Full, Table};
use rayos_base::subject::Subject;

/// The index of a context in the context table.
///
/// Values beyond the end of the table identify the implicit contexts of users and tenants.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ContextId(u16);

const _: () = assert!(
    crate::limits::POLICY_CONTEXTS_MAX + rayos_base::limits::SUBJECTS_MAX <= 1 << u16::BITS
);

impl ContextId {
    /// Creates the id for `index`, which is not checked.
    pub(crate) const fn at(index: usize) -> Self {
        Self(index as u16)
    }

    pub const fn index(self) -> usize {
        self.0 as usize
    }
}

/// A set of 64 capability bits. The low bits have names; the others are reserved, and are only stored.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct CapabilityBits(pub u64);

impl CapabilityBits {
    pub const fn from_set(set: CapabilitySet) -> Self {
        Self(set.bits() as u64)
    }

    /// Returns the capabilities that have names, without the reserved bits.
    pub const fn to_set(self) -> CapabilitySet {
        CapabilitySet::from_bits(self.0 as u16)
    }

    pub(crate) const fn contains_all(self, others: Self) -> bool {
        self.0 & others.0 == others.0
    }
}

/// The owner of an object, or the identity of a context.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Owner {
    pub uid: u32,
    pub gid: u32,
}

impl Owner {
    pub(crate) const KERNEL: Self = Self { uid: 0, gid: 0 };

    /// Parses `UID:GID`.
    pub fn parse(word: &str) -> Option<Self> {
        let (uid, gid) = word.split_once(':')?;
        Some(Self {
            uid: parse_id(uid)?,
            gid: parse_id(gid)?,
        })
    }
}

impl core::fmt::Display for Owner {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "{}:{}", self.uid, self.gid)
    }
}

/// Parses a decimal number without a sign.
pub(crate) fn parse_id(word: &str) -> Option<u32> {
    let is_plain = word.bytes().all(|byte| byte.is_ascii_digit());
    is_plain.then(|| word.parse().ok())?
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SecurityContext {
    pub name: Name,
    pub level: SensitivityLevel,
    pub owner: Owner,
    /// The capabilities that a subject in this context may hold. Which ones it does hold depends on its grants.
    pub capabilities: CapabilityBits,
    /// Whether the context may write to objects at a lower level and access isolated objects. Only built-in contexts
    /// can be trusted.
    pub is_trusted: bool,
}

/// Whether `name` starts with a letter and contains only lower-case letters, digits, `-`, `_` and `.`.
pub fn is_valid_context_name(name: &str) -> bool {
    let is_valid = |byte: u8| {
        byte.is_ascii_lowercase() || byte.is_ascii_digit() || matches!(byte, b'-' | b'_' | b'.')
    };
    name.len() <= POLICY_NAME_MAX
        && name.as_bytes().first().is_some_and(u8::is_ascii_lowercase)
        && name.bytes().all(is_valid)
}

named_enum! {
    /// The sensitivity of a context or object, in ascending order. An isolated object is accessible only to its owner
    /// and to trusted contexts.
    #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
    pub enum SensitivityLevel {
        Public => "public",
        Internal => "internal",
        Private => "private",
        Isolated => "isolated",
    }
}

pub(crate) struct Contexts {
    /// Freed slots are `None` until they are reused.
    slots: Vec<Option<SecurityContext>>,
}

impl Contexts {
    pub(crate) fn new() -> Self {
        Self {
            slots: Vec::with_capacity(POLICY_CONTEXTS_MAX),
        }
    }

    pub(crate) fn slots(&self) -> &[Option<SecurityContext>] {
        &self.slots
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (ContextId, &SecurityContext)> {
        let slots = self.slots.iter().enumerate();
        slots.filter_map(|(index, context)| Some((ContextId::at(index), context.as_ref()?)))
    }

    pub(crate) fn get(&self, id: ContextId) -> Option<&SecurityContext> {
        self.slots.get(id.index())?.as_ref()
    }

    pub(crate) fn find(&self, name: &str) -> Option<ContextId> {
        let mut all = self.iter();
        all.find(|(_, context)| context.name == *name)
            .map(|(id, _)| id)
    }

    pub(crate) fn add(&mut self, context: SecurityContext) -> Result<ContextId, Full> {
        let free = self.slots.iter().position(Option::is_none);
        let index = free.unwrap_or(self.slots.len());
        if index == POLICY_CONTEXTS_MAX {
            return Err(Full);
        }
        if index == self.slots.len() {
            self.slots.push(None);
        }
        self.slots[index] = Some(context);
        Ok(ContextId::at(index))
    }

    pub(crate) fn remove(&mut self, id: ContextId) -> Option<SecurityContext> {
        self.slots.get_mut(id.index())?.take()
    }
}

impl Policy {
    /// The current context of a subject.
    pub fn context_of(&self, subject: Subject) -> ContextId {
        self.entered[subject.index()].unwrap_or(builtin::default_context(subject))
    }

    /// Whether the first rule that matches the access is a deny rule.
    pub fn is_explicitly_denied(&self, subject: Subject, verb: Verb, object: &Object<'_>) -> bool {
        let first = self.first_rule(self.context_of(subject), verb, object);
        first.is_some_and(|index| !self.rules[index].rule.effect.allows())
    }

    /// Returns the context that a subject in `from` enters by executing `object`, if a permitted transition exists.
    pub(crate) fn transition(&self, from: ContextId, object: &Object<'_>) -> Option<ContextId> {
        let to = self.transitions.find(from, object)?;
        let decision = self.check_in(from, Verb::Execute, object);
        decision.is_allowed().then_some(to)
    }

    /// Applies the transition for executing `object`, if there is one. The subject stays in the new context until
    /// `reset_context` is called.
    pub fn transition_on_exec(
        &mut self,
        subject: Subject,
        object: &Object<'_>,
    ) -> Option<ContextId> {
        let to = self.transition(self.context_of(subject), object)?;
        self.entered[subject.index()] = Some(to);
        self.epoch += 1;
        Some(to)
    }

    /// Moves the subject back to its default context. Returns `true` if the subject was in another context.
    pub fn reset_context(&mut self, subject: Subject) -> bool {
        let had_entered = self.entered[subject.index()].take().is_some();
        self.epoch += u64::from(had_entered);
        had_entered
    }

    /// The capabilities that `mandatory_mask` covers: all except `Administer`.
    pub const MASKED: CapabilitySet =
        CapabilitySet::ALL.without(CapabilitySet::of(Capability::Administer));

    /// Returns the capabilities that the levels and rules allow `subject` to use, whether or not it holds them. The
    /// result is valid until `epoch` changes.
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
        let Some(context) = &self.resolve_context(id) else {
            return CapabilitySet::NONE;
        };
        let is_allowed = |capability| {
            let (verbs, object) = decision::accesses_of(capability);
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

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Transition {
    pub from: ContextId,
    pub object: ObjectName,
    pub to: ContextId,
}

#[derive(Default)]
pub(crate) struct Transitions {
    /// The transitions. There is at most one for each pair of context and object.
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
    if from.is_trusted && to.level > from.level {
        return Err(PolicyError::TransitionRaisesLevel);
    }
    if !from.is_trusted && to.level != from.level {
        return Err(PolicyError::TransitionChangesLevel);
    }
    Ok(())
}
