//! Signed requests, their batches, and the pool of those not yet decided.

use crate::message::parse_list;
use crate::statement::{MemberKeys, Signature, Signer, Statement, StatementKind};
use crate::{BFT_BATCH_BYTES, BFT_REQUESTS_MAX, BFT_TEXT_BYTES_MAX};
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::codec::{DecodeError, WireReader, WireWriter};
use rayos_base::digest::{Digest, Hasher, sha256};
use rayos_base::sorted::SortedMap;
use rayos_base::time::{Duration, Instant};
use rayos_wal::Lsn;

/// Encoded size of a request without its text.
const FRAME_BYTES: usize = 1 + 8 + 4 + 64;

pub(crate) struct RequestPool {
    /// The waiting requests, indexed by author and then by request number.
    waiting: Vec<SortedMap<u64, Waiting>>,
}

struct Waiting {
    request: LedgerRequest,
    /// The earliest time at which the current leader could have proposed the request.
    since: Instant,
    /// When a local request is next broadcast.
    broadcast_at: Instant,
    lsn: Option<Lsn>,
}

impl RequestPool {
    pub(crate) fn new(members: usize) -> Self {
        Self {
            waiting: (0..members).map(|_| SortedMap::new()).collect(),
        }
    }

    /// Returns whether the request is new and within its author's window. `numbers` holds the number of each author's
    /// last executed request.
    pub(crate) fn can_accept(&self, request: &LedgerRequest, numbers: &[u64]) -> bool {
        let author = request.author.index();
        let (Some(last), Some(own)) = (numbers.get(author), self.waiting.get(author)) else {
            return false;
        };
        let next = last + 1..=last + BFT_REQUESTS_MAX as u64;
        next.contains(&request.number) && !own.contains_key(&request.number)
    }

    pub(crate) fn add(&mut self, request: LedgerRequest, since: Instant, broadcast_at: Instant) {
        if let Some(own) = self.waiting.get_mut(request.author.index()) {
            let waiting = Waiting {
                since,
                broadcast_at,
                lsn: None,
                request,
            };
            own.insert(waiting.request.number, waiting);
        }
    }

    /// Whether an identical request is pending, and thus already verified.
    pub(crate) fn contains(&self, request: &LedgerRequest) -> bool {
        let own = self.waiting.get(request.author.index());
        let known = own.and_then(|own| own.get(&request.number));
        known.is_some_and(|known| known.request == *request)
    }

    pub(crate) fn last_number(&self, author: Signer) -> Option<u64> {
        let own = self.waiting.get(author.index())?;
        own.last_key_value().map(|(number, _)| *number)
    }

    pub(crate) fn of(&self, author: Signer) -> impl Iterator<Item = &LedgerRequest> {
        let own = self.waiting.get(author.index()).into_iter().flatten();
        own.map(|(_, waiting)| &waiting.request)
    }

    pub(crate) fn count(&self) -> usize {
        self.waiting.iter().map(SortedMap::len).sum()
    }

    /// Removes the requests up to each author's number in `numbers`.
    pub(crate) fn remove_executed(&mut self, numbers: &[u64]) {
        for (own, last) in self.waiting.iter_mut().zip(numbers) {
            own.retain(|number, _| number > last);
        }
    }

    /// Restarts the timers, so that the new leader gets a full timeout.
    pub(crate) fn begin_view(&mut self, now: Instant) {
        let all = self.waiting.iter_mut().flat_map(SortedMap::values_mut);
        all.for_each(|waiting| waiting.since = now);
    }

    /// The time at which the oldest executable request began to wait.
    pub(crate) fn waiting_since(&self, numbers: &[u64]) -> Option<Instant> {
        let next = self.waiting.iter().zip(numbers);
        let next = next.filter_map(|(own, last)| own.get(&(last + 1)));
        next.map(|waiting| waiting.since).min()
    }

    /// Returns the local requests that have waited long enough to be sent to all members. The leader may be ignoring
    /// them.
    pub(crate) fn overdue(
        &mut self,
        me: Signer,
        now: Instant,
        interval: Duration,
    ) -> Vec<LedgerRequest> {
        let own = self.waiting.get_mut(me.index());
        let own = own.into_iter().flat_map(SortedMap::values_mut);
        let overdue = own.filter(|waiting| waiting.broadcast_at <= now);
        overdue
            .map(|waiting| {
                waiting.broadcast_at = now + interval;
                waiting.request.clone()
            })
            .collect()
    }

