//! Messages between nodes, and their bytes.

use crate::entry::Entry;
use crate::kept::Kept;
use crate::membership::Membership;
use crate::{Index, Position, Term};
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::codec::{Reader, Unreadable, Writer};

const VERSION: u8 = 1;

/// Nodes know each other by the numbers that the transport vouches for. The identities are
/// those of their disks: whoever has lost its disk is somebody else.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Message {
    pub from: u64,
    pub to: u64,
    pub term: Term,
    pub body: Body,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Body {
    /// Asks for a vote in the term of the message; `last` is the candidate's last entry.
    Ask {
        ballot: BallotKind,
        last: Position,
    },
    /// Would vote for the candidate.
    TrialGranted,
    Granted(Kept<()>),
    /// No vote, or no obedience to an old leader. The term is that of the sender.
    Refused,
    Append(Append),
    Appended(Appended),
    Chunk(Chunk),
    /// The answer to a chunk: the number of the one that is missing.
    ChunkWanted {
        index: Index,
        next: u32,
    },
    /// The leader gives the lead to the receiver.
    Lead,
    /// No vote either: the members that were committed through this entry do not include the
    /// receiver.
    Removed(Index),
    /// The answer to a message for the identity that the sender's number had before.
    Stranger,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BallotKind {
    /// Asks whether a vote would be won, and changes nothing.
    Trial,
    Real,
    /// The leader itself wants the candidate to win.
    Handover,
}

/// New entries, and the leader's sign of life.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Append {
    /// The entry before the new ones.
    pub before: Position,
    pub commit: Index,
    /// When it was sent, by the leader's clock, if it is to be answered at once; else 0.
    pub stamp: u64,
    pub entries: Vec<Entry>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Appended {
    /// The sender's log is the leader's through this entry.
    pub verified: Index,
    /// The same, on its disk.
    pub stored: Kept<Index>,
    /// That of the newest message, if it had one.
    pub stamp: u64,
    pub obstacle: Option<Obstacle>,
}

/// Why not all entries were taken.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Obstacle {
    /// The entry before them is missing or different; at `hint`, the logs may be the same.
    Gap { before: Index, hint: Position },
    /// No memory at the moment.
    Full,
}

/// A part of a snapshot. One behind the last is empty and only asks what is missing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Chunk {
    /// The last entry that the snapshot contains.
    pub at: Position,
    pub number: u32,
    pub count: u32,
    pub members: Arc<Membership>,
    pub bytes: Arc<[u8]>,
}

impl Message {
    pub fn emit(&self, bytes: &mut Vec<u8>) {
        let mut out = Writer::new(bytes, VERSION);
        out.u8(self.body.code());
        out.u64(self.from).u64(self.to).u64(self.term);
        match &self.body {
            Body::Ask { ballot, last } => {
                out.u8(*ballot as u8).put(*last);
            }
            Body::Append(append) => {
                out.put(append.before);
                out.u64(append.commit).u64(append.stamp);
                Entry::emit_all(&append.entries, &mut out);
            }
            Body::Appended(appended) => appended.emit(&mut out),
            Body::Chunk(chunk) => {
                out.put(chunk.at).u32(chunk.number).u32(chunk.count);
                chunk.members.emit(&mut out);
                out.shared(&chunk.bytes);
            }
            Body::ChunkWanted { index, next } => {
                out.u64(*index).u32(*next);
            }
            Body::Removed(through) => {
                out.u64(*through);
            }
            Body::TrialGranted | Body::Granted(_) | Body::Refused | Body::Lead | Body::Stranger => {
            }
        }
    }

    pub fn parse(bytes: &[u8]) -> Result<Self, Unreadable> {
        let mut reader = Reader::new(bytes, VERSION)?;
        let code = reader.u8()?;
        let message = Self {
            from: reader.u64()?,
            to: reader.u64()?,
            term: reader.number()?,
            body: Body::parse(code, &mut reader)?,
        };
        reader.end()?;
        Ok(message)
    }
}

impl Body {
    const fn code(&self) -> u8 {
        match self {
            Self::Ask { .. } => 1,
            Self::TrialGranted => 2,
            Self::Granted(_) => 3,
            Self::Refused => 4,
            Self::Append(_) => 5,
            Self::Appended(_) => 6,
            Self::Chunk(_) => 7,
            Self::ChunkWanted { .. } => 8,
            Self::Lead => 9,
            Self::Stranger => 10,
            Self::Removed(_) => 11,
        }
    }

    fn parse(code: u8, reader: &mut Reader<'_>) -> Result<Self, Unreadable> {
        Ok(match code {
            1 => Self::Ask {
                ballot: BallotKind::parse(reader.u8()?)?,
                last: reader.get()?,
            },
            2 => Self::TrialGranted,
            3 => Self::Granted(Kept::reported(())),
            4 => Self::Refused,
            5 => Self::Append(Append {
                before: reader.get()?,
                commit: reader.number()?,
                stamp: reader.u64()?,
                entries: Entry::parse_all(reader)?,
            }),
            6 => Self::Appended(Appended::parse(reader)?),
            7 => Self::Chunk(Chunk {
                at: reader.get()?,
                number: reader.u32()?,
                count: reader.u32()?,
                members: Arc::new(Membership::parse(reader)?),
                bytes: reader.shared()?,
            }),
            8 => Self::ChunkWanted {
                index: reader.number()?,
                next: reader.u32()?,
            },
            9 => Self::Lead,
            10 => Self::Stranger,
            11 => Self::Removed(reader.number()?),
            _ => return Err(Unreadable::Malformed),
        })
    }
}

impl BallotKind {
    fn parse(code: u8) -> Result<Self, Unreadable> {
        [Self::Trial, Self::Real, Self::Handover]
            .into_iter()
            .find(|kind| *kind as u8 == code)
            .ok_or(Unreadable::Malformed)
    }
}

impl Appended {
    fn emit(&self, out: &mut Writer<'_>) {
        out.u64(self.verified)
            .u64(self.stored.get())
            .u64(self.stamp);
        match self.obstacle {
            None => {
                out.u8(0);
            }
            Some(Obstacle::Gap { before, hint }) => {
                out.u8(1).u64(before).put(hint);
            }
            Some(Obstacle::Full) => {
                out.u8(2);
            }
        }
    }

    fn parse(reader: &mut Reader<'_>) -> Result<Self, Unreadable> {
        Ok(Self {
            verified: reader.number()?,
            stored: Kept::reported(reader.number()?),
            stamp: reader.u64()?,
            obstacle: match reader.u8()? {
                0 => None,
                1 => Some(Obstacle::Gap {
                    before: reader.number()?,
                    hint: reader.get()?,
                }),
                2 => Some(Obstacle::Full),
                _ => return Err(Unreadable::Malformed),
            },
        })
    }
}
