//! What is on each disk, and formatting on demand.
//!
//! A disk of another system is written to only by `install`, after it was shown.

mod answer;
mod content;
mod draft;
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
pub use draft::{Draft, Drafts};
pub use install::{BOOT_STATE_AT, UPDATE_SLOT_SECTORS};
pub use layouts::{Layouts, MakeDrafts};
pub use plan::{Layout, TooSmall};
pub use wish::{LayoutError, Wish};
