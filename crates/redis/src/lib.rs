//! The Redis-compatible engine of the replicated store.
//!
//! [`session::RedisSession`] is one client's connection: it turns bytes into entries of the replicated log.
//! [`state::StoreState`] is the state machine to which every node applies these entries in order. [`clients`] tracks a
//! node's own subscribers and blocked clients. [`commands`] is the command table, and [`sharding`] spreads keys over
//! Raft groups. None of them does I/O.
//!
//! ```
//! use rayos_redis::entry::{EntryBuilder, EntryStamp, write_stamp};
//! use rayos_redis::{clients::RedisClients, resp::RespVersion, state::StoreState};
//!
//! let mut builder = EntryBuilder::new(RespVersion::Resp2, 0);
//! builder.push_args(&[b"SET", b"visits", b"41"]);
//! builder.push_args(&[b"INCR", b"visits"]);
//! // The leader stamps the entry, so that every node computes the same result.
//! let mut entry = builder.as_bytes().to_vec();
//! write_stamp(&mut entry, EntryStamp { now_ms: 1, seed: 1, quota: 1 << 20 }).unwrap();
//!
//! let (mut state, mut replies) = (StoreState::default(), Vec::new());
//! state.apply(&entry, &mut RedisClients::default(), Some(&mut replies)).unwrap();
//! assert_eq!(replies, b"+OK\r\n:42\r\n");
//! ```
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

extern crate alloc;
#[macro_use]
extern crate rayos_base;

pub mod acl;
pub mod arguments;
pub mod buffers;
pub mod clients;
pub mod commands;
mod decimal;
pub mod entry;
pub mod error;
mod geohash;
pub mod glob;
mod notify;
mod number;
pub mod resp;
mod script;
pub mod script_gate;
pub mod session;
pub mod sharding;
pub mod state;
pub mod stats;
mod waiters;

#[cfg(test)]
mod tests;

pub use rayos_lua::LIMITS as LUA_LIMITS;

limits! {
    /// The number of databases available to `SELECT`. It matches the Redis default.
    STORE_DATABASES = 16;
    /// The maximum size of a replicated log entry in bytes. It must fit in one log record on disk.
    STORE_ENTRY_BYTES_MAX = 60 * 1024;
    /// The maximum size of a command or transaction in bytes. Long ones span several log entries.
    STORE_COMMAND_BYTES_MAX = STORE_STRING_BYTES_MAX + 4096;
    /// The maximum total bytes buffered for long commands that are only partly in the log.
    STORE_PARTS_BYTES_MAX = 4 * STORE_COMMAND_BYTES_MAX;
    /// The maximum declared length of an argument in bytes. Exceeding it closes the connection.
    STORE_ARGUMENT_BYTES_MAX = 64 << 20;
    /// The maximum size of a string value, in bytes.
    STORE_STRING_BYTES_MAX = 1 << 20;
    /// The size at which a collection stops growing, unless an eighth of the quota is more. Snapshots copy it whole.
    STORE_COLLECTION_BYTES = 64 << 20;
    /// The maximum length of the name of a consumer or a consumer group. It is compared for every pending entry.
    STORE_STREAM_NAME_BYTES_MAX = 512;
    /// The size of the largest backup that is loaded in one step. Clients wait while a larger one is loaded.
    STORE_RESTORE_STEP_BYTES_MAX = 32 << 20;
    /// The maximum size of a reply in bytes. Read larger results in parts with `HSCAN` or `LRANGE`.
    STORE_REPLY_BYTES_MAX = 4 << 20;
    /// The temporary memory of a command such as `SORT` or `ZUNION`, in addition to the part of the quota that is free.
    STORE_SCRATCH_BYTES = 16 << 20;
    /// The maximum unread output per client in bytes. Beyond it, commands wait and subscribers are dropped.
    STORE_OUTPUT_BYTES_MAX = 1 << 20;
    /// Default limit on the total bytes of requests and replies buffered for all clients.
    STORE_CLIENTS_BYTES = 8 << 20;
    /// The maximum number of value bytes that a cross-shard command gathers from one shard.
    STORE_GATHERED_BYTES_MAX = 2 * STORE_STRING_BYTES_MAX;
    /// The maximum number of channel and pattern subscriptions per client.
    STORE_SUBSCRIPTIONS_MAX = 4096;
    /// The work units that a command or transaction may use when the store is empty.
    STORE_WORK_BASE = 1 << 28;
    /// The maximum work units per command. They take up to 9 s under emulation; the watchdog allows 20 s.
    STORE_WORK_MAX = 1 << 29;
    /// Units of work after which the store yields to other clients and to the rest of the kernel.
    STORE_WORK_SLICE = 1 << 25;
    /// The maximum size of the source of a script or function library, in bytes.
    STORE_SCRIPT_BYTES_MAX = 256 << 10;
    /// The maximum memory of the cached scripts, and of the function libraries. It is at most a 16th of the quota.
    STORE_SCRIPTS_BYTES_MAX = 8 << 20;
    /// The fuel of a script, including its commands. A unit is about one Lua instruction.
    STORE_SCRIPT_FUEL_MAX = 1 << 24;
    /// The maximum heap of a running script. Its garbage is collected without a pause.
    STORE_SCRIPT_MEMORY_MAX = 16 << 20;
    /// The bytes of data that replicas compare in one step.
    STORE_DIGEST_SLICE_BYTES = 512 << 10;
    /// The maximum number of accounts' key prefixes that have a share of the store. Further ones have no quota.
    STORE_PREFIXES_MAX = 512;
    /// The percentage of the quota that the keys of all accounts' prefixes may use together.
    STORE_PREFIXES_PERCENT_MAX = 75;
    /// The maximum number of expired keys that are deleted while one log entry is applied.
    STORE_EXPIRED_PER_ENTRY = 64;
    /// The bytes that one log entry evicts after `maxmemory` has been lowered.
    STORE_EVICTED_STEP_BYTES = 1 << 20;
    /// The maximum number of keys whose reads a replica reports in one log entry, for LRU and LFU.
    STORE_TOUCHED_KEYS_MAX = 4096;
    /// The number of absent keys that a replica watches exactly. For earlier ones, any write may abort the transaction.
    STORE_ABSENT_WATCHED_MAX = 4096;
    /// The maximum number of a cleared database's keys that are freed while one log entry is applied.
    STORE_FREED_PER_ENTRY = 1024;
}

const _: () = assert!(STORE_OUTPUT_BYTES_MAX <= STORE_REPLY_BYTES_MAX);
