//! `tpm`: shows the measured boot, and requests PCRs, quotes and NV records.

use crate::security::measured::boot::RootOfTrust;
use crate::security::measured::request::{self, TpmRequest};
use crate::security::{Lookup, Security, request_tpm};
use crate::subsystem::*;
use rayos_base::digest::{Hex, parse_hex};
use rayos_base::hash::HashAlgorithm;
use rayos_base::report::Report;
use rayos_base::report::Value;
use rayos_tpm::client::Nonce;
use rayos_tpm::codec::attest::NONCE_BYTES_MAX;
use rayos_tpm::event_log::format::kind_name;
use rayos_tpm::limits::EVENT_LOG_BYTES_MAX;

const OFFSET: ArgumentKind = ArgumentKind::Number {
    min: 0,
    max: EVENT_LOG_BYTES_MAX as u64,
};
const FIRST_EVENT: Argument = optional("FIRST", OFFSET).named("--from");
const FIRST_BYTE: Argument = optional("OFFSET", OFFSET).named("--offset");

pub(crate) const COMMANDS: CommandTable = &[command(
    Group::Security,
    "tpm",
    "show the measured boot, and get quotes from the TPM",
    "Without a TPM, the PCRs are emulated in memory and reported as software (not attested), and the kernel is measured only when they are first read. NONCE is up to 64 bytes in hexadecimal; a verifier uses a new one for each quote. Boot with tpm=off to ignore the TPM, and with tpm-owner=SECRET to set its owner authorisation.",
    actions! {
        "status" [] "show the state of the TPM, the event log and the measured boot",
            READ_ONLY, read_only(status);
        "pcrs" [] "read the PCRs", AUDIT, mutating(|_, _, _| request(TpmRequest::Pcrs));
        "log" [FIRST_EVENT] "list 256 events of the event log: the newest, or from FIRST on",
            READ_ONLY, read_only(log);
        "log export" [FIRST_BYTE]
            "export the event log in hexadecimal, from OFFSET on", READ_ONLY, read_only(export);
        "quote" [required("NONCE", ArgumentKind::Text)]
            "get a quote: the PCRs and NONCE, signed by the TPM", AUDIT, mutating(quote);
        "nv" [] "show the policy record in the TPM's NV memory", READ_ONLY, read_only(nv_record);
        "nv store" [] "store the digest of the policy in force in NV memory",
            ADMINISTER, mutating(|_, _, _| request(TpmRequest::Store));
        "nv load" [] "read the policy record from NV memory again",
            AUDIT, mutating(|_, _, _| request(TpmRequest::Load));
        "verify" [] "replay the event log and compare it with the PCRs",
            AUDIT, mutating(|_, _, _| request(TpmRequest::Verify));
    },
).with_examples(&["tpm pcrs", "tpm verify"])];

/// The maximum number of log bytes exported in one report. Each byte takes two hexadecimal digits.
const EXPORT_BYTES: usize = 8 * 1024;
/// Maximum number of events in one report.
const EVENTS_SHOWN: usize = 256;

fn status(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let measured = &cx.get::<Security>().measured;
    let tpm = measured.tpm();
    let log = measured.event_log();
    let reason = match measured.root_of_trust() {
        RootOfTrust::Software(reason) => reason.as_str(),
        RootOfTrust::Unknown | RootOfTrust::Tpm => "none",
    };
    report
        .fields("tpm")
        .text("state", measured.state_name())
        .text("registers", measured.root_of_trust_name())
        .text("reason", reason)
        .value("interface", known(tpm.facts.map(|facts| facts.interface)))
        .value("manufacturer", known(Some(&tpm.identity.manufacturer)))
        .value("vendor", known(Some(&tpm.identity.vendor)))
        .value("firmware_version", tpm.identity.firmware_version)
        .counters(&tpm.counters)
        .value("max_ns", tpm.counters.latency.longest());

    report
        .fields("event log")
        .count("events", log.len() as u64)
        .count("firmware_events", log.firmware_event_count() as u64)
        .text("firmware_log", measured.firmware_log_status())
        .count("bytes", log.as_bytes().len() as u64)
        .count("refused", log.refused_count());

    let mut table = report.table("phases", columns![phase state at_ns]);
    for (phase, ended) in measured.phase_end_times() {
        let state = match ended {
            Some(_) => "measured",
            None => "pending",
        };
        table.row(cells! { phase.name(), state, ended });
    }
    Ok(())
}

