//! How the entries of the store begin.
//!
//! Most begin with a [`ProposalId`], and the state machine gets the rest. The others tell the replicas to skip an entry, or
//! to compare their state.

use crate::{Index, Member};
use alloc::vec::Vec;
use rayos_base::codec::{DecodeError, WireReader, WireWriter};

/// The first byte of a `ProposalId`.
const VERSION: u8 = 1;
/// The first byte of an entry that tells replicas to skip another entry. The index to skip follows.
///
/// Entries for the store start with a version byte, which must never have this value.
pub const SKIP: u8 = 2;
/// The first byte of a check entry; see also `SKIP`. A `DigestCursor` follows.
pub const CHECK: u8 = 3;

/// Identifies a proposed entry. A resent entry has the same ID and is applied only once.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ProposalId {
    /// The proposing node. Its identity is chosen at random on every boot.
    pub origin: Member,
    pub number: u64,
    /// The lowest proposal number that the origin may still resend.
    pub low_water: u64,
}

pub const PROPOSAL_ID_BYTES: usize = 1 + 9 + 8 + 8;

impl ProposalId {
    pub fn emit(&self, bytes: &mut Vec<u8>) {
        let mut out = WireWriter::new(bytes, VERSION);
        out.put(self.origin).u64(self.number).u64(self.low_water);
    }

    /// Splits `bytes` into the ID and the entry after it.
    pub fn parse_prefix(bytes: &[u8]) -> Result<(Self, &[u8]), DecodeError> {
        let mut reader = WireReader::new(bytes, VERSION)?;
        let id = Self {
            origin: reader.get()?,
            number: reader.u64()?,
            low_water: reader.u64()?,
        };
        Ok((id, reader.rest()))
    }
}

/// Returns the index of the entry to skip, if `data` is such an instruction.
pub fn skip_target(data: &[u8]) -> Option<Index> {
    let index = data.strip_prefix(&[SKIP])?.try_into().ok()?;
    Some(Index::from_le_bytes(index))
}

pub fn is_check(entry: &[u8]) -> bool {
    entry.first() == Some(&CHECK)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::NodeId;

    #[test]
    fn a_proposal_id_has_its_declared_length() {
        let id = ProposalId {
            origin: Member {
                node: NodeId(3),
                identity: 9,
            },
            number: 5,
            low_water: 4,
        };
        let mut bytes = Vec::new();
        id.emit(&mut bytes);
        assert_eq!(bytes.len(), PROPOSAL_ID_BYTES);
        bytes.push(b'x');
        assert_eq!(ProposalId::parse_prefix(&bytes), Ok((id, &b"x"[..])));
    }
}
