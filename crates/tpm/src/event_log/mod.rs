//! The event log: what was extended into which PCR, in order.
//!
//! Limits: a share of the heap, up to `EVENT_LOG_BYTES_MAX`. No event can be dropped, because
//! verifiers replay them all.
//! Invariants: an event is logged completely or not at all; a separate hash of each event
//! reveals which one was changed later.
//!
//! The event texts must not change, because `cargo xtask attest` and other verifiers rebuild them, and
//! because an encrypted disk is sealed to the events that its next kernel is expected to log.

pub mod format;
#[cfg(test)]
mod tests;

use self::format::{
    EV_ACTION, EV_IPL, EV_NO_ACTION, EV_SEPARATOR, EventLogError, LogBanks, TcgEvent,
};
use crate::limits::{EVENT_LOG_BYTES_MAX, FIRMWARE_LOG_BYTES_MAX, PCRS_SHOWN};
use alloc::vec::Vec;
use core::fmt;
use rayos_base::boot_inputs::SizedDigest;
use rayos_base::digest::{DIGEST_BYTES, Digest, Hex, sha256};
use rayos_base::fixed::Text;
use rayos_base::hash::HashAlgorithm;
use rayos_base::heap::TryGrow;
use rayos_base::metric::Usage;
use rayos_base::subject::Subject;

const HEAP_SHARE_DIVISOR: usize = 16;

/// Number of PCRs in a PC Client TPM. The last eight are for debugging and dynamic launch.
pub(crate) const PCR_COUNT: usize = 24;
const STARTUP_LOCALITY: &[u8] = b"StartupLocality\0";

/// Maximum size of an event's data. The longest text holds a digest and a number.
pub const DATA_BYTES_MAX: usize = 160;

#[derive(Default)]
pub struct EventLog {
    bytes: Vec<u8>,
    bytes_max: usize,
    anchor_bytes: usize,
    banks: LogBanks,
    /// A hash of each event, as it was logged.
    event_hashes: Vec<Digest>,
    firmware_events: usize,
    /// The PCRs that result from replaying the log.
    expected: PcrBank,
    refused: u64,
}

/// What is measured of a kernel.
pub struct KernelDigests {
    pub file: Digest,
    pub code: SizedDigest,
    pub data: SizedDigest,
}

/// What the next boot measures differently.
pub enum BootChange<'a> {
    Kernel(&'a KernelDigests),
    Settings {
        text: SizedDigest,
        token: Option<Digest>,
    },
}

impl BootChange<'_> {
    pub const fn affected_pcrs(&self) -> &'static [u8] {
        match self {
            Self::Kernel(_) => &[pcr::PCR_KERNEL],
            Self::Settings { .. } => &[pcr::PCR_CONFIG, pcr::PCR_RAMDISK],
        }
    }
}

/// Why the firmware's log cannot be adopted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FirmwareLogError {
    Damaged(EventLogError),
    TooLong,
    /// The firmware's log has a bank whose hash this kernel cannot compute.
    UnknownBank,
    /// The firmware's log has no SHA-256 bank, which the kernel needs to compare PCRs.
    NoSha256,
}

impl FirmwareLogError {
    pub const fn reason(self) -> &'static str {
        match self {
            Self::Damaged(error) => error.reason(),
            Self::TooLong => "the log exceeds FIRMWARE_LOG_BYTES_MAX",
            Self::UnknownBank => "the log has a bank with an unknown algorithm",
            Self::NoSha256 => "the log has no SHA-256 bank",
        }
    }
}

impl EventLog {
    /// Creates a log that initially has only a SHA-256 bank.
    pub fn new(heap_bytes: usize) -> Self {
        let mut log = Self {
            bytes_max: (heap_bytes / HEAP_SHARE_DIVISOR)
                .clamp(2 * FIRMWARE_LOG_BYTES_MAX, EVENT_LOG_BYTES_MAX),
            ..Self::default()
        };
        log.reset(&[HashAlgorithm::Sha256]);
        log
    }

