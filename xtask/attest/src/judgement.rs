//! Checks the evidence and compares it with the expected measurements.

use serde_json::{Value, json};

use super::bank::{Bank, hex};
use super::event_log::{
    EV_EFI_BOOT_SERVICES_APPLICATION, EV_IPL, EV_SEPARATOR, Event, EventLog, PCR_COUNT,
};
use super::evidence::{Evidence, EvidenceFiles};
use super::golden::{
    BOOT_APPLICATION, ExpectedMeasurement, GoldenValues, KERNEL_FILE, MeasuredValue,
};
use super::quote::{AttestationKey, Quote};
use super::tools;

/// A check of the evidence that is independent of what was booted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EvidenceCheck {
    pub name: &'static str,
    /// The reason for failure, if any.
    pub problem: Option<String>,
}

/// The result of comparing one measurement with its expected value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    AsBuilt,
    Changed { expected: String, measured: String },
    Missing { expected: String },
    Repeated { count: usize },
    Unexpected { measured: String },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MeasurementResult {
    pub name: String,
    pub pcr: usize,
    pub verdict: Verdict,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Appraisal {
    pub checks: Vec<EvidenceCheck>,
    pub items: Vec<MeasurementResult>,
}

/// Kernel measurements that do not depend on the build.
const RUNTIME_EVENTS: [&str; 4] = ["loader", "policy", "launch", "audit"];
/// The PCRs reserved for measurements of the build. Unexpected firmware events in them are reported.
const BUILD_PCRS: std::ops::RangeInclusive<usize> = 8..=9;

impl Appraisal {
    pub fn from_evidence(
        evidence: &Evidence,
        files: &EvidenceFiles,
        golden: &GoldenValues,
    ) -> anyhow::Result<Appraisal> {
        let mut checks = Vec::new();
        let mut check = |name, problem| checks.push(EvidenceCheck { name, problem });
        check("signature", signature_problem(evidence, files)?);
        check("key", key_problem(evidence));
        check("quote", quote_problem(evidence));
        let log = EventLog::parse(&evidence.log);
        check("event log", log.as_ref().err().map(|it| format!("{it:#}")));
        if let Ok(log) = &log {
            check("texts", text_problem(log));
            check("registers", register_problem(log, evidence));
            check("tpm2_eventlog", reader_problem(log, files));
        }
        let items = compare_measurements(&log.unwrap_or_default(), golden);
        Ok(Appraisal { checks, items })
    }

    pub fn is_ok(&self) -> bool {
        self.checks.iter().all(|check| check.problem.is_none())
            && self
                .items
                .iter()
                .all(|item| item.verdict == Verdict::AsBuilt)
    }

    pub fn to_json(&self) -> Value {
        let checks = self.checks.iter().map(|check| {
            json!({ "name": check.name, "ok": check.problem.is_none(), "problem": check.problem })
        });
        let items = self.items.iter().map(|item| {
            json!({ "name": item.name, "pcr": item.pcr, "ok": item.verdict == Verdict::AsBuilt,
                "verdict": item.verdict.to_string() })
        });
        json!({
            "ok": self.is_ok(),
            "checks": checks.collect::<Vec<_>>(),
            "items": items.collect::<Vec<_>>(),
        })
    }
}

impl std::fmt::Display for Verdict {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Verdict::AsBuilt => formatter.write_str("as built"),
            Verdict::Changed { expected, measured } => {
                write!(
                    formatter,
                    "changed: expected {expected}, measured {measured}"
                )
            }
            Verdict::Missing { expected } => {
                write!(formatter, "missing: expected {expected}, measured nothing")
            }
            Verdict::Repeated { count } => write!(formatter, "measured {count} times"),
            Verdict::Unexpected { measured } => {
                write!(formatter, "unexpected: measured {measured}")
            }
        }
    }
}

/// Verifies the signature with an independent tool.
fn signature_problem(evidence: &Evidence, files: &EvidenceFiles) -> anyhow::Result<Option<String>> {
    let output = tools::check_quote(files, &evidence.nonce)?;
    Ok((!output.success).then(|| {
        let reason = output.stderr.lines().next().unwrap_or("it says nothing");
        format!("{} refuses it: {reason}", tools::CHECK_QUOTE_TOOL)
    }))
}

fn key_problem(evidence: &Evidence) -> Option<String> {
    match AttestationKey::parse(&evidence.public) {
        Ok(key) => {
            let missing = key.missing_attributes();
            (!missing.is_empty()).then(|| format!("the key is not {}", missing.join(", ")))
        }
        Err(error) => Some(format!("{error:#}")),
    }
}

fn quote_problem(evidence: &Evidence) -> Option<String> {
    match Quote::parse(&evidence.message) {
        Ok(quote) => quote.find_mismatch(&evidence.nonce, &evidence.registers),
        Err(error) => Some(format!("{error:#}")),
    }
}

/// Checks that each event's data matches its digests. Otherwise the data would not describe what was really measured.
fn text_problem(log: &EventLog<'_>) -> Option<String> {
    let is_hashed = |event: &&Event<'_>| match event.rayos_text() {
        Some(text) => text != KERNEL_FILE,
        None => event.kind == EV_SEPARATOR,
    };
    log.events.iter().filter(is_hashed).find_map(|event| {
        let bank = event.mismatched_bank()?.name();
        Some(format!(
            "{} does not have the {bank} digest beside it",
            describe(event)
        ))
    })
}

