//! Reconfiguration: the transition from one epoch to the next.
//!
//! Once a quorum has consented to the same change, nothing more is executed in that epoch. The next epoch continues
//! from its final state, in view 0 and with no votes. Two memberships therefore never vote on the same batch.

use crate::consent::{Consent, LedgerMemberChange};
use crate::ledger::Ledger;
use crate::message::BftMessage;
use crate::record::BftRecord;
use crate::recovery::RecoveredReplica;
use crate::replica::Bft;
use crate::statement::Signer;
use crate::{BftError, EpochNumber, Sequence};
use alloc::string::ToString;
use alloc::vec::Vec;
use core::mem;
use rayos_base::time::Instant;
use rayos_wal::{Durable, Lsn};

/// A node missing more than this many batches of a past epoch skips them, because other members may be waiting for its
/// vote.
const HISTORY_BATCHES: u64 = 64;

impl Bft {
    /// Consents to a membership change, or withdraws consent with `None`. Returns the same as `append`.
    pub fn consent(
        &mut self,
        now: Instant,
        change: Option<LedgerMemberChange>,
    ) -> Result<u64, BftError> {
        let epoch = self.epochs.current();
        if let Some(change) = change {
            change.apply(&epoch.members)?;
            if self.epochs.is_full() {
                return Err(BftError::TooManyChanges);
            }
        }
        let epoch = epoch.number();
        self.request(now, Consent { epoch, change }.to_string().as_bytes())
    }

    fn has_epoch_ended(&self) -> bool {
        self.ledger.newest().state.agreed_change.is_some()
    }

    /// Whether this member votes.
    pub(crate) fn is_active(&self) -> bool {
        self.error.is_none() && self.me != Signer::NON_MEMBER && !self.has_epoch_ended()
    }

    /// Starts the next epoch once the outbox is empty: others may need the last votes of the old one.
    pub(crate) fn maybe_begin_epoch(&mut self) -> bool {
        if !self.has_epoch_ended() || !self.outbox.is_empty() {
            return false;
        }
        let last = self.ledger.newest().clone();
        let mut epochs = self.epochs.clone();
        epochs.push(last.clone());
        let first = epochs.current().first.clone();
        let me = epochs.current().signer(&self.start.own);
        let mut ledger = mem::replace(&mut self.ledger, Ledger::new(last.clone(), 0));
        ledger.skip_to(first.clone());
        let mut next = RecoveredReplica::new(epochs, ledger);
        next.requests = self.requests.of(self.me).cloned().collect();
        next.handover_records = mem::take(&mut self.handover_records);
        next.outbox.record(BftRecord::Handover(last));
        next.outbox.record(BftRecord::Epoch(first, me));
        *self = Self {
            reads: mem::take(&mut self.reads).restarted(),
            counters: self.counters,
            ..Self::resume(next, self.start.clone(), self.now)
        };
        true
    }

    /// The next catch-up message for a node that is still in a past epoch.
    pub(crate) fn history(&self, epoch: EpochNumber, certified: Sequence) -> Option<BftMessage> {
        let last = self.epochs.handovers().get(usize::from(epoch))?;
        let remaining = last.state.sequence.checked_sub(certified + 1)?;
        let next = self.ledger.get(certified + 1);
        Some(match next.filter(|_| remaining < HISTORY_BATCHES) {
            Some(it) => BftMessage::Decided(it.batch.clone(), it.checkpoint.clone()),
            None => BftMessage::Checkpoint(last.clone()),
        })
    }

    /// Rewrites handover records older than `oldest` at the end of the WAL. Returns `true` once all are durable and
    /// none is older.
    pub(crate) fn relocate_handovers(&mut self, oldest: Lsn, durable: Durable) -> bool {
        let old = self.handover_records.extract_if(.., |_, it| *it < oldest);
        for (epoch, _) in old.collect::<Vec<_>>() {
            let last = self.epochs.handovers()[usize::from(epoch)].clone();
            self.outbox.record(BftRecord::Handover(last));
        }
        let records = self.handover_records.values();
        records.filter(|it| durable.covers(**it)).count() == self.epochs.handovers().len()
    }
}
