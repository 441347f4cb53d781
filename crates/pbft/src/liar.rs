//! A member that lies: what it really says goes through here first.
//!
//! For tests of the others, in the simulator and with `bft inject`. It has the keys of its member, so what it says is
//! signed as well as anything.

use crate::batch::{Batch, Request};
use crate::machine::Bft;
use crate::message::Message;
use crate::opening::{NewView, Prepared, ViewChange};
use crate::state::Checkpoint;
use crate::statement::{Kind, Proof, Signatures, Signed, Signer, Statement};
use crate::{BFT_LIAR_MEMORY, Sizes};
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use rayos_base::digest::Digest;
use rayos_base::prng::Prng;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Lie {
    /// Half of the others get another batch with the same number, and votes for that one.
    Equivocate,
    /// Everybody gets both.
    ProposeTwice,
    /// Half of the others get votes for something that nobody has proposed.
    Contradict,
    /// Half of the others get nothing.
    Withhold,
    Silence,
    Delay,
    Replay,
    /// It asks for new leaders, says wrongly what was prepared, and begins views that nobody wants.
    ForgeViews,
    /// It signs states that do not exist, shows them to others, and tells readers that the ledger is empty.
    ForgeCheckpoints,
    /// It also votes in the name of the others.
    Impersonate,
    Flood,
}

impl Lie {
    pub const ALL: [(Self, &'static str); 11] = [
        (Self::Equivocate, "equivocate"),
        (Self::ProposeTwice, "propose-twice"),
        (Self::Contradict, "contradict"),
        (Self::Withhold, "withhold"),
        (Self::Silence, "silence"),
        (Self::Delay, "delay"),
        (Self::Replay, "replay"),
        (Self::ForgeViews, "forge-views"),
        (Self::ForgeCheckpoints, "forge-checkpoints"),
        (Self::Impersonate, "impersonate"),
        (Self::Flood, "flood"),
    ];
}

#[derive(Clone, Debug)]
pub struct Lies {
    pub ways: Vec<Lie>,
    /// Numbers of the nodes that lie with it.
    pub accomplices: Vec<u8>,
    pub seed: u64,
}

pub struct Liar {
    me: Signer,
    sizes: Sizes,
    /// Members that lie with it, by their bits.
    accomplices: u32,
    pub lies: Lies,
    keys: Arc<dyn Signatures>,
    first: Arc<Checkpoint>,
    prng: Prng,
    /// Batches and what half of the others are told instead. All accomplices think of the same.
    twins: VecDeque<(Digest, Arc<Batch>)>,
    held: VecDeque<Arc<[u8]>>,
    heard: VecDeque<Arc<[u8]>>,
}

impl Liar {
    pub fn new(bft: &Bft, lies: Lies) -> Self {
        let era = bft.lineage.present();
        let signers = lies
            .accomplices
            .iter()
            .filter_map(|it| era.members.signer(*it));
        Self {
            me: bft.me,
            sizes: era.members.sizes(),
            accomplices: signers.fold(1 << bft.me.0, |bits, it| bits | 1 << it.0),
            keys: bft.keys(),
            first: era.first.clone(),
            prng: Prng::new(lies.seed),
            lies,
            twins: VecDeque::new(),
            held: VecDeque::new(),
            heard: VecDeque::new(),
        }
    }

    /// Learns from what its member gets.
    pub fn hear(&mut self, bytes: &[u8]) {
        remember(&mut self.heard, bytes.into());
        if let Ok(Message::Proposal(_, batch)) = Message::parse(bytes) {
            self.twin(&batch);
        }
    }

    /// What that member is told instead.
    pub fn tell(&mut self, to: Signer, bytes: Arc<[u8]>) -> Vec<Arc<[u8]>> {
        let mut told = vec![bytes];
        for lie in self.lies.ways.clone() {
            let before = core::mem::take(&mut told);
            for bytes in before {
                told.extend(self.lie(lie, to, bytes));
            }
        }
        told
    }

