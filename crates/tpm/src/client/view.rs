//! The state and the counters of the TPM client.

use super::job::TpmError;
use rayos_base::histogram::Histogram;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TpmClientState {
    Absent,
    Starting,
    Ready,
    /// All jobs fail until `TpmClient::restart`.
    Failed(TpmError),
}

counters! {
    /// Totals since boot.
    pub struct Counters: "tpm" {
        /// Commands sent to the TPM.
        commands,
        /// Commands retried because the TPM was busy.
        retries,
        /// TPM commands that did not receive a complete response.
        faults,
        /// Malformed TPM responses.
        malformed,
        /// TPM responses with an error code.
        refusals,
        /// TPM jobs (command sequences) that succeeded.
        jobs_done,
        /// TPM jobs (command sequences) that failed.
        jobs_failed,
        /// Time from sending a TPM command to receiving its response.
        latency: Histogram,
    }
}
