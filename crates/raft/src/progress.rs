//! How far a peer's log is, and what it is sent next.

use crate::message::{Append, Appended, Body, Chunk, Obstacle};
use crate::snapshot::Snapshot;
use crate::window::Window;
use crate::{Index, Member, Position, RAFT_BYTES_IN_FLIGHT_MAX, RAFT_MESSAGES_IN_FLIGHT_MAX};
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::fixed::Queue;
use rayos_base::time::{Duration, Instant};

pub struct Peer {
    pub member: Member,
    /// On its disk.
    pub matched: Index,
    pub next: Index,
    pub flow: Flow,
    /// What it knows to be committed, unless that message was lost.
    told: Index,
    /// The last entry of each message that it has not confirmed.
    in_flight: Queue<Index, RAFT_MESSAGES_IN_FLIGHT_MAX>,
    /// The newest sign of life that it was sent, and the newest that it has answered.
    asked: u64,
    pub heard: u64,
    /// The newest sign of life when it was sent something that it has to answer first.
    waits_since: u64,
    pub round_trip: Option<Duration>,
    /// Who answers with its number instead: its disk was lost.
    pub stranger: Option<u64>,
}

/// A peer that lives is sent again with the next sign of life what it has not answered.
pub enum Flow {
    /// One message at a time, until it is known where the logs are the same.
    Probe { is_waiting: bool },
    /// One after the other, without waiting for answers.
    Stream,
    /// What it needs is no longer in memory.
    Snapshot(Transfer),
}

pub struct Transfer {
    pub snapshot: Arc<Snapshot>,
    pub next: u32,
    is_waiting: bool,
}

/// What a leader tells all of its peers.
pub struct Situation<'a> {
    pub window: &'a Window,
    pub commit: Index,
    /// The newest sign of life.
    pub stamp: u64,
    /// Peers that answered no later one may be dead.
    pub lively_since: u64,
    pub snapshot: Option<&'a Arc<Snapshot>>,
}

impl Peer {
    pub const fn new(member: Member, next: Index) -> Self {
        Self {
            member,
            matched: 0,
            next,
            flow: Flow::Probe { is_waiting: false },
            told: 0,
            in_flight: Queue::new(),
            asked: 0,
            heard: 0,
            waits_since: 0,
            round_trip: None,
            stranger: None,
        }
    }

    pub fn messages_in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// The answers of one that is far away are always old.
    pub fn is_lively(&self, since: u64) -> bool {
        self.heard + self.way() >= since
    }

    fn way(&self) -> u64 {
        self.round_trip.map_or(0, |span| span.as_nanos())
    }

    /// Is what it has not answered lost, and not just on its way?
    fn is_overdue(&self, situation: &Situation<'_>) -> bool {
        let is_late = situation.stamp >= self.waits_since + 2 * self.way();
        is_late && self.is_lively(situation.lively_since)
    }

    pub fn next_body(&mut self, situation: &Situation<'_>) -> Option<Body> {
        let &Situation {
            window, snapshot, ..
        } = situation;
        let is_beat = self.asked < situation.stamp;
        if is_beat {
            self.asked = situation.stamp;
            if self.is_overdue(situation) {
                self.flow.stop_waiting();
            }
        }
        let before = window.position_at(self.next - 1);
        let is_useful = match &self.flow {
            // If the entries behind it are gone, it would need a later one afterwards. So no
            // more of them are kept than the log has memory for.
            Flow::Snapshot(transfer) => window.position_at(transfer.snapshot.at.index).is_some(),
            _ => before.is_some(),
        };
        if !is_useful {
            self.flow = Flow::Snapshot(Transfer::of(snapshot?));
            self.in_flight.clear();
        }
        if let Flow::Snapshot(transfer) = &mut self.flow {
            return match is_beat {
                // Every log is the same before its first entry.
                true => Some(append(Position::default(), situation, Vec::new())),
                false => {
                    let chunk = transfer.next_chunk()?;
                    self.waits_since = situation.stamp;
                    Some(chunk)
                }
            };
        }
        let entries = match self.has_room(window) {
            true => window.take(self.next),
            false => Vec::new(),
        };
        // Its clients wait for the answers to what was committed.
        let is_news =
            matches!(self.flow, Flow::Stream) && self.told < situation.commit.min(self.next - 1);
        if entries.is_empty() && !is_beat && !is_news {
            return None;
        }
        let mut situation = Situation { ..*situation };
        match &mut self.flow {
            Flow::Stream => {
                if !is_beat {
                    situation.stamp = 0;
                }
                if !entries.is_empty() {
                    self.next += entries.len() as u64;
                    // There is room, as was asked above.
                    let _ = self.in_flight.push(self.next - 1);
                }
                self.told = situation.commit.min(self.next - 1);
            }
            // A sign of life without entries is sent in any case.
            Flow::Probe { is_waiting } if !*is_waiting => {
                *is_waiting = true;
                self.waits_since = situation.stamp;
            }
            Flow::Probe { .. } | Flow::Snapshot(_) => {}
        }
        Some(append(before?, &situation, entries))
    }

