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
pub mod budget;
pub mod clients;
pub mod commands;
mod decimal;
pub mod entry;
pub mod error;
pub mod glob;
mod number;
mod parts;
pub mod resp;
pub mod session;
pub mod sharding;
pub mod state;

#[cfg(test)]
mod tests;

limits! {
    /// Databases that `SELECT` offers, as many as Redis has by default.
    STORE_DATABASES = 16;
    /// Bytes of an entry of the replicated log, so that it fits a record of the log on disk.
    STORE_ENTRY_BYTES_MAX = 60 * 1024;
    /// Bytes of one command, or of a transaction; a long one travels in several entries.
    STORE_COMMAND_BYTES_MAX = STORE_STRING_BYTES_MAX + 4096;
    /// Bytes of long commands that have not arrived completely at the log.
    STORE_PARTS_BYTES_MAX = 4 * STORE_COMMAND_BYTES_MAX;
    /// Bytes of one announced word; a longer one ends the connection, a shorter one is at least read to its end.
    STORE_WORD_BYTES_MAX = 64 << 20;
    /// Bytes of a string: a cached page, not a film.
    STORE_STRING_BYTES_MAX = 1 << 20;
    /// Bytes of one reply; whoever wants more reads in pieces (`HSCAN`, `LRANGE`).
    STORE_REPLY_BYTES_MAX = 4 << 20;
    /// Bytes of replies and messages that a client has not fetched; then its commands wait, and a subscriber has to go.
    STORE_OUTPUT_BYTES_MAX = 1 << 20;
    /// Bytes of requests and replies that all clients hold together, unless the node has other plans.
    STORE_CLIENTS_BYTES = 8 << 20;
    /// Bytes of one shard's values that a command combines with those of others: the longest string fits.
    STORE_GATHERED_BYTES_MAX = 2 * STORE_STRING_BYTES_MAX;
    /// Channels and patterns of one subscriber.
    STORE_SUBSCRIPTIONS_MAX = 4096;
    /// Units of work of a command or transaction in an empty store.
    STORE_WORK_BASE = 1 << 28;
    /// The same in the largest store, which took up to 9 s under emulation; the watchdog allows 20 s.
    STORE_WORK_MAX = 1 << 29;
    /// Units of work after which the store yields to other clients and to the rest of the kernel.
    STORE_WORK_SLICE = 1 << 25;
    /// Expired keys that are deleted with each entry, so that no entry takes long.
    STORE_EXPIRED_AN_ENTRY = 64;
    /// Keys of a cleared database whose memory is freed with each entry, for the same reason.
    STORE_FREED_AN_ENTRY = 1024;
}

const _: () = assert!(STORE_OUTPUT_BYTES_MAX <= STORE_REPLY_BYTES_MAX);
