//! TPM requests from commands, and their responses.
//!
//! Limits: `TPM_REQUESTS_MAX` at the same time.

use super::boot::{MeasuredBoot, RootOfTrust};
use super::record::{NvRecordState, PolicyRecord};
use rayos_base::fixed::Vec;
use rayos_base::limits::{TPM_NV_BYTES, TPM_REQUESTS_MAX};
use rayos_base::metric::Usage;
use rayos_base::oneshot::Sender;
use rayos_base::report::Report;
use rayos_base::time::Duration;
use rayos_base::token::Secret;
use rayos_tpm::client::{Nonce, TpmError, TpmJob, TpmJobId, TpmOutput};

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

/// A request in progress, later returned to the caller with its result.
pub struct TpmExchange {
    /// `None` once it was answered.
    reply: Option<Sender<Self>>,
    pub(super) kind: TpmRequest,
    state: RequestState,
    /// The length of the log when the TPM answered.
    pub(super) log_events: usize,
    pub(super) log_bytes: usize,
}

enum RequestState {
    /// Waits until the boot is measured.
    Waiting,
    Running(TpmJobId),
    Done(Result<TpmOutput, TpmError>),
    /// Answered from the emulated PCRs.
    Software,
}

impl TpmExchange {
    /// The TPM's result; `None` without a TPM.
    pub const fn outcome(&self) -> Option<&Result<TpmOutput, TpmError>> {
        match &self.state {
            RequestState::Done(result) => Some(result),
            _ => None,
        }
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
    all: Vec<TpmExchange, TPM_REQUESTS_MAX>,
    refused: u64,
}

impl Requests {
    pub fn usage(&self) -> Usage {
        usage!(TPM_REQUESTS_MAX, used: self.all.len(), refused: self.refused)
    }

    fn complete(&mut self, index: usize, state: RequestState) {
        if let Some(mut request) = self.all.remove(index)
            && let Some(reply) = request.reply.take()
        {
            request.state = state;
            reply.send(request);
        }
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
        self.requests.all.retain(|request| {
            let reply = request.reply.as_ref();
            reply.is_some_and(|reply| !reply.is_closed())
        });
        if self.requests.all.is_full() {
            self.requests.refused += 1;
            return Err(Self::FULL);
        }
        let state = match (self.root(), &kind) {
            (RootOfTrust::Tpm, _) => {
                let job = self.job_of(&kind, current, owner);
                let job = self.client.request(job).map_err(|_| Self::FULL)?;
                RequestState::Running(job)
            }
            (
                RootOfTrust::Unknown | RootOfTrust::Software(_),
                TpmRequest::Pcrs | TpmRequest::Verify,
            ) => RequestState::Waiting,
            (RootOfTrust::Unknown | RootOfTrust::Software(_), _) => return Err(Self::NO_TPM),
        };
        let request = TpmExchange {
            reply: Some(reply),
            kind,
            state,
            log_events: self.log().len(),
            log_bytes: self.log().bytes().len(),
        };
        // Free space was checked above.
        let _ = self.requests.all.push(request);
        self.complete_emulated();
        Ok(())
    }

    /// Emulated PCRs can be reported once the boot is measured.
    pub(super) fn complete_emulated(&mut self) {
        if !self.is_complete() {
            return;
        }
        let is_waiting = |request: &TpmExchange| matches!(request.state, RequestState::Waiting);
        while let Some(index) = self.requests.all.iter().position(is_waiting) {
            self.requests.complete(index, RequestState::Software);
        }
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
        let (events, bytes) = (self.log().len(), self.log().bytes().len());
        let is_match = |request: &TpmExchange| matches!(request.state, RequestState::Running(running) if running == job);
        let Some(index) = self.requests.all.iter().position(is_match) else {
            return;
        };
        let request = &mut self.requests.all[index];
        (request.log_events, request.log_bytes) = (events, bytes);
        let kind = request.kind.clone();
        let is_stored = kind == TpmRequest::Store && result.is_ok();
        if kind == TpmRequest::Load {
            self.nv_record = NvRecordState::of(&result);
        }
        self.requests.complete(index, RequestState::Done(result));
        if is_stored {
            // Reads the record back to show what is really stored.
            self.load_nv_record();
        }
    }
}

impl MeasuredBoot {
    pub fn report(&self, request: &TpmExchange, report: &mut Report) {
        match &request.state {
            RequestState::Waiting | RequestState::Running(_) => {}
            RequestState::Software => {
                let pcrs = self.log().expected().shown();
                self.report_pcrs(request, &pcrs, report);
            }
            RequestState::Done(Ok(answer)) => self.report_response(request, answer, report),
            RequestState::Done(Err(error)) => report.fail(format_args!("{error}")),
        }
    }
}
