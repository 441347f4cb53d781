//! Byzantine fault injection: rewrites a member's outgoing messages.
//!
//! Used to test the other members, in the simulator and with `bft inject`. The injector holds its member's keys, so its
//! messages are validly signed.

use crate::ledger::LedgerCheckpoint;
use crate::message::BftMessage;
use crate::replica::Bft;
use crate::requests::RequestBatch;
use crate::statement::{
    MemberKeys, QuorumCertificate, SignedStatement, Signer, Statement, StatementKind,
};
use crate::view_change::{NewView, PreparedCertificate, ViewChange};
use crate::{BFT_INJECTOR_MESSAGES_MAX, QuorumSizes};
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use rayos_base::digest::Digest;
use rayos_base::prng::Prng;

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum ByzantineFault {
        /// Sends half of the other members a different batch for the same sequence number, together with matching
        /// votes.
        Equivocate => "equivocate",
        /// Sends every member two different batches for the same sequence number.
        ProposeTwice => "propose-twice",
        /// Sends half of the other members votes for a batch that was never proposed.
        Contradict => "contradict",
        /// Sends nothing to half of the other members.
        Withhold => "withhold",
        Silence => "silence",
        Delay => "delay",
        Replay => "replay",
        /// Forges view changes and prepare certificates, and announces unrequested views.
        ForgeViews => "forge-views",
        /// Signs and sends fabricated states, and reports an empty ledger to readers.
        ForgeCheckpoints => "forge-checkpoints",
        /// Also votes in the name of other members.
        Impersonate => "impersonate",
        Flood => "flood",
    }
}

#[derive(Clone, Debug)]
pub struct ByzantineConfig {
    pub faults: Vec<ByzantineFault>,
    /// IDs of the colluding nodes.
    pub colluders: Vec<u8>,
    pub seed: u64,
}

pub(crate) struct ByzantineInjector {
    me: Signer,
    sizes: QuorumSizes,
    /// Bitmap of the colluding members.
    colluders: u32,
    pub config: ByzantineConfig,
    keys: Arc<dyn MemberKeys>,
    first: Arc<LedgerCheckpoint>,
    prng: Prng,
    /// The substitute batch for each real batch's digest. Half of the honest members are sent the substitute. All
    /// colluders derive the same substitutes.
    substitutes: VecDeque<(Digest, Arc<RequestBatch>)>,
    held: VecDeque<Arc<[u8]>>,
    received: VecDeque<Arc<[u8]>>,
}

impl ByzantineInjector {
    pub(crate) fn new(bft: &Bft, config: ByzantineConfig) -> Self {
        let epoch = bft.epochs.current();
        let signers = config
            .colluders
            .iter()
            .filter_map(|it| epoch.members.signer_of(*it));
        Self {
            me: bft.me,
            sizes: epoch.members.sizes(),
            colluders: signers.fold(1 << bft.me.0, |bits, it| bits | 1 << it.0),
            keys: bft.keys(),
            first: epoch.first.clone(),
            prng: Prng::new(config.seed),
            config,
            substitutes: VecDeque::new(),
            held: VecDeque::new(),
            received: VecDeque::new(),
        }
    }

    /// Observes an incoming message.
    pub(crate) fn observe(&mut self, bytes: &[u8]) {
        remember(&mut self.received, bytes.into());
        if let Ok(BftMessage::Proposal(_, batch)) = BftMessage::parse(bytes) {
            self.substitute(&batch);
        }
    }

    /// Returns the messages to send to `to` instead of `bytes`.
    pub(crate) fn rewrite(&mut self, to: Signer, bytes: Arc<[u8]>) -> Vec<Arc<[u8]>> {
        let mut messages = vec![bytes];
        for fault in self.config.faults.clone() {
            let before = core::mem::take(&mut messages);
            for bytes in before {
                messages.extend(self.apply_fault(fault, to, bytes));
            }
        }
        messages
    }

