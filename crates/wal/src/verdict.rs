//! Decides whether an invalid batch is the end of the log or a loss.

use crate::Lsn;
use crate::area::{LogCursor, LogGeometry};
use crate::header::{BadRecord, BatchHeader};
use rayos_base::disk::SECTOR_BYTES;

/// Where a chain of batches ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ChainBreak {
    pub at: LogCursor,
    pub part: DamagedPart,
    /// From the batch's header, if that is readable.
    pub records: Option<u32>,
    pub bytes: Option<u32>,
    /// Offset of the batch's first invalid byte, and the LSN of the first lost record.
    pub offset: usize,
    pub lsn: u64,
}

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum DamagedPart {
        /// There is no header, or it is that of another batch.
        Header => "header",
        Records => "records",
        /// The batch is valid, but not the last one written at its position.
        Link => "link",
        /// The superblock is older than the batches.
        Superblock => "superblock",
    }
}

/// Facts known about the end of the chain.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct BreakEvidence {
    pub part: DamagedPart,
    /// A superblock or a later batch records the batch as durable.
    pub was_durable: bool,
    /// A batch with a higher number exists.
    pub has_later: bool,
    /// A batch has a newer epoch than both superblocks.
    pub has_newer_epoch: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum BreakVerdict {
    /// Nothing was ever written there.
    End,
    /// The batch was in flight at a power cut, and never acknowledged.
    Dropped,
    /// Acknowledged records are gone.
    Damaged(DamagedPart),
}

/// The truth table of recovery.
pub(crate) const fn classify(evidence: &BreakEvidence) -> BreakVerdict {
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

/// Location and extent of lost records.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("records {lsn} to {through} are lost (damaged {} at sector {sector})", .part.name())]
pub struct LogDamage {
    pub part: DamagedPart,
    /// Absolute disk sector.
    pub sector: u64,
    pub batch: u64,
    /// The first record that is lost.
    pub lsn: Lsn,
    /// Size of the batch, if its header is readable.
    pub bytes: Option<u32>,
    /// Valid batches after the damage, which are lost too.
    pub later_batches: u64,
    /// The last record that is known to be lost.
    pub through: Lsn,
}

impl ChainBreak {
    pub(crate) const fn at(at: LogCursor, part: DamagedPart) -> Self {
        Self {
            at,
            part,
            records: None,
            bytes: None,
            offset: 0,
            lsn: at.lsn,
        }
    }

    pub(crate) const fn of_records(at: LogCursor, header: &BatchHeader, bad: BadRecord) -> Self {
        Self {
            at,
            part: DamagedPart::Records,
            records: Some(header.records),
            bytes: Some(header.bytes),
            offset: bad.at,
            lsn: bad.lsn,
        }
    }

    /// `later_batches` were found after the break; their last LSN is `later_lsn`.
    pub(crate) fn damage(
        &self,
        area: &LogGeometry,
        part: DamagedPart,
        later_batches: u64,
        later_lsn: u64,
    ) -> LogDamage {
        let own = self.at.lsn + u64::from(self.records.unwrap_or(1)) - 1;
        LogDamage {
            part,
            sector: area.sector(0, self.at.position) + (self.offset / SECTOR_BYTES) as u64,
            batch: self.at.number,
            lsn: Lsn(self.lsn),
            bytes: self.bytes,
            later_batches,
            through: Lsn(own.max(later_lsn).max(self.lsn)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_break_is_classified_by_its_evidence() {
        use BreakVerdict::{Damaged, Dropped, End};
        use DamagedPart::{Header, Link, Records, Superblock};
        for (part, was_durable, has_later, has_newer_epoch, verdict) in [
            // An unwritten position.
            (Header, false, false, false, End),
            // A torn batch.
            (Records, false, false, false, Dropped),
            // A missing, unacknowledged batch with successors.
            (Header, false, true, false, Dropped),
            // A durable batch without a header, or with bad records.
            (Header, true, false, false, Damaged(Header)),
            (Records, true, true, false, Damaged(Records)),
            // A stale batch instead of a durable one.
            (Link, false, false, false, Damaged(Link)),
            // Batches of an epoch that no superblock knows.
            (Header, false, false, true, Damaged(Superblock)),
        ] {
            let evidence = BreakEvidence {
                part,
                was_durable,
                has_later,
                has_newer_epoch,
            };
            assert_eq!(classify(&evidence), verdict, "{evidence:?}");
        }
    }
}
