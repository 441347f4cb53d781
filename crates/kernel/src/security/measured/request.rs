//! TPM requests from commands, and their responses.
//!
//! Limits: `TPM_REQUESTS_MAX` at the same time.

use super::boot::{MeasuredBoot, RootOfTrust};
use super::record::{NvRecordState, PolicyRecord};
use crate::security::limits::TPM_REQUESTS_MAX;
use rayos_base::fixed::Vec;
use rayos_base::metric::Usage;
use rayos_base::oneshot::Sender;
use rayos_base::report::Report;
use rayos_base::time::Duration;
use rayos_base::token::Secret;
use rayos_tpm::client::{Nonce, TpmError, TpmJob, TpmJobId, TpmOutput};
use rayos_tpm::limits::TPM_NV_BYTES;

/// A quote can take long: TPMs are slow, and other requests may be ahead of it.
pub const LIMIT: Duration = Duration::from_secs(60);
/// From the range for owner indices (TCG Registry of Reserved TPM 2.0 Handles, 2.2).
pub const NV_INDEX: u32 = 0x0180_5250;
const KEY_MAGIC: &[u8; 8] = b"RAYOSKEY";

/// A request to the TPM.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TpmRequest {
    /// Reads the PCRs.
    Pcrs,
    /// Compares the event log with the PCRs.
    Verify,
    Quote(Nonce),
    /// Stores the policy record.
    Store,
    /// Reads the policy record.
    Load,
    /// Stores a secret key.
    StoreKey(KeySlot, SecretKey),
    LoadKey(KeySlot),
}

/// The purpose of a key; each slot has its own index after `NV_INDEX`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeySlot {
    Signing = 1,
    Disk = 2,
}

pub type SecretKey = [u8; 32];

/// A request and its result.
pub struct TpmExchange {
    pub(super) kind: TpmRequest,
    outcome: Option<Result<TpmOutput, TpmError>>,
    /// The length of the log when the TPM answered.
    pub(super) log_events: usize,
    pub(super) log_bytes: usize,
}

struct PendingRequest {
    reply: Sender<TpmExchange>,
    kind: TpmRequest,
    /// `None` if the emulated PCRs will answer it.
    job: Option<TpmJobId>,
}

impl TpmExchange {
    /// The TPM's result; `None` without a TPM.
    pub const fn outcome(&self) -> Option<&Result<TpmOutput, TpmError>> {
        self.outcome.as_ref()
    }

    /// The key returned for `LoadKey`.
    pub fn key(&self) -> Option<SecretKey> {
        let Some(Ok(TpmOutput::NvLoaded(data))) = self.outcome() else {
            return None;
        };
        let key = data.strip_prefix(KEY_MAGIC)?.first_chunk();
        key.copied()
    }
}

#[derive(Default)]
pub(super) struct Requests {
    all: Vec<PendingRequest, TPM_REQUESTS_MAX>,
    refused: u64,
}

impl Requests {
    pub fn usage(&self) -> Usage {
        usage!(TPM_REQUESTS_MAX, used: self.all.len(), refused: self.refused)
    }

    fn take(&mut self, job: Option<TpmJobId>) -> Option<PendingRequest> {
        let index = self.all.iter().position(|request| request.job == job)?;
        self.all.remove(index)
    }
}

impl MeasuredBoot {
    const FULL: &str = "too many TPM requests are pending; try again";
    const NO_TPM: &str = "the PCRs are software (not attested); this command needs a TPM";

    /// Starts a request. `current` is the record that would be stored.
    pub fn start(
        &mut self,
        reply: Sender<TpmExchange>,
        kind: TpmRequest,
        current: &PolicyRecord,
        owner: Option<&Secret>,
    ) -> Result<(), &'static str> {
        self.requests.all.retain(|it| !it.reply.is_closed());
        if self.requests.all.is_full() {
            self.requests.refused += 1;
            return Err(Self::FULL);
        }
        let job = match (self.root(), &kind) {
            (RootOfTrust::Tpm, _) => {
                let job = self.job_of(&kind, current, owner);
                Some(self.client.request(job).map_err(|_| Self::FULL)?)
            }
            (_, TpmRequest::Pcrs | TpmRequest::Verify) => None,
            _ => return Err(Self::NO_TPM),
        };
        // Free space was checked above.
        let _ = self.requests.all.push(PendingRequest { reply, kind, job });
        self.complete_emulated();
        Ok(())
    }

    /// Emulated PCRs can be reported once the boot is measured.
    pub(super) fn complete_emulated(&mut self) {
        while self.is_complete()
            && let Some(request) = self.requests.take(None)
        {
            self.reply(request, None);
        }
    }

    fn reply(&self, request: PendingRequest, outcome: Option<Result<TpmOutput, TpmError>>) {
        request.reply.send(TpmExchange {
            kind: request.kind,
            outcome,
            log_events: self.log.len(),
            log_bytes: self.log.bytes().len(),
        });
    }

    fn job_of(&self, kind: &TpmRequest, current: &PolicyRecord, owner: Option<&Secret>) -> TpmJob {
        match kind {
            TpmRequest::Pcrs | TpmRequest::Verify => TpmJob::ReadPcrs,
            TpmRequest::Quote(nonce) => TpmJob::Quote {
                nonce: nonce.clone(),
            },
            TpmRequest::Store => {
                let before = self.nv_record().record().map_or(0, |record| record.stored);
                let record = PolicyRecord {
                    // The old value comes from the TPM, so it may be anything.
                    stored: before.saturating_add(1),
                    ..*current
                };
                TpmJob::NvStore {
                    index: NV_INDEX,
                    owner: owner.cloned(),
                    data: record.emit(),
                }
            }
            TpmRequest::Load => TpmJob::NvLoad { index: NV_INDEX },
            TpmRequest::StoreKey(slot, key) => {
                let mut data = [0; TPM_NV_BYTES];
                let content = KEY_MAGIC.iter().chain(key);
                data.iter_mut()
                    .zip(content)
                    .for_each(|(to, from)| *to = *from);
                TpmJob::NvStore {
                    index: NV_INDEX + *slot as u32,
                    owner: owner.cloned(),
                    data,
                }
            }
            TpmRequest::LoadKey(slot) => TpmJob::NvLoad {
                index: NV_INDEX + *slot as u32,
            },
        }
    }

    pub(super) fn on_request_done(&mut self, job: TpmJobId, result: Result<TpmOutput, TpmError>) {
        let Some(request) = self.requests.take(Some(job)) else {
            return;
        };
        match request.kind {
            TpmRequest::Load => self.nv_record = NvRecordState::of(&result),
            // Reads the record back to show what is really stored.
            TpmRequest::Store if result.is_ok() => self.load_nv_record(),
            _ => {}
        }
        self.reply(request, Some(result));
    }

    pub fn report(&self, request: &TpmExchange, report: &mut Report) {
        match &request.outcome {
            None => {
                let pcrs = self.log().expected().shown();
                self.report_pcrs(request, &pcrs, report);
            }
            Some(Ok(answer)) => self.report_response(request, answer, report),
            Some(Err(error)) => report.fail(format_args!("{error}")),
        }
    }
}