    /// Starts an empty log with these banks.
    pub fn reset(&mut self, banks: &[HashAlgorithm]) {
        self.bytes.clear();
        self.event_hashes.clear();
        self.firmware_events = 0;
        self.expected = PcrBank::new();
        self.banks = LogBanks::from_algorithms(banks);
        let bytes = &mut self.bytes;
        format::emit_header(banks, &mut |part| bytes.extend_from_slice(part));
    }

    /// Replaces the log with the firmware's log and returns its event count. On error, the log is unchanged.
    pub fn adopt_firmware_log(&mut self, firmware: &[u8]) -> Result<usize, FirmwareLogError> {
        let events = format::read(firmware).map_err(FirmwareLogError::Damaged)?;
        let banks = events.banks().clone();
        if !banks.are_all_supported() {
            return Err(FirmwareLogError::UnknownBank);
        }
        if banks
            .supported_algorithms()
            .all(|bank| bank != HashAlgorithm::Sha256)
        {
            return Err(FirmwareLogError::NoSha256);
        }
        if let Some(error) = events.clone().find_map(Result::err) {
            return Err(FirmwareLogError::Damaged(error));
        }
        if firmware.len() > FIRMWARE_LOG_BYTES_MAX {
            return Err(FirmwareLogError::TooLong);
        }
        self.bytes.clear();
        self.bytes.extend_from_slice(firmware);
        self.banks = banks;
        self.event_hashes.clear();
        self.expected = PcrBank::new();
        for event in events.flatten() {
            self.expected.replay(&event, &self.banks);
            self.event_hashes.push(sha256(&[event.raw]));
        }
        self.firmware_events = self.len();
        Ok(self.len())
    }

    /// Reserves space for `count` events, each with up to `data_bytes` of data. `pcr` is the PCR that the last event
    /// will extend.
    pub fn reserve(
        &mut self,
        pcr: u8,
        data_bytes: usize,
        count: usize,
    ) -> Result<(), MeasureError> {
        let digests: usize = self
            .banks
            .supported_algorithms()
            .map(|bank| 2 + bank.digest_len())
            .sum();
        let needed = self.bytes.len() + (16 + digests + data_bytes) * count;
        // Anyone who generates audit entries also triggers anchors, so anchors must not use up the log space needed for
        // launches.
        if needed > self.bytes_max
            || (pcr == pcr::PCR_AUDIT && self.anchor_bytes > self.bytes_max / 2)
        {
            self.refused += 1;
            return Err(MeasureError::LogFull);
        }
        let capacity = needed.next_power_of_two().min(self.bytes_max);
        let reserved = self.bytes.try_grow_exact(capacity - self.bytes.len());
        reserved
            .and(self.event_hashes.try_grow(count))
            .map_err(|_| MeasureError::NoMemory)
    }

    /// Appends an event, using the hash of `data` as its digest. Call `reserve` first.
    pub fn push(&mut self, pcr: u8, kind: u32, data: &[u8]) {
        let begin = self.bytes.len();
        let bytes = &mut self.bytes;
        format::emit_event(pcr, kind, data, &self.banks, &mut |part| {
            bytes.extend_from_slice(part)
        });
        let digest = HashAlgorithm::Sha256.hash(&[data]);
        self.expected.extend(usize::from(pcr), digest.as_bytes());
        self.event_hashes.push(sha256(&[&self.bytes[begin..]]));
        if pcr == pcr::PCR_AUDIT {
            self.anchor_bytes += self.bytes.len() - begin;
        }
    }

    /// Returns how many events must be replayed to produce `pcrs`. The firmware's events are always included.
    pub fn matching_prefix_len(&self, pcrs: &[Digest; PCRS_SHOWN]) -> Option<usize> {
        let mut bank = PcrBank::new();
        let mut events = self.events();
        let mut count = 0;
        while count < self.firmware_events || bank.first_pcrs::<PCRS_SHOWN>() != *pcrs {
            bank.replay(&events.next()?, &self.banks);
            count += 1;
        }
        Some(count)
    }

