//! Reports of the measured boot and of TPM requests.

use super::boot::{MeasuredBoot, NOT_MEASURED, RootOfTrust};
use super::record::{NvRecordState, PolicyRecord};
use super::request::{NV_INDEX, TpmExchange, TpmRequest};
use super::verify::{EventLogMismatch, verify};
use rayos_base::digest::{Digest, Hex};
use rayos_base::report::Report;
use rayos_tpm::client::{QuoteReport, TpmOutput};
use rayos_tpm::limits::PCRS_SHOWN;

/// The purpose of a PCR.
pub const fn purpose(pcr: usize) -> &'static str {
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
    /// The name of the root of trust, as used in all reports.
    pub const fn root_name(&self) -> &'static str {
        match self.root() {
            RootOfTrust::Unknown => "unknown",
            RootOfTrust::Tpm => "tpm",
            RootOfTrust::Software(_) => "software (not attested)",
        }
    }

    /// The attestation state of the machine.
    pub fn state_name(&self) -> &'static str {
        match self.root() {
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
                NvRecordState::PolicyRecord(record) => self.report_record(record, report),
                state => report.fail(format_args!("{state}")),
            },
            TpmOutput::Extended | TpmOutput::Random(_) | TpmOutput::NvRemoved => {}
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
            .text("kept_by", self.root_name())
            .text("bank", "sha256");
        add_pcrs(pcrs, report);
    }

    fn report_verified(&self, pcrs: &[Digest; PCRS_SHOWN], report: &mut Report) {
        match verify(self.log(), pcrs) {
            Ok(()) => {
                report
                    .fields("verified")
                    .value("fits", true)
                    .text("registers", self.root_name())
                    .count("events", self.log().len() as u64)
                    .count("firmware_events", self.log().firmware_events() as u64)
                    .count("refused", self.log().refused());
            }
            Err(mismatch) => self.report_mismatch(&mismatch, report),
        }
    }

    fn report_mismatch(&self, mismatch: &EventLogMismatch, report: &mut Report) {
        let reason = mismatch.reason();
        match (mismatch.event(), mismatch.pcr()) {
            (Some(index), pcr) => {
                let event = self.log().events().nth(index);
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

    fn report_record(&self, record: &PolicyRecord, report: &mut Report) {
        report
            .fields("stored")
            .count("times", record.stored)
            .count("policy_version", record.policy_version)
            .value("policy", format_args!("{}", Hex(&record.policy_digest)))
            .value("is_in_force", self.is_active_policy(&record.policy_digest))
            .value("audit_head", format_args!("{}", Hex(&record.audit_head)))
            .count("audit_entries", record.audit_entries);
    }
}

fn add_pcrs(pcrs: &[Digest; PCRS_SHOWN], report: &mut Report) {
    let mut table = report.table("pcrs", columns![pcr sha256 what]);
    for (pcr, value) in pcrs.iter().enumerate() {
        table.row(cells! { pcr, format_args!("{}", Hex(value)), purpose(pcr) });
    }
}
