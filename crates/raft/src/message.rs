//! Raft messages and their wire format.

use crate::membership::Membership;
use crate::memory_log::RaftEntry;
use crate::persisted::Persisted;
use crate::{Index, LogPosition, Term};
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::codec::{DecodeError, WireReader, WireWriter};

const VERSION: u8 = 1;

/// A message between nodes. The transport authenticates node IDs; `from` and `to` are disk identities, so a node that
/// has lost its disk is a different member.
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
    /// The sender would vote for the candidate.
    PreVoteGranted,
    VoteGranted(Persisted<()>),
    /// Rejects a vote request, or a message from a stale leader. The rejection carries its sender's current term.
    Rejected,
    AppendEntries(AppendEntries),
    AppendResponse(AppendResponse),
    SnapshotChunk(SnapshotChunk),
    /// Response to a chunk, with the number of the next chunk needed.
    ChunkAck {
        index: Index,
        next: u32,
    },
    /// Transfers leadership: the receiver is to campaign immediately.
    TimeoutNow,
    /// Rejects a vote request because the candidate is not in the membership that was committed at this index.
    Removed(Index),
    /// Reports that a message was addressed to a disk identity that the node no longer has.
    WrongIdentity,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CampaignKind {
    /// Checks whether an election would be won, without changing any state.
    PreVote,
    Election,
    /// An election requested by the current leader.
    Transfer,
}

/// Replicates entries; also serves as the heartbeat.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AppendEntries {
    /// The entry before the new ones.
    pub previous: LogPosition,
    pub commit: Index,
    /// The leader's send time if it wants an immediate response, and 0 otherwise.
    pub stamp: u64,
    pub entries: Vec<RaftEntry>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AppendResponse {
    /// The sender's log matches the leader's up to and including this index.
    pub verified: Index,
    /// The last index that is both verified and durable.
    pub stored: Persisted<Index>,
    /// Echo of the latest request's stamp, or 0.
    pub stamp: u64,
    pub reject: Option<AppendReject>,
    /// Set while the sender needs a snapshot that goes beyond this index; see `Raft::request_snapshot`.
    pub snapshot_after: Option<Index>,
}

/// Why some entries were not appended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AppendReject {
    /// The previous entry is missing or differs; the logs may match at `hint`.
    Mismatch { previous: Index, hint: LogPosition },
    /// The follower's log is temporarily full.
    Full,
}

/// A chunk of a snapshot.
///
/// After the last chunk, the leader sends an empty chunk to ask whether any is missing.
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
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(128);
        self.emit(&mut bytes);
        bytes
    }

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
                for entry in &append.entries {
                    let data = entry.emit_header(&mut out);
                    out.bytes(data);
                }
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
            term: reader.term_or_index()?,
            body: RaftMessageBody::parse(code, &mut reader)?,
        };
        reader.expect_end()?;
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
            Self::AppendResponse(response) if response.snapshot_after.is_some() => 12,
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
                kind: match reader.u8()? {
                    0 => CampaignKind::PreVote,
                    1 => CampaignKind::Election,
                    2 => CampaignKind::Transfer,
                    _ => return Err(DecodeError::Malformed),
                },
                last: reader.get()?,
            },
            2 => Self::PreVoteGranted,
            3 => Self::VoteGranted(Persisted::reported(())),
            4 => Self::Rejected,
            5 => Self::AppendEntries(AppendEntries {
                previous: reader.get()?,
                commit: reader.term_or_index()?,
                stamp: reader.u64()?,
                entries: RaftEntry::parse_all(reader)?,
            }),
            6 | 12 => Self::AppendResponse(AppendResponse::parse(reader, code == 12)?),
            7 => Self::SnapshotChunk(SnapshotChunk {
                at: reader.get()?,
                number: reader.u32()?,
                count: reader.u32()?,
                members: Arc::new(Membership::parse(reader)?),
                bytes: reader.length_prefixed()?,
            }),
            8 => Self::ChunkAck {
                index: reader.term_or_index()?,
                next: reader.u32()?,
            },
            9 => Self::TimeoutNow,
            10 => Self::WrongIdentity,
            11 => Self::Removed(reader.term_or_index()?),
            _ => return Err(DecodeError::Malformed),
        })
    }
}

impl AppendResponse {
    fn emit(&self, out: &mut WireWriter<'_>) {
        out.u64(self.verified)
            .u64(self.stored.get())
            .u64(self.stamp);
        match self.reject {
            None => out.u8(0),
            Some(AppendReject::Mismatch { previous, hint }) => out.u8(1).u64(previous).put(hint),
            Some(AppendReject::Full) => out.u8(2),
        };
        if let Some(index) = self.snapshot_after {
            out.u64(index);
        }
    }

    fn parse(reader: &mut WireReader<'_>, has_request: bool) -> Result<Self, DecodeError> {
        Ok(Self {
            verified: reader.term_or_index()?,
            stored: Persisted::reported(reader.term_or_index()?),
            stamp: reader.u64()?,
            reject: match reader.u8()? {
                0 => None,
                1 => Some(AppendReject::Mismatch {
                    previous: reader.term_or_index()?,
                    hint: reader.get()?,
                }),
                2 => Some(AppendReject::Full),
                _ => return Err(DecodeError::Malformed),
            },
            snapshot_after: has_request.then(|| reader.term_or_index()).transpose()?,
        })
    }
}