    /// Returns the value that `pcr` would have if this boot had been made with `change`, or `None` if the log does not
    /// explain its `current` value.
    pub fn predict_pcr(
        &self,
        pcr: u8,
        current: &Digest,
        change: &BootChange<'_>,
    ) -> Option<Digest> {
        self.expected.get(pcr.into()).filter(|it| *it == current)?;

        let logged = |name, part| sha256(&[Measurement::from_digest(pcr, name, part).data()]);
        let mut events = self
            .events()
            .filter(|it| it.pcr == u32::from(pcr) && it.kind != EV_NO_ACTION);
        events.try_fold(Digest::default(), |value, event| {
            let name = event.text().and_then(|it| it.split(' ').nth(1));
            let digest = match (name, change) {
                (Some("kernel-file"), BootChange::Kernel(kernel)) => &kernel.file,
                (Some(name @ "kernel-code"), BootChange::Kernel(kernel)) => {
                    &logged(name, &kernel.code)
                }
                (Some(name @ "kernel-data"), BootChange::Kernel(kernel)) => {
                    &logged(name, &kernel.data)
                }
                (Some(name @ "ramdisk"), BootChange::Settings { text, .. }) => &logged(name, text),
                (Some("token"), BootChange::Settings { token, .. }) => {
                    &sha256(&[Measurement::for_token(*token).data()])
                }
                _ => event
                    .digest(&self.banks, HashAlgorithm::Sha256)?
                    .first_chunk()?,
            };
            Some(sha256(&[&value, digest]))
        })
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    #[cfg(test)]
    pub fn bytes_mut(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }

    pub const fn banks(&self) -> &LogBanks {
        &self.banks
    }

    /// The PCRs that result from replaying the log.
    pub const fn expected_pcrs(&self) -> &PcrBank {
        &self.expected
    }

    /// The hash of each event, as it was logged.
    pub fn event_hashes(&self) -> &[Digest] {
        &self.event_hashes
    }

    /// All events, in order.
    pub fn events(&self) -> impl Iterator<Item = format::TcgEvent<'_>> {
        format::read(&self.bytes).into_iter().flatten().flatten()
    }

    pub fn len(&self) -> usize {
        self.event_hashes.len()
    }

    pub fn is_empty(&self) -> bool {
        self.event_hashes.is_empty()
    }

    pub const fn firmware_event_count(&self) -> usize {
        self.firmware_events
    }

    /// Returns the number of measurements refused because the log was full.
    pub const fn refused_count(&self) -> u64 {
        self.refused
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        let usage = Usage::of("EVENT_LOG_BYTES_MAX", self.bytes_max);
        visit(&usage.used(self.bytes.len() as u64).refused(self.refused));
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PcrBank([Digest; PCR_COUNT]);

impl PcrBank {
    /// Creates PCRs with their reset values (PC Client Platform TPM Profile, 4.6).
    pub fn new() -> Self {
        let mut registers = [[0; DIGEST_BYTES]; PCR_COUNT];
        registers[17..23].fill([0xff; DIGEST_BYTES]);
        Self(registers)
    }

    pub fn get(&self, pcr: usize) -> Option<&Digest> {
        self.0.get(pcr)
    }

    pub fn first_pcrs<const N: usize>(&self) -> [Digest; N] {
        core::array::from_fn(|pcr| self.0.get(pcr).copied().unwrap_or_default())
    }

    /// Extends a PCR: the new value is the hash of the old value and `digest`, so it depends on the order and number of
    /// all extends.
    pub fn extend(&mut self, pcr: usize, digest: &[u8]) {
        if let Some(register) = self.0.get_mut(pcr) {
            *register = sha256(&[&register[..], digest]);
        }
    }

    /// Replays an event. Returns false if the event extends no PCR.
    pub fn replay(&mut self, event: &TcgEvent<'_>, banks: &LogBanks) -> bool {
        let pcr = event.pcr as usize;
        if event.kind == EV_NO_ACTION {
            // If the TPM was started from another locality, the log has an event that records this (10.4.5.3).
            if pcr == 0
                && let Some([locality]) = event.data.strip_prefix(STARTUP_LOCALITY)
            {
                self.0[0] = [0; DIGEST_BYTES];
                self.0[0][DIGEST_BYTES - 1] = *locality;
            }
            return false;
        }
        let digest = event.digest(banks, HashAlgorithm::Sha256);
        digest.is_some_and(|digest| {
            self.extend(pcr, digest);
            true
        })
    }
}

impl Default for PcrBank {
    fn default() -> Self {
        Self::new()
    }
}

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
    pub enum MeasuredPhase {
        /// The firmware's log is adopted, or its absence is logged.
        Firmware => "firmware",
        /// The command line, and a fingerprint of the access token.
        Configuration => "configuration",
        Kernel => "kernel",
        Ramdisk => "ramdisk",
        Policy => "policy",
        /// Commands are accepted, and workloads can be launched.
        Running => "running",
    }
}

/// PCR numbers by purpose.
pub mod pcr {
    pub const PCR_FIRMWARE: u8 = 0;
    pub const PCR_OPTION_ROMS: u8 = 2;
    pub const PCR_CONFIG: u8 = 4;
    pub const PCR_KERNEL: u8 = 8;
    pub const PCR_RAMDISK: u8 = 9;
    pub const PCR_POLICY: u8 = 10;
    pub const PCR_LAUNCHES: u8 = 11;
    pub const PCR_AUDIT: u8 = 12;
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Measurement {
    pub pcr: u8,
    pub kind: u32,
    /// The event data. All of it is hashed, so no part can be changed later.
    data: Text<DATA_BYTES_MAX>,
    /// The boot phase that ends when this is logged.
    pub ends: Option<MeasuredPhase>,
}

impl Measurement {
    pub fn new(pcr: u8, text: fmt::Arguments<'_>) -> Self {
        Self {
            pcr,
            kind: EV_IPL,
            data: Text::format(text),
            ends: None,
        }
    }

