//! Messages between nodes, and their bytes.

use crate::entry::RaftEntry;
use crate::membership::Membership;
use crate::persisted::Persisted;
use crate::{Index, LogPosition, Term};
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::codec::{DecodeError, WireReader, WireWriter};

const VERSION: u8 = 1;

/// Nodes know each other by the numbers that the transport vouches for. The identities are
/// those of their disks: whoever has lost its disk is somebody else.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RaftMessage {
    pub from: u64,
    pub to: u64,
    pub term: Term,
    pub body: RaftMessageBody,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RaftMessageBody {
    /// Asks for a vote in the term of the message; `last` is the candidate's last entry.
    RequestVote {
        kind: CampaignKind,
        last: LogPosition,
    },
    /// Would vote for the candidate.
    PreVoteGranted,
    VoteGranted(Persisted<()>),
    /// No vote, or no obedience to an old leader. The term is that of the sender.
    Rejected,
    AppendEntries(AppendEntries),
    AppendResponse(AppendResponse),
    SnapshotChunk(SnapshotChunk),
    /// The answer to a chunk: the number of the one that is missing.
    ChunkAck {
        index: Index,
        next: u32,
    },
    /// The leader gives the lead to the receiver.
    TimeoutNow,
    /// No vote either: the members that were committed through this entry do not include the
    /// receiver.
    Removed(Index),
    /// The answer to a message for the identity that the sender's number had before.
    WrongIdentity,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CampaignKind {
    /// Asks whether a vote would be won, and changes nothing.
    PreVote,
    Election,
    /// The leader itself wants the candidate to win.
    Transfer,
}

/// New entries, and the leader's sign of life.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AppendEntries {
    /// The entry before the new ones.
    pub previous: LogPosition,
    pub commit: Index,
    /// When it was sent, by the leader's clock, if it is to be answered at once; else 0.
    pub stamp: u64,
    pub entries: Vec<RaftEntry>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AppendResponse {
    /// The sender's log is the leader's through this entry.
    pub verified: Index,
    /// The same, on its disk.
    pub stored: Persisted<Index>,
    /// That of the newest message, if it had one.
    pub stamp: u64,
    pub reject: Option<AppendReject>,
}

/// Why not all entries were taken.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AppendReject {
    /// The entry before them is missing or different; at `hint`, the logs may be the same.
    Mismatch { previous: Index, hint: LogPosition },
    /// No memory at the moment.
    Full,
}

/// A part of a snapshot. One behind the last is empty and only asks what is missing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SnapshotChunk {
    /// The last entry that the snapshot contains.
    pub at: LogPosition,
    pub number: u32,
    pub count: u32,
    pub members: Arc<Membership>,
    pub bytes: Arc<[u8]>,
}

impl RaftMessage {
    pub fn emit(&self, bytes: &mut Vec<u8>) {
        let mut out = WireWriter::new(bytes, VERSION);
        out.u8(self.body.code());
        out.u64(self.from).u64(self.to).u64(self.term);
        match &self.body {
            RaftMessageBody::RequestVote { kind, last } => {
                out.u8(*kind as u8).put(*last);
            }
            RaftMessageBody::AppendEntries(append) => {
                out.put(append.previous);
                out.u64(append.commit).u64(append.stamp);
                RaftEntry::emit_all(&append.entries, &mut out);
            }
            RaftMessageBody::AppendResponse(response) => response.emit(&mut out),
            RaftMessageBody::SnapshotChunk(chunk) => {
                out.put(chunk.at).u32(chunk.number).u32(chunk.count);
                chunk.members.emit(&mut out);
                out.length_prefixed(&chunk.bytes);
            }
            RaftMessageBody::ChunkAck { index, next } => {
                out.u64(*index).u32(*next);
            }
            RaftMessageBody::Removed(through) => {
                out.u64(*through);
            }
            RaftMessageBody::PreVoteGranted
            | RaftMessageBody::VoteGranted(_)
            | RaftMessageBody::Rejected
            | RaftMessageBody::TimeoutNow
            | RaftMessageBody::WrongIdentity => {}
        }
    }

    pub fn parse(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = WireReader::new(bytes, VERSION)?;
        let code = reader.u8()?;
        let message = Self {
            from: reader.u64()?,
            to: reader.u64()?,
            term: reader.number()?,
            body: RaftMessageBody::parse(code, &mut reader)?,
        };
        reader.end()?;
        Ok(message)
    }
}

impl RaftMessageBody {
    const fn code(&self) -> u8 {
        match self {
            Self::RequestVote { .. } => 1,
            Self::PreVoteGranted => 2,
            Self::VoteGranted(_) => 3,
            Self::Rejected => 4,
            Self::AppendEntries(_) => 5,
            Self::AppendResponse(_) => 6,
            Self::SnapshotChunk(_) => 7,
            Self::ChunkAck { .. } => 8,
            Self::TimeoutNow => 9,
            Self::WrongIdentity => 10,
            Self::Removed(_) => 11,
        }
    }

    fn parse(code: u8, reader: &mut WireReader<'_>) -> Result<Self, DecodeError> {
        Ok(match code {
            1 => Self::RequestVote {
                kind: CampaignKind::parse(reader.u8()?)?,
                last: reader.get()?,
            },
            2 => Self::PreVoteGranted,
            3 => Self::VoteGranted(Persisted::reported(())),
            4 => Self::Rejected,
            5 => Self::AppendEntries(AppendEntries {
                previous: reader.get()?,
                commit: reader.number()?,
                stamp: reader.u64()?,
                entries: RaftEntry::parse_all(reader)?,
            }),
            6 => Self::AppendResponse(AppendResponse::parse(reader)?),
            7 => Self::SnapshotChunk(SnapshotChunk {
                at: reader.get()?,
                number: reader.u32()?,
                count: reader.u32()?,
                members: Arc::new(Membership::parse(reader)?),
                bytes: reader.length_prefixed()?,
            }),
            8 => Self::ChunkAck {
                index: reader.number()?,
                next: reader.u32()?,
            },
            9 => Self::TimeoutNow,
            10 => Self::WrongIdentity,
            11 => Self::Removed(reader.number()?),
            _ => return Err(DecodeError::Malformed),
        })
    }
}

impl CampaignKind {
    fn parse(code: u8) -> Result<Self, DecodeError> {
        [Self::PreVote, Self::Election, Self::Transfer]
            .into_iter()
            .find(|kind| *kind as u8 == code)
            .ok_or(DecodeError::Malformed)
    }
}

impl AppendResponse {
    fn emit(&self, out: &mut WireWriter<'_>) {
        out.u64(self.verified)
            .u64(self.stored.get())
            .u64(self.stamp);
        match self.reject {
            None => {
                out.u8(0);
            }
            Some(AppendReject::Mismatch { previous, hint }) => {
                out.u8(1).u64(previous).put(hint);
            }
            Some(AppendReject::Full) => {
                out.u8(2);
            }
        }
    }

    fn parse(reader: &mut WireReader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            verified: reader.number()?,
            stored: Persisted::reported(reader.number()?),
            stamp: reader.u64()?,
            reject: match reader.u8()? {
                0 => None,
                1 => Some(AppendReject::Mismatch {
                    previous: reader.number()?,
                    hint: reader.get()?,
                }),
                2 => Some(AppendReject::Full),
                _ => return Err(DecodeError::Malformed),
            },
        })
    }
}
