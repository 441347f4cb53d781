//! Replays the event log and finds the first event that does not match.

use super::bank::PcrBank;
use super::format::{self, EventLogError};
use super::log::EventLog;
use rayos_base::digest::{Digest, sha256};
use rayos_base::hash::HashAlgorithm;
use rayos_tpm::limits::PCRS_SHOWN;

/// A mismatch in the log, or between log and PCRs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EventLogMismatch {
    /// The log is unreadable from this event on.
    Damaged { event: usize, error: EventLogError },
    /// The event's data does not match its digest.
    ForgedData { event: usize, pcr: u32 },
    /// The event differs from the one that was extended.
    ChangedEvent { event: usize, pcr: u32 },
    /// The log has fewer or more events than were extended.
    WrongLength { logged: usize, read: usize },
    /// The log is consistent, but the PCR was extended by something else, after this event
    /// (`None`: the log has no event for this PCR).
    ForeignExtend { pcr: u32, after: Option<usize> },
}

impl EventLogMismatch {
    /// The first mismatching event, if the mismatch is at an event.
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
    let events = format::read(log.bytes()).map_err(|error| damaged(0, error))?;
    let banks = events.banks().clone();
    let mut bank = PcrBank::new();
    let mut last = [None; PCRS_SHOWN];
    let mut read = 0;
    for (index, event) in events.enumerate() {
        let event = event.map_err(|error| damaged(index, error))?;
        let pcr = event.pcr;
        if let Some(digest) = event.digest(&banks, HashAlgorithm::Sha256)
            // Not checked for events of the firmware, whose data is often only a name.
            && index >= log.firmware_events()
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
