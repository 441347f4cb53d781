//! The normal case: a proposal, two rounds of votes, and a signed state.

use crate::ledger::{DecidedBatch, LedgerCheckpoint, LedgerState};
use crate::message::BftMessage;
use crate::record::BftRecord;
use crate::replica::{Bft, Recipients, SafetyViolation};
use crate::requests::{LedgerRequest, RequestBatch};
use crate::statement::{
    QuorumCertificate, Signature, SignedStatement, Signer, Statement, StatementKind,
    StatementVerifier,
};
use crate::view_change::PreparedCertificate;
use crate::{BFT_CONTENTS_MAX, BFT_WINDOW, Sequence, ViewNumber};
use alloc::sync::Arc;
use alloc::{vec, vec::Vec};
use rayos_base::digest::Digest;
use rayos_base::time::Instant;

/// The maximum number of batches that have been proposed but not yet executed. Further requests wait for a later batch.
const PIPELINE_DEPTH: usize = BFT_WINDOW / 2;

impl Bft {
    pub(crate) fn on_request(&mut self, from: Signer, request: LedgerRequest) {
        let is_new = self.requests.can_accept(&request, &self.state.numbers);
        if !is_new || !self.verify_or_defer(|keys, _| is_signed(&request, keys)) {
            return;
        }
        let leader = self.leader();
        if from == request.author && leader != self.me {
            // Forward the request to the leader. Otherwise the author could withhold the request from the leader, and
            // make this node blame the leader for the delay.
            let message = BftMessage::Request(request.clone());
            self.outbox.send_now(Recipients::One(leader), &message);
        }
        self.requests.add(request, self.now, self.now);
    }

    /// Handles the leader's proposal, which another member may have relayed.
    pub(crate) fn on_proposal(
        &mut self,
        from: Signer,
        vote: &SignedStatement,
        batch: Arc<RequestBatch>,
    ) {
        let Statement {
            kind,
            view,
            sequence,
            digest,
        } = vote.statement;
        let is_from_leader = kind == StatementKind::Prepare && vote.signer == self.leader();
        if !is_from_leader || !self.is_in_view(view) || digest != batch.digest() {
            return;
        }

        let is_new = sequence > self.view_start.through;
        let Some(slot) = self.slot(sequence) else {
            return;
        };

        if slot.chosen.is_none() && is_new {
            let unverified = batch.requests().iter();
            let unverified: Vec<_> = unverified
                .filter(|it| !self.requests.contains(it))
                .collect();
            let is_valid = self.verify_or_defer(|keys, _| {
                keys.is_valid(vote.signer, &vote.statement, &vote.signature)
                    && unverified.iter().all(|request| is_signed(request, keys))
            });
            if !is_valid {
                return;
            }
            self.choose(sequence, &batch);
        }

        self.on_batch(sequence, batch);
        self.on_vote(from, vote);
    }

    fn choose(&mut self, sequence: Sequence, batch: &Arc<RequestBatch>) {
        let now = self.now;
        // Ask for lost votes to be resent well before the view times out.
        self.next_status = self
            .next_status
            .min(now + self.start.settings.status_interval);
        if let Some(slot) = self.slot(sequence) {
            slot.chosen = Some(batch.digest());
            slot.chosen_at = now;
            slot.store(batch.clone());
        }
    }

    /// Stores the batch if it matches the slot's chosen digest.
    pub(crate) fn on_batch(&mut self, sequence: Sequence, batch: Arc<RequestBatch>) {
        if let Some(slot) = self.slot(sequence)
            && slot.chosen == Some(batch.digest())
        {
            slot.store(batch);
        }
    }

