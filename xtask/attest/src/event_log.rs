//! Parses an event log and replays it to compute PCR values.
//!
//! TCG PC Client Platform Firmware Profile, section 10 (crypto-agile format). Written from the specification and not
//! from the kernel's writer, so that a mistake there is not repeated here.

use anyhow::{Context, ensure};
use rayos_base::codec::{DecodeError, WireReader};

use super::bank::Bank;

/// Number of PCRs in a PC's TPM.
pub const PCR_COUNT: usize = 24;
/// Maximum number of events. No machine logs this many, so a log that claims more is broken or hostile.
const EVENTS_MAX: usize = 4096;
/// Maximum number of algorithms in a log; more than the TCG defines.
const ALGORITHMS_MAX: u32 = 16;

pub const EV_NO_ACTION: u32 = 0x03;
pub const EV_SEPARATOR: u32 = 0x04;
pub const EV_IPL: u32 = 0x0d;
pub const EV_EFI_BOOT_SERVICES_APPLICATION: u32 = 0x8000_0003;

const SPECIFICATION: &[u8; 16] = b"Spec ID Event03\0";
const STARTUP_LOCALITY: &[u8; 16] = b"StartupLocality\0";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event<'a> {
    pub pcr: usize,
    pub kind: u32,
    /// Digests of the supported banks only.
    pub digests: Vec<(Bank, &'a [u8])>,
    pub data: &'a [u8],
}

#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct EventLog<'a> {
    pub banks: Vec<Bank>,
    pub events: Vec<Event<'a>>,
}

/// A hash algorithm listed in the log's header.
struct Algorithm {
    number: u16,
    digest_bytes: usize,
}

impl<'a> EventLog<'a> {
    pub fn parse(bytes: &'a [u8]) -> anyhow::Result<EventLog<'a>> {
        let mut reader = WireReader::over(bytes);
        let algorithms = header(&mut reader).context("the event log's header")?;
        let mut events = Vec::new();
        while !reader.is_empty() {
            ensure!(
                events.len() < EVENTS_MAX,
                "the event log has more than {EVENTS_MAX} events"
            );
            let at = bytes.len() - reader.0.len();
            let number = events.len();
            let event = event(&mut reader, &algorithms)
                .with_context(|| format!("event {number} of the log, at byte {at}"))?;
            events.push(event);
        }
        let banks = algorithms
            .iter()
            .filter_map(|it| Bank::from_algorithm_id(it.number))
            .collect();
        Ok(EventLog { banks, events })
    }

    /// Replays all events, and returns the PCR values that a TPM would hold in `bank`.
    pub fn replay(&self, bank: Bank) -> Vec<Vec<u8>> {
        let mut registers = vec![vec![0; bank.digest_len()]; PCR_COUNT];
        // PCRs 17 to 22 start as all ones, and only a dynamic launch resets them (section 4.6.2 of the TIS).
        for register in &mut registers[17..=22] {
            register.fill(0xff);
        }
        for event in &self.events {
            if event.kind == EV_NO_ACTION {
                if let Some(locality) = startup_locality(event)
                    && let Some(last) = registers[0].last_mut()
                {
                    *last = locality;
                }
                continue;
            }
            if let Some((_, digest)) = event.digests.iter().find(|(it, _)| *it == bank) {
                registers[event.pcr] = bank.hash(&[&registers[event.pcr], digest]);
            }
        }
        registers
    }
}

impl Event<'_> {
    /// The event's text, if RayOS logged it.
    pub fn rayos_text(&self) -> Option<&str> {
        let text = std::str::from_utf8(self.data).ok()?;
        text.strip_prefix("rayos ")
    }

    /// Returns a bank whose digest does not match the event's data. If there is such a bank, the data cannot be
    /// trusted.
    pub fn mismatched_bank(&self) -> Option<Bank> {
        let differs = |(bank, digest): &&(Bank, &[u8])| bank.hash(&[self.data]) != *digest;
        self.digests.iter().find(differs).map(|(bank, _)| *bank)
    }
}

/// The TPM's startup locality, which is the initial value of PCR 0.
fn startup_locality(event: &Event<'_>) -> Option<u8> {
    let locality = event.data.strip_prefix(STARTUP_LOCALITY)?;
    (event.pcr == 0)
        .then(|| locality.first().copied())
        .flatten()
}

/// Parses the first event, which has the legacy format and describes the format of the rest.
fn header(reader: &mut WireReader<'_>) -> anyhow::Result<Vec<Algorithm>> {
    let pcr = reader.u32()?;
    let kind = reader.u32()?;
    ensure!(
        pcr == 0 && kind == EV_NO_ACTION,
        "the first event is not of the kind that describes a log"
    );
    reader.bytes(Bank::Sha1.digest_len())?;

    let mut data = WireReader::over(event_data(reader)?);
    ensure!(
        data.bytes(16)? == SPECIFICATION,
        "the log is not in the crypto-agile format"
    );
    // Skip the platform class, the version, the errata and the size of the firmware's integers.
    data.bytes(8)?;
    let count = data.u32()?;
    ensure!(
        (1..=ALGORITHMS_MAX).contains(&count),
        "it names {count} algorithms"
    );

    let mut algorithms: Vec<Algorithm> = Vec::new();
    for _ in 0..count {
        let number = data.u16()?;
        let digest_bytes = usize::from(data.u16()?);
        if let Some(bank) = Bank::from_algorithm_id(number) {
            ensure!(
                digest_bytes == bank.digest_len(),
                "{} has no digests of {digest_bytes} bytes",
                bank.name()
            );
        }
        ensure!(
            algorithms.iter().all(|it| it.number != number),
            "algorithm {number:#06x} comes twice"
        );
        algorithms.push(Algorithm {
            number,
            digest_bytes,
        });
    }

    let vendor_bytes = data.u8()?;
    data.bytes(usize::from(vendor_bytes))?;
    ensure!(data.is_empty(), "there are bytes behind the vendor's");
    Ok(algorithms)
}

fn event<'a>(reader: &mut WireReader<'a>, algorithms: &[Algorithm]) -> anyhow::Result<Event<'a>> {
    let pcr = usize::try_from(reader.u32()?)?;
    ensure!(pcr < PCR_COUNT, "there is no register {pcr}");
    let kind = reader.u32()?;
    let count = usize::try_from(reader.u32()?)?;
    ensure!(
        count == algorithms.len(),
        "{count} digests where the header names {}",
        algorithms.len()
    );

    let mut digests: Vec<(Bank, &[u8])> = Vec::new();
    for _ in 0..count {
        let number = reader.u16()?;
        let algorithm = algorithms.iter().find(|it| it.number == number);
        let algorithm = algorithm
            .with_context(|| format!("the header does not name algorithm {number:#06x}"))?;
        let digest = reader.bytes(algorithm.digest_bytes)?;
        if let Some(bank) = Bank::from_algorithm_id(number) {
            ensure!(
                digests.iter().all(|(it, _)| *it != bank),
                "two digests of {}",
                bank.name()
            );
            digests.push((bank, digest));
        }
    }

    Ok(Event {
        pcr,
        kind,
        digests,
        data: event_data(reader)?,
    })
}

fn event_data<'a>(reader: &mut WireReader<'a>) -> Result<&'a [u8], DecodeError> {
    let size = reader.u32()?;
    reader.bytes(size as usize)
}

#[cfg(test)]
mod tests;
