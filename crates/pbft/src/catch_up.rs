//! Retransmission and state transfer for lagging members.
//!
//! No member waits for a response. Each member broadcasts its status, and if it has stalled, the others send the data
//! that it lacks. Only one designated member, the replier, sends large messages. That role rotates, in case the replier
//! is faulty.

use crate::agreement::SequenceSlot;
use crate::ledger::{DecidedBatch, LedgerCheckpoint};
use crate::message::{BftMessage, StatusMessage};
use crate::rate_limit::PeerCost;
use crate::record::BftRecord;
use crate::replica::{Bft, Recipients, SafetyViolation};
use crate::requests::RequestBatch;
use crate::statement::{Signature, SignedStatement, Signer, Statement, StatementKind};
use crate::view_change::ViewPhase;
use crate::{BFT_WINDOW, Sequence};
use alloc::sync::Arc;
use rayos_base::digest::Digest;
use rayos_base::time::{Duration, Instant};

/// Interval between status messages while idle.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// How long a member that has made progress waits before it requests more data.
pub(crate) const FOLLOW_UP_DELAY: Duration = Duration::from_millis(5);
/// Maximum number of batches or view changes per response.
const LARGE_REPLIES_MAX: usize = 4;

impl Bft {
    pub(crate) fn maybe_send_status(&mut self) {
        for request in self
            .requests
            .overdue(self.me, self.now, self.start.settings.broadcast_delay)
        {
            self.outbox
                .send_now(Recipients::All, &BftMessage::Request(request));
        }

        if self.now < self.next_status {
            return;
        }
        if self.sizes.members == 1 {
            // No other members to contact.
            self.next_status = Instant::FAR_FUTURE;
            return;
        }

        let is_changing = matches!(self.phase, ViewPhase::Changing { .. });
        let is_busy = is_changing
            || !self.reads.is_empty()
            || self.requests.count() > 0
            || self.slots.iter().any(SequenceSlot::is_open);
        self.next_status = self.now
            + if is_busy {
                self.start.settings.status_interval
            } else {
                IDLE_INTERVAL
            };

        let others = self.sizes.members as u8;
        self.replier = (self.replier + 1) % others;
        if self.replier == self.me.0 {
            self.replier = (self.replier + 1) % others;
        }

        let lacking = self.slots.iter().enumerate();
        let lacking = lacking.filter(|(_, slot)| slot.batch().is_none());
        let (changes_view, has_changes) = self.known_changes();
        let status = StatusMessage {
            view: self.view,
            is_changing,
            certified: self.ledger.sequence(),
            missing_batches: lacking.fold(0, |bits, (index, _)| bits | 1 << index),
            has_changes,
            changes_view,
            replier: Signer(self.replier),
        };

        self.outbox
            .send_now(Recipients::All, &BftMessage::StatusMessage(status));
        self.resend_reads();
    }

    /// Returns a view, and a bitmap of the members whose view changes for that view need not be resent.
    fn known_changes(&self) -> (u64, u32) {
        let bits = |signers: &mut dyn Iterator<Item = Signer>| {
            signers.fold(0, |bits, signer| bits | 1_u32 << (signer.0 & 31))
        };
        if let Some(candidate) = &self.pending_view {
            let named = candidate.new.changes.iter().zip(&candidate.found);
            let missing = named.filter(|(_, found)| found.is_none());
            let missing = bits(&mut missing.map(|((signer, _), _)| *signer));
            return (candidate.new.view, !missing);
        }
        let known = self.view_changes.iter().flatten();
        let known = known.filter(|it| it.view == self.view);
        (self.view, bits(&mut known.map(|it| it.signer)))
    }

    pub(crate) fn on_status(&mut self, from: Signer, status: &StatusMessage) {
        if !self.try_charge(from, PeerCost::Query) {
            return;
        }
        let progress = (status.certified, status.view, status.is_changing);
        let is_stuck =
            core::mem::replace(&mut self.peer_progress[from.index()], progress) == progress;
        let is_far = status.certified + BFT_WINDOW as u64 <= self.ledger.sequence();
        if status.replier == self.me && (is_stuck || is_far) {
            self.send_decided(from, status.certified);
        }
        if self.view > status.view || self.view == status.view && status.is_changing {
            self.send_view(from, status);
        } else if is_stuck && self.is_in_view(status.view) {
            self.send_votes(from, status);
        }
    }

    fn send_decided(&mut self, to: Signer, certified: Sequence) {
        if self.ledger.get(certified + 1).is_none() && certified < self.ledger.sequence() {
            let newest = self.ledger.newest().clone();
            return self
                .outbox
                .send_now(Recipients::One(to), &BftMessage::Checkpoint(newest));
        }
        for sequence in (certified + 1..).take(LARGE_REPLIES_MAX) {
            let Some(decided) = self.ledger.get(sequence).cloned() else {
                return;
            };
            let message = BftMessage::Decided(decided.batch.clone(), decided.checkpoint.clone());
            self.outbox.send_now(Recipients::One(to), &message);
        }
    }

