//! Capacities of the TPM client.

limits! {
    /// Number of PCRs that are displayed and included in quotes.
    PCRS_SHOWN = 16;
    /// Maximum size of a TPM command or response. Every TPM supports this size.
    TPM_MESSAGE_BYTES_MAX = 3968;
    /// Maximum number of queued TPM jobs.
    TPM_JOBS_MAX = 32;
    /// Size of the policy record that is stored in the TPM.
    TPM_NV_BYTES = 256;
}
