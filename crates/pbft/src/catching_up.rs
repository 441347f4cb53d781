//! What was lost on the way, or happened while a member was away.
//!
//! Nobody waits for an answer. Members say how far they are, and who sees that another one gets no further sends it
//! what it lacks. What is long comes only from the one that was asked; if that one lies, the next one is asked.

use crate::batch::Batch;
use crate::changing::Stage;
use crate::credit::Charge;
use crate::ledger::Decided;
use crate::machine::Bft;
use crate::message::{Message, Status};
use crate::outbox::To;
use crate::record::Record;
use crate::slot::Slot;
use crate::state::Checkpoint;
use crate::statement::{Kind, Signature, Signed, Signer, Statement};
use crate::view::Trouble;
use crate::{BFT_WINDOW, Sequence};
use alloc::sync::Arc;
use rayos_base::digest::Digest;
use rayos_base::time::{Duration, Instant};

/// How often a member with nothing to do says how far it is.
const IDLE: Duration = Duration::from_secs(1);
/// Who has got something asks for more soon.
pub const SOON: Duration = Duration::from_millis(5);
/// Batches, or reasons for a view, in one answer.
const LONG_A_TIME: usize = 4;

impl Bft {
    pub(crate) fn maybe_ask(&mut self) {
        for request in self
            .requests
            .overdue(self.me, self.now, self.start.settings.telling)
        {
            self.outbox.reply(To::All, &Message::Request(request));
        }
        if self.now < self.ask_at {
            return;
        }
        if self.sizes.members == 1 {
            // There is nobody to ask.
            self.ask_at = Instant::FAR_FUTURE;
            return;
        }
        let is_changing = matches!(self.stage, Stage::Changing { .. });
        let is_busy = is_changing
            || !self.reads.is_empty()
            || self.requests.count() > 0
            || self.slots.iter().any(Slot::is_open);
        self.ask_at = self.now
            + if is_busy {
                self.start.settings.asking
            } else {
                IDLE
            };
        let others = self.sizes.members as u8;
        self.asked = (self.asked + 1) % others;
        if self.asked == self.me.0 {
            self.asked = (self.asked + 1) % others;
        }
        let lacking = self.slots.iter().enumerate();
        let lacking = lacking.filter(|(_, slot)| slot.batch().is_none());
        let (changes_view, has_changes) = self.known_changes();
        let status = Status {
            view: self.view,
            is_changing,
            certified: self.ledger.sequence(),
            lacks: lacking.fold(0, |bits, (index, _)| bits | 1 << index),
            has_changes,
            changes_view,
            asked: Signer(self.asked),
        };
        self.outbox.reply(To::All, &Message::Status(status));
        self.repeat_reads();
    }

    /// Whose reasons for which view are here.
    fn known_changes(&self) -> (u64, u32) {
        let bits = |signers: &mut dyn Iterator<Item = Signer>| {
            signers.fold(0, |bits, signer| bits | 1_u32 << (signer.0 & 31))
        };
        if let Some(candidate) = &self.candidate {
            let named = candidate.new.changes.iter().zip(&candidate.found);
            let missing = named.filter(|(_, found)| found.is_none());
            let missing = bits(&mut missing.map(|((signer, _), _)| *signer));
            return (candidate.new.view, !missing);
        }
        let known = self.changes.iter().flatten();
        let known = known.filter(|it| it.view == self.view);
        (self.view, bits(&mut known.map(|it| it.signer)))
    }

    pub(crate) fn on_status(&mut self, from: Signer, status: &Status) {
        if !self.pay(from, Charge::Question) {
            return;
        }
        let told = (status.certified, status.view, status.is_changing);
        let is_stuck = core::mem::replace(&mut self.told[from.index()], told) == told;
        let is_far = status.certified + BFT_WINDOW as u64 <= self.ledger.sequence();
        if status.asked == self.me && (is_stuck || is_far) {
            self.send_decided(from, status.certified);
        }
        if self.view > status.view || self.view == status.view && status.is_changing {
            self.send_view(from, status);
        } else if is_stuck && self.is_agreeing(status.view) {
            self.send_votes(from, status);
        }
    }

    fn send_decided(&mut self, to: Signer, certified: Sequence) {
        if self.ledger.get(certified + 1).is_none() && certified < self.ledger.sequence() {
            let newest = self.ledger.newest().clone();
            return self.outbox.reply(To::One(to), &Message::Checkpoint(newest));
        }
        for sequence in (certified + 1..).take(LONG_A_TIME) {
            let Some(decided) = self.ledger.get(sequence).cloned() else {
                return;
            };
            let message = Message::Decided(decided.batch.clone(), decided.checkpoint.clone());
            self.outbox.reply(To::One(to), &message);
        }
    }

