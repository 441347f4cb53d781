//! Capacities of the security policy.

limits! {
    /// The maximum number of rules in the security policy.
    POLICY_RULES_MAX = 256;
    /// The maximum number of security contexts.
    POLICY_CONTEXTS_MAX = 256;
    /// The maximum number of objects that have their own security label.
    POLICY_LABELS_MAX = 256;
    /// The maximum number of transitions between security contexts.
    POLICY_TRANSITIONS_MAX = 64;
    /// The maximum length of the name of a security context or object, in bytes.
    POLICY_NAME_MAX = 48;
}
