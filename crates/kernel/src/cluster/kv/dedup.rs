//! The deduplication table, which keeps entries from being applied twice.
//!
//! The table is part of the replicated state, so it is identical on all nodes.

use super::STORE_SENDERS_MAX;
use super::message::ProposalId;
use alloc::collections::BTreeSet;
use rayos_base::codec::{DecodeError, WireReader, WireWriter};
use rayos_base::fixed::Vec;
use rayos_raft::Member;

#[derive(Default)]
pub(super) struct DedupTable {
    /// The known proposers, ordered from least to most recently used.
    known: Vec<Origin, STORE_SENDERS_MAX>,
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
    pub(super) fn insert(&mut self, id: &ProposalId) -> bool {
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

    pub(super) fn emit(&self, bytes: &mut alloc::vec::Vec<u8>) {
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

    pub(super) fn parse(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = WireReader::new(bytes, 1)?;
        let mut known = Vec::new();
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

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_raft::NodeId;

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
        let mut bytes = alloc::vec::Vec::new();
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
        for boot in 0..=STORE_SENDERS_MAX as u64 {
            assert!(table.insert(&id(boot, 1, 1)));
            assert!(!table.insert(&id(boot.min(1), 1, 1)) || boot == 0);
        }
        assert_eq!(table.known.len(), STORE_SENDERS_MAX);
        assert!(!table.insert(&id(1, 1, 1)));
    }
}
