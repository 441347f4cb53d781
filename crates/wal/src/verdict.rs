//! Decides whether an invalid batch is the end of the log or a loss.

use crate::Lsn;
use crate::area::{LogCursor, LogGeometry};
use crate::header::{BadRecord, BatchHeader};
use core::fmt;
use rayos_base::disk::SECTOR_BYTES;

/// Where a chain of batches ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ChainBreak {
    pub at: LogCursor,
    pub part: DamagedPart,
    /// Of the batch, where its header can be read.
    pub records: Option<u32>,
    pub bytes: Option<u32>,
    /// First byte of the batch that is wrong, and the first record that is lost.
    pub offset: usize,
    pub lsn: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DamagedPart {
    /// There is no header, or it is that of another batch.
    Header,
    Records,
    /// The batch is whole, and not the one that was written last at its place.
    Link,
    /// The superblock is older than the batches behind it.
    Superblock,
}

/// What is known about the place where the chain ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BreakEvidence {
    pub part: DamagedPart,
    /// A superblock or a later batch says that the batch was on the disk.
    pub was_durable: bool,
    /// A batch with a greater number is there.
    pub has_later: bool,
    /// A batch of an epoch is there that no superblock knows.
    pub has_newer_epoch: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BreakVerdict {
    /// Nothing was ever written there.
    End,
    /// What was on its way when the power went: it was acknowledged to nobody.
    Dropped,
    /// Acknowledged records are gone.
    Damaged(DamagedPart),
}

/// The truth table of recovery.
pub const fn classify(evidence: &BreakEvidence) -> BreakVerdict {
    match evidence {
        BreakEvidence {
            has_newer_epoch: true,
            ..
        } => BreakVerdict::Damaged(DamagedPart::Superblock),
        BreakEvidence {
            part: DamagedPart::Link | DamagedPart::Superblock,
            ..
        }
        | BreakEvidence {
            was_durable: true, ..
        } => BreakVerdict::Damaged(evidence.part),
        BreakEvidence {
            part: DamagedPart::Records,
            ..
        }
        | BreakEvidence {
            has_later: true, ..
        } => BreakVerdict::Dropped,
        BreakEvidence {
            part: DamagedPart::Header,
            ..
        } => BreakVerdict::End,
    }
}

/// A loss, with its place.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogDamage {
    pub part: DamagedPart,
    /// On the disk.
    pub sector: u64,
    pub batch: u64,
    /// The first record that is lost.
    pub lsn: Lsn,
    /// Of the batch, as its header says, where that can be read.
    pub bytes: Option<u32>,
    /// Whole batches behind it, which are lost with it.
    pub later_batches: u64,
    /// The last record that is known to be lost.
    pub through: Lsn,
}

impl ChainBreak {
    pub const fn at(at: LogCursor, part: DamagedPart) -> Self {
        Self {
            at,
            part,
            records: None,
            bytes: None,
            offset: 0,
            lsn: at.lsn,
        }
    }

    pub const fn of_records(at: LogCursor, header: &BatchHeader, bad: BadRecord) -> Self {
        Self {
            at,
            part: DamagedPart::Records,
            records: Some(header.records),
            bytes: Some(header.bytes),
            offset: bad.at,
            lsn: bad.lsn,
        }
    }

    /// `later` is what was found behind it: batches, and the last record.
    pub fn damage(&self, area: &LogGeometry, part: DamagedPart, later: (u64, u64)) -> LogDamage {
        let own = self.at.lsn + u64::from(self.records.unwrap_or(1)) - 1;
        LogDamage {
            part,
            sector: area.sector(0, self.at.position) + (self.offset / SECTOR_BYTES) as u64,
            batch: self.at.number,
            lsn: Lsn(self.lsn),
            bytes: self.bytes,
            later_batches: later.0,
            through: Lsn(own.max(later.1).max(self.lsn)),
        }
    }
}

impl DamagedPart {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Header => "header",
            Self::Records => "records",
            Self::Link => "link",
            Self::Superblock => "superblock",
        }
    }
}

impl fmt::Display for LogDamage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (part, sector) = (self.part.name(), self.sector);
        let (first, last) = (self.lsn, self.through);
        write!(
            f,
            "records {first} to {last} are lost (damaged {part} at sector {sector})"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOTHING: BreakEvidence = BreakEvidence {
        part: DamagedPart::Header,
        was_durable: false,
        has_later: false,
        has_newer_epoch: false,
    };

    #[test]
    fn an_unwritten_position_is_the_end() {
        assert_eq!(classify(&NOTHING), BreakVerdict::End);
    }

    #[test]
    fn a_torn_batch_is_dropped() {
        let torn = BreakEvidence {
            part: DamagedPart::Records,
            ..NOTHING
        };
        assert_eq!(classify(&torn), BreakVerdict::Dropped);
    }

    #[test]
    fn a_missing_unacknowledged_batch_is_dropped_with_its_successors() {
        let reordered = BreakEvidence {
            has_later: true,
            ..NOTHING
        };
        assert_eq!(classify(&reordered), BreakVerdict::Dropped);
    }

    #[test]
    fn a_durable_batch_without_a_header_is_a_loss() {
        let lost = BreakEvidence {
            was_durable: true,
            ..NOTHING
        };
        assert_eq!(classify(&lost), BreakVerdict::Damaged(DamagedPart::Header));
    }

    #[test]
    fn a_durable_batch_with_bad_records_is_a_loss() {
        let rotten = BreakEvidence {
            part: DamagedPart::Records,
            was_durable: true,
            has_later: true,
            ..NOTHING
        };
        assert_eq!(
            classify(&rotten),
            BreakVerdict::Damaged(DamagedPart::Records)
        );
    }

    #[test]
    fn a_stale_batch_instead_of_a_durable_one_is_a_loss() {
        let stale = BreakEvidence {
            part: DamagedPart::Link,
            ..NOTHING
        };
        assert_eq!(classify(&stale), BreakVerdict::Damaged(DamagedPart::Link));
    }

    #[test]
    fn batches_of_an_epoch_that_no_superblock_knows_are_a_loss() {
        let stale = BreakEvidence {
            has_newer_epoch: true,
            ..NOTHING
        };
        assert_eq!(
            classify(&stale),
            BreakVerdict::Damaged(DamagedPart::Superblock)
        );
    }
}