    fn lie(&mut self, lie: Lie, to: Signer, bytes: Arc<[u8]>) -> Vec<Arc<[u8]>> {
        let is_other_half = self.is_other_half(to);
        let Ok(message) = Message::parse(&bytes) else {
            return vec![bytes];
        };
        match lie {
            Lie::Equivocate if is_other_half => vec![self.other(message).bytes()],
            Lie::ProposeTwice => match message {
                Message::Proposal(..) => vec![self.other(message).bytes(), bytes],
                _ => vec![bytes],
            },
            Lie::Contradict if is_other_half => vec![self.contradict(message).bytes()],
            Lie::Withhold if is_other_half => Vec::new(),
            Lie::Silence => Vec::new(),
            Lie::Delay => {
                remember(&mut self.held, bytes);
                match self.held.len() == BFT_LIAR_MEMORY {
                    true => self.held.pop_front().into_iter().collect(),
                    false => Vec::new(),
                }
            }
            Lie::Replay => {
                let old = self.prng.below(self.heard.len().max(1) as u64) as usize;
                let old = self.heard.get(old).cloned();
                [bytes].into_iter().chain(old).collect()
            }
            Lie::ForgeViews => self.forge_view(message),
            Lie::ForgeCheckpoints => self.forge_checkpoint(message),
            Lie::Impersonate => self.impersonate(message),
            Lie::Flood => {
                let mut wrong = bytes.to_vec();
                let place = self.prng.below(wrong.len() as u64) as usize;
                wrong[place] ^= 1;
                let mut all = vec![Arc::from(wrong); 16];
                all.push(bytes);
                all
            }
            _ => vec![bytes],
        }
    }

    /// Every second one of those that do not lie.
    fn is_other_half(&self, to: Signer) -> bool {
        let is_accomplice = |signer: u8| self.accomplices >> signer & 1 == 1;
        let before = (0..to.0).filter(|signer| !is_accomplice(*signer)).count();
        !is_accomplice(to.0) && before % 2 == 1
    }

    fn twin(&mut self, batch: &Arc<Batch>) -> Arc<Batch> {
        let known = self
            .twins
            .iter()
            .find(|(digest, _)| *digest == batch.digest());
        if let Some((_, twin)) = known {
            return twin.clone();
        }
        let requests = batch.requests();
        let requests = requests.split_last().map_or(requests, |(_, rest)| rest);
        let twin = Batch::new(requests.to_vec());
        if self.twins.len() == BFT_LIAR_MEMORY {
            self.twins.pop_front();
        }
        self.twins.push_back((batch.digest(), twin.clone()));
        twin
    }

    fn sign(&self, statement: Statement) -> Signed {
        Signed::new(self.me, statement, &*self.keys)
    }

    /// The same about the other batch.
    fn other(&mut self, message: Message) -> Message {
        match message {
            Message::Proposal(vote, batch) if vote.signer == self.me => {
                let twin = self.twin(&batch);
                let digest = twin.digest();
                let statement = Statement {
                    digest,
                    ..vote.statement
                };
                Message::Proposal(self.sign(statement), twin)
            }
            Message::Vote(vote) => {
                let known = self.twins.iter();
                let known = known.filter(|(digest, _)| *digest == vote.statement.digest);
                match known.map(|(_, twin)| twin.digest()).next() {
                    Some(digest) => Message::Vote(self.sign(Statement {
                        digest,
                        ..vote.statement
                    })),
                    None => Message::Vote(vote),
                }
            }
            other => other,
        }
    }

    fn contradict(&mut self, message: Message) -> Message {
        match message {
            Message::Vote(vote) => {
                let mut digest = Digest::default();
                self.prng.fill(&mut digest);
                Message::Vote(self.sign(Statement {
                    digest,
                    ..vote.statement
                }))
            }
            other => other,
        }
    }

    /// Signatures that a quorum would have given, if it had.
    fn forged_proof(&self, statement: &Statement) -> Proof {
        let signers = (0..self.sizes.quorum as u8).map(Signer);
        Proof(signers.map(|it| (it, self.keys.sign(statement))).collect())
    }

