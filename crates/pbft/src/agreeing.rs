//! The normal case: a proposal, two rounds of votes, and a signed state.

use crate::batch::{Batch, Numbered, Request};
use crate::ledger::Decided;
use crate::machine::Bft;
use crate::message::Message;
use crate::opening::Prepared;
use crate::outbox::To;
use crate::record::Record;
use crate::slot::{Executed, Slot};
use crate::state::Checkpoint;
use crate::statement::{Kind, Signed, Signer, Statement, Verifier};
use crate::view::Trouble;
use crate::{BFT_WINDOW, Sequence};
use alloc::sync::Arc;

/// So many batches are proposed before the first of them is executed; others fill up meanwhile.
const PIPELINE: usize = BFT_WINDOW / 2;

impl Bft {
    pub(crate) fn on_request(&mut self, from: Signer, request: Request) {
        let is_new = self.requests.has_room(&request, &self.state.numbers);
        if !is_new || !self.trust(|keys, _| is_signed(&request, keys)) {
            return;
        }
        let leader = self.leader();
        if from == request.author && leader != self.me {
            // Else the author could make this node impatient with a leader who knows nothing.
            let message = Message::Request(request.clone());
            self.outbox.reply(To::One(leader), &message);
        }
        self.requests.add(request, self.now, self.now);
    }

    /// What the leader proposes, maybe handed on by somebody else.
    pub(crate) fn on_proposal(&mut self, from: Signer, vote: &Signed, batch: Arc<Batch>) {
        let Statement {
            kind,
            view,
            sequence,
            digest,
        } = vote.statement;
        let is_of_leader = kind == Kind::Prepare && vote.signer == self.leader();
        if !is_of_leader || !self.is_agreeing(view) || digest != batch.digest() {
            return;
        }
        let is_new = sequence > self.opening.through;
        let Some(slot) = self.slot(sequence) else {
            return;
        };
        if slot.chosen.is_none() && is_new {
            let known = |request: &Request, bft: &Self| bft.requests.knows(request);
            let strangers = batch.requests().iter();
            let strangers = strangers.filter(|request| !known(request, self));
            let strangers: alloc::vec::Vec<_> = strangers.cloned().collect();
            let is_valid = self.trust(|keys, _| {
                keys.is_valid(vote.signer, &vote.statement, &vote.signature)
                    && strangers.iter().all(|request| is_signed(request, keys))
            });
            if !is_valid {
                return;
            }
            self.choose(sequence, &batch);
        }
        self.on_content(sequence, batch);
        self.on_vote(from, vote);
    }

    fn choose(&mut self, sequence: Sequence, batch: &Arc<Batch>) {
        let now = self.now;
        // Lost votes are asked for long before patience ends.
        self.ask_at = self.ask_at.min(now + self.start.settings.asking);
        if let Some(slot) = self.slot(sequence) {
            slot.chosen = Some(batch.digest());
            slot.chosen_at = now;
            slot.keep(batch.clone());
        }
    }

    /// What a chosen digest stands for.
    pub(crate) fn on_content(&mut self, sequence: Sequence, batch: Arc<Batch>) {
        if let Some(slot) = self.slot(sequence)
            && slot.chosen == Some(batch.digest())
        {
            slot.keep(batch);
        }
    }

    pub(crate) fn on_vote(&mut self, from: Signer, vote: &Signed) {
        let Statement {
            kind,
            view,
            sequence,
            digest,
        } = vote.statement;
        let is_current = match kind {
            Kind::Executed => view == 0,
            _ => self.is_agreeing(view),
        };
        let is_known_liar = vote.signer.index() < 32 && self.liars >> vote.signer.0 & 1 == 1;
        let quorum = self.sizes.quorum;
        let votes = self.slot(sequence).and_then(|slot| slot.votes(kind));
        let Some(votes) = votes.filter(|_| is_current) else {
            return;
        };
        let known = votes.of(vote.signer).map(|(digest, _)| *digest);
        let is_news = match known {
            Some(known) => known != digest && !is_known_liar,
            None => votes.count(&digest) < quorum,
        };
        let is_true = |keys: &dyn Verifier, _: &_| match kind {
            Kind::Commit => vote.signer == from,
            _ => keys.is_valid(vote.signer, &vote.statement, &vote.signature),
        };
        if !is_news || !self.trust(is_true) {
            return;
        }
        match known {
            None => self.count(vote),
            Some(_) => self.liars |= 1 << vote.signer.0,
        }
    }

    pub(crate) fn count(&mut self, vote: &Signed) {
        let Statement {
            kind,
            view,
            sequence,
            ..
        } = vote.statement;
        let is_current = kind == Kind::Executed || self.is_agreeing(view);
        let votes = self.slot(sequence).and_then(|slot| slot.votes(kind));
        if let Some(votes) = votes.filter(|_| is_current) {
            votes.add(vote);
        }
    }

    /// Takes every step for which enough has come.
    pub(crate) fn go_on(&mut self) {
        if matches!(self.stage, crate::changing::Stage::Agreeing) {
            for index in 0..self.slots.len() {
                self.maybe_accept(index);
                self.maybe_commit(index);
            }
            while self.trouble.is_none() && self.state.agreed.is_none() && self.maybe_execute() {}
        }
        while self.trouble.is_none() && self.maybe_certify() {}
    }

