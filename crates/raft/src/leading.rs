//! A leader: signs of life, new entries, and what is committed.

use crate::entry::{Content, Entry};
use crate::handover::Handover;
use crate::machine::{Raft, Role};
use crate::message::{Appended, Body};
use crate::pace::Pace;
use crate::progress::{Flow, Peer, Situation};
use crate::reads::Reads;
use crate::view::Reason;
use crate::{
    Index, Member, Position, RAFT_ENTRIES_MAX, RAFT_ENTRY_BYTES_MAX, Refusal, Term, quorum,
};
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::pause::Pause;
use rayos_base::time::Instant;

pub struct Leader {
    /// The entry with which its term began. Once it is committed, so is all before it, and the
    /// leader knows what it may answer.
    pub start: Index,
    pub peers: Vec<Peer>,
    /// The newest sign of life: its time, but never the same twice.
    pub stamp: u64,
    /// A majority has elected it then.
    elected: Instant,
    /// One has answered it since; looked at again when that is too long ago.
    supported: Instant,
    pub next_beat: Instant,
    /// Whose turn it is to be sent something.
    turn: usize,
    pub reads: Reads,
    pub handover: Option<Handover>,
    /// It has told a peer to take over, which may happen at any later time.
    pub has_let_go: bool,
}

impl Leader {
    pub fn next_deadline(&self) -> Instant {
        let handover = self.handover.as_ref().map(|handover| handover.ends);
        self.next_beat.min(handover.unwrap_or(self.next_beat))
    }

    /// `heard` is the newest heartbeat that a majority has answered.
    pub fn on_pause(&mut self, pause: Pause, heard: Instant) {
        self.supported = self.supported.max(heard);
        pause.exclude(&mut self.supported);
        if let Some(handover) = &mut self.handover {
            pause.postpone(&mut handover.ends);
        }
    }

    pub fn peer(&self, member: Member) -> Option<&Peer> {
        self.peers.iter().find(|peer| peer.member == member)
    }

    /// Whoever answered no later sign of life may be dead.
    fn lively_since(&self, pace: Pace) -> u64 {
        let timeout = pace.quorum_timeout().as_nanos();
        self.stamp.saturating_sub(timeout)
    }

    /// Has it had the time to answer, and has not?
    pub fn is_silent(&self, peer: &Peer, pace: Pace) -> bool {
        let since = self.lively_since(pace);
        self.elected.as_nanos() < since && !peer.is_lively(since)
    }

    /// Is it there, with all entries but the newest?
    pub fn has_caught_up(&self, member: Member, pace: Pace) -> bool {
        let is_close = |peer: &Peer| {
            matches!(peer.flow, Flow::Stream) && peer.is_lively(self.lively_since(pace))
        };
        self.peer(member).is_some_and(is_close)
    }
}

impl Raft {
    pub(crate) fn become_leader(&mut self, now: Instant) {
        self.role = Role::Leader(Box::new(Leader {
            start: self.window.last().index + 1,
            peers: Vec::new(),
            stamp: 0,
            elected: now,
            supported: now,
            next_beat: now,
            turn: 0,
            reads: Reads::default(),
            handover: None,
            has_let_go: false,
        }));
        self.elections.end(now, self.term(), self.me.node);
        self.append(Content::Start);
        self.seat_peers();
        self.beat(now);
    }

    /// Adds an entry to the own log; there must be room.
    pub(crate) fn append(&mut self, content: Content) -> Position {
        let is_membership = matches!(content, Content::Members(_));
        let term = self.term();
        let last = self.window.push(Entry { term, content }, None);
        if is_membership {
            self.seat_peers();
        }
        last
    }

    /// Keeps a place for every other member.
    fn seat_peers(&mut self) {
        let (Role::Leader(leader), (_, members)) = (&mut self.role, self.window.members()) else {
            return;
        };
        let next = self.window.last().index;
        leader.peers.retain(|peer| members.has(peer.member));
        for seat in members.seats() {
            if seat.member != self.me && leader.peer(seat.member).is_none() {
                leader.peers.push(Peer::new(seat.member, next));
            }
        }
    }

    /// Sends all peers a sign of life, which they answer at once.
    pub(crate) fn beat(&mut self, now: Instant) -> u64 {
        let Role::Leader(leader) = &mut self.role else {
            return 0;
        };
        leader.stamp = now.as_nanos().max(leader.stamp + 1);
        leader.next_beat = now + self.pace.heartbeat();
        leader.stamp
    }

    pub(crate) fn lead(&mut self, now: Instant) {
        self.maybe_commit(now);
        self.step_handover(now);
        let late = self.pace.quorum_timeout();
        if matches!(&self.role, Role::Leader(leader) if now.since(leader.supported) > late) {
            let heard = Instant::from_nanos(self.heard_by_majority());
            if now.since(heard) > late {
                return self.step_down(now, Reason::NoMajority);
            }
            if let Role::Leader(leader) = &mut self.role {
                // A single voter always hears itself, and others may come.
                leader.supported = heard.min(now);
            }
        }
        if matches!(&self.role, Role::Leader(leader) if now >= leader.next_beat) {
            self.beat(now);
        }
        self.step_reads(now);
    }

