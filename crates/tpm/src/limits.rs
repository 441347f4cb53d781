//! Capacities of the TPM client.

limits! {
    /// PCRs that are shown and quoted.
    PCRS_SHOWN = 16;
    /// Bytes of a TPM command or response; every TPM supports 4 KiB minus a header.
    TPM_MESSAGE_BYTES_MAX = 3968;
    /// Queued jobs of the TPM.
    TPM_JOBS_MAX = 32;
    /// Bytes of the policy record stored in the TPM.
    TPM_NV_BYTES = 256;
}
