//! A follower takes the leader's entries and says how far its log is.

use crate::machine::{Raft, Role};
use crate::message::{Append, Appended, Body, Obstacle};
use crate::{Index, Member, Position};
use core::iter::once;

#[derive(Default)]
pub struct Follower {
    pub leader: Option<Member>,
    /// A candidate waits until the vote for it is on the disk.
    pub owes_vote: bool,
    /// It has waited for another candidate, and does so only once.
    pub has_yielded: bool,
    /// The own log is the leader's through this entry.
    verified: Index,
    /// What the leader was told of the disk.
    told: Index,
    owed: Option<Owed>,
}

/// An answer that does not wait for the disk.
#[derive(Clone, Copy, Default)]
struct Owed {
    stamp: u64,
    obstacle: Option<Obstacle>,
}

impl Follower {
    pub fn of(leader: Member) -> Self {
        let leader = Some(leader);
        Self {
            leader,
            ..Self::default()
        }
    }
}

impl Raft {
    pub(crate) fn on_append(&mut self, append: Append) {
        let stamp = append.stamp;
        let Ok(obstacle) = self.take_entries(append) else {
            self.counters.violations += 1;
            return;
        };
        if let Role::Follower(follower) = &mut self.role
            && (stamp != 0 || obstacle.is_some())
        {
            let owed = follower.owed.get_or_insert_default();
            owed.stamp = owed.stamp.max(stamp);
            // The first gap is the one that matters.
            owed.obstacle = owed.obstacle.or(obstacle);
        }
    }

    /// Fails when the leader contradicts what is committed.
    fn take_entries(&mut self, append: Append) -> Result<Option<Obstacle>, ()> {
        let before = append.before;
        let terms = append.entries.iter().map(|entry| entry.term);
        if !once(before.term)
            .chain(terms)
            .chain(once(self.term()))
            .is_sorted()
        {
            return Err(());
        }
        let own = self.window.term_at(before.index);
        if own != Some(before.term) {
            if before.index > self.commit {
                return Ok(Some(self.gap(before)));
            }
            // What was dropped from memory cannot be compared.
            if own.is_some() {
                return Err(());
            }
        }
        let mut index = before.index;
        let mut obstacle = None;
        for entry in append.entries {
            let own = self.window.term_at(index + 1);
            let is_new = own != Some(entry.term);
            if is_new && index < self.commit {
                if own.is_some() {
                    return Err(());
                }
            } else if is_new {
                let dispensable = self.dispensable();
                let bytes_max = self.settings.log_bytes_max;
                if self.replaces_log() || !self.window.make_room(&entry, bytes_max, dispensable) {
                    self.counters.full += 1;
                    obstacle = Some(Obstacle::Full);
                    break;
                }
                self.window.truncate_from(index + 1);
                self.window.push(entry, None);
            }
            index += 1;
        }
        self.commit = self.commit.max(append.commit.min(index));
        if let Role::Follower(follower) = &mut self.role {
            follower.verified = follower.verified.max(index);
        }
        Ok(obstacle)
    }

    /// Behind the hint, the logs cannot be the same: the terms here are later there, or missing.
    fn gap(&self, before: Position) -> Obstacle {
        let limit = Position {
            index: before.index.min(self.window.last().index),
            ..before
        };
        let hint = self.window.position_at(self.window.fitting(limit));
        Obstacle::Gap {
            before: before.index,
            hint: hint.unwrap_or(self.window.base()),
        }
    }

    /// Without its term on the disk it says nothing: after a crash, it could obey an earlier
    /// leader, who replaces entries that it has confirmed to this one.
    pub(crate) fn next_answer(&mut self) -> Option<(Member, Body)> {
        let Role::Follower(follower) = &mut self.role else {
            return None;
        };
        let kept = self.ballot.kept(self.durable)?;
        if core::mem::take(&mut follower.owes_vote) {
            return Some((self.ballot.vote().candidate?, Body::Granted(kept)));
        }
        let leader = follower.leader?;
        // What is committed is the same in every later leader's log.
        let verified = follower.verified.max(self.commit);
        let stored = self.window.stored(self.durable)?.at_most(verified);
        if follower.owed.is_none() && stored.get() <= follower.told {
            return None;
        }
        follower.told = stored.get();
        let owed = follower.owed.take().unwrap_or_default();
        let appended = Appended {
            verified,
            stored,
            stamp: owed.stamp,
            obstacle: owed.obstacle,
        };
        Some((leader, Body::Appended(appended)))
    }
}
