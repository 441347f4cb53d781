//! Inclusion proofs for entries, verifiable with the members' public keys.

use crate::batch::entry_digest;
use crate::ledger::DecidedBatch;
use crate::state::{LedgerCheckpoint, chain};
use crate::statement::{Signer, StatementVerifier};
use crate::{BFT_BATCH_BYTES, BFT_TEXT_BYTES_MAX, QuorumSizes};
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::codec::{DecodeError, WireReader, WireWriter};
use rayos_base::digest::Digest;

/// An entry, and the hash chain that links it to a head signed by a quorum.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EntryCertificate {
    pub author: Signer,
    /// The author's request number.
    pub number: u64,
    pub text: Arc<[u8]>,
    before: Digest,
    following: Vec<Digest>,
    pub checkpoint: Arc<LedgerCheckpoint>,
}

/// Why a certificate is invalid.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ProofError {
    #[error("too few members have signed it")]
    Signatures,
    /// The entry does not hash to the signed head.
    #[error("the members have signed something else")]
    Entry,
    /// A membership change lacks signatures.
    #[error("earlier members have not agreed to those who signed it")]
    Members,
}

impl EntryCertificate {
    pub fn of(decided: &DecidedBatch, author: Signer, number: u64) -> Option<Self> {
        let mut state = decided.before.clone();
        let mut certificate: Option<Self> = None;
        for request in decided.batch.requests() {
            let before = state.head;
            if !state.apply_request(request) {
                continue;
            }
            match &mut certificate {
                Some(certificate) => certificate.following.push(request.digest()),
                None if (request.author, request.number) == (author, number) => {
                    certificate = Some(Self {
                        author,
                        number,
                        text: request.text.clone(),
                        before,
                        following: Vec::new(),
                        checkpoint: decided.checkpoint.clone(),
                    });
                }
                None => {}
            }
        }
        certificate
    }

    /// The entry's index in the ledger, starting at 1.
    pub fn entry(&self) -> u64 {
        (self.checkpoint.state.entries).saturating_sub(self.following.len() as u64)
    }

    pub fn verify(
        &self,
        keys: &dyn StatementVerifier,
        sizes: &QuorumSizes,
    ) -> Result<(), ProofError> {
        if !self.checkpoint.is_valid(keys, sizes) {
            return Err(ProofError::Signatures);
        }
        let entry = entry_digest(self.author, self.number, &self.text);
        let all = [&entry].into_iter().chain(&self.following);
        let head = all.fold(self.before, |head, entry| chain(&head, entry));
        match head == self.checkpoint.state.head {
            true => Ok(()),
            false => Err(ProofError::Entry),
        }
    }

    pub fn emit(&self, out: &mut WireWriter<'_>) {
        out.u8(self.author.0).u64(self.number);
        out.length_prefixed(&self.text).bytes(&self.before);
        out.u32(self.following.len() as u32);
        self.following.iter().for_each(|digest| {
            out.bytes(digest);
        });
        self.checkpoint.emit(out);
    }

    pub fn parse(reader: &mut WireReader<'_>) -> Result<Self, DecodeError> {
        let (author, number) = (Signer(reader.u8()?), reader.number()?);
        let (text, before) = (reader.length_prefixed()?, reader.array()?);
        let count = reader.u32()? as usize;
        if text.len() > BFT_TEXT_BYTES_MAX || count > BFT_BATCH_BYTES {
            return Err(DecodeError::Malformed);
        }
        Ok(Self {
            author,
            number,
            text,
            before,
            following: (0..count)
                .map(|_| reader.array())
                .collect::<Result<_, _>>()?,
            checkpoint: Arc::new(LedgerCheckpoint::parse(reader)?),
        })
    }
}
