//! What the store needs to keep its keys in several Raft groups, or shards.
//!
//! `slots` maps keys to blocks, and `directory` blocks to shards. `operation` is what a shard can be asked. `plan`
//! divides a client's commands among the shards, and `replies` joins their answers. `database::shards` does the asking.

mod directory;
mod operation;
mod plan;
mod replies;
mod slots;

pub use directory::{Directory, FIRST, Placement, Seat, ShardId, Transfer};
pub use operation::{Answer, Blob, Cursor, Operation, Piece, TransactionId, Work};
pub use plan::{Plan, is_for_first, is_global, keys_of, shard_of};
pub use replies::Replies;
pub use slots::{BLOCK_SLOTS, BLOCKS, Blocks, block_of, slot_of};
