//! `bench raft`: one node of the replicated store beside Redis, and three beside etcd.

mod grpc;
mod linux_guest;
mod members;
pub mod notary;
pub mod postgres;
pub mod shards;
pub mod single;
pub mod writers;

use super::comparison::Bench;

use super::runs::{Metric, NamedSystem, Report, SystemUnderTest, compare};

/// The store's quota follows from the size of the disk, and etcd keeps several files of 64 MiB.
const DISK_MIB: usize = 1024;
const MEMORY_MIB: u32 = 512;

pub fn bench() -> anyhow::Result<Bench> {
    let mut comparisons = single::comparisons()?;
    comparisons.extend(members::comparisons()?);
    Ok(Bench {
        name: "raft",
        notes: vec![single::NOTE.to_string(), members::NOTE.to_string()],
        comparisons,
    })
}
