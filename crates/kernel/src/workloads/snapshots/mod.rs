//! Snapshots of volumes and of projects, by command and on a schedule.
//!
//! The pool and the distributed storage take them. This subsystem knows which volumes belong together, and who uses them.

mod cleanup;
mod commands;
mod schedule;
mod target;

pub(crate) use schedule::Snapshots;

use crate::cluster::kv::Database;
use crate::cluster::objects::ObjectStore;
use crate::storage::Storage;
use crate::subsystem::{SubsystemEntry, uses};
use crate::workloads::vm::Guests;
use alloc::boxed::Box;

uses!(Snapshots: Storage, Guests, Database, ObjectStore);

pub(crate) const ENTRY: SubsystemEntry = SubsystemEntry {
    commands: &[commands::COMMANDS, schedule::COMMANDS],
    controllers: &[schedule::CONTROLLER],
    ..SubsystemEntry::with_constructor(|_| Box::<Snapshots>::default())
};
