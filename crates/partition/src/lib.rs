//! Disk probing, GPT partitioning, formatting and installation.
//!
//! [`DiskLayouts`] probes each new disk for its [`DiskContents`], and formats a disk on a [`FormatRequest`]. A
//! [`DiskLayout`] locates the partitions of a formatted disk. [`gpt`] parses and emits partition tables.
//!
//! Only `install` writes to another system's disk, and only after showing what it holds.
//!
//! # Example
//!
//! Probe an in-memory disk:
//!
//! ```
//! use rayos_base::time::Instant;
//! use rayos_block::rig::RamDisks;
//! use rayos_partition::{DiskContents, DiskLayouts, DiskState};
//!
//! let mut io = RamDisks::new(&[65_536]);
//! let mut layouts = DiskLayouts::new(7, &mut io);
//! loop {
//!     layouts.step(Instant::ZERO, &mut io);
//!     let Some(done) = io.complete_next() else { break };
//!     layouts.on_done(Instant::ZERO, done, &mut io);
//! }
//! assert_eq!(layouts.state(0), DiskState::Known(DiskContents::Blank));
//! ```
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

extern crate alloc;
#[macro_use]
extern crate rayos_base;

mod boot_entry;
mod content;
mod encryption;
pub mod gpt;
mod install;
pub mod keys;
mod layouts;
pub mod limits;
mod mirror;
mod plan;
#[cfg(test)]
mod tests;

pub use boot_entry::UefiVariables;
pub use content::{DiskContents, DiskState};
pub use layouts::DiskLayouts;
pub use layouts::{FormatRequest, LayoutError};
pub use mirror::{LogMirror, MirrorMembers};
pub use plan::{DiskLayout, DiskTooSmall, DiskVersionError, log_setup};
