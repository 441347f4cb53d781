//! TPM requests from commands, and reports on their results and the boot.
//!
//! Limits: `TPM_REQUESTS_MAX` at the same time.

use super::boot::{MeasuredBoot, NOT_MEASURED, RootOfTrust};
use super::record::{NvRecordState, PolicyRecord};
use crate::security::limits::TPM_REQUESTS_MAX;
use rayos_base::digest::{Digest, Hex};
use rayos_base::fixed::Vec;
use rayos_base::metric::Usage;
use rayos_base::oneshot::Sender;
use rayos_base::report::Fields;
use rayos_base::report::Report;
use rayos_base::time::Duration;
use rayos_base::token::Secret;
use rayos_tpm::client::{Nonce, QuoteReport, TpmError, TpmJob, TpmJobId, TpmOutput};
use rayos_tpm::codec::pcr::PcrSelection;
use rayos_tpm::event_log::{EventLogMismatch, verify};
use rayos_tpm::limits::{PCRS_SHOWN, TPM_NV_BYTES};

/// The timeout of a request. It is long because TPMs are slow, and a quote may queue behind other requests.
pub const TPM_TIMEOUT: Duration = Duration::from_secs(60);
/// The NV index of the policy record, from the owner range (TCG Registry of Reserved TPM 2.0 Handles, 2.2).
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
    Seal {
        secret: SecretKey,
        policy: Digest,
    },
    Unseal(alloc::vec::Vec<u8>, PcrSelection),
}

/// Identifies a stored key by its purpose. Each slot has its own NV index, following `NV_INDEX`.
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
    /// The TPM job, or `None` if the emulated PCRs will answer the request.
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
    pub(super) fn usage(&self) -> Usage {
        usage!(TPM_REQUESTS_MAX, used: self.all.len(), refused: self.refused)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    fn take(&mut self, job: Option<TpmJobId>) -> Option<PendingRequest> {
        let index = self.all.iter().position(|request| request.job == job)?;
        self.all.remove(index)
    }
}

/// The purpose of a PCR.
pub const fn pcr_purpose(pcr: usize) -> &'static str {
    match pcr {
        0 => "firmware code",
        1 => "firmware configuration",
        2 => "option ROM code",
        3 => "option ROM configuration",
        4 => "boot configuration",
        5 => "partition table",
        6 => "platform manufacturer",
        7 => "secure boot policy",
        8 => "kernel",
        9 => "RAM disk",
        10 => "security policy",
        11 => "workload launches",
        12 => "audit trail",
        _ => "unused",
    }
}

const SELECTION: &str = "0,1,2,3,4,5,6,7,8,9,10,11,12,13,14,15";

impl MeasuredBoot {
    const FULL: &str = "too many TPM requests are pending; try again";
    const NO_TPM: &str = "the PCRs are software (not attested); this command needs a TPM";

    /// Starts a request. `current` is the record to write if the request is `Store`.
    pub fn start_request(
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
        let job = match (self.root_of_trust(), &kind) {
            (RootOfTrust::Tpm, _) => {
                let job = self.job_of(&kind, current, owner);
                Some(self.client.submit(job).map_err(|_| Self::FULL)?)
            }
            (_, TpmRequest::Pcrs | TpmRequest::Verify) => None,
            _ => return Err(Self::NO_TPM),
        };
        // Free space was checked above.
        let _ = self.requests.all.push(PendingRequest { reply, kind, job });
        self.complete_emulated();
        Ok(())
    }