    fn maybe_accept(&mut self, index: usize) {
        let (sequence, leader) = (self.sequence_at(index), self.leader());
        let slot = &mut self.slots[index];
        let Some(batch) = slot.batch().filter(|_| !slot.is_accepted).cloned() else {
            return;
        };
        let executed = slot.executed.as_ref();
        if executed.is_some_and(|it| it.batch.digest() != batch.digest()) {
            self.trouble = Some(Trouble::Fork(sequence));
            return;
        }
        slot.is_accepted = true;
        let numbered = Numbered {
            sequence,
            batch: batch.clone(),
        };
        self.outbox.record(Record::Accepted(self.view, numbered));
        let vote = self.vote(Kind::Prepare, sequence, batch.digest());
        let message = match leader == self.me {
            true => Message::Proposal(vote, batch),
            false => Message::Vote(vote),
        };
        self.outbox.say(To::All, message);
    }

    fn maybe_commit(&mut self, index: usize) {
        let (sequence, view) = (self.sequence_at(index), self.view);
        let slot = &mut self.slots[index];
        let Some(digest) = slot.chosen.filter(|_| slot.is_accepted) else {
            return;
        };
        if slot.is_prepared_in(view) {
            return;
        }
        let Some(proof) = slot.prepares.proof(&digest, self.sizes.quorum) else {
            return;
        };
        let prepared = Prepared {
            view,
            sequence,
            digest,
            proof,
        };
        slot.prepared = Some(prepared.clone());
        self.outbox.record(Record::Prepared(prepared));
        let vote = self.vote(Kind::Commit, sequence, digest);
        self.outbox.say(To::All, Message::Vote(vote));
    }

    fn maybe_execute(&mut self) -> bool {
        let (sequence, quorum) = (self.state.sequence + 1, self.sizes.quorum);
        let Some(slot) = self.slot(sequence) else {
            return false;
        };
        let is_committed = |slot: &&mut Slot| {
            let chosen = slot.chosen.as_ref();
            chosen.is_some_and(|digest| slot.commits.count(digest) >= quorum)
        };
        let Some(batch) = Some(slot)
            .filter(is_committed)
            .and_then(|it| it.batch().cloned())
        else {
            return false;
        };
        let before = self.state.clone();
        self.state.apply(&batch);
        let state = self.state.clone();
        let digest = state.statement().digest;
        if let Some(slot) = self.slot(sequence) {
            slot.executed = Some(Executed {
                before,
                batch,
                state,
                digest,
            });
        }
        self.requests.forget(&self.state.numbers);
        self.attempts = 0;
        let vote = self.vote(Kind::Executed, sequence, digest);
        self.outbox.say(To::All, Message::Vote(vote));
        true
    }

    /// The first open number joins the ledger when a quorum has signed the state behind it.
    fn maybe_certify(&mut self) -> bool {
        let quorum = self.sizes.quorum;
        let Some(slot) = self.slots.front() else {
            return false;
        };
        let (Some(agreed), Some(executed)) = (slot.executions.agreed(quorum), &slot.executed)
        else {
            return false;
        };
        if agreed != executed.digest {
            self.trouble = Some(Trouble::Fork(executed.state.sequence));
            return false;
        }
        let Some(proof) = slot.executions.proof(&agreed, quorum) else {
            return false;
        };
        let state = executed.state.clone();
        let decided = Decided {
            before: executed.before.clone(),
            batch: executed.batch.clone(),
            checkpoint: Arc::new(Checkpoint { state, proof }),
        };
        self.certify(Arc::new(decided));
        true
    }

    pub(crate) fn certify(&mut self, decided: Arc<Decided>) {
        self.outbox.record(Record::Decided(decided.clone()));
        self.ledger.add(decided, None);
        self.slots.pop_front();
        self.slots.push_back(Slot::new(self.sizes.members));
    }

    /// The leader gives the next number to what waits.
    pub(crate) fn maybe_propose(&mut self) {
        while self.leader() == self.me && self.is_agreeing(self.view) {
            let mut numbers = self.state.numbers.clone();
            let mut next = None;
            for index in 0..self.slots.len() {
                let sequence = self.sequence_at(index);
                let slot = &self.slots[index];
                match (slot.batch(), slot.chosen) {
                    (Some(batch), _) if sequence > self.state.sequence => {
                        for request in batch.requests() {
                            request.count(&mut numbers);
                        }
                    }
                    (Some(_), _) => {}
                    (None, None) if sequence > self.opening.through => {
                        next = Some(sequence);
                        break;
                    }
                    // What comes before it is not known yet.
                    (None, _) => return,
                }
            }
            let last = self.state.sequence + PIPELINE as u64;
            let Some(sequence) = next.filter(|next| *next <= last) else {
                return;
            };
            let requests = self.requests.next_batch(numbers);
            if requests.is_empty() {
                return;
            }
            self.choose(sequence, &Batch::new(requests));
            self.go_on();
        }
    }

    pub(crate) fn sequence_at(&self, index: usize) -> Sequence {
        self.ledger.sequence() + 1 + index as u64
    }
}

fn is_signed(request: &Request, keys: &dyn Verifier) -> bool {
    keys.is_valid(request.author, &request.statement(), &request.signature)
}
