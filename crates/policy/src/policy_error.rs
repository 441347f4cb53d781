//! Why a change of the policy was refused.

use core::fmt;

/// The tables of the policy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PolicyTable {
    Rules,
    Contexts,
    Labels,
    Transitions,
}

impl PolicyTable {
    pub const ALL: [Self; 4] = [Self::Rules, Self::Contexts, Self::Labels, Self::Transitions];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Rules => "rules",
            Self::Contexts => "contexts",
            Self::Labels => "labels",
            Self::Transitions => "transitions",
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PolicyError {
    Full(PolicyTable),
    NoSuchRule,
    NotAContextName,
    ContextExists,
    NoSuchContext,
    ContextIsBuiltin,
    ContextInUse,
    ContextIsReferenced,
    NoSuchLabel,
    TransitionExists,
    NoSuchTransition,
    /// The transition would move an untrusted context to a different level.
    TransitionChangesLevel,
    TransitionRaisesLevel,
    TransitionGainsTrust,
    TransitionGainsCapabilities,
    /// The subject's context has no transition to the target, or the subject may not execute the object.
    NoTransition,
    LocksOut,
}

impl PolicyError {
    pub const fn reason(self) -> &'static str {
        match self {
            Self::Full(PolicyTable::Rules) => "too many rules; remove one first",
            Self::Full(PolicyTable::Contexts) => "too many contexts; remove one first",
            Self::Full(PolicyTable::Labels) => "too many labels; remove one first",
            Self::Full(PolicyTable::Transitions) => "too many transitions; remove one first",
            Self::NoSuchRule => "no rule with that number; see security policies",
            Self::NotAContextName => {
                "a context name has lower-case letters, digits, -, _ and ., and starts with a letter"
            }
            Self::ContextExists => "a context or subject with that name already exists",
            Self::NoSuchContext => "no such context; see security contexts",
            Self::ContextIsBuiltin => "cannot remove a built-in context",
            Self::ContextInUse => "the context is in use; try again when its subject has left it",
            Self::ContextIsReferenced => {
                "the context is used by a transition; remove that first (see security transitions)"
            }
            Self::NoSuchLabel => "the object has no label of its own; see security label",
            Self::TransitionExists => {
                "that context already has a transition for that object; remove it first"
            }
            Self::NoSuchTransition => "no such transition; see security transitions",
            Self::TransitionChangesLevel => {
                "a transition from an untrusted context cannot change the level; choose a context of the same level"
            }
            Self::TransitionRaisesLevel => {
                "a transition cannot raise the level; choose a context of the same or a lower level"
            }
            Self::TransitionGainsTrust => {
                "a transition cannot lead from an untrusted to a trusted context"
            }
            Self::TransitionGainsCapabilities => {
                "a transition cannot gain capabilities; the new context may hold some that the old one may not"
            }
            Self::NoTransition => {
                "no permitted transition leads to that context; see security transitions"
            }
            Self::LocksOut => {
                "this would lock the serial console out of the security policy; keep a rule further up that allows it"
            }
        }
    }
}

impl fmt::Display for PolicyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.reason())
    }
}
