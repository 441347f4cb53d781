//! Distributed storage: block volumes and objects, replicated over nodes.
//!
//! Objects are in one address space of chunks. The [`catalog`], a table in the replicated store, records the owner of
//! each range, and its [`map`] records which nodes hold it. The data bypasses Raft: it is written to a majority of its
//! replicas (`quorum`), so a dead node requires neither an election nor a new map. A [`volume`] is mirrored as a whole
//! on the nodes of one shard.
//!
//! Operations are async methods of [`node::ObjectNode`] and its components. [`node::ObjectStoreEngine`] polls them, and
//! its caller does the disk, network and catalog I/O. [`s3::S3Server`] serves the objects over S3.
//!
//! ```
//! use rayos_diststore::{error::ObjectStoreResult, node::ObjectNode, objects::ObjectName};
//!
//! // Start it with `node.spawn(round_trip)`.
//! async fn round_trip(node: ObjectNode) -> ObjectStoreResult<()> {
//!     let name = ObjectName::parse("notes/hello.txt");
//!     node.put_object(name.clone(), b"hello").await?;
//!     let object = node.find_object(name).await?;
//!     assert_eq!(node.read_object(&object, 1024).await?, b"hello");
//!     Ok(())
//! }
//! ```
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

extern crate alloc;
#[macro_use]
extern crate rayos_base;

pub mod catalog;
pub mod chunk;
mod compaction;
mod confirm;
pub mod error;
mod handoff;
mod hasher;
mod lease;
mod maintenance;
pub mod map;
pub mod node;
pub mod objects;
mod page;
pub mod peer;
mod quorum;
mod quota;
pub mod removal;
mod repair;
pub mod replica;
pub mod s3;
mod share;
pub mod space;
#[cfg(test)]
mod tests;
pub mod volume;

pub use chunk::StampedBlocks;
pub use maintenance::PlacementPlanner;
pub use map::PlacementMap;
pub use objects::ObjectRecord;
pub use share::BucketReservation;
pub use volume::VolumeClient;

/// The table of the system keyspace that holds the catalog.
pub const CATALOG_TABLE: &str = "diststore";

limits! {
    /// The maximum number of nodes that hold replicas. Each sends heartbeats to all the others.
    DISTSTORE_NODES_MAX = 16;
    /// The number of shards into which data is divided. With 16 nodes, each node holds 48 replicas.
    DISTSTORE_SHARDS = 256;
    /// The maximum number of distributed volumes.
    DISTSTORE_VOLUMES_MAX = 256;
    /// The maximum number of snapshots of distributed volumes, besides those of backups. A small node lowers it.
    DISTSTORE_SNAPSHOTS_MAX = 4096;
    /// The maximum number of concurrent client chunk reads per node, and likewise of writes. Others wait.
    DISTSTORE_TRANSFERS_MAX = 64;
    /// The maximum number of requests from other nodes that a replica serves at once. Others are retried.
    DISTSTORE_SERVED_MAX = 128;
    /// The maximum number of damaged chunks queued for repair. A later scrub finds the rest again.
    DISTSTORE_DAMAGED_MAX = 1024;
    /// The size of the object records that stay in the store, about 35,000. Others move to pages on the disks.
    DISTSTORE_MEMTABLE_BYTES = 8 << 20;
    /// The maximum size of the cached pages of the catalog. They take at most an eighth of the spare heap.
    DISTSTORE_CACHE_BYTES_MAX = 128 << 20;
    /// The maximum number of S3 requests served at once. It follows memory, and `limit=` sets it.
    S3_REQUESTS_MAX = 256;
    /// The maximum number of signed S3 requests that wait for their turn. A node that is short of memory has fewer.
    S3_QUEUED_MAX = 256;
}

counters! {
    /// Distributed storage counters of this node.
    pub struct ObjectStoreCounters: "diststore" {
        /// Bytes read by this node's clients.
        read_bytes,
        /// Bytes written by this node's clients.
        written_bytes,
        /// Reads and writes that were retried because too few replicas responded.
        retries,
        /// Reads and writes that failed.
        failed,
        /// Requests from other nodes that were refused because no slot or memory was free.
        refused,
        /// Chunks, and pieces of volumes, that this node has copied between replicas.
        copied,
        /// Chunks that a scrub has checked on this node.
        scrubbed,
        /// Chunks on this node that were found damaged.
        damaged,
        /// Damaged chunks that were replaced.
        repaired,
        /// S3 requests received.
        s3_requests,
        /// S3 requests that were answered with an error.
        s3_errors,
        /// Unauthenticated S3 connections that stalled and were closed to make room for others.
        s3_evicted,
    }
}