    /// Leads no longer, and knows no other leader.
    pub(crate) fn step_down(&mut self, now: Instant, reason: Reason) {
        self.elections.begin(now, reason);
        self.enter(now, self.term());
        self.loyal_until = now;
    }

    /// The newest sign of life that a majority has answered.
    pub(crate) fn heard_by_majority(&self) -> u64 {
        let Role::Leader(leader) = &self.role else {
            return 0;
        };
        quorum::agreed(self.window.members().1, |member| match member == self.me {
            // It hears itself always.
            true => u64::MAX,
            false => leader.peer(member).map_or(0, |peer| peer.heard),
        })
    }

    pub(crate) fn peer(&mut self, member: Member, term: Term) -> Option<&mut Peer> {
        let is_now = term == self.term();
        match &mut self.role {
            Role::Leader(leader) if is_now => {
                leader.peers.iter_mut().find(|peer| peer.member == member)
            }
            _ => None,
        }
    }

    pub(crate) fn on_appended(&mut self, now: Instant, from: Member, term: Term, what: &Appended) {
        let is_now = term == self.term();
        if let Role::Leader(leader) = &mut self.role
            && let Some(peer) = leader.peers.iter_mut().find(|peer| peer.member == from)
            && is_now
        {
            peer.on_heard(now, what.stamp);
            peer.on_appended(what, &self.window);
            self.maybe_commit(now);
            self.step_reads(now);
        }
    }

    pub(crate) fn on_stranger(&mut self, from: Member) {
        if let Role::Leader(leader) = &mut self.role {
            let same = |peer: &&mut Peer| peer.member.node == from.node && peer.member != from;
            if let Some(peer) = leader.peers.iter_mut().find(same) {
                peer.stranger = Some(from.identity);
            }
        }
    }

    /// An entry is committed when a majority has it on the disk. One of an earlier term is so
    /// only with one of the leader's own (Raft, 5.4.2).
    fn maybe_commit(&mut self, now: Instant) {
        let Role::Leader(leader) = &self.role else {
            return;
        };
        if self.commit == self.window.last().index {
            return;
        }
        let own = self.window.stored(self.durable);
        let agreed = quorum::agreed(self.window.members().1, |member| match member == self.me {
            true => own.map_or(0, |own| own.get()),
            false => leader.peer(member).map_or(0, |peer| peer.matched),
        });
        if agreed > self.commit && agreed >= leader.start {
            self.commit = agreed;
            self.maybe_settle(now);
        }
    }

    pub(crate) fn next_to_peer(&mut self) -> Option<(Member, Body)> {
        if let Some(lead) = self.next_handover() {
            return Some(lead);
        }
        let Role::Leader(leader) = &mut self.role else {
            return None;
        };
        let situation = Situation {
            window: &self.window,
            commit: self.commit,
            stamp: leader.stamp,
            lively_since: leader.lively_since(self.pace),
            snapshot: self.snapshots.latest.as_ref(),
        };
        for _ in 0..leader.peers.len() {
            leader.turn = (leader.turn + 1) % leader.peers.len();
            let peer = &mut leader.peers[leader.turn];
            if let Some(body) = peer.next_body(&situation) {
                return Some((peer.member, body));
            }
        }
        None
    }

    /// Only a leader takes proposals, changes and reads.
    pub(crate) fn leader(&self) -> Result<&Leader, Refusal> {
        match &self.role {
            Role::Leader(leader) if leader.handover.is_none() => Ok(leader),
            Role::Leader(_) => Err(Refusal::HandingOver),
            _ => Err(Refusal::NotLeading(self.leader_node())),
        }
    }

    /// Adds data to the log. It is committed when `next_committed` gives an entry of that term
    /// and index, and lost when it gives another one of that index.
    pub fn propose(&mut self, data: Arc<[u8]>) -> Result<Position, Refusal> {
        self.leader()?;
        if data.len() > RAFT_ENTRY_BYTES_MAX {
            return Err(Refusal::TooLong);
        }
        self.offer(Content::Data(data))
    }

    pub(crate) fn offer(&mut self, content: Content) -> Result<Position, Refusal> {
        let dispensable = self.dispensable();
        let term = self.term();
        let entry = Entry { term, content };
        let bytes_max = self.settings.log_bytes_max;
        // If these entries filled the memory of followers, no later leader could commit them: it
        // has to add one first.
        let (commit, last) = (self.commit, self.window.last().index);
        let is_late = last - commit > RAFT_ENTRIES_MAX as u64 / 4
            || self.window.bytes_between(commit, last) > bytes_max as u64 / 4;
        if is_late || !self.window.make_room(&entry, bytes_max, dispensable) {
            self.counters.full += 1;
            return Err(Refusal::Full);
        }
        Ok(self.append(entry.content))
    }
}
