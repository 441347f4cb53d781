//! Requests to a shard, and its responses.
//!
//! An operation is encoded as an entry header followed by a `postcard` payload. Operations are stored in logs, so add
//! new variants only at the end.

use super::{ShardDirectory, ShardId, SlotTransfer};
use crate::entry::{self, EntryError, HEADER_BYTES};
use alloc::vec::Vec;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Bytes that are serialised as one slice instead of one by one.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Blob(pub Vec<u8>);

/// Identifies one commit attempt. A node's IDs increase, even across restarts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct TransactionId {
    pub node: u8,
    pub boot: u64,
    pub number: u64,
}

/// One shard's part of a request.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ShardWork {
    /// An encoded entry that holds the watched keys and the commands.
    pub entry: Blob,
    /// Serialised keys and values, which the shard stores after it has run the commands.
    pub items: Blob,
    /// The shard epoch that the caller expects.
    ///
    /// A command that operates on all keys runs only if the epoch matches, which proves that the shard still owns the
    /// same blocks.
    pub epoch: u64,
}

impl ShardWork {
    pub fn from_entry(entry: &[u8]) -> Self {
        Self {
            entry: Blob(entry.into()),
            ..Self::default()
        }
    }
}

/// A database and a scan position in its table.
pub type ExportCursor = (u8, u64);

/// A batch of the keys being transferred.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct TransferChunk {
    pub database: u8,
    pub items: Blob,
    /// The source shard's version counter. Versions and time must not go backwards when a key moves.
    pub version: u64,
    pub clock: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ShardOperation {
    Run(ShardWork),
    Read {
        work: ShardWork,
        bytes_max: usize,
    },
    /// A read that also returns the version of its key. Ignores locks if `is_dirty` is set.
    Inspect {
        work: ShardWork,
        is_dirty: bool,
    },
    /// Checks the watched keys, locks all keys and stores the work. A repeated `Prepare` replaces the stored work.
    Prepare {
        id: TransactionId,
        primary: ShardId,
        work: ShardWork,
        wants_items: bool,
    },
    /// Runs the primary shard's work, and records that the shards in `others` must commit. Also discards the decisions
    /// listed in `finished`.
    Decide {
        id: TransactionId,
        others: Vec<ShardId>,
        work: ShardWork,
        finished: Vec<TransactionId>,
    },
    Finish {
        id: TransactionId,
        is_committed: bool,
    },
    /// Asks the primary for its decision. If the primary has not decided, the transaction is aborted.
    Resolve(TransactionId),
    Forget(TransactionId),
    /// The first step of a slot transfer; the next four variants follow in order. Each step is safe to repeat.
    Freeze(SlotTransfer),
    Export(SlotTransfer, ExportCursor),
    Import(SlotTransfer, TransferChunk),
    Adopt(SlotTransfer),
    Release(SlotTransfer),
    /// Checks that no transaction needs this shard any more.
    IsIdle,
    /// Tells the shard that a node has booted.
    Hello,
    /// Replaces the directory, if the new version directly follows the current one.
    Publish(ShardDirectory),
    /// A part of an operation that is too long for one entry.
    Part {
        name: u64,
        offset: usize,
        bytes: Blob,
        is_last: bool,
    },
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ShardResponse {
    Done,
    /// Holds a reply for each command that has run.
    Executed(Blob),
    Inspected {
        reply: Blob,
        version: u64,
    },
    Prepared {
        items: Blob,
        clock: u64,
    },
    Exported(TransferChunk, Option<ExportCursor>),
    Welcome {
        boot: u64,
        version: u64,
    },
    Committed,
    Aborted,
    /// A key is locked; retry.
    Busy,
    /// A key belongs to another shard, or is being transferred to one.
    Moved,
    /// A watched key has changed.
    Conflict,
    Full,
    TooLarge,
    /// The operation is a duplicate, and the original response is no longer available.
    Duplicate,
}

impl ShardOperation {
    /// Whether the leader can serve the operation without the log.
    pub const fn is_read(&self) -> bool {
        matches!(
            self,
            Self::Read { .. } | Self::Inspect { .. } | Self::Export(..) | Self::IsIdle
        )
    }

    pub fn to_entry(&self) -> Vec<u8> {
        postcard::serialize_with_flavor(self, entry::operation_header().to_vec())
            .unwrap_or_default()
    }

    pub fn parse(entry: &[u8]) -> Result<Self, EntryError> {
        let body = entry.get(HEADER_BYTES..).unwrap_or_default();
        postcard::from_bytes(body).map_err(|_| EntryError::Malformed)
    }
}

impl Serialize for Blob {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'a> Deserialize<'a> for Blob {
    fn deserialize<D: Deserializer<'a>>(deserializer: D) -> Result<Self, D::Error> {
        <&[u8]>::deserialize(deserializer).map(|bytes| Self(bytes.into()))
    }
}
