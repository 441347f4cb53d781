//! The ledger: its latest batches, checkpoints and inclusion proofs.

use crate::epochs::{Consent, LedgerMemberChange};
use crate::message::parse_list;
use crate::requests::{LedgerRequest, RequestBatch, entry_digest};
use crate::statement::{QuorumCertificate, Signer, Statement, StatementKind, StatementVerifier};
use crate::{
    BFT_BATCH_BYTES, BFT_LEDGER_BATCHES_MAX, BFT_MEMBERS_MAX, BFT_TEXT_BYTES_MAX, BFT_WINDOW,
    EpochNumber, QuorumSizes, Sequence,
};
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::{vec, vec::Vec};
use rayos_base::codec::{DecodeError, WireReader, WireWriter};
use rayos_base::digest::{Digest, sha256};
use rayos_wal::Lsn;

/// A flag in the encoded member count that marks a state with epoch fields. They are left out while they are empty.
const HAS_EPOCH: u8 = 0x80;

/// A batch, together with the ledger states before and after it. A quorum has signed the later state.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DecidedBatch {
    pub before: LedgerState,
    pub batch: Arc<RequestBatch>,
    pub checkpoint: Arc<LedgerCheckpoint>,
}

impl DecidedBatch {
    fn bytes(&self) -> usize {
        let signatures = 65 * self.checkpoint.proof.0.len();
        let consents = 70 * self.before.consents.len();
        self.batch.size_bytes() + signatures + consents + 16 * self.before.numbers.len() + 256
    }
}

#[derive(Default)]
pub(crate) struct Ledger {
    newest: Arc<LedgerCheckpoint>,
    /// The retained batches in sequence order. There are gaps where this member skipped to a checkpoint.
    batches: VecDeque<Retained>,
    bytes: usize,
    pub bytes_max: usize,
    /// Last sequence number delivered to the application.
    delivered: Sequence,
}

struct Retained {
    decided: Arc<DecidedBatch>,
    /// LSN of the batch's record, once written.
    lsn: Option<Lsn>,
}

impl Ledger {
    pub(crate) const fn newest(&self) -> &Arc<LedgerCheckpoint> {
        &self.newest
    }

    pub(crate) fn sequence(&self) -> Sequence {
        self.newest.state.sequence
    }

    pub(crate) fn batches(&self) -> impl DoubleEndedIterator<Item = &Arc<DecidedBatch>> {
        self.batches.iter().map(|retained| &retained.decided)
    }

    pub(crate) fn add(&mut self, decided: Arc<DecidedBatch>, lsn: Option<Lsn>) {
        self.newest = decided.checkpoint.clone();
        self.bytes += decided.bytes();
        self.batches.push_back(Retained { decided, lsn });
        // Retain `BFT_WINDOW + 1` batches regardless of size, so that no record of an open slot precedes the oldest
        // retained batch.
        while self.batches.len() > BFT_WINDOW + 1
            && (self.bytes > self.bytes_max || self.batches.len() > BFT_LEDGER_BATCHES_MAX)
        {
            let first = self.batches.pop_front();
            self.bytes -= first.map_or(0, |retained| retained.decided.bytes());
        }
    }

    /// Continues from `checkpoint`, without the batches in between.
    pub(crate) fn skip_to(&mut self, checkpoint: Arc<LedgerCheckpoint>) {
        self.newest = checkpoint;
    }

    /// Returns the index of the batch with this sequence number. If that batch is not retained, returns `Err` with the
    /// index of the next batch.
    fn index(&self, sequence: Sequence) -> Result<usize, usize> {
        let of = |retained: &Retained| retained.decided.checkpoint.state.sequence;
        self.batches.binary_search_by_key(&sequence, of)
    }

    pub(crate) fn get(&self, sequence: Sequence) -> Option<&Arc<DecidedBatch>> {
        Some(&self.batches[self.index(sequence).ok()?].decided)
    }

    /// The next batch to deliver to the application.
    pub(crate) fn next(&mut self) -> Option<Arc<DecidedBatch>> {
        if self.delivered == self.sequence() {
            return None;
        }
        let (Ok(index) | Err(index)) = self.index(self.delivered + 1);
        let next = self.batches.get(index)?.decided.clone();
        self.delivered = next.checkpoint.state.sequence;
        Some(next)
    }

