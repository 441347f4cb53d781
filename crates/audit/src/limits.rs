//! Capacities of the audit trail.

limits! {
    /// The maximum number of audit entries kept in memory.
    AUDIT_ENTRIES_MAX = 8208;
    /// The maximum length in bytes of an audit entry's text. Longer texts are truncated.
    AUDIT_TEXT_MAX = 96;
    /// The maximum length in bytes of an audit entry's object name. An entry and its hash take 192 bytes.
    AUDIT_OBJECT_MAX = 36;
    /// The maximum number of distinct denials whose repeats are being merged at the same time.
    AUDIT_REPEATS_MAX = 16;
    /// The maximum number of audit trail anchors kept in memory.
    AUDIT_ANCHORS_MAX = 16;
    /// The maximum number of compliance violations kept in memory.
    COMPLIANCE_VIOLATIONS_MAX = 64;
}
