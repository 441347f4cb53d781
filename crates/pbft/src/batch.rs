//! Entries as their authors sign them, and batches with one number.

use crate::statement::{Kind, Signature, Signatures, Signer, Statement};
use crate::{BFT_BATCH_BYTES, BFT_TEXT_BYTES_MAX, Sequence};
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::codec::{Reader, Unreadable, Writer};
use rayos_base::digest::{Digest, Hasher, sha256};

/// What a request takes beside its text.
const FRAME_BYTES: usize = 1 + 8 + 4 + 64;

/// An entry that its author wants in the ledger.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Request {
    pub author: Signer,
    /// The author counts its entries from 1 on; each is executed once, and in that order.
    pub number: u64,
    pub text: Arc<[u8]>,
    pub signature: Signature,
}

impl Request {
    pub fn new(author: Signer, number: u64, text: Arc<[u8]>, keys: &dyn Signatures) -> Self {
        let signature = keys.sign(&statement(number, &text));
        Self {
            author,
            number,
            text,
            signature,
        }
    }

    pub fn statement(&self) -> Statement {
        statement(self.number, &self.text)
    }

    /// What the ledger's chain of digests is made of.
    pub fn digest(&self) -> Digest {
        entry_digest(self.author, self.number, &self.text)
    }

    /// Counts it in the numbers of the members' last entries, if it is its author's next one.
    pub fn count(&self, numbers: &mut [u64]) -> bool {
        let last = numbers.get_mut(self.author.index());
        let last = last.filter(|last| **last + 1 == self.number);
        last.map(|last| *last = self.number).is_some()
    }

    pub fn bytes(&self) -> usize {
        FRAME_BYTES + self.text.len()
    }

    pub fn emit(&self, out: &mut Writer<'_>) {
        out.u8(self.author.0).u64(self.number);
        out.shared(&self.text).bytes(&self.signature);
    }

    pub fn parse(reader: &mut Reader<'_>) -> Result<Self, Unreadable> {
        let request = Self {
            author: Signer(reader.u8()?),
            number: reader.number()?,
            text: reader.shared()?,
            signature: reader.array()?,
        };
        match request.text.len() <= BFT_TEXT_BYTES_MAX {
            true => Ok(request),
            false => Err(Unreadable::Malformed),
        }
    }
}

fn statement(number: u64, text: &[u8]) -> Statement {
    Statement {
        kind: Kind::Request,
        view: 0,
        sequence: number,
        digest: sha256(&[text]),
    }
}

pub fn entry_digest(author: Signer, number: u64, text: &[u8]) -> Digest {
    let text = sha256(&[text]);
    sha256(&[&[author.0], &number.to_le_bytes(), &text])
}

/// Requests that are agreed on together; an empty one fills a gap.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Batch {
    requests: Vec<Request>,
    digest: Digest,
}

impl Batch {
    pub fn new(requests: Vec<Request>) -> Arc<Self> {
        let mut hasher = Hasher::default();
        for request in &requests {
            hasher.update(&request.digest());
            hasher.update(&request.signature);
        }
        let digest = hasher.finish();
        Arc::new(Self { requests, digest })
    }

    pub fn requests(&self) -> &[Request] {
        &self.requests
    }

    pub const fn digest(&self) -> Digest {
        self.digest
    }

    pub fn bytes(&self) -> usize {
        self.requests.iter().map(Request::bytes).sum()
    }

    pub fn emit(&self, out: &mut Writer<'_>) {
        out.u32(self.requests.len() as u32);
        self.requests.iter().for_each(|request| request.emit(out));
    }

    pub fn parse(reader: &mut Reader<'_>) -> Result<Arc<Self>, Unreadable> {
        let count = reader.u32()? as usize;
        if count > BFT_BATCH_BYTES / FRAME_BYTES {
            return Err(Unreadable::Malformed);
        }
        let requests = (0..count).map(|_| Request::parse(reader));
        let batch = Self::new(requests.collect::<Result<_, _>>()?);
        match batch.bytes() <= BFT_BATCH_BYTES {
            true => Ok(batch),
            false => Err(Unreadable::Malformed),
        }
    }
}

/// A batch with the number that it has or may get.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Numbered {
    pub sequence: Sequence,
    pub batch: Arc<Batch>,
}