/// Converts a device string to a report value. A missing or empty string is shown as unknown.
fn known(text: Option<&str>) -> Value<'_> {
    match text {
        None | Some("") => Value::Unknown,
        Some(text) => Value::Text(text),
    }
}

fn log(call: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let log = cx.get::<Security>().measured.event_log();
    let mut table = report.table("events", columns![event pcr type sha256 description]);
    let newest = log.len().saturating_sub(EVENTS_SHOWN);
    let first = call
        .number(FIRST_EVENT)
        .map_or(newest, |first| first as usize);
    for (index, event) in log.events().enumerate().skip(first).take(EVENTS_SHOWN) {
        let number = format_args!("{:#010x}", event.kind);
        let kind = kind_name(event.kind).map_or(Value::Format(number), Value::Text);
        let digest = event.digest(log.banks(), HashAlgorithm::Sha256);
        let digits = Hex(digest.unwrap_or_default());
        let digits = format_args!("{digits}");
        table.row(cells! {
            index, event.pcr, kind, digest.map_or(Value::Unknown, |_| Value::Format(digits)),
            event.text().unwrap_or_default()
        });
    }
    Ok(())
}

fn export(call: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let bytes = cx.get::<Security>().measured.event_log().as_bytes();
    let offset = call.number(FIRST_BYTE).unwrap_or_default() as usize;
    let offset = offset.min(bytes.len());
    let end = bytes.len().min(offset + EXPORT_BYTES);
    let next = (end < bytes.len()).then_some(end as u64);
    report
        .fields("log")
        .count("total_bytes", bytes.len() as u64)
        .count("offset_bytes", offset as u64)
        .value("next_offset_bytes", next)
        .value("bytes", format_args!("{}", Hex(&bytes[offset..end])));
    Ok(())
}

fn quote(call: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    let word = call.text(0).unwrap_or_default();
    let mut nonce = Nonce::new();
    let mut bytes = [0; NONCE_BYTES_MAX];
    let read = parse_hex(word, &mut bytes).filter(|bytes| !bytes.is_empty());
    // Cannot fail: the buffer has room for the longest nonce.
    let copied = read.map(|bytes| nonce.extend_from_slice(bytes));
    match copied {
        Some(Ok(())) => request(TpmRequest::Quote(nonce)),
        _ => Err(Failure::malformed(format_args!(
            "invalid nonce \"{}\"; use 1 to 64 bytes in hexadecimal",
            call.excerpt(0)
        ))),
    }
}

fn request(wanted: TpmRequest) -> CommandResult {
    Ok(CommandOutcome::wait(
        request::TPM_TIMEOUT,
        async move |mut cx| {
            let response = cx.request(|kernel, reply| request_tpm(kernel, wanted, reply));
            let response = response.await?;
            cx.with(|kernel, report| {
                let measured = &kernel.get::<Security>().measured;
                measured.report_exchange(&response, report);
            });
            Ok(())
        },
    ))
}

fn nv_record(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let security = cx.get::<Security>();
    let measured = &security.measured;
    let mut fields = report.fields("nv");
    fields.value("state", format_args!("{}", measured.nv_record()));
    if let Some(record) = measured.nv_record().record() {
        let is_in_force = record.policy_digest == *security.policy.digest();
        record.write_fields(is_in_force, &mut fields);
    }
    Ok(())
}