    /// Answers pending requests from the emulated PCRs, once all phases have been measured.
    pub(super) fn complete_emulated(&mut self) {
        while self.is_complete()
            && !self.is_kernel_deferred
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
            log_bytes: self.log.as_bytes().len(),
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
                    // Saturate, because the old count comes from the TPM and may have any value.
                    stored: before.saturating_add(1),
                    ..*current
                };
                TpmJob::NvStore {
                    index: NV_INDEX,
                    owner: owner.cloned(),
                    data: record.to_bytes(),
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
            &TpmRequest::Seal { secret, policy } => TpmJob::Seal { secret, policy },
            TpmRequest::Unseal(sealed, selection) => TpmJob::Unseal {
                sealed: sealed.clone(),
                selection: *selection,
            },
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
            TpmRequest::Load => self.nv_record = NvRecordState::from_result(&result),
            // Reads the record back to show what is really stored.
            TpmRequest::Store if result.is_ok() => self.load_nv_record(),
            _ => {}
        }
        self.reply(request, Some(result));
    }

    pub fn report_exchange(&self, request: &TpmExchange, report: &mut Report) {
        match &request.outcome {
            None => {
                let pcrs = self.event_log().expected_pcrs().first_pcrs();
                self.report_pcrs(request, &pcrs, report);
            }
            Some(Ok(answer)) => self.report_response(request, answer, report),
            Some(Err(error)) => report.fail(format_args!("{error}")),
        }
    }

    /// The name of the root of trust, as used in all reports.
    pub const fn root_of_trust_name(&self) -> &'static str {
        match self.root_of_trust() {
            RootOfTrust::Unknown => "unknown",
            RootOfTrust::Tpm => "tpm",
            RootOfTrust::Software(_) => "software (not attested)",
        }
    }

    /// The attestation state of the machine.
    pub fn state_name(&self) -> &'static str {
        match self.root_of_trust() {
            RootOfTrust::Software(_) => "software (not attested)",
            RootOfTrust::Unknown => "measuring",
            RootOfTrust::Tpm if !self.is_complete() => "measuring",
            RootOfTrust::Tpm if self.is_attested() => "attested",
            RootOfTrust::Tpm => self.unattested_reason().unwrap_or(NOT_MEASURED),
        }
    }

    pub(super) fn report_response(
        &self,
        request: &TpmExchange,
        response: &TpmOutput,
        report: &mut Report,
    ) {
        match response {
            TpmOutput::Pcrs(pcrs) => self.report_pcrs(request, &pcrs.values, report),
            TpmOutput::Quote(quote) => self.report_quote(request, quote, report),
            TpmOutput::NvStored { is_new } => {
                report
                    .fields("stored")
                    .value("index", format_args!("{NV_INDEX:#010x}"))
                    .value("is_new", *is_new);
            }
            TpmOutput::NvLoaded(_) => match self.nv_record() {
                NvRecordState::PolicyRecord(record) => {
                    let is_in_force = self.is_active_policy(&record.policy_digest);
                    record.write_fields(is_in_force, &mut report.fields("stored"));
                }
                state => report.fail(format_args!("{state}")),
            },
            TpmOutput::Extended
            | TpmOutput::Random(_)
            | TpmOutput::Sealed(_)
            | TpmOutput::Unsealed(_) => {}
        }
    }

    pub(super) fn report_pcrs(
        &self,
        request: &TpmExchange,
        pcrs: &[Digest; PCRS_SHOWN],
        report: &mut Report,
    ) {
        if request.kind == TpmRequest::Verify {
            return self.report_verified(pcrs, report);
        }
        report
            .fields("registers")
            .text("root_of_trust", self.root_of_trust_name())
            .text("bank", "sha256");
        add_pcrs(pcrs, report);
    }

    fn report_verified(&self, pcrs: &[Digest; PCRS_SHOWN], report: &mut Report) {
        match verify(self.event_log(), pcrs) {
            Ok(()) => {
                report
                    .fields("verified")
                    .value("log_matches_pcrs", true)
                    .text("registers", self.root_of_trust_name())
                    .count("events", self.event_log().len() as u64)
                    .count(
                        "firmware_events",
                        self.event_log().firmware_event_count() as u64,
                    )
                    .count("refused", self.event_log().refused_count());
            }
            Err(mismatch) => self.report_mismatch(&mismatch, report),
        }
    }

    fn report_mismatch(&self, mismatch: &EventLogMismatch, report: &mut Report) {
        let reason = mismatch.reason();
        match (mismatch.event(), mismatch.pcr()) {
            (Some(index), pcr) => {
                let event = self.event_log().events().nth(index);
                let text = event.and_then(|event| event.text()).unwrap_or("no text");
                let pcr = pcr.or(event.map(|event| event.pcr)).unwrap_or_default();
                report.fail(format_args!(
                    "event {index} (PCR {pcr}, \"{text}\") does not match: {reason}"
                ));
            }
            (None, Some(pcr)) => report.fail(format_args!(
                "PCR {pcr} does not match: it was extended, but the log has no event for it"
            )),
            (None, None) => report.fail(format_args!(
                "the event log does not match the PCRs: {reason}"
            )),
        }
    }

    fn report_quote(&self, request: &TpmExchange, quote: &QuoteReport, report: &mut Report) {
        let facts = self.tpm().facts;
        let interface = facts.map_or("unknown", |facts| facts.interface);
        report
            .fields("quote")
            .value("nonce", format_args!("{}", Hex(&quote.nonce)))
            .text("interface", interface)
            .text("key", "ecdsa-p256-sha256")
            .value("message", format_args!("{}", Hex(&quote.message)))
            .value("signature", format_args!("{}", Hex(&quote.signature)))
            .value("public", format_args!("{}", Hex(&quote.public)))
            .text("bank", "sha256")
            .text("selection", SELECTION)
            .count("log_bytes", request.log_bytes as u64)
            .count("log_events", request.log_events as u64);
        add_pcrs(&quote.pcrs.values, report);
    }
}

impl PolicyRecord {
    pub fn write_fields(&self, is_in_force: bool, fields: &mut Fields<'_>) {
        fields
            .count("write_count", self.stored)
            .count("policy_version", self.policy_version)
            .value("policy", format_args!("{}", Hex(&self.policy_digest)))
            .value("active", is_in_force)
            .value("audit_head", format_args!("{}", Hex(&self.audit_head)))
            .count("audit_entries", self.audit_entries);
    }
}

fn add_pcrs(pcrs: &[Digest; PCRS_SHOWN], report: &mut Report) {
    let mut table = report.table("pcrs", columns![pcr sha256 description]);
    for (pcr, value) in pcrs.iter().enumerate() {
        table.row(cells! { pcr, format_args!("{}", Hex(value)), pcr_purpose(pcr) });
    }
}
