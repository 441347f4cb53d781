//! The candidate batches and votes for one sequence number.

use crate::batch::RequestBatch;
use crate::new_view::PreparedCertificate;
use crate::state::LedgerState;
use crate::statement::{QuorumCertificate, Signature, SignedStatement, Signer, StatementKind};
use crate::{BFT_CONTENTS_MAX, ViewNumber};
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use rayos_base::digest::Digest;
use rayos_base::time::Instant;

/// The first vote of each member; a different later vote proves equivocation.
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
        // Any quorum includes one of the first `candidates` votes.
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

pub(crate) struct SequenceSlot {
    /// Batches that this member voted for in any view; a new leader may have to propose them again.
    batches: Vec<Arc<RequestBatch>>,
    /// Digest of the batch assigned in the current view.
    pub chosen: Option<Digest>,
    pub chosen_at: Instant,
    /// This member has voted for the chosen batch.
    pub is_accepted: bool,
    pub prepares: Votes,
    pub commits: Votes,
    /// Certificate from the latest view in which a quorum prepared.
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
            batches: Vec::new(),
            chosen: None,
            chosen_at: Instant::ZERO,
            is_accepted: false,
            prepares: Votes::new(members),
            commits: Votes::new(members),
            prepared: None,
            executed: None,
            executions: Votes::new(members),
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
