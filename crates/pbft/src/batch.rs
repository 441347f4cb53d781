//! Signed requests, and batches of them.

use crate::statement::{MemberKeys, Signature, Signer, Statement, StatementKind};
use crate::{BFT_BATCH_BYTES, BFT_TEXT_BYTES_MAX, Sequence};
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::codec::{DecodeError, WireReader, WireWriter};
use rayos_base::digest::{Digest, Hasher, sha256};

/// Encoded size of a request without its text.
const FRAME_BYTES: usize = 1 + 8 + 4 + 64;

/// A signed request to append an entry to the ledger.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LedgerRequest {
    pub author: Signer,
    /// Per-author number, starting at 1; requests are executed once each, in this order.
    pub number: u64,
    pub text: Arc<[u8]>,
    pub signature: Signature,
}

impl LedgerRequest {
    pub(crate) fn new(author: Signer, number: u64, text: Arc<[u8]>, keys: &dyn MemberKeys) -> Self {
        let signature = keys.sign(&statement(number, &text));
        Self {
            author,
            number,
            text,
            signature,
        }
    }

    pub(crate) fn statement(&self) -> Statement {
        statement(self.number, &self.text)
    }

    /// The digest that goes into the ledger's hash chain.
    pub(crate) fn digest(&self) -> Digest {
        entry_digest(self.author, self.number, &self.text)
    }

    /// Advances the author's counter in `numbers` if this is its next request; returns whether it was.
    pub(crate) fn advance_number(&self, numbers: &mut [u64]) -> bool {
        let last = numbers.get_mut(self.author.index());
        let last = last.filter(|last| **last + 1 == self.number);
        last.map(|last| *last = self.number).is_some()
    }

    pub fn bytes(&self) -> usize {
        FRAME_BYTES + self.text.len()
    }

    pub fn emit(&self, out: &mut WireWriter<'_>) {
        out.u8(self.author.0).u64(self.number);
        out.length_prefixed(&self.text).bytes(&self.signature);
    }

    pub fn parse(reader: &mut WireReader<'_>) -> Result<Self, DecodeError> {
        let request = Self {
            author: Signer(reader.u8()?),
            number: reader.number()?,
            text: reader.length_prefixed()?,
            signature: reader.array()?,
        };
        match request.text.len() <= BFT_TEXT_BYTES_MAX {
            true => Ok(request),
            false => Err(DecodeError::Malformed),
        }
    }
}

fn statement(number: u64, text: &[u8]) -> Statement {
    Statement {
        kind: StatementKind::Request,
        view: 0,
        sequence: number,
        digest: sha256(&[text]),
    }
}

pub(crate) fn entry_digest(author: Signer, number: u64, text: &[u8]) -> Digest {
    let text = sha256(&[text]);
    sha256(&[&[author.0], &number.to_le_bytes(), &text])
}

/// Requests that are agreed on together; an empty batch fills a sequence gap.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RequestBatch {
    requests: Vec<LedgerRequest>,
    digest: Digest,
}

impl RequestBatch {
    pub(crate) fn new(requests: Vec<LedgerRequest>) -> Arc<Self> {
        let mut hasher = Hasher::default();
        for request in &requests {
            hasher.update(&request.digest());
            hasher.update(&request.signature);
        }
        let digest = hasher.finish();
        Arc::new(Self { requests, digest })
    }

    pub fn requests(&self) -> &[LedgerRequest] {
        &self.requests
    }

    pub(crate) const fn digest(&self) -> Digest {
        self.digest
    }

    pub fn bytes(&self) -> usize {
        self.requests.iter().map(LedgerRequest::bytes).sum()
    }

    pub fn emit(&self, out: &mut WireWriter<'_>) {
        out.u32(self.requests.len() as u32);
        self.requests.iter().for_each(|request| request.emit(out));
    }

    pub fn parse(reader: &mut WireReader<'_>) -> Result<Arc<Self>, DecodeError> {
        let count = reader.u32()? as usize;
        if count > BFT_BATCH_BYTES / FRAME_BYTES {
            return Err(DecodeError::Malformed);
        }
        let requests = (0..count).map(|_| LedgerRequest::parse(reader));
        let batch = Self::new(requests.collect::<Result<_, _>>()?);
        match batch.bytes() <= BFT_BATCH_BYTES {
            true => Ok(batch),
            false => Err(DecodeError::Malformed),
        }
    }
}

/// A batch with its assigned or proposed sequence number.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SequencedBatch {
    pub sequence: Sequence,
    pub batch: Arc<RequestBatch>,
}
