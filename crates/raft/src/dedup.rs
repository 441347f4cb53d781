//! The deduplication table, which keeps entries from being applied twice.
//!
//! The table is part of the replicated state, so it is identical on all nodes. A snapshot consists of the length of the
//! table (4 bytes), the table, and the state machine's own snapshot.

use crate::proposal::ProposalId;
use crate::{Member, RAFT_SENDERS_MAX, RaftSnapshot, SnapshotError, SnapshotReader};
use alloc::collections::BTreeSet;
use alloc::rc::Rc;
use alloc::vec::Vec;
use core::task::{Poll, ready};
use rayos_base::codec::{DecodeError, WireReader, WireWriter};
use rayos_base::fixed;

#[derive(Default)]
pub struct DedupTable {
    /// The known proposers, ordered from least to most recently used.
    known: fixed::Vec<Origin, RAFT_SENDERS_MAX>,
}

#[derive(Default)]
struct Origin {
    name: Member,
    low_water: u64,
    /// The proposal numbers at or above `low_water` that have been applied.
    applied: BTreeSet<u64>,
}

impl DedupTable {
    /// Records `id` as applied. Returns whether it is new.
    pub fn insert(&mut self, id: &ProposalId) -> bool {
        let index = self.known.iter().position(|it| it.name == id.origin);
        let known = index.and_then(|index| self.known.remove(index));
        let mut origin = known.unwrap_or_default();
        origin.name = id.origin;
        if id.low_water > origin.low_water {
            origin.low_water = id.low_water;
            origin.applied = origin.applied.split_off(&id.low_water);
        }
        let is_new = if id.number < origin.low_water {
            false
        } else {
            origin.applied.insert(id.number)
        };
        if self.known.is_full() {
            self.known.remove(0);
        }
        // Cannot fail: the table is not full.
        let _ = self.known.push(origin);
        is_new
    }

    pub fn emit(&self, bytes: &mut Vec<u8>) {
        let mut out = WireWriter::new(bytes, 1);
        out.u32(self.known.len() as u32);
        for origin in &self.known {
            out.put(origin.name).u64(origin.low_water);
            out.u32(origin.applied.len() as u32);
            for number in &origin.applied {
                out.u64(*number);
            }
        }
    }

    /// What a snapshot begins with.
    pub fn snapshot_prefix(&self) -> Vec<u8> {
        let mut table = Vec::new();
        self.emit(&mut table);
        [&(table.len() as u32).to_le_bytes()[..], &table].concat()
    }

    pub fn parse(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = WireReader::new(bytes, 1)?;
        let mut known = fixed::Vec::new();
        for _ in 0..reader.u32()? {
            let origin = Origin {
                name: reader.get()?,
                low_water: reader.u64()?,
                applied: (0..reader.u32()?)
                    .map(|_| reader.u64())
                    .collect::<Result<_, _>>()?,
            };
            known.push(origin).map_err(|_| DecodeError::Malformed)?;
        }
        reader.expect_end()?;
        Ok(Self { known })
    }
}

/// Reads a snapshot, and separates the deduplication table from the rest.
pub struct StateReader {
    pub chunks: SnapshotReader,
    /// The length and the table, as far as they have been read.
    prefix: Vec<u8>,
}

impl StateReader {
    pub const fn new(snapshot: Rc<RaftSnapshot>) -> Self {
        Self {
            chunks: SnapshotReader::new(snapshot),
            prefix: Vec::new(),
        }
    }

    fn missing_prefix_bytes(&self) -> usize {
        let length = self
            .prefix
            .first_chunk()
            .map_or(0, |it| u32::from_le_bytes(*it));
        4 + length as usize - self.prefix.len()
    }

    /// The encoded table, once all of it has been read.
    pub fn dedup_table(&self) -> Option<&[u8]> {
        (self.missing_prefix_bytes() == 0).then(|| &self.prefix[4..])
    }

    /// Passes the next bytes of the state machine's snapshot to `consume`. Returns `None` at the end.
    pub fn poll<T>(
        &mut self,
        consume: impl FnOnce(&[u8]) -> T,
    ) -> Poll<Result<Option<T>, SnapshotError>> {
        let Some(chunk) = ready!(self.chunks.poll_chunk())? else {
            return Poll::Ready(Ok(None));
        };
        let mut rest = &chunk[..];
        loop {
            let taken = self.missing_prefix_bytes().min(rest.len());
            if taken == 0 {
                break;
            }
            self.prefix.extend_from_slice(&rest[..taken]);
            rest = &rest[taken..];
        }
        Poll::Ready(Ok(Some(consume(rest))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::NodeId;

    fn id(identity: u64, number: u64, low_water: u64) -> ProposalId {
        let node = NodeId(1);
        ProposalId {
            origin: Member { node, identity },
            number,
            low_water,
        }
    }

    #[test]
    fn duplicates_are_rejected_even_after_a_snapshot() {
        let mut table = DedupTable::default();
        assert!(table.insert(&id(1, 5, 5)));
        assert!(table.insert(&id(1, 7, 5)));
        assert!(!table.insert(&id(1, 5, 5)));
        let mut bytes = Vec::new();
        table.emit(&mut bytes);
        let mut table = DedupTable::parse(&bytes).unwrap();
        assert!(!table.insert(&id(1, 7, 5)));
        assert!(table.insert(&id(1, 6, 6)));
        // This proposal is below the low-water mark, which means that its sender has abandoned it.
        assert!(!table.insert(&id(1, 4, 4)));
    }

    #[test]
    fn the_least_recently_used_origin_is_evicted() {
        let mut table = DedupTable::default();
        for boot in 0..=RAFT_SENDERS_MAX as u64 {
            assert!(table.insert(&id(boot, 1, 1)));
            assert!(!table.insert(&id(boot.min(1), 1, 1)) || boot == 0);
        }
        assert_eq!(table.known.len(), RAFT_SENDERS_MAX);
        assert!(!table.insert(&id(1, 1, 1)));
    }
}