    fn apply_fault(
        &mut self,
        fault: ByzantineFault,
        to: Signer,
        bytes: Arc<[u8]>,
    ) -> Vec<Arc<[u8]>> {
        let is_other_half = self.is_other_half(to);
        let Ok(message) = BftMessage::parse(&bytes) else {
            return vec![bytes];
        };

        match fault {
            ByzantineFault::Equivocate if is_other_half => {
                vec![self.equivocate(message).to_bytes()]
            }
            ByzantineFault::ProposeTwice => match message {
                BftMessage::Proposal(..) => vec![self.equivocate(message).to_bytes(), bytes],
                _ => vec![bytes],
            },
            ByzantineFault::Contradict if is_other_half && let BftMessage::Vote(vote) = message => {
                let mut digest = Digest::default();
                self.prng.fill(&mut digest);
                vec![BftMessage::Vote(self.sign_for(vote, digest)).to_bytes()]
            }
            ByzantineFault::Withhold if is_other_half => Vec::new(),
            ByzantineFault::Silence => Vec::new(),
            ByzantineFault::Delay => {
                remember(&mut self.held, bytes);
                if self.held.len() == BFT_INJECTOR_MESSAGES_MAX {
                    self.held.pop_front().into_iter().collect()
                } else {
                    Vec::new()
                }
            }
            ByzantineFault::Replay => {
                let old = self.prng.below(self.received.len().max(1) as u64) as usize;
                let old = self.received.get(old).cloned();
                [bytes].into_iter().chain(old).collect()
            }
            ByzantineFault::ForgeViews => self.forge_view(message),
            ByzantineFault::ForgeCheckpoints => self.forge_checkpoint(message),
            ByzantineFault::Impersonate => self.impersonate(message),
            ByzantineFault::Flood => {
                let mut wrong = bytes.to_vec();
                let index = self.prng.below(wrong.len() as u64) as usize;
                wrong[index] ^= 1;
                let mut all = vec![Arc::from(wrong); 16];
                all.push(bytes);
                all
            }
            _ => vec![bytes],
        }
    }

    /// Returns whether `to` is in the half of the honest members that is treated differently. That half consists of
    /// every second honest member.
    fn is_other_half(&self, to: Signer) -> bool {
        let is_colluder = |signer: u8| self.colluders >> signer & 1 == 1;
        let before = (0..to.0).filter(|signer| !is_colluder(*signer)).count();
        !is_colluder(to.0) && before % 2 == 1
    }

    fn substitute_of(&self, digest: Digest) -> Option<&Arc<RequestBatch>> {
        Some(&self.substitutes.iter().find(|it| it.0 == digest)?.1)
    }

    fn substitute(&mut self, batch: &Arc<RequestBatch>) -> Arc<RequestBatch> {
        if let Some(substitute) = self.substitute_of(batch.digest()) {
            return substitute.clone();
        }
        let requests = batch.requests();
        let requests = requests.split_last().map_or(requests, |(_, rest)| rest);
        let substitute = RequestBatch::new(requests.to_vec());
        remember(&mut self.substitutes, (batch.digest(), substitute.clone()));
        substitute
    }

    /// Signs `vote` again, for another digest.
    fn sign_for(&self, mut vote: SignedStatement, digest: Digest) -> SignedStatement {
        vote.statement.digest = digest;
        self.sign(vote.statement)
    }

    fn sign(&self, statement: Statement) -> SignedStatement {
        SignedStatement::new(self.me, statement, &*self.keys)
    }

    /// Rewrites a message to refer to the substitute batch.
    fn equivocate(&mut self, message: BftMessage) -> BftMessage {
        match message {
            BftMessage::Proposal(vote, batch) if vote.signer == self.me => {
                let substitute = self.substitute(&batch);
                BftMessage::Proposal(self.sign_for(vote, substitute.digest()), substitute)
            }
            BftMessage::Vote(vote) if let Some(it) = self.substitute_of(vote.statement.digest) => {
                BftMessage::Vote(self.sign_for(vote, it.digest()))
            }
            unchanged => unchanged,
        }
    }

    /// A fake quorum certificate, signed only with this member's key.
    fn forged_proof(&self, statement: &Statement) -> QuorumCertificate {
        let signers = (0..self.sizes.quorum as u8).map(Signer);
        QuorumCertificate(signers.map(|it| (it, self.keys.sign(statement))).collect())
    }

