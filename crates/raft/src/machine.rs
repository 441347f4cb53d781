//! One node: what it gets, what it gives, and who handles it.

use crate::ballot::Ballot;
use crate::election::Candidate;
use crate::following::Follower;
use crate::leading::Leader;
use crate::message::{Body, Message};
use crate::pace::Pace;
use crate::recovery::Recovery;
use crate::saving::Snapshots;
use crate::settings::Settings;
use crate::view::{Counters, Elections};
use crate::window::Window;
use crate::{Content, Index, Member, NodeId, Position, RAFT_REPLIES_MAX, Snapshot, Term};
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::codec::Unreadable;
use rayos_base::fixed::Queue;
use rayos_base::pause::Pause;
use rayos_base::prng::Prng;
use rayos_base::time::Instant;
use rayos_wal::Durable;

pub struct Raft {
    pub(crate) me: Member,
    pub(crate) settings: Settings,
    pub(crate) pace: Pace,
    pub(crate) prng: Prng,
    pub(crate) ballot: Ballot,
    /// The newest token of the log.
    pub(crate) durable: Durable,
    pub(crate) window: Window,
    pub(crate) snapshots: Snapshots,
    pub(crate) commit: Index,
    /// What was given to the state above.
    pub(crate) applied: Index,
    pub(crate) role: Role,
    /// Who does not lead does something about that then.
    pub(crate) patient_until: Instant,
    /// Until then it votes for nobody who wants to replace the leader.
    pub(crate) loyal_until: Instant,
    /// Another member has said so. It asks for no votes until a leader is heard.
    pub(crate) is_removed: bool,
    pub(crate) replies: Queue<(NodeId, Message), RAFT_REPLIES_MAX>,
    pub(crate) elections: Elections,
    pub(crate) counters: Counters,
    /// Where records are put together.
    pub(crate) scratch: Vec<u8>,
}

pub(crate) enum Role {
    Follower(Follower),
    Candidate(Candidate),
    Leader(Box<Leader>),
}

/// What the machine gives a node when it starts.
pub struct Start {
    pub node: NodeId,
    /// A random number that becomes the identity of an empty disk.
    pub new_identity: u64,
    pub seed: u64,
    pub settings: Settings,
}

/// What the state above is to do next.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Committed {
    Entry(Position, Content),
    /// Takes the place of all that was applied before.
    Snapshot(Arc<Snapshot>),
}

impl Raft {
    /// `recovery` has learnt all records of the log on the disk.
    pub fn new(
        recovery: Recovery,
        start: Start,
        now: Instant,
        durable: Durable,
    ) -> Result<Self, Unreadable> {
        let mut prng = Prng::new(start.seed);
        let identity = recovery.identity().unwrap_or(start.new_identity);
        let (ballot, window, snapshots) = recovery.finish()?;
        let pace = Pace::of(&start.settings);
        let mut raft = Self {
            me: Member {
                node: start.node,
                identity,
            },
            settings: start.settings,
            pace,
            ballot,
            durable,
            commit: window.base().index,
            window,
            snapshots,
            applied: 0,
            role: Role::Follower(Follower::default()),
            patient_until: now + pace.patience(&mut prng),
            // It may have promised that before it was restarted.
            loyal_until: now + pace.timeout(),
            prng,
            is_removed: false,
            replies: Queue::new(),
            elections: Elections::default(),
            counters: Counters::default(),
            scratch: Vec::new(),
        };
        raft.hurry_if_alone();
        Ok(raft)
    }

    pub const fn me(&self) -> Member {
        self.me
    }

    pub const fn term(&self) -> Term {
        self.ballot.term()
    }

    /// What was given to the state above.
    pub const fn applied(&self) -> Index {
        self.applied
    }

    /// Whether committed entries wait to be applied.
    pub const fn has_unapplied(&self) -> bool {
        self.applied < self.commit
    }

    /// Does its disk belong to no cluster yet? It may have voted for a founder.
    pub fn is_empty(&self) -> bool {
        self.window.last() == Position::default()
    }

