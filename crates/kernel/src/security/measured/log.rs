//! The event log: what was extended into which PCR, in order.
//!
//! Limits: a share of the heap, up to `EVENT_LOG_BYTES_MAX`. No event can be dropped, because
//! verifiers replay them all.
//! Invariants: an event is logged completely or not at all; a separate hash of each event
//! reveals which one was changed later.

use super::bank::PcrBank;
use super::format::{self, EventLogError, LogBanks, TcgEvents};
use super::measurement::{MeasureError, pcr};
use crate::security::limits::{EVENT_LOG_BYTES_MAX, FIRMWARE_LOG_BYTES_MAX};
use alloc::vec::Vec;
use rayos_base::digest::{Digest, sha256};
use rayos_base::hash::HashAlgorithm;
use rayos_base::heap::TryGrow;
use rayos_base::metric::Usage;
use rayos_tpm::limits::PCRS_SHOWN;

const HEAP_SHARE_DIVISOR: usize = 16;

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

/// Why the firmware's log cannot be adopted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AdoptError {
    Damaged(EventLogError),
    TooLong,
    /// It has a bank that this kernel cannot compute.
    UnknownBank,
    /// The kernel needs this bank to compare PCRs.
    NoSha256,
}

impl AdoptError {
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
    /// The log starts with only a SHA-256 bank.
    pub fn new(heap_bytes: usize) -> Self {
        let mut log = Self {
            bytes: Vec::new(),
            bytes_max: (heap_bytes / HEAP_SHARE_DIVISOR)
                .clamp(2 * FIRMWARE_LOG_BYTES_MAX, EVENT_LOG_BYTES_MAX),
            anchor_bytes: 0,
            banks: LogBanks::default(),
            event_hashes: Vec::new(),
            firmware_events: 0,
            expected: PcrBank::new(),
            refused: 0,
        };
        log.begin(&[HashAlgorithm::Sha256]);
        log
    }

    /// Starts an empty log with these banks.
    pub fn begin(&mut self, banks: &[HashAlgorithm]) {
        self.bytes.clear();
        self.event_hashes.clear();
        self.firmware_events = 0;
        self.expected = PcrBank::new();
        self.banks = LogBanks::of(banks);
        let bytes = &mut self.bytes;
        format::emit_header(banks, &mut |part| bytes.extend_from_slice(part));
    }

    /// Continues the firmware's log; on an error the log stays as it was.
    pub fn adopt(&mut self, firmware: &[u8]) -> Result<usize, AdoptError> {
        let events = format::read(firmware).map_err(AdoptError::Damaged)?;
        let banks = events.banks().clone();
        if !banks.are_all_known() {
            return Err(AdoptError::UnknownBank);
        }
        if banks.known().all(|bank| bank != HashAlgorithm::Sha256) {
            return Err(AdoptError::NoSha256);
        }
        let mut count = 0;
        for event in events {
            event.map_err(AdoptError::Damaged)?;
            count += 1;
        }
        if firmware.len() > FIRMWARE_LOG_BYTES_MAX {
            return Err(AdoptError::TooLong);
        }
        self.bytes.clear();
        self.bytes.extend_from_slice(firmware);
        self.banks = banks;
        self.event_hashes.clear();
        self.expected = PcrBank::new();
        for event in TcgEvents::flatten(format::read(firmware).map_err(AdoptError::Damaged)?) {
            self.expected.replay(&event, &self.banks);
            self.event_hashes.push(sha256(&[event.raw]));
        }
        self.firmware_events = count;
        Ok(count)
    }

    /// Ensures that `count` events of up to `data_bytes` can be pushed, the last one for `pcr`.
    pub fn reserve(
        &mut self,
        pcr: u8,
        data_bytes: usize,
        count: usize,
    ) -> Result<(), MeasureError> {
        let digests: usize = self.banks.known().map(|bank| 2 + bank.digest_bytes()).sum();
        let needed = self.bytes.len() + (16 + digests + data_bytes) * count;
        // Anyone who generates audit entries also triggers anchors, so anchors must not use up the log space needed for
        // launches.
        if needed > self.bytes_max || (pcr == pcr::AUDIT && self.anchor_bytes > self.bytes_max / 2)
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

    /// Adds an event, after `reserve`. Its digest is the hash of its data.
    pub fn push(&mut self, pcr: u8, kind: u32, data: &[u8]) {
        let begin = self.bytes.len();
        let bytes = &mut self.bytes;
        format::emit(pcr, kind, data, &self.banks, &mut |part| {
            bytes.extend_from_slice(part)
        });
        let digest = HashAlgorithm::Sha256.hash(&[data]);
        self.expected.extend(usize::from(pcr), digest.as_bytes());
        self.event_hashes.push(sha256(&[&self.bytes[begin..]]));
        if pcr == pcr::AUDIT {
            self.anchor_bytes += self.bytes.len() - begin;
        }
    }

    /// Returns the number of leading events whose replay gives `pcrs`; the prefix includes all firmware events.
    pub fn matching_prefix(&self, pcrs: &[Digest; PCRS_SHOWN]) -> Option<usize> {
        let (mut bank, mut events, mut count) = (PcrBank::new(), self.events(), 0);
        while count < self.firmware_events || bank.shown::<PCRS_SHOWN>() != *pcrs {
            bank.replay(&events.next()?, &self.banks);
            count += 1;
        }
        Some(count)
    }

    pub fn bytes(&self) -> &[u8] {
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
    pub const fn expected(&self) -> &PcrBank {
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

    pub const fn firmware_events(&self) -> usize {
        self.firmware_events
    }

    /// Measurements that were refused because the log was full.
    pub const fn refused(&self) -> u64 {
        self.refused
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        let usage = Usage::of("EVENT_LOG_BYTES_MAX", self.bytes_max);
        visit(&usage.used(self.bytes.len() as u64).refused(self.refused));
    }
}