    pub(crate) fn on_vote(&mut self, from: Signer, vote: &SignedStatement) {
        let Statement {
            kind,
            view,
            sequence,
            digest,
        } = vote.statement;

        let is_current = match kind {
            StatementKind::Executed => view == 0,
            _ => self.is_in_view(view),
        };
        let is_known_equivocator =
            vote.signer.index() < 32 && self.equivocators >> vote.signer.0 & 1 == 1;
        let quorum = self.sizes.quorum;
        let votes = self.slot(sequence).and_then(|slot| slot.votes(kind));
        let Some(votes) = votes.filter(|_| is_current) else {
            return;
        };

        let known = votes.of(vote.signer).map(|(digest, _)| *digest);
        let is_new = match known {
            Some(known) => known != digest && !is_known_equivocator,
            None => votes.count(&digest) < quorum,
        };

        let is_authentic = |keys: &dyn StatementVerifier, _: &_| match kind {
            StatementKind::Commit => vote.signer == from,
            _ => keys.is_valid(vote.signer, &vote.statement, &vote.signature),
        };
        if !is_new || !self.verify_or_defer(is_authentic) {
            return;
        }

        match known {
            None => self.count_vote(vote),
            Some(_) => self.equivocators |= 1 << vote.signer.0,
        }
    }

    pub(crate) fn count_vote(&mut self, vote: &SignedStatement) {
        let Statement { kind, sequence, .. } = vote.statement;
        let is_current = kind == StatementKind::Executed || self.is_in_view(vote.statement.view);
        let votes = self.slot(sequence).and_then(|slot| slot.votes(kind));
        if let Some(votes) = votes.filter(|_| is_current) {
            votes.add(vote);
        }
    }

    /// Advances every slot that has enough votes.
    pub(crate) fn advance(&mut self) {
        if matches!(self.phase, crate::view_change::ViewPhase::Normal) {
            for index in 0..self.slots.len() {
                self.maybe_accept(index);
                self.maybe_commit(index);
            }
            while self.error.is_none() && self.state.agreed_change.is_none() && self.maybe_execute()
            {
            }
        }
        while self.error.is_none() && self.maybe_certify() {}
    }

    fn maybe_accept(&mut self, index: usize) {
        let sequence = self.sequence_at(index);
        let leader = self.leader();
        let slot = &mut self.slots[index];
        let Some(batch) = slot.batch().filter(|_| !slot.is_accepted).cloned() else {
            return;
        };
        let executed = slot.executed.as_ref();
        if executed.is_some_and(|it| it.batch.digest() != batch.digest()) {
            self.error = Some(SafetyViolation::Fork(sequence));
            return;
        }
        slot.is_accepted = true;
        self.outbox
            .record(BftRecord::Accepted(self.view, sequence, batch.clone()));
        let vote = self.vote(StatementKind::Prepare, sequence, batch.digest());
        let message = if leader == self.me {
            BftMessage::Proposal(vote, batch)
        } else {
            BftMessage::Vote(vote)
        };
        self.outbox.send_when_durable(Recipients::All, message);
    }

    fn maybe_commit(&mut self, index: usize) {
        let sequence = self.sequence_at(index);
        let view = self.view;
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
        let prepared = PreparedCertificate {
            view,
            sequence,
            digest,
            proof,
        };
        slot.prepared = Some(prepared.clone());
        self.outbox.record(BftRecord::Prepared(prepared));
        let vote = self.vote(StatementKind::Commit, sequence, digest);
        self.outbox
            .send_when_durable(Recipients::All, BftMessage::Vote(vote));
    }

    fn maybe_execute(&mut self) -> bool {
        let sequence = self.state.sequence + 1;
        let quorum = self.sizes.quorum;
        let Some(slot) = self.slot(sequence) else {
            return false;
        };
        let is_committed = |it: &&Arc<RequestBatch>| slot.commits.count(&it.digest()) >= quorum;
        let Some(batch) = slot.batch().filter(is_committed).cloned() else {
            return false;
        };
        let before = self.state.clone();
        self.state.apply(&batch);
        let state = self.state.clone();
        let digest = state.statement().digest;
        let slot = invariant!(some self.slot(sequence), "the slot was just read");
        slot.executed = Some(ExecutedBatch {
            before,
            batch,
            state,
            digest,
        });
        self.requests.remove_executed(&self.state.numbers);
        self.failed_views = 0;
        let vote = self.vote(StatementKind::Executed, sequence, digest);
        self.outbox
            .send_when_durable(Recipients::All, BftMessage::Vote(vote));
        true
    }

