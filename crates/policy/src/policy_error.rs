//! Why a change of the policy was refused.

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
