//! The Redis-compatible engine of the replicated store.
//!
//! [`session::RedisSession`] is one client's connection: it turns bytes into entries of the replicated log.
//! [`state::StoreState`] is the state machine to which every node applies these entries in order. [`clients`] tracks a
//! node's own subscribers and blocked clients. [`commands`] is the command table, and [`sharding`] spreads keys over
//! Raft groups. None of them does I/O.
//!
//! ```
//! use rayos_redis::entry::{EntryBuilder, EntryStamp, stamp};
//! use rayos_redis::{clients::RedisClients, resp::RespVersion, state::StoreState};
//!
//! let mut builder = EntryBuilder::new(RespVersion::Resp2, 0);
//! builder.push_args(&[b"SET", b"visits", b"41"]);
//! builder.push_args(&[b"INCR", b"visits"]);
//! // The leader stamps the entry, so that every node computes the same result.
//! let mut entry = builder.bytes().to_vec();
//! stamp(&mut entry, EntryStamp { now_ms: 1, seed: 1, quota: 1 << 20 }).unwrap();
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

pub mod arguments;
pub mod clients;
pub mod commands;
mod decimal;
pub mod entry;
pub mod error;
pub mod glob;
mod number;
pub mod resp;
pub mod session;
pub mod sharding;
pub mod state;

#[cfg(test)]
mod tests;

limits! {
    /// Databases available to `SELECT`; matches the Redis default.
    STORE_DATABASES = 16;
    /// Bytes per replicated log entry, chosen to fit in one on-disk log record.
    STORE_ENTRY_BYTES_MAX = 60 * 1024;
    /// Bytes per command or transaction; long ones are split across several log entries.
    STORE_COMMAND_BYTES_MAX = STORE_STRING_BYTES_MAX + 4096;
    /// Total bytes buffered for long commands whose parts have not all reached the log.
    STORE_PARTS_BYTES_MAX = 4 * STORE_COMMAND_BYTES_MAX;
    /// Declared length of one argument in bytes; exceeding it closes the connection.
    STORE_WORD_BYTES_MAX = 64 << 20;
    /// Bytes per string value; sized for cached pages rather than large media.
    STORE_STRING_BYTES_MAX = 1 << 20;
    /// Bytes per reply; larger results must be read incrementally (`HSCAN`, `LRANGE`).
    STORE_REPLY_BYTES_MAX = 4 << 20;
    /// Unread output bytes per client; above this, its commands wait and a subscriber is disconnected.
    STORE_OUTPUT_BYTES_MAX = 1 << 20;
    /// Default limit on the total bytes of requests and replies buffered for all clients.
    STORE_CLIENTS_BYTES = 8 << 20;
    /// Bytes of values gathered from one shard for a cross-shard command; enough for the longest string.
    STORE_GATHERED_BYTES_MAX = 2 * STORE_STRING_BYTES_MAX;
    /// Channel and pattern subscriptions per client.
    STORE_SUBSCRIPTIONS_MAX = 4096;
    /// Work units allowed per command or transaction in an empty store.
    STORE_WORK_BASE = 1 << 28;
    /// Work units per command in the largest store; took up to 9 s under emulation (the watchdog allows 20 s).
    STORE_WORK_MAX = 1 << 29;
    /// Units of work after which the store yields to other clients and to the rest of the kernel.
    STORE_WORK_SLICE = 1 << 25;
    /// Expired keys deleted per log entry, which bounds the time to apply an entry.
    STORE_EXPIRED_AN_ENTRY = 64;
    /// Keys of a cleared database freed per log entry, which bounds the time to apply an entry.
    STORE_FREED_AN_ENTRY = 1024;
}

const _: () = assert!(STORE_OUTPUT_BYTES_MAX <= STORE_REPLY_BYTES_MAX);
