//! Consensus and the replicated services.

mod accounts;
pub mod address;
mod admission;
mod chunk_links;
mod cron;
mod dhcp;
mod divergence;
mod faults;
mod joining;
mod keys;
mod large_store;
mod limits;
mod pause;
mod removal;
mod repair;
mod rescue;
pub mod s3;
mod scripts;
mod shards;
mod store;
mod system;
mod update;
mod uplink;
mod without_rayos;

use rayos_redis::entry::{EntryStamp, write_stamp};

/// Stamps an entry as a leader with this quota does.
fn stamp_quota(entry: &mut [u8], quota: u64) {
    let fields = EntryStamp {
        quota,
        ..EntryStamp::default()
    };
    write_stamp(entry, fields).unwrap();
}
