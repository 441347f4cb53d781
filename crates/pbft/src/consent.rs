//! Membership changes, and the entries by which members consent to them.

use crate::members::{LedgerMember, LedgerMembers};
use crate::{BFT_MEMBERS_MAX, BftError, EpochNumber};
use core::fmt;
use rayos_base::codec::{DecodeError, WireReader, WireWriter};
use rayos_base::digest::{Hex, parse_hex};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LedgerMemberChange {
    /// A new node, or a new key for one that has lost its disk.
    Admit(LedgerMember),
    Remove(u8),
}

impl LedgerMemberChange {
    /// Returns the members after the change.
    pub fn apply(&self, members: &LedgerMembers) -> Result<LedgerMembers, BftError> {
        let mut list = members.list().to_vec();
        match *self {
            Self::Admit(new) if list.iter().any(|it| it.key == new.key) => {
                return Err(BftError::KeyInUse);
            }
            Self::Admit(new) => {
                list.retain(|it| it.node != new.node);
                list.push(new);
            }
            Self::Remove(node) => {
                let signer = members.signer(node).ok_or(BftError::NoSuchMember(node))?;
                list.remove(signer.index());
            }
        }
        if list.len() > BFT_MEMBERS_MAX {
            return Err(BftError::TooManyMembers);
        }
        LedgerMembers::new(list).map_err(|_| BftError::LastMember)
    }

    pub fn emit(&self, out: &mut WireWriter<'_>) {
        match self {
            Self::Admit(member) => out.u8(1).u8(member.node).bytes(&member.key),
            Self::Remove(node) => out.u8(0).u8(*node),
        };
    }

    pub fn parse(reader: &mut WireReader<'_>) -> Result<Self, DecodeError> {
        Ok(match (reader.flag()?, reader.u8()?) {
            (true, node) => Self::Admit(LedgerMember {
                node,
                key: reader.array()?,
            }),
            (false, node) => Self::Remove(node),
        })
    }
}

impl fmt::Display for LedgerMemberChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Admit(it) => write!(f, "admit node {} with key {}", it.node, Hex(&it.key)),
            Self::Remove(node) => write!(f, "remove node {node}"),
        }
    }
}

/// A human-readable entry that consents to a change. It supersedes its author's earlier ones.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Consent {
    /// Keeps a late consent from counting in the next epoch.
    pub epoch: EpochNumber,
    pub change: Option<LedgerMemberChange>,
}

impl Consent {
    pub(crate) fn parse(text: &[u8]) -> Option<Self> {
        let text = core::str::from_utf8(text.strip_prefix(b"members of era ")?).ok()?;
        let (epoch, rest) = text.split_once(": ")?;
        let change = match rest.split_once(" node ") {
            Some(("remove", node)) => Some(LedgerMemberChange::Remove(node.parse().ok()?)),
            Some(("admit", rest)) => {
                let (node, key) = rest.split_once(" with key ")?;
                Some(LedgerMemberChange::Admit(LedgerMember {
                    node: node.parse().ok()?,
                    key: parse_hex(key, &mut [0; 32])?.try_into().ok()?,
                }))
            }
            None if rest == "no change" => None,
            _ => return None,
        };
        let epoch = epoch.parse().ok()?;
        Some(Self { epoch, change })
    }
}

impl fmt::Display for Consent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "members of era {}: ", self.epoch)?;
        match &self.change {
            Some(change) => change.fmt(f),
            None => f.write_str("no change"),
        }
    }
}
