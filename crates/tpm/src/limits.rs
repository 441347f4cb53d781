//! Capacities of the TPM client and the event log.

limits! {
    /// Number of PCRs that are displayed and included in quotes.
    PCRS_SHOWN = 16;
    /// Maximum size of a TPM command or response. Every TPM supports this size.
    TPM_MESSAGE_BYTES_MAX = 3968;
    /// Maximum number of queued TPM jobs.
    TPM_JOBS_MAX = 32;
    /// Size of the policy record that is stored in the TPM.
    TPM_NV_BYTES = 256;
    /// The maximum size in bytes of the firmware's measurement log. QEMU's firmware uses 64 KiB.
    FIRMWARE_LOG_BYTES_MAX = 96 * 1024;
    /// The maximum size in bytes of the measurement log. The log also never exceeds 1/16 of the heap.
    EVENT_LOG_BYTES_MAX = 8 * 1024 * 1024;
}
