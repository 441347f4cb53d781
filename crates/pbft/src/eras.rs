//! Other members take over.
//!
//! When a quorum has agreed to the same change, nothing more is executed in that era. The next one goes on from its
//! last state, in view 0 and without any votes. So no batch is ever voted on by two lists of members.

use crate::change::{Change, Consent};
use crate::ledger::Ledger;
use crate::machine::Bft;
use crate::message::Message;
use crate::record::Record;
use crate::recovery::Recovered;
use crate::statement::Signer;
use crate::{EraNumber, Refusal, Sequence};
use alloc::string::ToString;
use alloc::vec::Vec;
use core::mem;
use rayos_base::time::Instant;
use rayos_wal::{Durable, Lsn};

/// Who lacks more of a past era skips it: the others may be waiting for its vote.
const HISTORY_BATCHES: u64 = 64;

impl Bft {
    /// Agrees to a change of the members, or to none; answers like `append`.
    pub fn consent(&mut self, now: Instant, change: Option<Change>) -> Result<u64, Refusal> {
        let era = self.lineage.present();
        if let Some(change) = change {
            change.apply(&era.members)?;
            if self.lineage.is_full() {
                return Err(Refusal::TooManyChanges);
            }
        }
        let era = era.number();
        self.request(now, Consent { era, change }.to_string().as_bytes())
    }

    fn has_era_ended(&self) -> bool {
        self.ledger.newest().state.agreed.is_some()
    }

    /// Does it vote?
    pub(crate) fn is_active(&self) -> bool {
        self.trouble.is_none() && self.me != Signer::OUTSIDER && !self.has_era_ended()
    }

    /// Its last votes of the old era leave first: others may need them.
    pub(crate) fn maybe_begin_era(&mut self) -> bool {
        if !self.has_era_ended() || !self.outbox.is_empty() {
            return false;
        }
        let last = self.ledger.newest().clone();
        let mut lineage = self.lineage.clone();
        lineage.push(last.clone());
        let first = lineage.present().first.clone();
        let me = lineage.present().signer(&self.start.own);
        let mut ledger = mem::replace(&mut self.ledger, Ledger::new(last.clone(), 0));
        ledger.jump(first.clone());
        let mut next = Recovered::new(lineage, ledger);
        next.requests = self.requests.of(self.me).cloned().collect();
        next.handover_records = mem::take(&mut self.handover_records);
        next.outbox.record(Record::Handover(last));
        next.outbox.record(Record::Era(first, me));
        *self = Self {
            reads: mem::take(&mut self.reads).anew(),
            counters: self.counters,
            ..Self::resume(next, self.start.clone(), self.now)
        };
        true
    }

    /// What brings a node further that is still in a past era.
    pub(crate) fn history(&self, era: EraNumber, certified: Sequence) -> Option<Message> {
        let last = self.lineage.handovers().get(usize::from(era))?;
        let behind_next = last.state.sequence.checked_sub(certified + 1)?;
        let next = self.ledger.get(certified + 1);
        Some(match next.filter(|_| behind_next < HISTORY_BATCHES) {
            Some(it) => Message::Decided(it.batch.clone(), it.checkpoint.clone()),
            None => Message::Checkpoint(last.clone()),
        })
    }

    /// Moves handovers that are before that record to the end of the log; `true` when all are safely behind it.
    pub(crate) fn keep_lineage(&mut self, oldest: Lsn, durable: Durable) -> bool {
        let old = self.handover_records.extract_if(.., |_, it| *it < oldest);
        for (era, _) in old.collect::<Vec<_>>() {
            let last = self.lineage.handovers()[usize::from(era)].clone();
            self.outbox.record(Record::Handover(last));
        }
        let records = self.handover_records.values();
        records.filter(|it| durable.covers(**it)).count() == self.lineage.handovers().len()
    }
}
