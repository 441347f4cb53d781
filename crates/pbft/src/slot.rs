//! One number of the ledger: what it may hold, and who has said so.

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

/// The first vote of each member; later ones that differ show that it lies.
pub struct Votes(Vec<Option<(Digest, Signature)>>);

impl Votes {
    fn new(members: usize) -> Self {
        Self(vec![None; members])
    }

    pub fn of(&self, signer: Signer) -> Option<&(Digest, Signature)> {
        self.0.get(signer.index())?.as_ref()
    }

    pub fn add(&mut self, vote: &SignedStatement) {
        if let Some(entry) = self.0.get_mut(vote.signer.index()) {
            entry.get_or_insert((vote.statement.digest, vote.signature));
        }
    }

    pub fn count(&self, digest: &Digest) -> usize {
        self.0
            .iter()
            .flatten()
            .filter(|(it, _)| it == digest)
            .count()
    }

    pub fn any(&self) -> bool {
        self.0.iter().any(Option::is_some)
    }

    /// What as many as a quorum have said.
    pub fn agreed(&self, quorum: usize) -> Option<Digest> {
        let votes = self.0.iter().flatten();
        // One of that quorum is among these.
        let candidates = (votes.clone().count() + 1).saturating_sub(quorum);
        let mut digests = votes.take(candidates).map(|(digest, _)| *digest);
        digests.find(|digest| self.count(digest) >= quorum)
    }

    /// The signatures of a quorum, once there are enough.
    pub fn proof(&self, digest: &Digest, quorum: usize) -> Option<QuorumCertificate> {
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

pub struct SequenceSlot {
    /// What this member has voted for, in whatever view: another one may have to propose it again.
    batches: Vec<Arc<RequestBatch>>,
    /// What it holds in the present view, if it becomes anything.
    pub chosen: Option<Digest>,
    pub chosen_at: Instant,
    /// This member has voted for it.
    pub is_accepted: bool,
    pub prepares: Votes,
    pub commits: Votes,
    /// Of the latest view in which a quorum was ready.
    pub prepared: Option<PreparedCertificate>,
    pub executed: Option<ExecutedBatch>,
    pub executions: Votes,
}

pub struct ExecutedBatch {
    pub before: LedgerState,
    pub batch: Arc<RequestBatch>,
    pub state: LedgerState,
    pub digest: Digest,
}

impl SequenceSlot {
    pub fn new(members: usize) -> Self {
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

    pub fn votes(&mut self, kind: StatementKind) -> Option<&mut Votes> {
        match kind {
            StatementKind::Prepare => Some(&mut self.prepares),
            StatementKind::Commit => Some(&mut self.commits),
            StatementKind::Executed => Some(&mut self.executions),
            _ => None,
        }
    }

    pub fn find_batch(&self, digest: &Digest) -> Option<&Arc<RequestBatch>> {
        self.batches.iter().find(|it| it.digest() == *digest)
    }

    /// What is chosen, if its content is known.
    pub fn batch(&self) -> Option<&Arc<RequestBatch>> {
        self.find_batch(self.chosen.as_ref()?)
    }

    pub fn store(&mut self, batch: Arc<RequestBatch>) {
        if self.find_batch(&batch.digest()).is_none() {
            if self.batches.len() == BFT_CONTENTS_MAX {
                self.batches.remove(0);
            }
            self.batches.push(batch);
        }
    }

    pub fn is_prepared_in(&self, view: ViewNumber) -> bool {
        self.prepared.as_ref().is_some_and(|it| it.view == view)
    }

    /// Another view: votes of the old one count no more. What was prepared and executed stays.
    pub fn begin_view(&mut self) {
        self.chosen = None;
        self.is_accepted = false;
        self.prepares.clear();
        self.commits.clear();
    }

    /// Has anybody said anything about it?
    pub fn is_open(&self) -> bool {
        self.chosen.is_some() || self.prepares.any() || self.commits.any() || self.executions.any()
    }
}