    pub(crate) fn on_written(&mut self, sequence: Sequence, lsn: Lsn) {
        if let Ok(index) = self.index(sequence) {
            self.batches[index].lsn = Some(lsn);
        }
    }

    /// Returns the LSN of the oldest record that is still needed, or `None` if no records may be discarded yet.
    pub(crate) fn oldest_record(&self) -> Option<Lsn> {
        // Discard nothing unless more than `BFT_WINDOW` batches are retained. Otherwise an open slot's votes may lie
        // before the oldest batch's record.
        let oldest = self.batches.front()?.lsn;
        oldest.filter(|_| self.batches.len() > BFT_WINDOW)
    }
}

/// The state that a member needs to continue the ledger. It does not include the entries' texts.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LedgerState {
    /// The sequence number of the last batch.
    pub sequence: Sequence,
    /// Total number of entries.
    pub entries: u64,
    /// Head of the entries' hash chain.
    pub head: Digest,
    /// The request number of each member's last entry.
    pub numbers: Vec<u64>,
    pub epoch: EpochNumber,
    /// Consents to membership changes, at most one per member.
    pub consents: Vec<(Signer, LedgerMemberChange)>,
    /// The change that a quorum consented to; if set, this state ends its epoch.
    pub agreed_change: Option<LedgerMemberChange>,
}

impl LedgerState {
    pub(crate) fn new(members: usize) -> Self {
        Self {
            numbers: vec![0; members],
            ..Self::default()
        }
    }

    /// The request number of the last entry by `author`.
    pub fn last_request_number(&self, author: Signer) -> u64 {
        self.numbers.get(author.index()).copied().unwrap_or(0)
    }

    /// Executes the next batch. A request is skipped unless it has its author's next request number.
    pub fn apply(&mut self, batch: &RequestBatch) {
        self.sequence += 1;
        for request in batch.requests() {
            self.apply_request(request);
        }
    }

    /// Executes a request, and returns whether it became a ledger entry.
    pub fn apply_request(&mut self, request: &LedgerRequest) -> bool {
        if self.agreed_change.is_some() || !request.advance_number(&mut self.numbers) {
            return false;
        }
        self.entries += 1;
        self.head = chain(&self.head, &request.digest());
        if let Some(consent) = Consent::parse(&request.text).filter(|it| it.epoch == self.epoch) {
            self.count_consent(request.author, consent.change);
        }
        true
    }

    fn count_consent(&mut self, author: Signer, change: Option<LedgerMemberChange>) {
        self.consents.retain(|(signer, _)| *signer != author);
        self.consents.extend(change.map(|change| (author, change)));
        let same = self.consents.iter().filter(|(_, it)| Some(*it) == change);
        if same.count() >= QuorumSizes::of(self.numbers.len()).quorum {
            self.agreed_change = change;
            self.consents.clear();
        }
    }

    pub(crate) fn statement(&self) -> Statement {
        let mut bytes = Vec::new();
        self.emit(&mut WireWriter::new(&mut bytes, 1));
        Statement::new(StatementKind::Executed, 0, self.sequence, sha256(&[&bytes]))
    }

    pub fn emit(&self, out: &mut WireWriter<'_>) {
        out.u64(self.sequence).u64(self.entries).bytes(&self.head);
        let has_epoch = self.epoch > 0 || !self.consents.is_empty() || self.agreed_change.is_some();
        out.u8(self.numbers.len() as u8 | if has_epoch { HAS_EPOCH } else { 0 });
        for number in &self.numbers {
            out.u64(*number);
        }
        if !has_epoch {
            return;
        }
        out.u8(self.epoch).u8(self.consents.len() as u8);
        for (signer, change) in &self.consents {
            change.emit(out.u8(signer.0));
        }
        out.u8(self.agreed_change.is_some().into());
        self.agreed_change
            .iter()
            .for_each(|change| change.emit(out));
    }

