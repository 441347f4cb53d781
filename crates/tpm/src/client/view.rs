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
        /// Commands given to the TPM.
        commands,
        /// Commands sent again because the TPM was busy.
        retries,
        /// Exchanges with the TPM without a complete answer.
        faults,
        /// Malformed answers of the TPM.
        malformed,
        /// Answers of the TPM with an error code.
        refusals,
        /// Tasks of several commands that the TPM has completed.
        jobs_done,
        /// Tasks of several commands that failed.
        jobs_failed,
        /// From a command to the TPM to its answer.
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
