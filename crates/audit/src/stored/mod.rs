//! The trail as stored on disk: its records, and their verification.
//!
//! This module does no I/O. There are two kinds of record. A start record begins a run of entries and gives the
//! position that the run continues from. An entry record holds one entry and the chain's hash after it.

mod record;

pub use record::{EntryBytes, RecordBytes, TrailRecord, encode_entry, encode_start};

use super::entry::ChainLink;
use crate::AuditChain;
use crate::entry::Verb;
use crate::limits::AUDIT_TEXT_MAX;
use rayos_base::digest::{Digest, Hex, sha256};
use rayos_base::fixed::Text;

/// Returns whether two runs of entries belong to the same boot. The earlier run ended at `before`, and the later one
/// starts at `from`. Entries between them may be missing.
fn is_same_boot(from: &TrailPosition, before: Option<&TrailPosition>) -> bool {
    before.is_some_and(|before| before.boot == from.boot)
}

/// A position in the audit trail of one boot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TrailPosition {
    /// The boot number, counting from 1. It is 0 if the boot's start record was dropped from the log.
    pub boot: u64,
    pub link: ChainLink,
}

/// A summary of the stored trail, collected without verifying hashes.
#[derive(Clone, Copy, Default, Debug)]
pub struct StoredTrailSummary {
    /// The end of the stored trail.
    pub last: Option<TrailPosition>,
    pub entries: u64,
    pub boots: u64,
    /// Number of records that cannot be parsed.
    pub malformed: u64,
}

/// A problem in the stored trail.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum StoredTrailFinding {
    #[error("entry {number} of boot {boot} was modified")]
    Changed { boot: u64, number: u64 },
    #[error("entry {number} of boot {boot} is missing")]
    Missing { boot: u64, number: u64 },
    /// A boot's trail does not start where the previous boot's trail ended.
    #[error("boot {boot} does not continue the trail of the previous boot")]
    Discontinuous { boot: u64 },
    /// A boot's `join` entry does not match the stored end of the previous boot.
    #[error("boot {boot} names a different end of the previous boot")]
    JoinMismatch { boot: u64 },
    /// The newest stored entry differs from the one in memory.
    #[error("entry {number} of boot {boot} differs from the one in memory")]
    MemoryMismatch { boot: u64, number: u64 },
    #[error("record {record} is not an audit record")]
    Malformed { record: u64 },
}

/// A running verification of the stored trail. Each step checks one record.
#[derive(Clone, Copy, Default, Debug)]
pub struct StoredTrailCheck {
    at: Option<TrailPosition>,
    /// The position at which the previous boot's trail ended.
    before: Option<TrailPosition>,
    pub entries: u64,
    pub boots: u64,
}

impl StoredTrailSummary {
    pub fn replay(&mut self, record: &[u8]) {
        match TrailRecord::parse(record) {
            None => self.malformed += 1,
            Some(TrailRecord::Start { from, before }) => {
                let is_first = self.last.is_none() || !is_same_boot(&from, before.as_ref());
                self.boots += u64::from(is_first);
                self.last = Some(from);
            }
            Some(TrailRecord::Entry { hash, bytes }) => {
                self.entries += 1;
                // The start of this boot was dropped from the log, so only its entries are
                // known.
                let boot = self.last.map_or(0, |last| last.boot);
                self.boots += u64::from(self.last.is_none());
                let entries = bytes.number.saturating_add(1);
                self.last = Some(TrailPosition {
                    boot,
                    link: ChainLink { entries, hash },
                });
            }
        }
    }

    /// Returns the text of the `join` entry that links to `point`. The wording must never change, because it is
    /// compared with entries on disk.
    pub fn join_entry_text(point: &TrailPosition) -> Text<AUDIT_TEXT_MAX> {
        let hash = Hex(&point.link.hash);
        let entries = point.link.entries;
        Text::format(format_args!("{hash} behind {entries} entries"))
    }
}

impl StoredTrailCheck {
    pub fn check_record(&mut self, lsn: u64, record: &[u8]) -> Result<(), StoredTrailFinding> {
        match TrailRecord::parse(record) {
            None => Err(StoredTrailFinding::Malformed { record: lsn }),
            Some(TrailRecord::Start { from, before }) => self.begin(from, before),
            Some(TrailRecord::Entry { hash, bytes }) => self.check_entry(hash, &bytes),
        }
    }

    fn begin(
        &mut self,
        from: TrailPosition,
        before: Option<TrailPosition>,
    ) -> Result<(), StoredTrailFinding> {
        let boot = from.boot;
        // Check continuity only if the log still has earlier records. A boot whose start was dropped has number 0.
        if let Some(at) = self.at {
            let is_same = before.is_some_and(|before| before.link == at.link);
            let is_named = at.boot == 0 || before.is_some_and(|before| before.boot == at.boot);
            if !is_same || !is_named {
                return Err(StoredTrailFinding::Discontinuous { boot });
            }
        }
        let continues = is_same_boot(&from, before.as_ref());
        if self.at.is_none() || !continues {
            self.boots += 1;
            // A start record in the middle of a boot does not refer to the previous boot.
            self.before = before.filter(|_| !continues);
        }
        self.at = Some(from);
        Ok(())
    }

    fn check_entry(
        &mut self,
        hash: Digest,
        bytes: &EntryBytes<'_>,
    ) -> Result<(), StoredTrailFinding> {
        let number = bytes.number;
        let boot = self.at.map_or(0, |at| at.boot);
        match self.at {
            // This is the oldest stored entry. Its predecessor was dropped from the log.
            None => self.boots += 1,
            Some(at) if at.link.entries != number => {
                let number = at.link.entries;
                return Err(StoredTrailFinding::Missing { boot, number });
            }
            Some(at) if sha256(&[&at.link.hash, bytes.all]) != hash => {
                return Err(StoredTrailFinding::Changed { boot, number });
            }
            Some(_) => {}
        }

        if bytes.texts[3] == Verb::Join.name() && boot > 0 {
            let named = self
                .before
                .map(|before| StoredTrailSummary::join_entry_text(&before));
            if named.is_some_and(|named| named.as_str() != bytes.texts[6]) {
                return Err(StoredTrailFinding::JoinMismatch { boot });
            }
        }

        self.entries += 1;
        let entries = number.saturating_add(1);
        self.at = Some(TrailPosition {
            boot,
            link: ChainLink { entries, hash },
        });
        Ok(())
    }

    /// Compares the end of the stored trail with the trail in memory, if both belong to the same boot.
    pub fn check_end(&self, boot: u64, chain: &AuditChain) -> Result<(), StoredTrailFinding> {
        let Some(at) = self.at.filter(|at| at.boot == boot) else {
            return Ok(());
        };
        match chain.hash_at(at.link.entries) {
            Some(hash) if *hash != at.link.hash => {
                let number = at.link.entries.saturating_sub(1);
                Err(StoredTrailFinding::MemoryMismatch { boot, number })
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests;
