//! Gets volumes out of a backup or of a node's disk, on a Linux host.
//!
//! It has no reader of its own for any format: it drives the engines that a node uses. See docs/guide/without-rayos.md.
//!
//! Invariants: nothing is written to the source. Only a complete image gets the name that the user has asked for.
#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

mod backup;
mod command;
mod disk;
mod extraction;
mod output;
mod progress;

pub use command::run;
pub use disk::{Buffers, DiskSource, NodeDisk};
pub use output::{Output, printable};
pub use rayos_backup::Result;
