//! The newest agreed batches, for members that were away and for certificates.

use crate::batch::Batch;
use crate::state::{Checkpoint, State};
use crate::{BFT_LEDGER_BATCHES_MAX, BFT_WINDOW, Sequence};
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use rayos_wal::Lsn;

/// A batch with the states around it, the latter signed by a quorum.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Decided {
    pub before: State,
    pub batch: Arc<Batch>,
    pub checkpoint: Arc<Checkpoint>,
}

impl Decided {
    fn bytes(&self) -> usize {
        let signatures = 65 * self.checkpoint.proof.0.len();
        let consents = 70 * self.before.consents.len();
        self.batch.bytes() + signatures + consents + 16 * self.before.numbers.len() + 256
    }
}

pub struct Ledger {
    newest: Arc<Checkpoint>,
    /// In their order; some are missing where this member was away.
    batches: VecDeque<Kept>,
    bytes: usize,
    pub bytes_max: usize,
    /// What was handed over to the layer above.
    given: Sequence,
}

struct Kept {
    decided: Arc<Decided>,
    /// Its record, once it was written.
    record: Option<Lsn>,
}

impl Ledger {
    pub const fn new(newest: Arc<Checkpoint>, bytes_max: usize) -> Self {
        Self {
            newest,
            batches: VecDeque::new(),
            bytes: 0,
            bytes_max,
            given: 0,
        }
    }

    pub const fn newest(&self) -> &Arc<Checkpoint> {
        &self.newest
    }

    pub fn sequence(&self) -> Sequence {
        self.newest.state.sequence
    }

    pub fn batches(&self) -> impl DoubleEndedIterator<Item = &Arc<Decided>> {
        self.batches.iter().map(|kept| &kept.decided)
    }

    pub fn add(&mut self, decided: Arc<Decided>, record: Option<Lsn>) {
        self.newest = decided.checkpoint.clone();
        self.bytes += decided.bytes();
        self.batches.push_back(Kept { decided, record });
        // So many stay whatever their length: records of open numbers are not older than they are.
        while self.batches.len() > BFT_WINDOW + 1
            && (self.bytes > self.bytes_max || self.batches.len() > BFT_LEDGER_BATCHES_MAX)
        {
            let first = self.batches.pop_front();
            self.bytes -= first.map_or(0, |kept| kept.decided.bytes());
        }
    }

    /// Goes on from there; what is between is missing here.
    pub fn jump(&mut self, checkpoint: Arc<Checkpoint>) {
        self.newest = checkpoint;
    }

    /// Where that batch is, or the next one.
    fn place(&self, sequence: Sequence) -> Result<usize, usize> {
        let of = |kept: &Kept| kept.decided.checkpoint.state.sequence;
        self.batches.binary_search_by_key(&sequence, of)
    }

    pub fn get(&self, sequence: Sequence) -> Option<&Arc<Decided>> {
        Some(&self.batches[self.place(sequence).ok()?].decided)
    }

    /// The next batch for the layer above.
    pub fn next(&mut self) -> Option<Arc<Decided>> {
        if self.given == self.sequence() {
            return None;
        }
        let (Ok(place) | Err(place)) = self.place(self.given + 1);
        let next = self.batches.get(place)?.decided.clone();
        self.given = next.checkpoint.state.sequence;
        Some(next)
    }

    pub fn on_written(&mut self, sequence: Sequence, record: Lsn) {
        if let Ok(place) = self.place(sequence) {
            self.batches[place].record = Some(record);
        }
    }

    /// The oldest record that is needed, if there are older ones that are not.
    pub fn oldest_record(&self) -> Option<Lsn> {
        // A number is open together with so many before it: what was voted for it may stand before these.
        let oldest = self.batches.front()?.record;
        oldest.filter(|_| self.batches.len() > BFT_WINDOW)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Proof;
    use std::vec::Vec;

    #[test]
    fn records_stay_as_long_as_votes_for_open_numbers_may_be_among_them() {
        let mut ledger = Ledger::new(Arc::new(Checkpoint::first(4)), 0);
        let grow = |ledger: &mut Ledger, record: u64| {
            let before = ledger.newest().state.clone();
            let (batch, mut state) = (Batch::new(Vec::new()), before.clone());
            state.apply(&batch);
            let proof = Proof::default();
            let checkpoint = Arc::new(Checkpoint { state, proof });
            let decided = Decided {
                before,
                batch,
                checkpoint,
            };
            ledger.add(Arc::new(decided), Some(Lsn(record)));
        };
        for record in 0..BFT_WINDOW as u64 {
            grow(&mut ledger, 10 + record);
            assert_eq!(ledger.oldest_record(), None);
        }
        grow(&mut ledger, 90);
        assert_eq!(ledger.oldest_record(), Some(Lsn(10)));
    }
}