fn register_problem(log: &EventLog<'_>, evidence: &Evidence) -> Option<String> {
    if !log.banks.contains(&Bank::Sha256) {
        return Some("the log has no SHA-256 digests".to_string());
    }
    let replayed = log.replay(Bank::Sha256);
    let touched = log.events.iter().map(|event| event.pcr);
    let quoted = |number: &usize| evidence.registers.iter().any(|(it, _)| it == number);
    if let Some(number) = touched
        .into_iter()
        .find(|number| !quoted(number) && *number < 16)
    {
        return Some(format!(
            "register {number} is in the log and not in the quote"
        ));
    }
    let differs = evidence
        .registers
        .iter()
        .find(|(number, value)| replayed[*number] != value);
    differs.map(|(number, value)| {
        let replayed = hex(&replayed[*number]);
        format!(
            "register {number} is {} and the log says {replayed}",
            hex(value)
        )
    })
}

/// Checks that our replay agrees with `tpm2_eventlog` in every bank.
fn reader_problem(log: &EventLog<'_>, files: &EvidenceFiles) -> Option<String> {
    let computed = match tools::replay(files) {
        Ok(computed) => computed,
        Err(error) => return Some(format!("{error:#}")),
    };
    for bank in &log.banks {
        let own = log.replay(*bank);
        let Some(others) = computed.get(bank) else {
            return Some(format!("it computes no registers of {}", bank.name()));
        };
        for (number, value) in others {
            if *number >= PCR_COUNT || own[*number] != *value {
                return Some(format!(
                    "it computes another {} register {number}",
                    bank.name()
                ));
            }
        }
    }
    None
}

/// Verdicts for all expected measurements, followed by the unexpected events.
pub fn compare_measurements(log: &EventLog<'_>, golden: &GoldenValues) -> Vec<MeasurementResult> {
    let mut items: Vec<MeasurementResult> = golden
        .0
        .iter()
        .map(|expected| compare(log, expected))
        .collect();
    for event in &log.events {
        if !golden.0.iter().any(|expected| is_about(event, expected)) && is_of_interest(event) {
            let measured = describe(event);
            items.push(MeasurementResult {
                name: "other".to_string(),
                pcr: event.pcr,
                verdict: Verdict::Unexpected { measured },
            });
        }
    }
    items
}

fn compare(log: &EventLog<'_>, expected: &ExpectedMeasurement) -> MeasurementResult {
    let events: Vec<_> = log
        .events
        .iter()
        .filter(|event| is_about(event, expected))
        .collect();

    let verdict = match (events.as_slice(), &expected.measured) {
        ([], _) => Verdict::Missing {
            expected: expected_text(expected),
        },
        ([event], MeasuredValue::Text(text)) => {
            let measured = event.rayos_text().and_then(|text| text.split_once(' '));
            let measured = measured.map_or("", |(_, text)| text);
            if measured == text {
                Verdict::AsBuilt
            } else {
                let expected = text.clone();
                let measured = measured.to_string();
                Verdict::Changed { expected, measured }
            }
        }
        ([event], MeasuredValue::Digests(digests)) => {
            // Check every bank in the log; otherwise a machine could lie in an unchecked one.
            let is_built = |digest: &(Bank, &[u8])| {
                digests
                    .iter()
                    .any(|(bank, built)| (*bank, built.as_slice()) == *digest)
            };
            match event.digests.iter().find(|digest| !is_built(digest)) {
                None => Verdict::AsBuilt,
                Some((bank, measured)) => {
                    let built = digests.iter().find(|(it, _)| it == bank);
                    let text = |digest: &[u8]| format!("{}={}", bank.name(), hex(digest));
                    Verdict::Changed {
                        expected: built.map_or("nothing".to_string(), |(_, built)| text(built)),
                        measured: text(measured),
                    }
                }
            }
        }
        (several, _) => Verdict::Repeated {
            count: several.len(),
        },
    };

    MeasurementResult {
        name: expected.name.to_string(),
        pcr: expected.pcr,
        verdict,
    }
}

/// Whether `event` is the measurement of `expected`, regardless of its value.
fn is_about(event: &Event<'_>, expected: &ExpectedMeasurement) -> bool {
    if event.pcr != expected.pcr {
        return false;
    }
    if expected.name == BOOT_APPLICATION {
        return event.kind == EV_EFI_BOOT_SERVICES_APPLICATION;
    }
    let name = event.rayos_text().and_then(|text| text.split(' ').next());
    event.kind == EV_IPL && name == Some(expected.name)
}

/// Whether to report an unexpected event. Firmware events outside the build PCRs are ignored.
fn is_of_interest(event: &Event<'_>) -> bool {
    match event.rayos_text() {
        Some(text) => !RUNTIME_EVENTS.contains(&text.split(' ').next().unwrap_or_default()),
        None => BUILD_PCRS.contains(&event.pcr),
    }
}

fn expected_text(expected: &ExpectedMeasurement) -> String {
    match &expected.measured {
        MeasuredValue::Text(text) => text.clone(),
        MeasuredValue::Digests(digests) => {
            let digest = digests.iter().find(|(bank, _)| *bank == Bank::Sha256);
            digest.map_or_else(String::new, |(_, digest)| format!("sha256={}", hex(digest)))
        }
    }
}

/// Formats untrusted event data with control characters escaped.
fn describe(event: &Event<'_>) -> String {
    match std::str::from_utf8(event.data) {
        Ok(text) if !event.data.is_empty() => format!("{text:?}"),
        _ => format!(
            "an event of kind {:#x} with {} bytes",
            event.kind,
            event.data.len()
        ),
    }
}

#[cfg(test)]
mod tests;