    /// Creates a measurement with the text `rayos NAME sha256=DIGEST bytes=BYTES`. A verifier can rebuild this text
    /// from the measured file.
    pub fn from_digest(pcr: u8, name: &str, measured: &SizedDigest) -> Self {
        let digest = Hex(&measured.digest);
        let bytes = measured.bytes;
        Self::new(
            pcr,
            format_args!("rayos {name} sha256={digest} bytes={bytes}"),
        )
    }

    /// Creates the measurement of an input that may be absent.
    pub fn from_optional_digest(pcr: u8, name: &str, measured: Option<&SizedDigest>) -> Self {
        match measured {
            Some(measured) => Self::from_digest(pcr, name, measured),
            None => Self::new(pcr, format_args!("rayos {name} none")),
        }
    }

    pub fn for_token(fingerprint: Option<Digest>) -> Self {
        match fingerprint {
            Some(digest) => Self::new(
                pcr::PCR_CONFIG,
                format_args!("rayos token fingerprint={}", Hex(&digest)),
            ),
            None => Self::new(pcr::PCR_CONFIG, format_args!("rayos token none")),
        }
    }

    pub fn for_policy(version: u64, digest: &Digest) -> Self {
        let digest = Hex(digest);
        Self::new(
            pcr::PCR_POLICY,
            format_args!("rayos policy sha256={digest} version={version}"),
        )
    }

    /// Creates the measurement of a workload launch.
    pub fn for_launch(subject: Subject, what: fmt::Arguments<'_>) -> Self {
        Self::new(
            pcr::PCR_LAUNCHES,
            format_args!("rayos launch for={subject} {what}"),
        )
    }

    /// Creates the measurement that anchors the audit trail.
    pub fn for_audit_anchor(head: &Digest, entries: u64) -> Self {
        let head = Hex(head);
        Self::new(
            pcr::PCR_AUDIT,
            format_args!("rayos audit head={head} entries={entries}"),
        )
    }

    /// Creates the measurement of the boot path, for use when there is no firmware log.
    pub fn for_loader(path: &str) -> Self {
        Self {
            kind: EV_ACTION,
            ..Self::new(pcr::PCR_FIRMWARE, format_args!("rayos loader {path}"))
        }
    }

    /// Creates the event that marks the end of the firmware's measurements.
    pub fn separator(pcr: u8) -> Self {
        Self {
            kind: EV_SEPARATOR,
            ..Self::new(pcr, format_args!("\0\0\0\0"))
        }
    }

    pub fn ending_phase(self, phase: MeasuredPhase) -> Self {
        Self {
            ends: Some(phase),
            ..self
        }
    }