    fn forge_view(&mut self, message: Message) -> Vec<Arc<[u8]>> {
        let first = self.first.clone();
        let change_of = |signer, view| {
            let change = ViewChange::new(signer, view, first.clone(), Vec::new(), &*self.keys);
            Arc::new(change)
        };
        let change = |view, prepared| {
            let change = ViewChange::new(self.me, view, first.clone(), prepared, &*self.keys);
            Message::ViewChange(Arc::new(change)).bytes()
        };
        match message {
            // Nothing was prepared, it says.
            Message::ViewChange(it) if it.signer == self.me => {
                vec![change(it.view, Vec::new())]
            }
            Message::Vote(vote) if vote.statement.kind == Kind::Commit => {
                let mut prepared = Prepared {
                    view: vote.statement.view,
                    sequence: first.state.sequence + 1,
                    digest: Batch::new(Vec::new()).digest(),
                    proof: Proof::default(),
                };
                prepared.proof = self.forged_proof(&prepared.statement());
                let changed = change(vote.statement.view + 1, vec![prepared]);
                vec![Message::Vote(vote).bytes(), changed]
            }
            Message::Status(status) => {
                let members = self.sizes.members as u64;
                let others = || (0..members as u8).map(Signer);
                let wanted = others().map(|it| change_of(it, status.view + 1));
                let wanted = wanted.map(|it| Message::ViewChange(it).bytes());
                // The next but one that it would lead.
                let later =
                    status.view - status.view % members + 2 * members + u64::from(self.me.0);
                let reasons = others().take(self.sizes.quorum);
                let reasons: Vec<_> = reasons.map(|it| change_of(it, later)).collect();
                let new = NewView::new(self.me, later, &reasons, &*self.keys);
                let begun = Message::NewView(Arc::new(new)).bytes();
                [message.bytes(), begun].into_iter().chain(wanted).collect()
            }
            other => vec![other.bytes()],
        }
    }

    fn forge_checkpoint(&self, message: Message) -> Vec<Arc<[u8]>> {
        if let Message::Reach(number, _) = message {
            return vec![Message::Reach(number, 0).bytes()];
        }
        let Message::Vote(vote) = &message else {
            return vec![message.bytes()];
        };
        if vote.statement.kind != Kind::Executed {
            return vec![message.bytes()];
        }
        let mut checkpoint = Checkpoint::clone(&self.first);
        checkpoint.state.sequence = vote.statement.sequence + 100;
        checkpoint.proof = self.forged_proof(&checkpoint.state.statement());
        let wrong = self.sign(checkpoint.state.statement());
        let checkpoint = Arc::new(checkpoint);
        vec![
            Message::Vote(wrong).bytes(),
            Message::Decided(Batch::new(Vec::new()), checkpoint.clone()).bytes(),
            Message::Checkpoint(checkpoint).bytes(),
        ]
    }

    /// The same vote, or the same entry, in everybody's name.
    fn impersonate(&self, message: Message) -> Vec<Arc<[u8]>> {
        let bytes = message.bytes();
        let signers = (0..self.sizes.members as u8).map(Signer);
        let forge = |signer| match &message {
            Message::Vote(vote) | Message::Proposal(vote, _) => {
                Some(Message::Vote(Signed { signer, ..*vote }).bytes())
            }
            Message::Request(request) => {
                let author = signer;
                let request = Request {
                    author,
                    ..request.clone()
                };
                Some(Message::Request(request).bytes())
            }
            _ => None,
        };
        let forged = signers.filter_map(forge);
        [bytes.clone()].into_iter().chain(forged).collect()
    }
}

fn remember(memory: &mut VecDeque<Arc<[u8]>>, bytes: Arc<[u8]>) {
    if memory.len() == BFT_LIAR_MEMORY {
        memory.pop_front();
    }
    memory.push_back(bytes);
}
