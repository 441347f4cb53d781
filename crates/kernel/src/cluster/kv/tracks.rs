//! Spans of writes on their way into the logs of the nodes.
//!
//! Nothing here changes the way. It watches how far the log has come on the disks, as Raft knows it, so that a write to
//! the disk that serves many entries is seen in the trace of each.
//! Limits: `DATABASE_TRACKS_MAX` entries, for `PATIENCE` each.

use super::DATABASE_TRACKS_MAX;
use crate::cluster::Cluster;
use crate::cluster::traces::Entry;
use alloc::vec::Vec;
use rayos_base::metric::Usage;
use rayos_base::span::{Context, Kind, Open, Spans};
use rayos_base::time::{Duration, Instant};
use rayos_raft::{NodeId, Position, Raft};

/// A member that is gone must not keep a trace open.
const PATIENCE: Duration = Duration::from_secs(5);

#[derive(Default)]
pub struct Tracks {
    /// Writes of this node's clients that went to another node, by their numbers.
    forwards: Vec<(u64, Open)>,
    entries: Vec<Track>,
    refused: u64,
}

/// An entry on its way to the disks.
struct Track {
    at: Position,
    /// Of which its spans are parts.
    cause: Context,
    /// That of a server where another node has asked for it.
    kind: Kind,
    /// The client that waits for it is this node's.
    is_ours: bool,
    since: Instant,
    has_come: bool,
    /// Until it is on this node's disk.
    persist: Option<Open>,
    /// Until this node has executed it, for its client.
    apply: Option<Open>,
    /// Only at the leader: until a majority has it, and until each member has it.
    propose: Option<Open>,
    replicate: Vec<(NodeId, Open)>,
}

impl Tracks {
    /// A write is about to be sent to the leader; returns what that node has to know.
    pub fn on_forward(
        &mut self,
        now: Instant,
        (number, leader): (u64, NodeId),
        cause: Context,
        spans: &mut Spans,
    ) -> Option<Context> {
        if let Some((_, forward)) = self.forwards.iter().find(|it| it.0 == number) {
            spans.note(now, forward, "sent again");
            return Some(forward.context());
        }
        if self.forwards.len() == DATABASE_TRACKS_MAX {
            return None;
        }
        let forward = spans.begin(now, "forward", Kind::Client, cause);
        spans.set(&forward, "node", u64::from(leader.0));
        self.forwards.push((number, forward));
        Some(forward.context())
    }

    /// This node leads and has taken a write, from a client of its own or from another node.
    pub fn on_proposed(
        &mut self,
        now: Instant,
        (at, from): (Position, Option<NodeId>),
        cause: Context,
        raft: &Raft,
        (spans, cluster): (&mut Spans, &mut Cluster),
    ) {
        if self.entries.len() == DATABASE_TRACKS_MAX {
            self.refused += 1;
            return;
        }
        let kind = match from {
            Some(_) => Kind::Server,
            None => Kind::Internal,
        };
        let propose = spans.begin(now, "propose", kind, cause);
        spans.set(&propose, "index", at.index);
        let peers = raft.peers().map(|peer| peer.member.node);
        let replicate = peers.map(|node| {
            let replicate = spans.begin(now, "replicate", Kind::Client, propose.context());
            spans.set(&replicate, "node", u64::from(node.0));
            let context = replicate.context();
            let is_yours = from == Some(node);
            let entry = Entry {
                at,
                context,
                is_yours,
            };
            cluster.tell_entry(node.0, entry);
            (node, replicate)
        });
        self.entries.push(Track {
            at,
            cause: propose.context(),
            kind: Kind::Internal,
            is_ours: from.is_none(),
            since: now,
            has_come: false,
            persist: None,
            apply: None,
            replicate: replicate.collect(),
            propose: Some(propose),
        });
    }

    /// The leader says that an entry is on its way.
    pub fn on_coming(&mut self, now: Instant, entry: Entry) {
        if self.entries.len() == DATABASE_TRACKS_MAX {
            self.refused += 1;
            return;
        }
        self.entries.push(Track {
            at: entry.at,
            cause: entry.context,
            kind: Kind::Server,
            is_ours: entry.is_yours,
            since: now,
            has_come: false,
            persist: None,
            apply: None,
            propose: None,
            replicate: Vec::new(),
        });
    }

    /// Ends what is over. `waits` says whether the client of a write still waits.
    pub fn step(
        &mut self,
        now: Instant,
        raft: &Raft,
        waits: impl Fn(u64) -> bool,
        spans: &mut Spans,
    ) {
        self.forwards.retain(|(number, forward)| {
            let is_waiting = waits(*number);
            if !is_waiting {
                spans.end(now, *forward);
            }
            is_waiting
        });
        if !self.entries.is_empty() {
            let view = raft.view();
            let progress = Progress {
                last: view.last.index,
                stored: view.stored,
                commit: view.commit,
                applied: view.applied,
            };
            self.entries
                .retain_mut(|track| !track.step(now, &progress, raft, spans));
        }
    }

    pub fn usage(&self) -> Usage {
        usage!(DATABASE_TRACKS_MAX, used: self.entries.len(), refused: self.refused)
    }
}

/// How far the log of this node is.
struct Progress {
    last: u64,
    stored: u64,
    commit: u64,
    applied: u64,
}

impl Track {
    /// Says whether it is over.
    fn step(&mut self, now: Instant, log: &Progress, raft: &Raft, spans: &mut Spans) -> bool {
        let index = self.at.index;
        let is_replaced = log.applied < index && index <= log.last && !raft.has(self.at);
        if is_replaced || now >= self.since + PATIENCE {
            self.give_up(now, is_replaced, spans);
            return true;
        }
        if !self.has_come && log.last >= index {
            self.has_come = true;
            let mut begin = |name| spans.begin(now, name, self.kind, self.cause);
            self.persist = Some(begin("persist"));
            self.apply = self.is_ours.then(|| begin("apply"));
        }
        let over = [
            self.persist.take_if(|_| log.stored >= index),
            self.apply.take_if(|_| log.applied >= index),
            self.propose.take_if(|_| log.commit >= index),
        ];
        over.into_iter()
            .flatten()
            .for_each(|open| spans.end(now, open));
        if !self.replicate.is_empty() {
            for peer in raft.peers().filter(|peer| peer.matched >= index) {
                let node = peer.member.node;
                let has_it = self.replicate.iter().position(|it| it.0 == node);
                if let Some(at) = has_it {
                    spans.end(now, self.replicate.swap_remove(at).1);
                }
            }
        }
        let here = [self.persist, self.apply, self.propose];
        self.has_come && here.iter().all(Option::is_none) && self.replicate.is_empty()
    }

    fn give_up(&mut self, now: Instant, is_replaced: bool, spans: &mut Spans) {
        let reason = match is_replaced {
            true => "another leader has replaced the entry",
            false => "not done within 5 s",
        };
        let here = [self.persist.take(), self.apply.take(), self.propose.take()];
        let others = self.replicate.drain(..).map(|(_, open)| open);
        for open in here.into_iter().flatten().chain(others) {
            spans.fail(now, open, format_args!("{reason}"));
        }
    }
}
