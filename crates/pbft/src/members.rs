//! The members of a ledger and their public keys.

use crate::{BFT_MEMBERS_MAX, QuorumSizes, Signer};
use alloc::vec::Vec;
use rayos_base::codec::{DecodeError, WireReader, WireWriter};
use rayos_base::digest::{Digest, Hasher, Hex};
use rayos_base::sort::IndirectSort;

/// Length of a ledger's name. It is long enough that finding another membership with that name is infeasible.
pub const LEDGER_NAME_BYTES: usize = 16;

pub type PublicKey = [u8; 32];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LedgerMember {
    pub node: u8,
    pub key: PublicKey,
}

/// A list of members, sorted by node ID.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LedgerMembers {
    list: Vec<LedgerMember>,
    digest: Digest,
}

impl LedgerMembers {
    pub fn new(mut list: Vec<LedgerMember>) -> Result<Self, DecodeError> {
        list.sort_indirect_by_key(|member| member.node);
        let is_unique = list.is_sorted_by(|a, b| a.node < b.node);
        if !is_unique || !(1..=BFT_MEMBERS_MAX).contains(&list.len()) {
            return Err(DecodeError::Malformed);
        }
        let mut hasher = Hasher::default();
        for member in &list {
            hasher.update(&[member.node]);
            hasher.update(&member.key);
        }
        let digest = hasher.finish();
        Ok(Self { list, digest })
    }

    pub const fn digest(&self) -> &Digest {
        &self.digest
    }

    /// Returns the name of the ledger whose founders are these members. The name is a prefix of the member list's
    /// digest.
    pub fn ledger_name(&self) -> Hex<'_> {
        Hex(&self.digest[..LEDGER_NAME_BYTES])
    }

    pub fn list(&self) -> &[LedgerMember] {
        &self.list
    }

    pub fn sizes(&self) -> QuorumSizes {
        QuorumSizes::of(self.list.len())
    }

    pub fn signer_of(&self, node: u8) -> Option<Signer> {
        let index = self.list.iter().position(|member| member.node == node)?;
        Some(Signer(index as u8))
    }

    pub fn node_of(&self, signer: Signer) -> Option<u8> {
        Some(self.list.get(signer.index())?.node)
    }

    pub fn emit(&self, out: &mut WireWriter<'_>) {
        out.u8(self.list.len() as u8);
        for member in &self.list {
            out.u8(member.node).bytes(&member.key);
        }
    }

    pub fn parse(reader: &mut WireReader<'_>) -> Result<Self, DecodeError> {
        let count = reader.u8()?;
        let one = |_| {
            Ok(LedgerMember {
                node: reader.u8()?,
                key: reader.array()?,
            })
        };
        Self::new((0..count).map(one).collect::<Result<_, _>>()?)
    }
}