    fn has_room(&self, window: &Window) -> bool {
        match self.flow {
            Flow::Probe { is_waiting } => !is_waiting,
            Flow::Stream => {
                let bytes = window.bytes_between(self.matched, self.next - 1);
                self.in_flight.space() > 0 && bytes < RAFT_BYTES_IN_FLIGHT_MAX as u64
            }
            Flow::Snapshot(_) => false,
        }
    }

    pub fn on_heard(&mut self, now: Instant, stamp: u64) {
        // One that was never sent proves nothing.
        if self.heard < stamp && stamp <= self.asked {
            self.heard = stamp;
            self.round_trip = Some(now.since(Instant::from_nanos(stamp)));
        }
    }

    pub fn on_appended(&mut self, appended: &Appended, window: &Window) {
        let (verified, stored) = (appended.verified, appended.stored.get());
        if verified.max(stored) > window.last().index {
            return;
        }
        self.matched = self.matched.max(stored);
        while self
            .in_flight
            .front()
            .is_some_and(|last| *last <= self.matched)
        {
            self.in_flight.pop();
        }
        if let Flow::Snapshot(transfer) = &self.flow {
            if transfer.snapshot.at.index <= self.matched {
                self.probe_from(self.matched + 1, false);
            }
            return;
        }
        self.next = self.next.max(self.matched + 1);
        match appended.obstacle {
            Some(Obstacle::Gap { before, hint }) if self.is_news(before) => {
                let same = window.fitting(hint).min(before.saturating_sub(1));
                self.probe_from(same.max(self.matched) + 1, false);
            }
            Some(Obstacle::Gap { .. }) => {}
            Some(Obstacle::Full) => self.probe_from(verified.max(self.matched) + 1, true),
            None if matches!(self.flow, Flow::Probe { .. }) && verified + 1 >= self.next => {
                self.next = verified + 1;
                self.flow = Flow::Stream;
            }
            None => {}
        }
    }

    /// Is the gap still there, or was that an old answer?
    const fn is_news(&self, before: Index) -> bool {
        match self.flow {
            Flow::Probe { .. } => before + 1 == self.next,
            _ => self.matched < before && before < self.next,
        }
    }

    fn probe_from(&mut self, next: Index, is_waiting: bool) {
        self.next = next;
        self.flow = Flow::Probe { is_waiting };
        self.in_flight.clear();
    }

    pub fn on_chunk_wanted(&mut self, index: Index, next: u32) {
        if let Flow::Snapshot(transfer) = &mut self.flow
            && transfer.snapshot.at.index == index
        {
            transfer.on_wanted(next);
        }
    }
}

fn append(before: Position, situation: &Situation<'_>, entries: Vec<crate::Entry>) -> Body {
    Body::Append(Append {
        before,
        commit: situation.commit,
        stamp: situation.stamp,
        entries,
    })
}

impl Flow {
    const fn stop_waiting(&mut self) {
        match self {
            Self::Probe { is_waiting } => *is_waiting = false,
            Self::Snapshot(transfer) => transfer.is_waiting = false,
            Self::Stream => {}
        }
    }
}

impl Transfer {
    fn of(snapshot: &Arc<Snapshot>) -> Self {
        Self {
            snapshot: snapshot.clone(),
            next: 0,
            is_waiting: false,
        }
    }

    pub fn chunks(&self) -> u32 {
        self.snapshot.chunks.len() as u32
    }

    fn next_chunk(&mut self) -> Option<Body> {
        if core::mem::replace(&mut self.is_waiting, true) {
            return None;
        }
        // Behind the last one, an empty one asks whether all have come.
        let bytes = self.snapshot.chunks.get(self.next as usize).cloned();
        Some(Body::Chunk(Chunk {
            at: self.snapshot.at,
            number: self.next,
            count: self.chunks(),
            members: self.snapshot.members.clone(),
            bytes: bytes.unwrap_or_default(),
        }))
    }

    fn on_wanted(&mut self, next: u32) {
        if next <= self.chunks() {
            self.is_waiting = next == self.next || next == self.chunks();
            self.next = next;
        }
    }
}
