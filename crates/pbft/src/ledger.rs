//! The latest decided batches, retained for catch-up and certificates.

use crate::batch::RequestBatch;
use crate::state::{LedgerCheckpoint, LedgerState};
use crate::{BFT_LEDGER_BATCHES_MAX, BFT_WINDOW, Sequence};
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use rayos_wal::Lsn;

/// A batch with the states before and after it, the latter signed by a quorum.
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
        self.batch.bytes() + signatures + consents + 16 * self.before.numbers.len() + 256
    }
}

pub(crate) struct Ledger {
    newest: Arc<LedgerCheckpoint>,
    /// In sequence order, with holes where this member skipped to a checkpoint.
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
    pub(crate) const fn new(newest: Arc<LedgerCheckpoint>, bytes_max: usize) -> Self {
        Self {
            newest,
            batches: VecDeque::new(),
            bytes: 0,
            bytes_max,
            delivered: 0,
        }
    }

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

    /// Index of the batch, or `Err` with the index of the next one.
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

    /// The oldest record still needed, if earlier ones may be discarded.
    pub(crate) fn oldest_record(&self) -> Option<Lsn> {
        // Votes for an open slot may precede the records of the last `BFT_WINDOW` batches.
        let oldest = self.batches.front()?.lsn;
        oldest.filter(|_| self.batches.len() > BFT_WINDOW)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::QuorumCertificate;
    use std::vec::Vec;

    #[test]
    fn retains_records_that_may_hold_votes_for_open_slots() {
        let mut ledger = Ledger::new(Arc::new(LedgerCheckpoint::first(4)), 0);
        let grow = |ledger: &mut Ledger, lsn: u64| {
            let before = ledger.newest().state.clone();
            let (batch, mut state) = (RequestBatch::new(Vec::new()), before.clone());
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
