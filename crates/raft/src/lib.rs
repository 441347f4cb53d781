//! Raft consensus: a replicated log that tolerates node failures.
//!
//! [`Raft`] is one node and does no I/O. In each tick, the caller feeds it messages, proposals and reads, and calls
//! `step`. Then `persist` yields records for the write-ahead log (WAL), `next_message` messages for other nodes, and
//! `next_committed` input for the state machine. [`RaftRecovery`] replays the WAL after a restart. Large
//! snapshots go to files, whose requests the caller takes from [`SnapshotFiles`].
//!
//! Nothing is promised before it is durable: votes, acknowledgements and the leader's own copy count only as
//! [`Persisted`], which requires a `Durable` token from the WAL.
//!
//! A node that has lost its disk must not vote twice. Each disk has a random identity; messages carry the sender's and
//! the receiver's, and members are identified by node ID *and* identity. A node with an empty disk is therefore
//! unknown, and its vote is ignored, until a membership change adds it, first as a learner. An old copy of a disk has
//! the same identity; never boot one.
//!
//! Invariants: one vote per term; committed entries never change; a slow or dead peer costs no memory beyond its
//! `PeerProgress`.
//!
//! ```
//! use rayos_raft::{Committed, NodeId, Raft, RaftConfig, RaftRecovery, RaftStartup};
//!
//! let (now, mut wal) = (rayos_base::time::Instant::ZERO, rayos_wal::LogModel::default());
//! let start = RaftStartup { node: NodeId(1), new_identity: 7, seed: 1, settings: RaftConfig::default() };
//! let mut raft = Raft::new(RaftRecovery::default(), start, now, wal.durable()).unwrap();
//! let mut tick = |raft: &mut Raft| {
//!     raft.step(now, wal.durable());
//!     raft.persist(&mut |parts| Some(wal.append(&parts.concat())));
//!     wal.flush(wal.last_lsn());
//! };
//! raft.bootstrap(&[raft.local_member()]).unwrap();
//! (0..3).for_each(|_| tick(&mut raft)); // The only voter elects itself.
//!
//! let position = raft.propose(b"x = 1"[..].into()).unwrap();
//! (0..2).for_each(|_| tick(&mut raft));
//! let last = core::iter::from_fn(|| raft.next_committed()).last();
//! assert!(matches!(last, Some(Committed::Entry(at, _)) if at == position));
//! ```
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

extern crate alloc;
#[macro_use]
extern crate rayos_base;

mod dedup;
mod election;
mod files;
mod follower;
mod leader;
mod membership;
mod memory_log;
mod message;
mod node;
mod persisted;
mod persistence;
mod progress;
pub mod proposal;
mod reads;
mod shared_log;
mod snapshot;
mod status;

#[cfg(test)]
mod tests;

pub use dedup::{DedupTable, StateReader};
pub use election::Vote;
pub use files::{
    FILE_CHUNKS_MAX, FileOperation, FileRequest, STORED_CHUNK_BYTES, SnapshotError, SnapshotFiles,
    parse_stored_chunk,
};
pub use membership::{MemberConfig, MemberRole, Membership, MembershipChange, MembershipError};
pub use memory_log::{EntryPayload, RaftEntry};
pub use message::{
    AppendEntries, AppendReject, AppendResponse, CampaignKind, RaftMessage, RaftMessageBody,
    SnapshotChunk,
};
pub use node::RaftConfig;
pub use node::{Committed, Raft, RaftStartup};
pub use persisted::Persisted;
pub use persistence::AppendRecordFn;
pub use persistence::RaftRecovery;
pub use persistence::{RaftRecord, SnapshotEnd};
pub use reads::{ReadState, ReadTicket};
pub use shared_log::{RecoveredReplicas, SharedLog};
pub use snapshot::{RaftSnapshot, SnapshotBuilder, SnapshotReader};
pub use status::{
    Election, ElectionReason, RaftCounters, RaftPeerStatus, RaftRole, RaftSnapshotStatus,
    RaftStatus, ReplicationState,
};

use core::fmt;
use rayos_base::codec::{Codec, DecodeError, WireReader, WireWriter};
use rayos_wal::limits::LOG_RECORD_BYTES_MAX;

