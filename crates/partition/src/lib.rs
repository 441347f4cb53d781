//! Disk probing, and formatting on demand.
//!
//! Only `install` writes to another system's disk, and only after showing what it holds.
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

extern crate alloc;

mod content;
pub mod gpt;
mod install;
mod job;
mod layouts;
mod outcome;
mod plan;
mod request;
mod signature;
#[cfg(test)]
mod tests;

pub use content::{DiskContents, DiskState};
pub use install::{BOOT_STATE_AT, UPDATE_SLOT_SECTORS};
pub use layouts::{DiskLayouts, MakeImages};
pub use plan::{DiskLayout, DiskTooSmall};
pub use plan::{initial_images, setup};
pub use request::{FormatRequest, LayoutError};
