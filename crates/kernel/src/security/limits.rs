//! Capacities of users, the audit trail and measured boot.

limits! {
    /// The SSH keys and API tokens of all users together.
    USER_CREDENTIALS_MAX = 512;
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
    /// The maximum size in bytes of the firmware's measurement log. QEMU's firmware uses 64 KiB.
    FIRMWARE_LOG_BYTES_MAX = 96 * 1024;
    /// The maximum size in bytes of the measurement log. The log also never exceeds 1/16 of the heap.
    EVENT_LOG_BYTES_MAX = 8 * 1024 * 1024;
    /// The maximum number of TPM commands that users can run at the same time.
    TPM_REQUESTS_MAX = 6;
}