    /// Moves the first slot to the ledger once a quorum has signed the resulting state.
    fn maybe_certify(&mut self) -> bool {
        let quorum = self.sizes.quorum;
        let slot = &self.slots[0];
        let (Some(agreed), Some(executed)) = (slot.executions.agreed(quorum), &slot.executed)
        else {
            return false;
        };
        if agreed != executed.digest {
            self.error = Some(SafetyViolation::Fork(executed.state.sequence));
            return false;
        }
        let proof = slot.executions.proof(&agreed, quorum);
        let proof = invariant!(some proof, "a quorum has voted for the digest");
        let state = executed.state.clone();
        let decided = DecidedBatch {
            before: executed.before.clone(),
            batch: executed.batch.clone(),
            checkpoint: Arc::new(LedgerCheckpoint { state, proof }),
        };
        self.certify(Arc::new(decided));
        true
    }

    pub(crate) fn certify(&mut self, decided: Arc<DecidedBatch>) {
        self.outbox.record(BftRecord::Decided(decided.clone()));
        self.ledger.add(decided, None);
        self.slots.pop_front();
        self.slots.push_back(SequenceSlot::new(self.sizes.members));
    }

    /// As the leader, proposes pending requests under the next sequence numbers.
    pub(crate) fn maybe_propose(&mut self) {
        while self.leader() == self.me && self.is_in_view(self.view) {
            let mut numbers = self.state.numbers.clone();
            let mut next = None;
            for index in 0..self.slots.len() {
                let sequence = self.sequence_at(index);
                let slot = &self.slots[index];
                match (slot.batch(), slot.chosen) {
                    (Some(batch), _) if sequence > self.state.sequence => {
                        for request in batch.requests() {
                            request.advance_number(&mut numbers);
                        }
                    }
                    (Some(_), _) => {}
                    (None, None) if sequence > self.view_start.through => {
                        next = Some(sequence);
                        break;
                    }
                    // Stop, because the contents of an earlier batch have not arrived yet.
                    (None, _) => return,
                }
            }

            let last = self.state.sequence + PIPELINE_DEPTH as u64;
            let Some(sequence) = next.filter(|next| *next <= last) else {
                return;
            };
            let requests = self.requests.next_batch(numbers);
            if requests.is_empty() {
                return;
            }

            self.choose(sequence, &RequestBatch::new(requests));
            self.advance();
        }
    }

    pub(crate) fn sequence_at(&self, index: usize) -> Sequence {
        self.ledger.sequence() + 1 + index as u64
    }
}

fn is_signed(request: &LedgerRequest, keys: &dyn StatementVerifier) -> bool {
    keys.is_valid(request.author, &request.statement(), &request.signature)
}

/// The first vote of each member. A member that later votes differently has provably equivocated.
#[derive(Default)]
pub(crate) struct Votes(Vec<Option<(Digest, Signature)>>);

impl Votes {
    fn new(members: usize) -> Self {
        Self(vec![None; members])
    }

    pub(crate) fn of(&self, signer: Signer) -> Option<&(Digest, Signature)> {
        self.0.get(signer.index())?.as_ref()
    }

    pub(crate) fn add(&mut self, vote: &SignedStatement) {
        if let Some(entry) = self.0.get_mut(vote.signer.index()) {
            entry.get_or_insert((vote.statement.digest, vote.signature));
        }
    }

    pub(crate) fn count(&self, digest: &Digest) -> usize {
        self.0
            .iter()
            .flatten()
            .filter(|(it, _)| it == digest)
            .count()
    }

