//! Named streams of time-stamped chunks on one thin volume.
//!
//! [`ChunkStore`] keeps a node's logs, metrics and events, and a [`Cursor`] reads them. A stream's name is
//! `CLASS/GROUP/REST`. `docs/design/history.md` has the layout and the rules of eviction.
//!
//! The volume must detect damage, write blocks atomically, and lose only the latest requests in a power cut.
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

extern crate alloc;
#[macro_use]
extern crate rayos_base;

mod cursor;
mod format;
mod index;
mod mount;
mod request;
mod store;
#[cfg(not(target_os = "none"))]
mod testbed;
#[cfg(test)]
mod tests;
mod time;
mod writeback;

pub use cursor::{Cursor, Direction};
pub use format::{CHUNK_BYTES_MAX, Chunk, STREAM_NAME_BYTES_MAX, StreamClass, VOLUME_BYTES};
pub use request::{ChunkFault, ChunkIoError, ChunkIoResult, ChunkOperation, ChunkRequest};
pub use store::{AppendError, ChunkCounters, ChunkStore, PoolSpace, StreamInfo};
#[cfg(not(target_os = "none"))]
pub use testbed::Testbed;
pub use time::{TimeRange, parse_time};
