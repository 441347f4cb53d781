//! What is on each disk, and formatting on demand.
//!
//! A disk of another system is written to only by `install`, after it was shown.
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]

extern crate alloc;

mod answer;
mod content;
pub mod gpt;
mod install;
mod job;
mod layouts;
mod plan;
mod signature;
#[cfg(test)]
mod tests;
mod wish;

pub use content::{Content, DiskState};
pub use install::{BOOT_STATE_AT, UPDATE_SLOT_SECTORS};
pub use layouts::{Layouts, MakeDrafts};
pub use plan::{Layout, TooSmall};
pub use plan::{drafts, setup};
pub use wish::{LayoutError, Wish};
