//! Capacities of the audit trail and measured boot.

limits! {
    /// Audit entries in memory.
    AUDIT_ENTRIES_MAX = 8192;
    /// Bytes of an audit entry's text; longer texts are truncated.
    AUDIT_TEXT_MAX = 96;
    /// Bytes of an audit entry's object name, chosen so that an entry and its hash take 192 bytes.
    AUDIT_OBJECT_MAX = 36;
    /// Distinct denials tracked at once so that their repeats can be merged into one audit entry.
    AUDIT_REPEATS_MAX = 16;
    /// Audit trail anchors kept in memory.
    AUDIT_ANCHORS_MAX = 16;
    /// Compliance violations kept in memory.
    COMPLIANCE_VIOLATIONS_MAX = 64;
    /// Bytes of the firmware's measurement log; QEMU's firmware uses 64 KiB.
    FIRMWARE_LOG_BYTES_MAX = 96 * 1024;
    /// Bytes of the measurement log, at most 1/16 of the heap; `tpm verify` hashes all of it.
    EVENT_LOG_BYTES_MAX = 8 * 1024 * 1024;
    /// Concurrent TPM commands of users.
    TPM_REQUESTS_MAX = 6;
}