    pub(crate) fn any(&self) -> bool {
        self.0.iter().any(Option::is_some)
    }

    /// The digest that a quorum has voted for, if any.
    pub(crate) fn agreed(&self, quorum: usize) -> Option<Digest> {
        let votes = self.0.iter().flatten();
        // Only the first `candidates` votes need checking, because every quorum includes at least one of them.
        let candidates = (votes.clone().count() + 1).saturating_sub(quorum);
        let mut digests = votes.take(candidates).map(|(digest, _)| *digest);
        digests.find(|digest| self.count(digest) >= quorum)
    }

    /// The signatures of a quorum, once there are enough.
    pub(crate) fn proof(&self, digest: &Digest, quorum: usize) -> Option<QuorumCertificate> {
        if self.count(digest) < quorum {
            return None;
        }
        let votes = (0..).map(Signer).zip(&self.0);
        let signed = votes.filter_map(|(signer, vote)| {
            let (it, signature) = vote.as_ref()?;
            (it == digest).then_some((signer, *signature))
        });
        Some(QuorumCertificate(signed.take(quorum).collect()))
    }

    fn clear(&mut self) {
        self.0.fill(None);
    }
}

#[derive(Default)]
pub(crate) struct SequenceSlot {
    /// The batches that this member has voted for in any view. A new leader may have to propose them again.
    batches: Vec<Arc<RequestBatch>>,
    /// Digest of the batch assigned in the current view.
    pub chosen: Option<Digest>,
    pub chosen_at: Instant,
    /// This member has voted for the chosen batch.
    pub is_accepted: bool,
    pub prepares: Votes,
    pub commits: Votes,
    /// The certificate from the latest view in which a quorum prepared a batch for this slot.
    pub prepared: Option<PreparedCertificate>,
    pub executed: Option<ExecutedBatch>,
    pub executions: Votes,
}

pub(crate) struct ExecutedBatch {
    pub before: LedgerState,
    pub batch: Arc<RequestBatch>,
    pub state: LedgerState,
    pub digest: Digest,
}

impl SequenceSlot {
    pub(crate) fn new(members: usize) -> Self {
        Self {
            prepares: Votes::new(members),
            commits: Votes::new(members),
            executions: Votes::new(members),
            ..Self::default()
        }
    }

    pub(crate) fn votes(&mut self, kind: StatementKind) -> Option<&mut Votes> {
        match kind {
            StatementKind::Prepare => Some(&mut self.prepares),
            StatementKind::Commit => Some(&mut self.commits),
            StatementKind::Executed => Some(&mut self.executions),
            _ => None,
        }
    }

    pub(crate) fn find_batch(&self, digest: &Digest) -> Option<&Arc<RequestBatch>> {
        self.batches.iter().find(|it| it.digest() == *digest)
    }

    /// The chosen batch, if it has been received.
    pub(crate) fn batch(&self) -> Option<&Arc<RequestBatch>> {
        self.find_batch(self.chosen.as_ref()?)
    }

    pub(crate) fn store(&mut self, batch: Arc<RequestBatch>) {
        if self.find_batch(&batch.digest()).is_none() {
            if self.batches.len() == BFT_CONTENTS_MAX {
                self.batches.remove(0);
            }
            self.batches.push(batch);
        }
    }

    pub(crate) fn is_prepared_in(&self, view: ViewNumber) -> bool {
        self.prepared.as_ref().is_some_and(|it| it.view == view)
    }

    /// Discards the old view's votes; the prepared and executed state remains.
    pub(crate) fn begin_view(&mut self) {
        self.chosen = None;
        self.is_accepted = false;
        self.prepares.clear();
        self.commits.clear();
    }

    /// Whether the slot has a proposal or any vote.
    pub(crate) fn is_open(&self) -> bool {
        self.chosen.is_some() || self.prepares.any() || self.commits.any() || self.executions.any()
    }
}