    /// Why there is another view.
    fn send_view(&mut self, to: Signer, status: &Status) {
        let has = |signer: Signer, view| {
            view == status.changes_view && status.has_changes >> (signer.0 & 31) & 1 == 1
        };
        let own = self.changes[self.me.index()].clone();
        if let Some(own) = own.filter(|it| it.view >= status.view && !has(self.me, it.view)) {
            self.outbox.reply(To::One(to), &Message::ViewChange(own));
        }
        let entered = self.entered.as_ref();
        let is_asked = status.asked == self.me || self.leader() == self.me;
        if let Some(entered) = entered.filter(|it| is_asked && it.new.view == self.view) {
            let view = entered.new.view;
            let new = Message::NewView(entered.new.clone());
            self.outbox.reply(To::One(to), &new);
            let missing = entered.changes.iter();
            let missing = missing.filter(|change| !has(change.signer, view));
            for change in missing.take(LONG_A_TIME) {
                let change = Message::ViewChange(change.clone());
                self.outbox.reply(To::One(to), &change);
            }
        }
    }

    /// Own votes again, and what they are for.
    fn send_votes(&mut self, to: Signer, status: &Status) {
        let (me, leader, view) = (self.me, self.leader(), self.view);
        let is_asked = status.asked == me || leader == me;
        let base = self.ledger.sequence();
        for (sequence, slot) in (base + 1..).zip(&self.slots) {
            let vote = |signer, kind, vote: &(Digest, Signature)| Signed {
                signer,
                signature: vote.1,
                statement: Statement {
                    kind,
                    view: if kind == Kind::Executed { 0 } else { view },
                    sequence,
                    digest: vote.0,
                },
            };
            let lacks = sequence.checked_sub(status.certified + 1);
            let lacks = lacks.is_some_and(|bit| bit < 8 && status.lacks >> bit & 1 == 1);
            if let Some(batch) = slot.batch().filter(|_| lacks && is_asked) {
                let proposed = slot.prepares.of(leader);
                let proposed = proposed.filter(|(digest, _)| *digest == batch.digest());
                let message = match proposed {
                    Some(it) => Message::Proposal(vote(leader, Kind::Prepare, it), batch.clone()),
                    None => Message::Content(sequence, batch.clone()),
                };
                self.outbox.reply(To::One(to), &message);
            }
            let own = [
                (Kind::Prepare, &slot.prepares),
                (Kind::Commit, &slot.commits),
                (Kind::Executed, &slot.executions),
            ];
            for (kind, votes) in own {
                if let Some(own) = votes.of(me) {
                    let message = Message::Vote(vote(me, kind, own));
                    self.outbox.reply(To::One(to), &message);
                }
            }
        }
    }

    /// The next batch, which a quorum has executed long ago.
    pub(crate) fn on_decided(&mut self, batch: Arc<Batch>, checkpoint: Arc<Checkpoint>) {
        let before = self.ledger.newest().state.clone();
        if checkpoint.state.sequence != before.sequence + 1 {
            return;
        }
        let mut state = before.clone();
        state.apply(&batch);
        if state != checkpoint.state || !self.trust_checkpoint(&checkpoint) {
            return;
        }
        if !self.adopt(&checkpoint) {
            return;
        }
        self.certify(Arc::new(Decided {
            before,
            batch,
            checkpoint,
        }));
        self.ask_at = self.ask_at.min(self.now + SOON);
    }

    /// A later state, if the batches up to it are to be had from nobody.
    pub(crate) fn on_checkpoint(&mut self, from: Signer, checkpoint: Arc<Checkpoint>) {
        // Whoever is asked may lie and leave out what it has. All keep so many batches at least.
        let missed = (checkpoint.state.sequence).saturating_sub(self.ledger.sequence());
        let was_asked = from.0 == self.asked || self.is_second_hearing();
        let is_needed = match checkpoint.state.agreed {
            Some(_) => missed > 0,
            None => missed > BFT_WINDOW as u64 && was_asked,
        };
        if !is_needed || !self.trust_checkpoint(&checkpoint) || !self.adopt(&checkpoint) {
            return;
        }
        self.outbox.record(Record::Checkpoint(checkpoint.clone()));
        self.ledger.jump(checkpoint);
        let members = self.sizes.members;
        let slots = self.slots.iter_mut();
        slots.for_each(|slot| *slot = Slot::new(members));
        self.ask_at = self.ask_at.min(self.now + SOON);
    }

    fn trust_checkpoint(&mut self, checkpoint: &Checkpoint) -> bool {
        checkpoint.state.era == self.state.era
            && self.trust(|keys, sizes| checkpoint.is_valid(keys, sizes))
    }

    /// Goes on from a state that a quorum has signed, unless this member knows better.
    fn adopt(&mut self, checkpoint: &Checkpoint) -> bool {
        let (sequence, digest) = (
            checkpoint.state.sequence,
            checkpoint.state.statement().digest,
        );
        let executed = self.slot(sequence).and_then(|slot| slot.executed.as_ref());
        if executed.is_some_and(|executed| executed.digest != digest) {
            self.trouble = Some(Trouble::Fork(sequence));
            return false;
        }
        if self.state.sequence < sequence {
            self.state = checkpoint.state.clone();
            self.requests.forget(&self.state.numbers);
            self.attempts = 0;
        }
        true
    }
}
