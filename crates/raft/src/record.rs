//! Raft's WAL records and their encoding.

use crate::entry::RaftEntry;
use crate::hard_state::Vote;
use crate::membership::Membership;
use crate::{Index, LogPosition};
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::codec::{DecodeError, WireReader, WireWriter};

const VERSION: u8 = 1;

/// A WAL record. Later records override earlier ones.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RaftRecord {
    /// The disk's identity and its latest vote.
    Vote { identity: u64, vote: Vote },
    /// Entries starting at `first`; discards any previous entries from that index on.
    Entries {
        first: Index,
        entries: Vec<RaftEntry>,
    },
    /// A snapshot chunk; number 0 starts a new snapshot.
    Chunk { number: u32, bytes: Arc<[u8]> },
    /// The snapshot is complete.
    Snapshot(SnapshotEnd),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SnapshotEnd {
    pub at: LogPosition,
    pub chunks: u32,
    /// The snapshot came from the leader; entries before this record are discarded.
    pub replaces_log: bool,
    pub members: Arc<Membership>,
}

impl RaftRecord {
    /// Replaces `bytes` with the encoded record.
    pub fn emit(&self, bytes: &mut Vec<u8>) {
        *bytes = self.emit_vectored(bytes).concat();
    }

    /// The encoded record in parts. Data is borrowed; only the fields around it are written, to `scratch`.
    pub(crate) fn emit_vectored<'a>(&'a self, scratch: &'a mut Vec<u8>) -> Vec<&'a [u8]> {
        let mut out = WireWriter::new(scratch, VERSION);
        let mut data_at = Vec::new();
        match self {
            Self::Vote { identity, vote } => {
                out.u8(1).u64(*identity).u64(vote.term);
                out.u8(vote.candidate.is_some().into());
                if let Some(candidate) = vote.candidate {
                    out.put(candidate);
                }
            }
            Self::Entries { first, entries } => {
                out.u8(2).u64(*first);
                data_at.extend(
                    entries
                        .iter()
                        .map(|entry| (entry.emit_header(&mut out), out.position())),
                );
            }
            Self::Chunk { number, bytes } => {
                data_at.push((bytes, out.u8(3).u32(*number).position()));
            }
            Self::Snapshot(end) => {
                out.u8(4).put(end.at).u32(end.chunks);
                end.members.emit(out.u8(end.replaces_log.into()));
            }
        }
        let (mut parts, mut start) = (Vec::with_capacity(2 * data_at.len() + 1), 0);
        for (data, position) in data_at {
            parts.extend([&scratch[start..position], data]);
            start = position;
        }
        parts.push(&scratch[start..]);
        parts
    }

    pub fn parse(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = WireReader::new(bytes, VERSION)?;
        let record = match reader.u8()? {
            1 => Self::Vote {
                identity: reader.u64()?,
                vote: Vote {
                    term: reader.number()?,
                    candidate: match reader.flag()? {
                        true => Some(reader.get()?),
                        false => None,
                    },
                },
            },
            2 => Self::Entries {
                first: reader.number()?,
                entries: RaftEntry::parse_all(&mut reader)?,
            },
            3 => Self::Chunk {
                number: reader.u32()?,
                bytes: reader.rest().into(),
            },
            4 => Self::Snapshot(SnapshotEnd {
                at: reader.get()?,
                chunks: reader.u32()?,
                replaces_log: reader.flag()?,
                members: Arc::new(Membership::parse(&mut reader)?),
            }),
            _ => return Err(DecodeError::Malformed),
        };
        reader.end()?;
        Ok(record)
    }
}
