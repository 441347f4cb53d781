//! Capacities of the security policy.

limits! {
    /// Rules of the security policy.
    POLICY_RULES_MAX = 256;
    /// Security contexts.
    POLICY_CONTEXTS_MAX = 256;
    /// Objects with their own label.
    POLICY_LABELS_MAX = 256;
    /// Transitions between security contexts.
    POLICY_TRANSITIONS_MAX = 64;
    /// Bytes of a context's or an object's name.
    POLICY_NAME_MAX = 48;
}
