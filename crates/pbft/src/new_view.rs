//! View-change and new-view messages, and the initial state of a view.

use crate::batch::RequestBatch;
use crate::state::LedgerCheckpoint;
use crate::statement::{
    MemberKeys, QuorumCertificate, Signature, Signer, Statement, StatementKind, StatementVerifier,
};
use crate::{BFT_MEMBERS_MAX, BFT_WINDOW, QuorumSizes, Sequence, ViewNumber};
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::codec::{DecodeError, WireReader, WireWriter};
use rayos_base::digest::{Digest, Hasher, sha256};

/// Proof that a quorum prepared a batch at a sequence number.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PreparedCertificate {
    pub view: ViewNumber,
    pub sequence: Sequence,
    pub digest: Digest,
    pub proof: QuorumCertificate,
}

impl PreparedCertificate {
    pub(crate) const fn statement(&self) -> Statement {
        Statement {
            kind: StatementKind::Prepare,
            view: self.view,
            sequence: self.sequence,
            digest: self.digest,
        }
    }

    pub fn emit(&self, out: &mut WireWriter<'_>) {
        out.u64(self.view).u64(self.sequence).bytes(&self.digest);
        self.proof.emit(out);
    }

    pub fn parse(reader: &mut WireReader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            view: reader.number()?,
            sequence: reader.number()?,
            digest: reader.array()?,
            proof: QuorumCertificate::parse(reader)?,
        })
    }
}

/// A member's request for a view, with proof of all batches that may have been decided.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ViewChange {
    pub signer: Signer,
    pub view: ViewNumber,
    pub checkpoint: Arc<LedgerCheckpoint>,
    pub prepared: Vec<PreparedCertificate>,
    pub signature: Signature,
    digest: Digest,
}

impl ViewChange {
    pub(crate) fn new(
        signer: Signer,
        view: ViewNumber,
        checkpoint: Arc<LedgerCheckpoint>,
        prepared: Vec<PreparedCertificate>,
        keys: &dyn MemberKeys,
    ) -> Self {
        let mut change = Self {
            signer,
            view,
            checkpoint,
            prepared,
            signature: [0; 64],
            digest: Digest::default(),
        };
        change.digest = change.compute_digest();
        change.signature = keys.sign(&change.statement());
        change
    }

    pub(crate) const fn digest(&self) -> Digest {
        self.digest
    }

    fn compute_digest(&self) -> Digest {
        let mut bytes = Vec::new();
        self.emit_contents(&mut WireWriter::new(&mut bytes, 1));
        sha256(&[&bytes])
    }

    const fn statement(&self) -> Statement {
        Statement {
            kind: StatementKind::ViewChange,
            view: self.view,
            sequence: 0,
            digest: self.digest,
        }
    }

    /// Verifies all signatures and proofs, for the epoch that began with `first`.
    pub(crate) fn is_valid(
        &self,
        keys: &dyn StatementVerifier,
        sizes: &QuorumSizes,
        first: &LedgerCheckpoint,
    ) -> bool {
        let base = self.checkpoint.state.sequence;
        let window = base + 1..=base + BFT_WINDOW as u64;
        let is_proved = |it: &PreparedCertificate| {
            it.view < self.view
                && window.contains(&it.sequence)
                && it.proof.is_valid(&it.statement(), keys, sizes.quorum)
        };
        keys.is_valid(self.signer, &self.statement(), &self.signature)
            && self.prepared.is_sorted_by(|a, b| a.sequence < b.sequence)
            && (*self.checkpoint == *first || self.checkpoint.is_valid(keys, sizes))
            && self.prepared.iter().all(is_proved)
    }

    fn emit_contents(&self, out: &mut WireWriter<'_>) {
        out.u8(self.signer.0).u64(self.view);
        self.checkpoint.emit(out);
        out.u8(self.prepared.len() as u8);
        self.prepared.iter().for_each(|prepared| prepared.emit(out));
    }

    pub fn emit(&self, out: &mut WireWriter<'_>) {
        self.emit_contents(out);
        out.bytes(&self.signature);
    }