    pub fn parse(reader: &mut WireReader<'_>) -> Result<Self, DecodeError> {
        let mut state = Self {
            sequence: reader.term_or_index()?,
            entries: reader.term_or_index()?,
            head: reader.array()?,
            ..Self::default()
        };
        let count = reader.u8()?;
        state.numbers = parse_list(count & !HAS_EPOCH, BFT_MEMBERS_MAX, || {
            reader.term_or_index()
        })?;
        if count & HAS_EPOCH != 0 {
            state.epoch = reader.u8()?;
            state.consents = parse_list(reader.u8()?, BFT_MEMBERS_MAX, || {
                Ok((Signer(reader.u8()?), LedgerMemberChange::parse(reader)?))
            })?;
            state.agreed_change = reader
                .flag()?
                .then(|| LedgerMemberChange::parse(reader))
                .transpose()?;
        }
        Ok(state)
    }
}

/// The head of the hash chain after appending `entry`.
pub(crate) fn chain(head: &Digest, entry: &Digest) -> Digest {
    sha256(&[head, entry])
}

/// A state signed by a quorum. An epoch's first checkpoint is unsigned.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LedgerCheckpoint {
    pub state: LedgerState,
    pub proof: QuorumCertificate,
}

impl LedgerCheckpoint {
    pub fn is_valid(&self, keys: &dyn StatementVerifier, sizes: &QuorumSizes) -> bool {
        self.state.numbers.len() == sizes.members
            && (self.proof).is_valid(&self.state.statement(), keys, sizes.quorum)
    }

    pub fn emit(&self, out: &mut WireWriter<'_>) {
        self.state.emit(out);
        self.proof.emit(out);
    }

    pub fn parse(reader: &mut WireReader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            state: LedgerState::parse(reader)?,
            proof: QuorumCertificate::parse(reader)?,
        })
    }
}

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
pub enum CertificateError {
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
    pub fn for_entry(decided: &DecidedBatch, author: Signer, number: u64) -> Option<Self> {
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
    pub fn entry_index(&self) -> u64 {
        (self.checkpoint.state.entries).saturating_sub(self.following.len() as u64)
    }

    pub fn verify(
        &self,
        keys: &dyn StatementVerifier,
        sizes: &QuorumSizes,
    ) -> Result<(), CertificateError> {
        if !self.checkpoint.is_valid(keys, sizes) {
            return Err(CertificateError::Signatures);
        }
        let entry = entry_digest(self.author, self.number, &self.text);
        let all = [&entry].into_iter().chain(&self.following);
        let head = all.fold(self.before, |head, entry| chain(&head, entry));
        if head == self.checkpoint.state.head {
            Ok(())
        } else {
            Err(CertificateError::Entry)
        }
    }

    pub fn emit(&self, out: &mut WireWriter<'_>) {
        out.u8(self.author.0).u64(self.number);
        out.length_prefixed(&self.text).bytes(&self.before);
        out.u32(self.following.len() as u32);
        out.bytes(self.following.as_flattened());
        self.checkpoint.emit(out);
    }

    pub fn parse(reader: &mut WireReader<'_>) -> Result<Self, DecodeError> {
        let author = Signer(reader.u8()?);
        let number = reader.term_or_index()?;
        let text = reader.length_prefixed()?;
        let before = reader.array()?;
        if text.len() > BFT_TEXT_BYTES_MAX {
            return Err(DecodeError::Malformed);
        }
        Ok(Self {
            author,
            number,
            text,
            before,
            following: parse_list(reader.u32()?, BFT_BATCH_BYTES, || reader.array())?,
            checkpoint: Arc::new(LedgerCheckpoint::parse(reader)?),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::QuorumCertificate;
    use std::vec::Vec;

    #[test]
    fn retains_records_that_may_hold_votes_for_open_slots() {
        let mut ledger = Ledger::default();
        let grow = |ledger: &mut Ledger, lsn: u64| {
            let before = ledger.newest().state.clone();
            let batch = RequestBatch::new(Vec::new());
            let mut state = before.clone();
            state.apply(&batch);
            let proof = QuorumCertificate::default();
            let checkpoint = Arc::new(LedgerCheckpoint { state, proof });
            let decided = DecidedBatch {
                before,
                batch,
                checkpoint,
            };
            ledger.add(Arc::new(decided), Some(Lsn(lsn)));
        };
        for lsn in 0..BFT_WINDOW as u64 {
            grow(&mut ledger, 10 + lsn);
            assert_eq!(ledger.oldest_record(), None);
        }
        grow(&mut ledger, 90);
        assert_eq!(ledger.oldest_record(), Some(Lsn(10)));
    }
}
