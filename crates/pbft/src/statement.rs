//! What members sign, and signatures of a whole quorum.

use crate::{BFT_MEMBERS_MAX, LedgerEpoch, Sequence, ViewNumber};
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::codec::{DecodeError, WireReader, WireWriter};
use rayos_base::digest::Digest;

/// A member by its place in the list of an era's members.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub struct Signer(pub u8);

impl Signer {
    /// A node that is not in the list.
    pub const NON_MEMBER: Self = Self(u8::MAX);

    pub const fn index(self) -> usize {
        self.0 as usize
    }
}

/// An Ed25519 signature.
pub type Signature = [u8; 64];
/// A MAC: it convinces the receiver, and nobody else.
pub type MacTag = [u8; 16];

const DOMAIN: &[u8; 12] = b"rayos ledger";
const STATEMENT_BYTES: usize = DOMAIN.len() + 32 + 1 + 8 + 8 + 32;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StatementKind {
    /// An entry of its author; the sequence is the author's own.
    Request = 1,
    /// The batch may get that number in this view.
    Prepare,
    /// A quorum has said so. This is never shown to a third member, so the MAC of its message is enough.
    Commit,
    /// With that batch, the ledger is in this state.
    Executed,
    /// Another member is to lead; the digest is that of what was prepared before.
    ViewChange,
    /// A quorum wants that, and so the view begins.
    NewView,
}

/// All that is ever signed has this form.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Statement {
    pub kind: StatementKind,
    pub view: ViewNumber,
    pub sequence: Sequence,
    pub digest: Digest,
}

impl Statement {
    /// What is signed, in that ledger.
    pub fn bytes(&self, ledger: &Digest) -> [u8; STATEMENT_BYTES] {
        let mut bytes = [0; STATEMENT_BYTES];
        let (view, sequence) = (self.view.to_le_bytes(), self.sequence.to_le_bytes());
        let kind = [self.kind as u8];
        let parts: [&[u8]; 6] = [DOMAIN, ledger, &kind, &view, &sequence, &self.digest];
        let all = parts.into_iter().flatten();
        bytes.iter_mut().zip(all).for_each(|(to, from)| *to = *from);
        bytes
    }
}

/// The public keys of an era's members.
pub trait StatementVerifier {
    /// `false` for who is no member, too.
    fn is_valid(&self, signer: Signer, statement: &Statement, signature: &Signature) -> bool;
}

/// The same with a member's secrets.
pub trait MemberKeys: StatementVerifier + Send + Sync {
    fn sign(&self, statement: &Statement) -> Signature;
    /// Of a message between two members, of which this is one.
    fn tag(&self, from: Signer, to: Signer, message: &[u8]) -> MacTag;
}

/// A node's keys in any era.
pub trait Keyring {
    fn keys(&self, era: &LedgerEpoch) -> Arc<dyn MemberKeys>;
}

/// A statement of one member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SignedStatement {
    pub signer: Signer,
    pub statement: Statement,
    pub signature: Signature,
}

impl SignedStatement {
    pub fn new(signer: Signer, statement: Statement, keys: &dyn MemberKeys) -> Self {
        let signature = match statement.kind {
            StatementKind::Commit => [0; 64],
            _ => keys.sign(&statement),
        };
        Self {
            signer,
            statement,
            signature,
        }
    }

    pub fn emit(&self, out: &mut WireWriter<'_>) {
        let Statement {
            kind,
            view,
            sequence,
            digest,
        } = &self.statement;
        out.u8(self.signer.0).u8(*kind as u8).u64(*view);
        out.u64(*sequence).bytes(digest).bytes(&self.signature);
    }

    /// Only votes travel alone.
    pub fn parse(reader: &mut WireReader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            signer: Signer(reader.u8()?),
            statement: Statement {
                kind: match reader.u8()? {
                    2 => StatementKind::Prepare,
                    3 => StatementKind::Commit,
                    4 => StatementKind::Executed,
                    _ => return Err(DecodeError::Malformed),
                },
                view: reader.number()?,
                sequence: reader.number()?,
                digest: reader.array()?,
            },
            signature: reader.array()?,
        })
    }
}

/// Different members' signatures under one statement, in the order of the members.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct QuorumCertificate(pub Vec<(Signer, Signature)>);

impl QuorumCertificate {
    pub fn is_valid(
        &self,
        statement: &Statement,
        keys: &dyn StatementVerifier,
        quorum: usize,
    ) -> bool {
        self.0.len() >= quorum
            && self.0.is_sorted_by(|(a, _), (b, _)| a < b)
            && (self.0.iter()).all(|(signer, it)| keys.is_valid(*signer, statement, it))
    }

    pub fn emit(&self, out: &mut WireWriter<'_>) {
        out.u8(self.0.len() as u8);
        for (signer, signature) in &self.0 {
            out.u8(signer.0).bytes(signature);
        }
    }

    pub fn parse(reader: &mut WireReader<'_>) -> Result<Self, DecodeError> {
        let count = usize::from(reader.u8()?);
        if count > BFT_MEMBERS_MAX {
            return Err(DecodeError::Malformed);
        }
        let one = |_| Ok((Signer(reader.u8()?), reader.array()?));
        (0..count).map(one).collect::<Result<_, _>>().map(Self)
    }
}