limits! {
    /// The maximum number of voting members in a cluster.
    RAFT_VOTERS_MAX = 32;
    /// The maximum number of cluster members, including learners and nodes being added or removed.
    RAFT_MEMBERS_MAX = RAFT_VOTERS_MAX + 8;
    /// The maximum size of a Raft entry in bytes. It must fit in one log record or message.
    RAFT_ENTRY_BYTES_MAX = LOG_RECORD_BYTES_MAX - 1024;
    /// The maximum total size of the Raft entries in one log record or message, in bytes.
    RAFT_BATCH_BYTES = LOG_RECORD_BYTES_MAX - 512;
    /// The maximum size of a snapshot chunk in bytes. The rest of the message holds the membership.
    RAFT_CHUNK_BYTES = LOG_RECORD_BYTES_MAX - 1024;
    /// The maximum number of Raft log entries held in memory, regardless of their size.
    RAFT_ENTRIES_MAX = 1 << 20;
    /// The maximum bytes of uncommitted entries, however large the log is. Members with a small log must hold them.
    RAFT_UNCOMMITTED_BYTES_MAX = 2 << 20;
    /// The maximum number of snapshot files on a node. Each replica needs three or four.
    RAFT_FILES_MAX = 128;
    /// The maximum number of chunks that are being written to a snapshot file before its writer waits.
    RAFT_FILE_WRITES_MAX = 8;
    /// The maximum number of a snapshot file's chunks that are read ahead, or sent to a peer and not acknowledged.
    RAFT_CHUNKS_IN_FLIGHT_MAX = 4;
    /// The maximum number of unacknowledged append messages per peer.
    RAFT_MESSAGES_IN_FLIGHT_MAX = 64;
    /// The maximum number of unacknowledged entry bytes per peer (5 ms of traffic at 1 Gbit/s).
    RAFT_BYTES_IN_FLIGHT_MAX = 640 * 1024;
    /// The maximum number of queued replies to nodes other than the leader.
    RAFT_REPLIES_MAX = 4 * RAFT_MEMBERS_MAX;
    /// Senders (node boots) tracked to detect duplicate writes. The least recently used one is evicted.
    RAFT_SENDERS_MAX = 128;
    /// The maximum number of past elections kept in the history.
    RAFT_ELECTIONS_SHOWN = 32;
}

/// An election term. Each term has at most one leader.
pub type Term = u64;
/// Index of a log entry, starting at 1.
pub type Index = u64;

/// Identifies a machine within its cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash, Default)]
pub struct NodeId(pub u8);

/// A node together with the identity of its disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Member {
    pub node: NodeId,
    /// A random number stored on the disk. It is lost if the disk is lost.
    pub identity: u64,
}

/// The term and index of a log entry. Of two logs, the one that ends at the greater position is more up to date.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct LogPosition {
    pub term: Term,
    pub index: Index,
}

/// Why a request is not accepted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RaftError {
    /// This node is not the leader; holds the leader's ID, if known.
    NotLeader(Option<NodeId>),
    TransferInProgress,
    /// The log is full until more entries are committed or a snapshot is written.
    Full,
    TooLong,
    /// A membership change is in progress, or the leader has not yet committed an entry in its term.
    ChangePending,
    Change(MembershipError),
    /// The node is a learner that has not caught up yet.
    Lagging(NodeId),
    NoSuccessor,
    /// The node does not respond to the leader.
    Unresponsive(NodeId),
    /// This disk belongs to a cluster already.
    NotEmpty,
    BadVoters,
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl fmt::Display for LogPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.term, self.index)
    }
}

impl fmt::Display for RaftError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotLeader(Some(leader)) => {
                write!(f, "node {leader} is the leader; run the command there")
            }
            Self::NotLeader(None) => f.write_str("no leader is known; try again"),
            Self::TransferInProgress => f.write_str("the leader is changing; try again"),
            Self::Full => f.write_str("the log is full; try again"),
            Self::TooLong => write!(f, "longer than {RAFT_ENTRY_BYTES_MAX} bytes"),
            Self::ChangePending => {
                f.write_str("another membership change is in progress; try again")
            }
            Self::Change(error) => error.fmt(f),
            Self::Lagging(node) => write!(f, "node {node} has not caught up; try again"),
            Self::NoSuccessor => {
                f.write_str("no other voter can become the leader; see raft nodes")
            }
            Self::Unresponsive(node) => write!(f, "node {node} does not answer; see raft nodes"),
            Self::NotEmpty => f.write_str("this disk already belongs to a cluster"),
            Self::BadVoters => write!(f, "a cluster has 1 to {RAFT_VOTERS_MAX} voters"),
        }
    }
}

impl Codec for LogPosition {
    fn decode(reader: &mut WireReader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            term: reader.term_or_index()?,
            index: reader.term_or_index()?,
        })
    }

    fn encode(self, writer: &mut WireWriter<'_>) {
        writer.u64(self.term).u64(self.index);
    }
}

impl Codec for Member {
    fn decode(reader: &mut WireReader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            node: NodeId(reader.u8()?),
            identity: reader.u64()?,
        })
    }

    fn encode(self, writer: &mut WireWriter<'_>) {
        writer.u8(self.node.0).u64(self.identity);
    }
}