    /// Takes a message that the transport says is from that node.
    pub fn receive(&mut self, now: Instant, from: NodeId, bytes: &[u8]) -> Result<(), Unreadable> {
        let message = Message::parse(bytes).inspect_err(|_| self.counters.unreadable += 1)?;
        let Message { term, body, .. } = message;
        let from = Member {
            node: from,
            identity: message.from,
        };
        if message.to != self.me.identity {
            self.counters.misdirected += 1;
            if body != Body::Stranger {
                self.reply(from, Body::Stranger);
            }
            return Ok(());
        }
        match body {
            Body::Ask { ballot, last } => self.on_ask(now, from, term, ballot, last),
            Body::TrialGranted | Body::Granted(_) => self.on_vote(now, from, term, &body),
            Body::Refused => self.on_refused(now, term),
            Body::Removed(through) => self.on_removed(now, term, through),
            Body::Append(append) if self.follow(now, from, term) => self.on_append(append),
            Body::Chunk(chunk) if self.follow(now, from, term) => self.on_chunk(now, from, chunk),
            Body::Lead if self.follow(now, from, term) => self.take_over(now),
            Body::Append(_) | Body::Chunk(_) | Body::Lead => {}
            Body::Appended(appended) => self.on_appended(now, from, term, &appended),
            Body::ChunkWanted { index, next } => {
                if let Some(peer) = self.peer(from, term) {
                    peer.on_chunk_wanted(index, next);
                }
            }
            Body::Stranger => self.on_stranger(from),
        }
        Ok(())
    }

    /// Does what is due, and what waited for the disk.
    pub fn step(&mut self, now: Instant, durable: Durable) {
        self.durable = durable;
        self.finish_saving(now);
        match &self.role {
            Role::Leader(_) => return self.lead(now),
            Role::Candidate(_) => self.count_own_vote(now),
            Role::Follower(_) => {}
        }
        if now >= self.patient_until {
            self.on_silence(now);
        }
    }

    /// Takes a pause of this node out of the election timeout and the quorum check. The lease
    /// for reads is not extended: it counts from the stamps of the heartbeats.
    pub fn on_pause(&mut self, pause: Pause) {
        pause.postpone(&mut self.patient_until);
        pause.postpone(&mut self.loyal_until);
        let heard = Instant::from_nanos(self.heard_by_majority());
        if let Role::Leader(leader) = &mut self.role {
            leader.on_pause(pause, heard);
        }
    }

    /// When `step` has something to do even if nothing arrives.
    pub fn next_deadline(&self) -> Instant {
        match &self.role {
            Role::Leader(leader) => leader.next_deadline(),
            _ => self.patient_until,
        }
    }

    /// The next message to send. All of them follow from the state, so nothing piles up for a
    /// node that is slow or gone, and a message that is lost is soon sent again.
    pub fn next_message(&mut self) -> Option<(NodeId, Message)> {
        if let Some(reply) = self.replies.pop() {
            return Some(reply);
        }
        let (to, body) = match &self.role {
            Role::Follower(_) => self.next_answer(),
            Role::Candidate(_) => self.next_ask(),
            Role::Leader(_) => self.next_to_peer(),
        }?;
        let term = match body {
            // It asks for a term that it has not entered.
            Body::Ask {
                ballot: crate::BallotKind::Trial,
                ..
            } => self.term() + 1,
            _ => self.term(),
        };
        Some((to.node, self.message(to, term, body)))
    }

    const fn message(&self, to: Member, term: Term, body: Body) -> Message {
        let (from, to) = (self.me.identity, to.identity);
        Message {
            from,
            to,
            term,
            body,
        }
    }

    /// Answers somebody who is not necessarily the leader.
    pub(crate) fn reply(&mut self, to: Member, body: Body) {
        self.reply_in(self.term(), to, body);
    }

    pub(crate) fn reply_in(&mut self, term: Term, to: Member, body: Body) {
        let message = self.message(to, term, body);
        // As if it was lost on the way.
        if self.replies.push((to.node, message)).is_err() {
            self.counters.replies_dropped += 1;
        }
    }

    /// The next thing that the state above is to apply, in the order of the log.
    pub fn next_committed(&mut self) -> Option<Committed> {
        if let Some(snapshot) = &self.snapshots.latest
            && snapshot.at.index > self.applied
        {
            self.applied = snapshot.at.index;
            return Some(Committed::Snapshot(snapshot.clone()));
        }
        if self.applied == self.commit {
            return None;
        }
        let index = self.applied + 1;
        let entry = self.window.entry(index)?;
        let position = Position {
            term: entry.term,
            index,
        };
        self.applied = index;
        Some(Committed::Entry(position, entry.content.clone()))
    }

    /// A committed entry that is still in the log, whether it was applied or not.
    pub fn peek_committed(&self, index: Index) -> Option<&Content> {
        let entry = self.window.entry(index).filter(|_| index <= self.commit)?;
        Some(&entry.content)
    }
}
