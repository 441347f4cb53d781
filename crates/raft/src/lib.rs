//! Raft: nodes keep the same log of entries, whichever of them fail.
//!
//! `Raft` is one node. It does no I/O: in each tick it is given messages, proposals and reads,
//! then `step`; then `persist` gives records for the log on the disk, `next_message` messages
//! for other nodes, and `next_committed` what the state above applies.
//!
//! Nothing is promised before it is on the disk: votes, confirmations and the leader's own copy
//! count only as `Kept`, which needs a token of the log.
//!
//! A node whose disk was lost must not vote twice. Each disk has a random identity; messages
//! carry those of sender and receiver, and the members of the cluster are named by number *and*
//! identity. So an empty disk is a stranger, whose vote nobody counts, until a change of the
//! members adds it, first as a learner. An old copy of a disk would have its identity; never
//! start one.
//!
//! Invariants: one vote a term; what is committed never changes; a slow or dead peer costs no
//! memory beyond its `Peer`.
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]

extern crate alloc;
#[macro_use]
extern crate rayos_base;

mod ballot;
mod changing;
mod election;
mod entry;
mod following;
mod handover;
mod kept;
mod leading;
mod machine;
mod membership;
mod message;
mod pace;
mod progress;
mod quorum;
mod reads;
mod receiving;
mod record;
mod recovery;
mod removal;
mod saving;
mod settings;
mod sharing;
mod snapshot;
mod view;
mod window;

#[cfg(test)]
mod tests;

pub use ballot::Vote;
pub use entry::{Content, Entry};
pub use kept::Kept;
pub use machine::{Committed, Raft, Start};
pub use membership::{Change, ChangeError, Membership, Part, Seat};
pub use message::{Append, Appended, BallotKind, Body, Chunk, Message, Obstacle};
pub use reads::{ReadState, ReadTicket};
pub use record::{Record, SnapshotEnd};
pub use recovery::Recovery;
pub use settings::Settings;
pub use snapshot::{Snapshot, SnapshotDraft, SnapshotReader};
pub use view::{Counters, Election, FlowView, PeerView, Reason, RoleView, SnapshotView, View};

use core::fmt;
use rayos_base::codec::{Codec, Reader, Unreadable, Writer};
use rayos_base::limits::LOG_RECORD_BYTES_MAX;

limits! {
    /// Voters of a cluster.
    RAFT_VOTERS_MAX = 32;
    /// Members, with learners and those that a change adds or removes.
    RAFT_MEMBERS_MAX = RAFT_VOTERS_MAX + 8;
    /// Bytes of an entry: it fits into a record of the log and into a message, with their headers.
    RAFT_ENTRY_BYTES_MAX = LOG_RECORD_BYTES_MAX - 1024;
    /// Bytes of the entries in one record or message.
    RAFT_BATCH_BYTES = LOG_RECORD_BYTES_MAX - 512;
    /// Bytes of a part of a snapshot; its message also names the members.
    RAFT_CHUNK_BYTES = LOG_RECORD_BYTES_MAX - 1024;
    /// Entries in memory, however short they are.
    RAFT_ENTRIES_MAX = 64 * 1024;
    /// Messages with entries that a peer has not confirmed.
    RAFT_MESSAGES_IN_FLIGHT_MAX = 64;
    /// Bytes of such entries: 5 ms of a gigabit.
    RAFT_BYTES_IN_FLIGHT_MAX = 640 * 1024;
    /// Answers to other nodes than the leader that wait to be sent; some for each member.
    RAFT_REPLIES_MAX = 4 * RAFT_MEMBERS_MAX;
    /// Elections that are remembered.
    RAFT_ELECTIONS_SHOWN = 32;
}

/// Counts elections; at most one node leads in each.
pub type Term = u64;
/// The number of an entry, from 1 on.
pub type Index = u64;

/// The number of a machine in its cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub struct NodeId(pub u8);

/// A machine with the disk that it has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Member {
    pub node: NodeId,
    /// Random, and lost with the disk.
    pub identity: u64,
}

/// An entry. Of two logs, the one whose last entry is greater is the more complete one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Position {
    pub term: Term,
    pub index: Index,
}

/// Why a request is not accepted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Refusal {
    /// The leader takes it, if one is known.
    NotLeading(Option<NodeId>),
    HandingOver,
    /// The log has no memory until more is committed or a snapshot is written.
    Full,
    TooLong,
    /// The members are changing already, or the leader is too new to know.
    ChangePending,
    Change(ChangeError),
    /// A learner that has not caught up.
    Behind(NodeId),
    NoSuccessor,
    /// It does not answer the leader.
    Silent(NodeId),
    /// This disk belongs to a cluster already.
    NotEmpty,
    BadVoters,
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.term, self.index)
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotLeading(Some(leader)) => write!(f, "node {leader} leads; ask it"),
            Self::NotLeading(None) => f.write_str("no leader is known; try again"),
            Self::HandingOver => f.write_str("the leader is changing; try again"),
            Self::Full => f.write_str("the log is full; try again"),
            Self::TooLong => write!(f, "longer than {RAFT_ENTRY_BYTES_MAX} bytes"),
            Self::ChangePending => f.write_str("the members are changing; try again"),
            Self::Change(error) => error.fmt(f),
            Self::Behind(node) => write!(f, "node {node} has not caught up; try again"),
            Self::NoSuccessor => f.write_str("no other voter can lead"),
            Self::Silent(node) => write!(f, "node {node} does not answer; see raft nodes"),
            Self::NotEmpty => f.write_str("this disk belongs to a cluster already"),
            Self::BadVoters => write!(f, "a cluster has 1 to {RAFT_VOTERS_MAX} voters"),
        }
    }
}

impl Codec for Position {
    fn decode(reader: &mut Reader<'_>) -> Result<Self, Unreadable> {
        Ok(Self {
            term: reader.number()?,
            index: reader.number()?,
        })
    }

    fn encode(self, writer: &mut Writer<'_>) {
        writer.u64(self.term).u64(self.index);
    }
}

impl Codec for Member {
    fn decode(reader: &mut Reader<'_>) -> Result<Self, Unreadable> {
        Ok(Self {
            node: NodeId(reader.u8()?),
            identity: reader.u64()?,
        })
    }

    fn encode(self, writer: &mut Writer<'_>) {
        writer.u8(self.node.0).u64(self.identity);
    }
}
