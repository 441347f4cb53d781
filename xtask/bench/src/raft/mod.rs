//! `bench raft`: compares the replicated store with Redis and etcd.
//!
//! The comparison with Redis uses one node, and the one with etcd uses three.

mod grpc;
pub mod latency;
mod members;
pub mod notary;
pub mod postgres;
pub mod shards;
pub mod single;
pub mod writers;

use super::cluster::GuestShape;
use super::comparison::Bench;

use super::runs::{Metric, NamedSystem, Report, SystemUnderTest, compare};

/// The disk must hold several of etcd's 64 MiB files.
const SHAPE: GuestShape = GuestShape {
    cores: 1,
    memory_mib: 512,
    disk_mib: 1024,
    is_sparse: false,
};

pub fn bench() -> anyhow::Result<Bench> {
    let mut comparisons = single::comparisons()?;
    comparisons.extend(members::comparisons()?);
    Ok(Bench {
        name: "raft",
        notes: vec![
            single::METHOD_NOTE.to_string(),
            members::METHOD_NOTE.to_string(),
        ],
        comparisons,
    })
}