    fn forge_view(&mut self, message: BftMessage) -> Vec<Arc<[u8]>> {
        let first = self.first.clone();
        let change_of = |signer, view| {
            let change = ViewChange::new(signer, view, first.clone(), Vec::new(), &*self.keys);
            Arc::new(change)
        };
        let change = |view, prepared| {
            let change = ViewChange::new(self.me, view, first.clone(), prepared, &*self.keys);
            BftMessage::ViewChange(Arc::new(change)).to_bytes()
        };

        match message {
            // Claim that nothing was prepared.
            BftMessage::ViewChange(it) if it.signer == self.me => {
                vec![change(it.view, Vec::new())]
            }
            BftMessage::Vote(vote) if vote.statement.kind == StatementKind::Commit => {
                let mut prepared = PreparedCertificate {
                    view: vote.statement.view,
                    sequence: first.state.sequence + 1,
                    digest: RequestBatch::new(Vec::new()).digest(),
                    proof: QuorumCertificate::default(),
                };
                prepared.proof = self.forged_proof(&prepared.statement());
                let changed = change(vote.statement.view + 1, vec![prepared]);
                vec![BftMessage::Vote(vote).to_bytes(), changed]
            }
            BftMessage::StatusMessage(status) => {
                let members = self.sizes.members as u64;
                let others = || (0..members as u8).map(Signer);
                let wanted = others().map(|it| change_of(it, status.view + 1));
                let wanted = wanted.map(|it| BftMessage::ViewChange(it).to_bytes());

                // Compute the view that this member will lead two rotations from now.
                let later =
                    status.view - status.view % members + 2 * members + u64::from(self.me.0);
                let changes = others().take(self.sizes.quorum);
                let changes: Vec<_> = changes.map(|it| change_of(it, later)).collect();
                let new = NewView::new(self.me, later, &changes, &*self.keys);
                let begun = BftMessage::NewView(Arc::new(new)).to_bytes();
                [message.to_bytes(), begun]
                    .into_iter()
                    .chain(wanted)
                    .collect()
            }
            unchanged => vec![unchanged.to_bytes()],
        }
    }

    fn forge_checkpoint(&self, message: BftMessage) -> Vec<Arc<[u8]>> {
        let vote = match message {
            BftMessage::ReadIndex(id, _) => return vec![BftMessage::ReadIndex(id, 0).to_bytes()],
            BftMessage::Vote(vote) if vote.statement.kind == StatementKind::Executed => vote,
            _ => return vec![message.to_bytes()],
        };
        let mut checkpoint = LedgerCheckpoint::clone(&self.first);
        checkpoint.state.sequence = vote.statement.sequence + 100;
        checkpoint.proof = self.forged_proof(&checkpoint.state.statement());
        let wrong = self.sign(checkpoint.state.statement());
        let checkpoint = Arc::new(checkpoint);
        vec![
            BftMessage::Vote(wrong).to_bytes(),
            BftMessage::Decided(RequestBatch::new(Vec::new()), checkpoint.clone()).to_bytes(),
            BftMessage::Checkpoint(checkpoint).to_bytes(),
        ]
    }

    /// Copies a vote or request in the name of every member.
    fn impersonate(&self, message: BftMessage) -> Vec<Arc<[u8]>> {
        let bytes = message.to_bytes();
        let signers = (0..self.sizes.members as u8).map(Signer);
        let forge = |signer| match &message {
            BftMessage::Vote(vote) | BftMessage::Proposal(vote, _) => {
                Some(BftMessage::Vote(SignedStatement { signer, ..*vote }).to_bytes())
            }
            BftMessage::Request(request) => {
                let mut request = request.clone();
                request.author = signer;
                Some(BftMessage::Request(request).to_bytes())
            }
            _ => None,
        };
        let forged = signers.filter_map(forge);
        [bytes.clone()].into_iter().chain(forged).collect()
    }
}

fn remember<T>(memory: &mut VecDeque<T>, item: T) {
    if memory.len() == BFT_INJECTOR_MESSAGES_MAX {
        memory.pop_front();
    }
    memory.push_back(item);
}
