//! One number of the ledger: what it may hold, and who has said so.

use crate::batch::Batch;
use crate::opening::Prepared;
use crate::state::State;
use crate::statement::{Kind, Proof, Signature, Signed, Signer};
use crate::{BFT_CONTENTS_MAX, View};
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

    pub fn add(&mut self, vote: &Signed) {
        if let Some(place) = self.0.get_mut(vote.signer.index()) {
            place.get_or_insert((vote.statement.digest, vote.signature));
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
    pub fn proof(&self, digest: &Digest, quorum: usize) -> Option<Proof> {
        if self.count(digest) < quorum {
            return None;
        }
        let votes = (0..).map(Signer).zip(&self.0);
        let signed = votes.filter_map(|(signer, vote)| {
            let (it, signature) = vote.as_ref()?;
            (it == digest).then_some((signer, *signature))
        });
        Some(Proof(signed.take(quorum).collect()))
    }

    fn clear(&mut self) {
        self.0.fill(None);
    }
}

pub struct Slot {
    /// What this member has voted for, in whatever view: another one may have to propose it again.
    contents: Vec<Arc<Batch>>,
    /// What it holds in the present view, if it becomes anything.
    pub chosen: Option<Digest>,
    pub chosen_at: Instant,
    /// This member has voted for it.
    pub is_accepted: bool,
    pub prepares: Votes,
    pub commits: Votes,
    /// Of the latest view in which a quorum was ready.
    pub prepared: Option<Prepared>,
    pub executed: Option<Executed>,
    pub executions: Votes,
}

pub struct Executed {
    pub before: State,
    pub batch: Arc<Batch>,
    pub state: State,
    pub digest: Digest,
}

impl Slot {
    pub fn new(members: usize) -> Self {
        Self {
            contents: Vec::new(),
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

    pub fn votes(&mut self, kind: Kind) -> Option<&mut Votes> {
        match kind {
            Kind::Prepare => Some(&mut self.prepares),
            Kind::Commit => Some(&mut self.commits),
            Kind::Executed => Some(&mut self.executions),
            _ => None,
        }
    }

    pub fn content(&self, digest: &Digest) -> Option<&Arc<Batch>> {
        self.contents.iter().find(|it| it.digest() == *digest)
    }

    /// What is chosen, if its content is known.
    pub fn batch(&self) -> Option<&Arc<Batch>> {
        self.content(self.chosen.as_ref()?)
    }

    pub fn keep(&mut self, batch: Arc<Batch>) {
        if self.content(&batch.digest()).is_none() {
            if self.contents.len() == BFT_CONTENTS_MAX {
                self.contents.remove(0);
            }
            self.contents.push(batch);
        }
    }

    pub fn is_prepared_in(&self, view: View) -> bool {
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
