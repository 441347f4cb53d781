//! Messages between the nodes of the store.

use super::admin::RaftAdminRequest;
use super::clock::ClockReading;
use super::consistency::DigestReport;
use alloc::vec::Vec;
use rayos_base::codec::{DecodeError, WireReader, WireWriter};
use rayos_base::time::Instant;
use rayos_raft::Index;
use rayos_redis::sharding::ShardId;

pub use rayos_raft::proposal::{PROPOSAL_ID_BYTES, ProposalId};

const VERSION: u8 = 1;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KvMessage<'a> {
    /// An entry for the leader to append, prefixed with its `ProposalId`.
    Write(&'a [u8]),
    /// Requests a read index: the log index that covers all acknowledged writes.
    ReadIndex {
        number: u64,
    },
    ReadIndexReply {
        number: u64,
        index: Index,
    },
    Announcement(NodeAnnouncement),
    Admin {
        number: u64,
        request: RaftAdminRequest,
    },
    /// Result of an admin request; `error` is empty on success.
    AdminReply {
        number: u64,
        error: &'a [u8],
    },
    /// The leader's view of each member's replication progress.
    Progress(&'a [u8]),
    /// A bundle of messages about shards.
    Shards(&'a [u8]),
    /// Requests the receiver's clock reading. It carries the sender's monotonic time, which the reply echoes.
    ClockRequest(Instant),
    ClockReply(Instant, ClockReading),
    Digest(ShardId, DigestReport),
    Probe(ShardId, DigestReport),
}

/// Announces a node, so that it can be added to the cluster if its disk is empty.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NodeAnnouncement {
    /// Identity of the node's disk.
    pub identity: u64,
    /// The node belongs to no cluster yet.
    pub is_empty: bool,
    /// Memory available for data, in bytes.
    pub quota: u64,
}

impl<'a> KvMessage<'a> {
    pub fn emit(&self, bytes: &mut Vec<u8>) {
        let mut out = WireWriter::new(bytes, VERSION);
        match self {
            Self::Write(entry) => out.u8(1).bytes(entry),
            Self::ReadIndex { number } => out.u8(2).u64(*number),
            Self::ReadIndexReply { number, index } => out.u8(3).u64(*number).u64(*index),
            Self::Announcement(it) => {
                let is_empty = u8::from(it.is_empty);
                out.u8(4).u64(it.identity).u8(is_empty).u64(it.quota)
            }
            Self::Admin { number, request } => request.emit(out.u8(5).u64(*number)),
            Self::AdminReply { number, error } => out.u8(6).u64(*number).bytes(error),
            Self::Progress(peers) => out.u8(7).bytes(peers),
            Self::Shards(bundle) => out.u8(8).bytes(bundle),
            Self::ClockRequest(sent) => out.u8(9).u64(sent.as_nanos()),
            Self::ClockReply(sent, reading) => reading.emit(out.u8(10).u64(sent.as_nanos())),
            Self::Digest(shard, it) | Self::Probe(shard, it) => {
                let is_probe = matches!(self, Self::Probe(..));
                out.u8(if is_probe { 12 } else { 11 });
                out.u32(*shard).u64(it.identity);
                out.u64(it.index).u32(it.digest)
            }
        };
    }

    pub fn parse(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        let mut reader = WireReader::new(bytes, VERSION)?;
        let message = match reader.u8()? {
            1 => Self::Write(reader.rest()),
            2 => Self::ReadIndex {
                number: reader.u64()?,
            },
            3 => Self::ReadIndexReply {
                number: reader.u64()?,
                index: reader.term_or_index()?,
            },
            4 => Self::Announcement(NodeAnnouncement {
                identity: reader.u64()?,
                is_empty: reader.flag()?,
                quota: reader.u64()?,
            }),
            5 => Self::Admin {
                number: reader.u64()?,
                request: RaftAdminRequest::parse(&mut reader)?,
            },
            6 => Self::AdminReply {
                number: reader.u64()?,
                error: reader.rest(),
            },
            7 => Self::Progress(reader.rest()),
            8 => Self::Shards(reader.rest()),
            9 => Self::ClockRequest(Instant::from_nanos(reader.u64()?)),
            10 => Self::ClockReply(
                Instant::from_nanos(reader.u64()?),
                ClockReading::parse(&mut reader)?,
            ),
            11 => Self::Digest(reader.u32()?, parse_report(&mut reader)?),
            12 => Self::Probe(reader.u32()?, parse_report(&mut reader)?),
            _ => return Err(DecodeError::Malformed),
        };

        reader.expect_end()?;
        Ok(message)
    }
}

fn parse_report(reader: &mut WireReader<'_>) -> Result<DigestReport, DecodeError> {
    Ok(DigestReport {
        identity: reader.u64()?,
        index: reader.term_or_index()?,
        digest: reader.u32()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_raft::NodeId;

    #[test]
    fn messages_round_trip() {
        let announcement = NodeAnnouncement {
            identity: 7,
            is_empty: true,
            quota: 1 << 20,
        };

        let mut bytes = Vec::new();
        for message in [
            KvMessage::Write(b"entry"),
            KvMessage::ReadIndex { number: 1 },
            KvMessage::ReadIndexReply {
                number: 2,
                index: 3,
            },
            KvMessage::Announcement(announcement),
            KvMessage::Admin {
                number: 4,
                request: RaftAdminRequest::Transfer(None),
            },
            KvMessage::Admin {
                number: 5,
                request: RaftAdminRequest::Remove(NodeId(3)),
            },
            KvMessage::AdminReply {
                number: 6,
                error: b"no",
            },
            KvMessage::Progress(b"all"),
        ] {
            message.emit(&mut bytes);
            assert_eq!(KvMessage::parse(&bytes), Ok(message));
        }

        bytes[0] = VERSION + 1;
        assert_eq!(KvMessage::parse(&bytes), Err(DecodeError::NewerVersion(2)));
        assert_eq!(KvMessage::parse(&[1, 99]), Err(DecodeError::Malformed));
    }
}
