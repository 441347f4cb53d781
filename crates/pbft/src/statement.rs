//! Signed statements and quorum certificates.

use crate::message::parse_list;
use crate::{BFT_MEMBERS_MAX, LedgerEpoch, Sequence, ViewNumber};
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::codec::{DecodeError, WireReader, WireWriter};
use rayos_base::digest::Digest;

/// A member's index in the member list of an epoch.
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
/// A MAC; unlike a signature, it proves nothing to third parties.
pub type MacTag = [u8; 16];

const DOMAIN: &[u8; 12] = b"rayos ledger";
const STATEMENT_BYTES: usize = DOMAIN.len() + 32 + 1 + 8 + 8 + 32;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StatementKind {
    /// A request; `sequence` is the author's request number.
    Request = 1,
    /// The batch may take this sequence number in this view.
    Prepare,
    /// A quorum has prepared the batch. This vote is not signed: it is never relayed, so the MAC is enough.
    Commit,
    /// The digest is that of the ledger state after this batch.
    Executed,
    /// Requests a new leader; the digest covers the batches prepared so far.
    ViewChange,
    /// Starts a view that a quorum has requested.
    NewView,
}

/// The common form of everything that members sign.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Statement {
    pub kind: StatementKind,
    pub view: ViewNumber,
    pub sequence: Sequence,
    pub digest: Digest,
}

impl Statement {
    /// Creates a statement. An `Executed` statement always has view 0, because the ledger state does not depend on the
    /// view.
    pub(crate) fn new(
        kind: StatementKind,
        view: ViewNumber,
        sequence: Sequence,
        digest: Digest,
    ) -> Self {
        Self {
            kind,
            view: match kind {
                StatementKind::Executed => 0,
                _ => view,
            },
            sequence,
            digest,
        }
    }

    /// Returns the bytes to sign. They include `ledger`, so the signature is not valid for any other ledger.
    pub fn bytes_to_sign(&self, ledger: &Digest) -> [u8; STATEMENT_BYTES] {
        let mut bytes = [0; STATEMENT_BYTES];
        let view = self.view.to_le_bytes();
        let sequence = self.sequence.to_le_bytes();
        let kind = [self.kind as u8];
        let parts: [&[u8]; 6] = [DOMAIN, ledger, &kind, &view, &sequence, &self.digest];
        let all = parts.into_iter().flatten();
        bytes.iter_mut().zip(all).for_each(|(to, from)| *to = *from);
        bytes
    }
}

/// The public keys of an epoch's members.
pub trait StatementVerifier {
    /// Returns `true` if `signer` is a member and its signature on `statement` is valid.
    fn is_valid(&self, signer: Signer, statement: &Statement, signature: &Signature) -> bool;
}

/// A verifier that also holds one member's secret keys.
pub trait MemberKeys: StatementVerifier + Send + Sync {
    fn sign(&self, statement: &Statement) -> Signature;
    /// The MAC of a message between this member and another.
    fn tag(&self, from: Signer, to: Signer, message: &[u8]) -> MacTag;
}

/// Provides a node's keys for any epoch.
pub trait Keyring {
    fn keys(&self, era: &LedgerEpoch) -> Arc<dyn MemberKeys>;
}

/// A statement with one member's signature.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SignedStatement {
    pub signer: Signer,
    pub statement: Statement,
    pub signature: Signature,
}

impl SignedStatement {
    pub(crate) fn new(signer: Signer, statement: Statement, keys: &dyn MemberKeys) -> Self {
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
        let it = &self.statement;
        out.u8(self.signer.0).u8(it.kind as u8).u64(it.view);
        out.u64(it.sequence)
            .bytes(&it.digest)
            .bytes(&self.signature);
    }

    /// Parses a signed vote. Other statements are rejected, because they are never sent on their own.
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
                view: reader.term_or_index()?,
                sequence: reader.term_or_index()?,
                digest: reader.array()?,
            },
            signature: reader.array()?,
        })
    }
}

/// Signatures of distinct members on one statement, sorted by member.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct QuorumCertificate(pub Vec<(Signer, Signature)>);

impl QuorumCertificate {
    pub(crate) fn is_valid(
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
        let count = reader.u8()?;
        let one = || Ok((Signer(reader.u8()?), reader.array()?));
        parse_list(count, BFT_MEMBERS_MAX, one).map(Self)
    }
}