    pub fn data(&self) -> &[u8] {
        self.data.as_bytes()
    }
}

/// Why something was not measured.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MeasureError {
    LogFull,
    NoMemory,
    TooMany,
}

impl MeasureError {
    pub const fn reason(self) -> &'static str {
        match self {
            Self::LogFull => {
                "the attestation log is full (see tpm status); reboot this node to start new compiled programs or virtual machines"
            }
            Self::NoMemory => "no memory for the event log; see mem",
            Self::TooMany => "too many measurements are pending; try again",
        }
    }
}

/// A mismatch in the log, or between log and PCRs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EventLogMismatch {
    /// The log is unreadable from this event on.
    Damaged { event: usize, error: EventLogError },
    /// The event's data does not match its digest.
    ForgedData { event: usize, pcr: u32 },
    /// The logged event differs from the one that the PCR was extended with.
    ChangedEvent { event: usize, pcr: u32 },
    /// The number of events in the log differs from the number that was written to it.
    WrongLength { logged: usize, read: usize },
    /// The log is consistent, but something else extended the PCR after the event `after`. `after` is `None` if the log
    /// has no event for this PCR.
    ForeignExtend { pcr: u32, after: Option<usize> },
}

impl EventLogMismatch {
    /// Returns the index of the event that does not match, if the mismatch concerns a specific event.
    pub const fn event(&self) -> Option<usize> {
        match self {
            Self::Damaged { event, .. }
            | Self::ForgedData { event, .. }
            | Self::ChangedEvent { event, .. } => Some(*event),
            Self::WrongLength { .. } => None,
            Self::ForeignExtend { after, .. } => *after,
        }
    }

    pub const fn pcr(&self) -> Option<u32> {
        match self {
            Self::ForgedData { pcr, .. }
            | Self::ChangedEvent { pcr, .. }
            | Self::ForeignExtend { pcr, .. } => Some(*pcr),
            Self::Damaged { .. } | Self::WrongLength { .. } => None,
        }
    }

    pub const fn reason(&self) -> &'static str {
        match self {
            Self::Damaged { error, .. } => error.reason(),
            Self::ForgedData { .. } => "its data does not match its digest",
            Self::ChangedEvent { .. } => "it differs from the event that was extended",
            Self::WrongLength { .. } => "events are missing from the log, or were added to it",
            Self::ForeignExtend { .. } => {
                "the PCR was extended after this event without a log entry"
            }
        }
    }
}

/// Compares the log with the current PCRs.
pub fn verify(log: &EventLog, live: &[Digest; PCRS_SHOWN]) -> Result<(), EventLogMismatch> {
    let damaged = |event, error| EventLogMismatch::Damaged { event, error };
    let events = format::read(log.as_bytes()).map_err(|error| damaged(0, error))?;
    let banks = events.banks().clone();

    let mut bank = PcrBank::new();
    let mut last = [None; PCRS_SHOWN];
    let mut read = 0;
    for (index, event) in events.enumerate() {
        let event = event.map_err(|error| damaged(index, error))?;
        let pcr = event.pcr;

        if let Some(digest) = event.digest(&banks, HashAlgorithm::Sha256)
            // Skip this check for the firmware's events, whose data is often only a name.
            && index >= log.firmware_event_count()
            && digest != HashAlgorithm::Sha256.hash(&[event.data]).as_bytes()
        {
            return Err(EventLogMismatch::ForgedData { event: index, pcr });
        }
        let hash = log.event_hashes().get(index);
        if hash.is_some_and(|hash| *hash != sha256(&[event.raw])) {
            return Err(EventLogMismatch::ChangedEvent { event: index, pcr });
        }

        if bank.replay(&event, &banks)
            && let Some(last) = last.get_mut(pcr as usize)
        {
            *last = Some(index);
        }
        read = index + 1;
    }

    if read != log.len() {
        let logged = log.len();
        return Err(EventLogMismatch::WrongLength { logged, read });
    }

    for (pcr, live) in live.iter().enumerate() {
        if bank.get(pcr) != Some(live) {
            let after = last[pcr];
            let pcr = pcr as u32;
            return Err(EventLogMismatch::ForeignExtend { pcr, after });
        }
    }
    Ok(())
}
