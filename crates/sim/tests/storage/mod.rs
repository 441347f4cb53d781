//! Files, volumes and logs.

mod backup;
mod backup_faults;
mod bundles;
mod chunks;
mod commit_cost;
mod encryption;
mod files;
pub mod log;
mod power_cut;
mod replicas;
mod schedulers;
mod slow_disk;
mod snapshot_limits;
pub(crate) mod snapshots;
mod versions;
mod volume_client;
mod waits;
