//! Who belongs to the cluster, who votes, and who did before a change.

use crate::{Member, NodeId, RAFT_MEMBERS_MAX, RAFT_VOTERS_MAX, quorum};
use core::fmt;
use rayos_base::codec::{Reader, Unreadable, Writer};
use rayos_base::fixed::Vec;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Part {
    Absent,
    /// Gets all entries and has no vote.
    Learner,
    Voter,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Seat {
    pub member: Member,
    pub now: Part,
    /// The same as `now`, except while a change is under way.
    pub before: Part,
}

/// While a change is under way, it takes a majority of the voters before *and* of those now to
/// elect a leader or to commit an entry (joint consensus).
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Membership {
    seats: Vec<Seat, RAFT_MEMBERS_MAX>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Change {
    /// A new learner. Whoever had its number before has lost its disk and leaves.
    Add(Member),
    Promote(NodeId),
    Demote(NodeId),
    Remove(NodeId),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ChangeError {
    Full,
    Unknown(NodeId),
    NoVoters,
    Unchanged,
}

impl Membership {
    /// `None` for none or too many.
    pub fn of_voters(voters: &[Member]) -> Option<Self> {
        let mut seats = Vec::new();
        for member in voters.iter().copied() {
            let (now, before) = (Part::Voter, Part::Voter);
            seats
                .push(Seat {
                    member,
                    now,
                    before,
                })
                .ok()?;
        }
        (1..=RAFT_VOTERS_MAX)
            .contains(&voters.len())
            .then_some(Self { seats })
    }

    pub fn seats(&self) -> &[Seat] {
        &self.seats
    }

    pub fn is_joint(&self) -> bool {
        self.seats.iter().any(|seat| seat.now != seat.before)
    }

    /// All whose vote counts.
    pub fn voters(&self) -> impl Iterator<Item = Member> {
        let votes = |seat: &&Seat| seat.now == Part::Voter || seat.before == Part::Voter;
        self.seats.iter().filter(votes).map(|seat| seat.member)
    }

    pub fn is_voter(&self, member: Member) -> bool {
        self.voters().any(|voter| voter == member)
    }

    /// Are they enough to elect a leader?
    pub fn has_majority(&self, agrees: impl Fn(Member) -> bool) -> bool {
        quorum::has_majority(self, agrees)
    }

    pub fn has(&self, member: Member) -> bool {
        self.seats.iter().any(|seat| seat.member == member)
    }

    /// What is in force while the changes are under way.
    pub fn change(&self, changes: &[Change]) -> Result<Self, ChangeError> {
        let mut next = self.clone();
        for change in changes {
            match *change {
                Change::Add(member) => next.add(member)?,
                Change::Promote(node) => next.set(node, Part::Voter)?,
                Change::Demote(node) => next.set(node, Part::Learner)?,
                Change::Remove(node) => next.set(node, Part::Absent)?,
            }
        }
        let voters = next.seats.iter().filter(|seat| seat.now == Part::Voter);
        match voters.count() {
            0 => Err(ChangeError::NoVoters),
            1..=RAFT_VOTERS_MAX if next.is_joint() => Ok(next),
            1..=RAFT_VOTERS_MAX => Err(ChangeError::Unchanged),
            _ => Err(ChangeError::Full),
        }
    }

    /// What is in force once the change is over.
    pub fn settled(&self) -> Self {
        let mut seats = self.seats.clone();
        seats.retain(|seat| seat.now != Part::Absent);
        seats.iter_mut().for_each(|seat| seat.before = seat.now);
        Self { seats }
    }

    fn add(&mut self, member: Member) -> Result<(), ChangeError> {
        let is_here = |seat: &Seat| seat.member == member && seat.now != Part::Absent;
        if self.seats.iter().any(is_here) {
            return Ok(());
        }
        // Unknown is usual here: a number that nobody had.
        let _ = self.set(member.node, Part::Absent);
        let (now, before) = (Part::Learner, Part::Absent);
        let seat = Seat {
            member,
            now,
            before,
        };
        self.seats.push(seat).map_err(|_| ChangeError::Full)
    }

    fn set(&mut self, node: NodeId, part: Part) -> Result<(), ChangeError> {
        let mut seats = self.seats.iter_mut();
        let seat = seats.find(|seat| seat.member.node == node && seat.now != Part::Absent);
        seat.ok_or(ChangeError::Unknown(node))?.now = part;
        Ok(())
    }

    pub(crate) fn emit(&self, out: &mut Writer<'_>) {
        out.u8(self.seats.len() as u8);
        for seat in &self.seats {
            out.put(seat.member);
            out.u8(seat.now as u8 | (seat.before as u8) << 4);
        }
    }

    pub(crate) fn parse(reader: &mut Reader<'_>) -> Result<Self, Unreadable> {
        let mut seats = Vec::new();
        for _ in 0..reader.u8()? {
            let member = reader.get()?;
            let parts = reader.u8()?;
            let (now, before) = (Part::parse(parts & 15)?, Part::parse(parts >> 4)?);
            let seat = Seat {
                member,
                now,
                before,
            };
            seats.push(seat).map_err(|_| Unreadable::Malformed)?;
        }
        Ok(Self { seats })
    }

    pub(crate) fn encoded_bytes(&self) -> usize {
        1 + 10 * self.seats.len()
    }
}

impl Part {
    fn parse(code: u8) -> Result<Self, Unreadable> {
        [Self::Absent, Self::Learner, Self::Voter]
            .into_iter()
            .find(|part| *part as u8 == code)
            .ok_or(Unreadable::Malformed)
    }
}

impl fmt::Display for ChangeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Full => write!(
                f,
                "a cluster has at most {RAFT_VOTERS_MAX} voters and {RAFT_MEMBERS_MAX} members"
            ),
            Self::Unknown(node) => write!(f, "node {node} is not a member"),
            Self::NoVoters => f.write_str("the cluster needs a voter"),
            Self::Unchanged => f.write_str("nothing to change"),
        }
    }
}
