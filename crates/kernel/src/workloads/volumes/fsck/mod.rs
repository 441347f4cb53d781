//! Checks and repairs the file system of a Linux container's volume.
//!
//! The work is done by the volume's home. A command on any node opens a stream to the home, and the work ends when that
//! stream closes.
//!
//! A check reads a temporary clone, so the volume may be in use. A repair changes the volume itself, so no container
//! may mount the volume meanwhile. The home refuses that by its `FsckTable`, and other nodes by a lock in the catalog.
//! The work can be cancelled, or lose power, at any point. So it does not clean up after itself; `FsckCleanup` does.

mod cleanup;
mod commands;
mod server;

pub(super) use cleanup::FsckCleanup;
pub(super) use commands::COMMANDS;
pub(super) use server::listen;

use alloc::string::String;
use alloc::vec::Vec;
use rayos_init_protocol::fsck::{FsckMode, FsckProgress, FsckVerdict};
use serde::{Deserialize, Serialize};

/// Begins the name of the clone of a distributed volume, and of the snapshot that it is made from. The names that users
/// choose have no colon.
const DISTRIBUTED_CLONE_PREFIX: &str = "check:";
/// Begins the name of the clone of a local volume. That clone is a temporary root disk, which has a namespace of its own.
const LOCAL_CLONE_PREFIX: &str = "check.";

#[derive(Serialize, Deserialize)]
enum FsckRequest {
    /// Asks whether the node has a local volume of this name. Answered with `IsHome`.
    Find(String),
    /// Answered with `Progress` frames, and then `Done` or `Refused`.
    Run(FsckJob),
}

#[derive(Clone, Serialize, Deserialize)]
struct FsckJob {
    /// The volume's name in the storage subsystem, such as `ext4.data`.
    volume: String,
    is_distributed: bool,
    mode: FsckMode,
    /// The user who is charged for the snapshot of a repair.
    user: Option<String>,
    has_quota: bool,
}

#[derive(Serialize, Deserialize)]
enum FsckFrame {
    IsHome(bool),
    Progress(FsckProgress),
    Done(FsckReport),
    /// The job has failed before `e2fsck` was started.
    Refused(String),
}

#[derive(Serialize, Deserialize)]
struct FsckReport {
    /// The error says why there is no verdict.
    verdict: Result<FsckVerdict, String>,
    /// The snapshot with the state before a repair.
    snapshot: Option<String>,
    output: Vec<String>,
}