    /// Sends the messages that justify the current view.
    fn send_view(&mut self, to: Signer, status: &StatusMessage) {
        let has = |signer: Signer, view| {
            view == status.changes_view && status.has_changes >> (signer.0 & 31) & 1 == 1
        };
        let own = self.view_changes[self.me.index()].clone();
        if let Some(own) = own.filter(|it| it.view >= status.view && !has(self.me, it.view)) {
            self.outbox
                .send_now(Recipients::One(to), &BftMessage::ViewChange(own));
        }
        let entered = self.installed_view.as_ref();
        let is_replier = status.replier == self.me || self.leader() == self.me;
        if let Some(entered) = entered.filter(|it| is_replier && it.new.view == self.view) {
            let view = entered.new.view;
            let new = BftMessage::NewView(entered.new.clone());
            self.outbox.send_now(Recipients::One(to), &new);
            let missing = entered.changes.iter();
            let missing = missing.filter(|change| !has(change.signer, view));
            for change in missing.take(LARGE_REPLIES_MAX) {
                let change = BftMessage::ViewChange(change.clone());
                self.outbox.send_now(Recipients::One(to), &change);
            }
        }
    }

    /// Resends this member's votes, and any batches that the peer lacks.
    fn send_votes(&mut self, to: Signer, status: &StatusMessage) {
        let me = self.me;
        let leader = self.leader();
        let view = self.view;
        let is_replier = status.replier == me || leader == me;
        let base = self.ledger.sequence();

        for (sequence, slot) in (base + 1..).zip(&self.slots) {
            let vote = |signer, kind, vote: &(Digest, Signature)| SignedStatement {
                signer,
                signature: vote.1,
                statement: Statement::new(kind, view, sequence, vote.0),
            };

            let lacks = sequence.checked_sub(status.certified + 1);
            let lacks = lacks.is_some_and(|bit| bit < 8 && status.missing_batches >> bit & 1 == 1);
            if let Some(batch) = slot.batch().filter(|_| lacks && is_replier) {
                let proposed = slot.prepares.of(leader);
                let proposed = proposed.filter(|(digest, _)| *digest == batch.digest());
                let message = match proposed {
                    Some(it) => BftMessage::Proposal(
                        vote(leader, StatementKind::Prepare, it),
                        batch.clone(),
                    ),
                    None => BftMessage::Batch(sequence, batch.clone()),
                };
                self.outbox.send_now(Recipients::One(to), &message);
            }

            let own = [
                (StatementKind::Prepare, &slot.prepares),
                (StatementKind::Commit, &slot.commits),
                (StatementKind::Executed, &slot.executions),
            ];
            for (kind, votes) in own {
                if let Some(own) = votes.of(me) {
                    let message = BftMessage::Vote(vote(me, kind, own));
                    self.outbox.send_now(Recipients::One(to), &message);
                }
            }
        }
    }

    /// Handles the next batch, which a quorum has already executed.
    pub(crate) fn on_decided(
        &mut self,
        batch: Arc<RequestBatch>,
        checkpoint: Arc<LedgerCheckpoint>,
    ) {
        let before = self.ledger.newest().state.clone();
        if checkpoint.state.sequence != before.sequence + 1 {
            return;
        }
        let mut state = before.clone();
        state.apply(&batch);
        if state != checkpoint.state
            || !self.verify_checkpoint(&checkpoint)
            || !self.adopt(&checkpoint)
        {
            return;
        }
        self.certify(Arc::new(DecidedBatch {
            before,
            batch,
            checkpoint,
        }));
        self.next_status = self.next_status.min(self.now + FOLLOW_UP_DELAY);
    }

    /// Skips to a later checkpoint when the batches before it are no longer available.
    pub(crate) fn on_checkpoint(&mut self, from: Signer, checkpoint: Arc<LedgerCheckpoint>) {
        // Skip ahead only if more than `BFT_WINDOW` batches are missing. Every member retains that many, so a smaller
        // gap can be filled even if one member withholds its batches.
        let missed = (checkpoint.state.sequence).saturating_sub(self.ledger.sequence());
        let is_from_replier = from.0 == self.replier || self.is_second_pass();
        let is_needed = match checkpoint.state.agreed_change {
            Some(_) => missed > 0,
            None => missed > BFT_WINDOW as u64 && is_from_replier,
        };
        if !is_needed || !self.verify_checkpoint(&checkpoint) || !self.adopt(&checkpoint) {
            return;
        }
        self.outbox
            .record(BftRecord::Checkpoint(checkpoint.clone()));
        self.ledger.skip_to(checkpoint);
        let members = self.sizes.members;
        let slots = self.slots.iter_mut();
        slots.for_each(|slot| *slot = SequenceSlot::new(members));
        self.next_status = self.next_status.min(self.now + FOLLOW_UP_DELAY);
    }

    fn verify_checkpoint(&mut self, checkpoint: &LedgerCheckpoint) -> bool {
        checkpoint.state.epoch == self.state.epoch
            && self.verify_or_defer(|keys, sizes| checkpoint.is_valid(keys, sizes))
    }

    /// Adopts a state signed by a quorum, unless it conflicts with local execution.
    fn adopt(&mut self, checkpoint: &LedgerCheckpoint) -> bool {
        let sequence = checkpoint.state.sequence;
        let digest = checkpoint.state.statement().digest;
        let executed = self.slot(sequence).and_then(|slot| slot.executed.as_ref());
        if executed.is_some_and(|executed| executed.digest != digest) {
            self.error = Some(SafetyViolation::Fork(sequence));
            return false;
        }
        if self.state.sequence < sequence {
            self.state = checkpoint.state.clone();
            self.requests.remove_executed(&self.state.numbers);
            self.failed_views = 0;
        }
        true
    }
}