    pub(crate) fn next_broadcast(&self, me: Signer) -> Option<Instant> {
        let own = self.waiting.get(me.index())?;
        own.values().map(|waiting| waiting.broadcast_at).min()
    }

    /// Fills a batch with executable requests, round-robin across authors.
    pub(crate) fn next_batch(&self, mut numbers: Vec<u64>) -> Vec<LedgerRequest> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        loop {
            let before = batch.len();
            for (own, last) in self.waiting.iter().zip(&mut numbers) {
                let next = own.get(&(*last + 1)).map(|waiting| &waiting.request);
                if let Some(next) = next
                    && bytes + next.size_bytes() <= BFT_BATCH_BYTES
                {
                    bytes += next.size_bytes();
                    *last += 1;
                    batch.push(next.clone());
                }
            }
            if batch.len() == before {
                return batch;
            }
        }
    }

    pub(crate) fn on_written(&mut self, request: &LedgerRequest, lsn: Lsn) {
        let own = self.waiting.get_mut(request.author.index());
        if let Some(waiting) = own.and_then(|own| own.get_mut(&request.number)) {
            waiting.lsn = Some(lsn);
        }
    }

    /// Returns the LSN of the oldest pending local request. A restart would need that record.
    pub(crate) fn oldest_record(&self, me: Signer) -> Option<Lsn> {
        let own = self.waiting.get(me.index())?;
        own.values().filter_map(|waiting| waiting.lsn).min()
    }
}

/// A signed request to append an entry to the ledger.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LedgerRequest {
    pub author: Signer,
    /// The request number. Each author counts from 1, and its requests are executed exactly once, in this order.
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

    /// If this is the author's next request, advances the author's counter in `numbers` and returns `true`.
    pub(crate) fn advance_number(&self, numbers: &mut [u64]) -> bool {
        let last = numbers.get_mut(self.author.index());
        let last = last.filter(|last| **last + 1 == self.number);
        last.map(|last| *last = self.number).is_some()
    }

    pub fn size_bytes(&self) -> usize {
        FRAME_BYTES + self.text.len()
    }

    pub fn emit(&self, out: &mut WireWriter<'_>) {
        out.u8(self.author.0).u64(self.number);
        out.length_prefixed(&self.text).bytes(&self.signature);
    }

    pub fn parse(reader: &mut WireReader<'_>) -> Result<Self, DecodeError> {
        let request = Self {
            author: Signer(reader.u8()?),
            number: reader.term_or_index()?,
            text: reader.length_prefixed()?,
            signature: reader.array()?,
        };
        if request.text.len() <= BFT_TEXT_BYTES_MAX {
            Ok(request)
        } else {
            Err(DecodeError::Malformed)
        }
    }
}

fn statement(number: u64, text: &[u8]) -> Statement {
    Statement::new(StatementKind::Request, 0, number, sha256(&[text]))
}

pub(crate) fn entry_digest(author: Signer, number: u64, text: &[u8]) -> Digest {
    let text = sha256(&[text]);
    sha256(&[&[author.0], &number.to_le_bytes(), &text])
}

/// A group of requests that the members agree on together. An empty batch fills a gap in the sequence numbers.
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

    pub fn size_bytes(&self) -> usize {
        self.requests.iter().map(LedgerRequest::size_bytes).sum()
    }

    pub fn emit(&self, out: &mut WireWriter<'_>) {
        out.u32(self.requests.len() as u32);
        self.requests.iter().for_each(|request| request.emit(out));
    }

    pub fn parse(reader: &mut WireReader<'_>) -> Result<Arc<Self>, DecodeError> {
        let count = reader.u32()?;
        let one = || LedgerRequest::parse(reader);
        let batch = Self::new(parse_list(count, BFT_BATCH_BYTES / FRAME_BYTES, one)?);
        if batch.size_bytes() <= BFT_BATCH_BYTES {
            Ok(batch)
        } else {
            Err(DecodeError::Malformed)
        }
    }
}
