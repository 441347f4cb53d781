//! Boot: from the loader's entry point to a running control loop.
//!
//! Steps run in dependency order. A missing device is recorded with the reason and does not stop the boot.

pub mod cloud;
pub mod description;
pub mod firmware_log;
pub mod pvh;

#[cfg(target_os = "none")]
mod control;
#[cfg(target_os = "none")]
mod cores;
#[cfg(target_os = "none")]
mod devices;
#[cfg(target_os = "none")]
pub mod loader;
#[cfg(target_os = "none")]
mod machine;
#[cfg(target_os = "none")]
mod notes;
#[cfg(target_os = "none")]
mod polling;
#[cfg(target_os = "none")]
mod power;
#[cfg(target_os = "none")]
mod progress;
#[cfg(target_os = "none")]
mod screen;
#[cfg(target_os = "none")]
mod start;
#[cfg(target_os = "none")]
mod tpm;
#[cfg(target_os = "none")]
mod uefi;
#[cfg(target_os = "none")]
mod watchdog;
#[cfg(target_os = "none")]
pub use start::{from_loader, from_pvh};