    pub fn parse(reader: &mut WireReader<'_>) -> Result<Self, DecodeError> {
        let mut change = Self {
            signer: Signer(reader.u8()?),
            view: reader.number()?,
            checkpoint: Arc::new(LedgerCheckpoint::parse(reader)?),
            prepared: match usize::from(reader.u8()?) {
                count if count <= BFT_WINDOW => (0..count)
                    .map(|_| PreparedCertificate::parse(reader))
                    .collect::<Result<_, _>>()?,
                _ => return Err(DecodeError::Malformed),
            },
            signature: reader.array()?,
            digest: Digest::default(),
        };
        change.digest = change.compute_digest();
        Ok(change)
    }
}

/// The new leader's list of a quorum of view changes. Each member derives the `ViewStart` from them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NewView {
    pub signer: Signer,
    pub view: ViewNumber,
    pub changes: Vec<(Signer, Digest)>,
    pub signature: Signature,
}

impl NewView {
    pub(crate) fn new(
        signer: Signer,
        view: ViewNumber,
        changes: &[Arc<ViewChange>],
        keys: &dyn MemberKeys,
    ) -> Self {
        let changes = changes.iter().map(|it| (it.signer, it.digest()));
        let mut new = Self {
            signer,
            view,
            changes: changes.collect(),
            signature: [0; 64],
        };
        new.signature = keys.sign(&new.statement());
        new
    }

    fn statement(&self) -> Statement {
        let mut hasher = Hasher::default();
        for (signer, digest) in &self.changes {
            hasher.update(&[signer.0]);
            hasher.update(digest);
        }
        Statement {
            kind: StatementKind::NewView,
            view: self.view,
            sequence: 0,
            digest: hasher.finish(),
        }
    }

    pub(crate) fn is_valid(&self, keys: &dyn StatementVerifier, sizes: &QuorumSizes) -> bool {
        self.signer == sizes.leader(self.view)
            && self.changes.len() == sizes.quorum
            && self.changes.is_sorted_by(|(a, _), (b, _)| a < b)
            && keys.is_valid(self.signer, &self.statement(), &self.signature)
    }

    pub fn emit(&self, out: &mut WireWriter<'_>) {
        out.u8(self.signer.0).u64(self.view);
        out.u8(self.changes.len() as u8);
        for (signer, digest) in &self.changes {
            out.u8(signer.0).bytes(digest);
        }
        out.bytes(&self.signature);
    }

    pub fn parse(reader: &mut WireReader<'_>) -> Result<Self, DecodeError> {
        let (signer, view) = (Signer(reader.u8()?), reader.number()?);
        let count = usize::from(reader.u8()?);
        if count > BFT_MEMBERS_MAX {
            return Err(DecodeError::Malformed);
        }
        let one = |_| Ok((Signer(reader.u8()?), reader.array()?));
        Ok(Self {
            signer,
            view,
            changes: (0..count).map(one).collect::<Result<_, _>>()?,
            signature: reader.array()?,
        })
    }
}

/// The sequence numbers already assigned when a view begins.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ViewStart {
    /// The new leader's proposals start after this sequence number.
    pub through: Sequence,
    pub chosen: Vec<(Sequence, Digest)>,
}

impl ViewStart {
    /// Batches that may have been decided keep their sequence numbers; empty batches fill the holes.
    pub fn of(changes: &[Arc<ViewChange>]) -> Self {
        let base = changes.iter().map(|it| it.checkpoint.state.sequence);
        let base = base.max().unwrap_or_default();
        let prepared = || changes.iter().flat_map(|it| &it.prepared);
        let through = prepared().map(|it| it.sequence).fold(base, u64::max);
        let choose = |sequence| {
            let candidates = prepared().filter(|it| it.sequence == sequence);
            let latest = candidates.max_by_key(|it| (it.view, it.digest));
            let digest =
                latest.map_or_else(|| RequestBatch::new(Vec::new()).digest(), |it| it.digest);
            (sequence, digest)
        };
        Self {
            through,
            chosen: (base + 1..=through).map(choose).collect(),
        }
    }

    pub fn emit(&self, out: &mut WireWriter<'_>) {
        out.u64(self.through).u8(self.chosen.len() as u8);
        for (sequence, digest) in &self.chosen {
            out.u64(*sequence).bytes(digest);
        }
    }

    pub fn parse(reader: &mut WireReader<'_>) -> Result<Self, DecodeError> {
        let (through, count) = (reader.number()?, reader.u8()?);
        let one = |_| Ok((reader.number()?, reader.array()?));
        Ok(Self {
            through,
            chosen: (0..count).map(one).collect::<Result<_, _>>()?,
        })
    }
}
