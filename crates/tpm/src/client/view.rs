//! A snapshot of the TPM client, for reports.

use super::job::TpmError;
use crate::codec::capability::{ActiveBanks, TpmIdentity};
use rayos_base::histogram::Histogram;
use rayos_base::tpm::TpmInfo;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TpmClientState {
    Absent,
    Starting,
    Ready,
    /// All jobs fail until `TpmClient::restart`.
    Failed(TpmError),
}

impl TpmClientState {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Absent => "absent",
            Self::Starting => "starting",
            Self::Ready => "ready",
            Self::Failed(_) => "failed",
        }
    }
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

#[derive(Clone, Debug)]
pub struct TpmClientView {
    pub state: TpmClientState,
    pub facts: Option<TpmInfo>,
    pub identity: TpmIdentity,
    pub banks: ActiveBanks,
    pub counters: Counters,
    pub waiting: usize,
    pub is_busy: bool,
}
