//! Types for spreading the keys over several Raft groups, or shards.
//!
//! `directory` maps keys to blocks, and blocks to shards. `operation` defines the requests to a shard. `plan`
//! divides a client's commands among the shards, and merges their responses. `Shards` sends the requests.

mod directory;
mod operation;
mod plan;

#[cfg(test)]
pub(crate) use directory::block_of;
pub use directory::{BLOCK_COUNT, SLOTS_PER_BLOCK, SlotBlockSet, slot_of};
pub use directory::{
    FIRST_SHARD, ShardDirectory, ShardId, ShardPlacement, ShardReplica, SlotTransfer,
};
pub use operation::{
    Blob, ExportCursor, ShardOperation, ShardResponse, ShardWork, TransactionId, TransferChunk,
};
pub use plan::{TransactionPlan, keys_of, shard_of, uses_all_keys};
pub(crate) use plan::{is_for_first_shard, runs_script};
