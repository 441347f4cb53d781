//! Snapshots of volumes and of projects, by command and on a schedule.
//!
//! The pool and the distributed store take the snapshots, but they do not know which volumes belong to one application,
//! or which services use a volume. This subsystem knows both. So it can snapshot all volumes of a project at one
//! instant, and can refuse to roll back a volume that is in use.
//!
//! Terms:
//! - A *target* is what the user names: a volume, or `project:NAME` for all volumes of a Compose project.
//! - A *set* consists of the snapshots of several volumes that were taken at one instant, under one name.
//! - An *image* is the number that identifies a snapshot in the distributed store. Newer snapshots have higher numbers.

mod cleanup;
mod commands;
mod demand;
mod files;
mod schedule;
mod target;
mod versions;

pub(crate) use schedule::Snapshots;

pub(crate) use self::cleanup::FREE_DIVISOR;

use crate::cluster::kv::Database;
use crate::cluster::objects::ObjectStore;
use crate::storage::Storage;
use crate::subsystem::{SubsystemEntry, uses};
use crate::workloads::vm::Guests;
use alloc::boxed::Box;

uses!(Snapshots: Storage, Guests, Database, ObjectStore);

pub(crate) const ENTRY: SubsystemEntry = SubsystemEntry {
    commands: &[commands::COMMANDS, files::COMMANDS, schedule::COMMANDS],
    controllers: &[schedule::CONTROLLER],
    ..SubsystemEntry::with_constructor(|_| Box::<Snapshots>::default())
};
