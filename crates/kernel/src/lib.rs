//! RayOS: the kernel as a library, for bare metal and for the host.
//!
//! Protocols, on-disk formats and drivers are mostly in the other `rayos_*` crates. The subsystems here connect them to
//! each other and to the shell. Each implements the trait in [`subsystem`] and is listed in [`registry`];
//! [`kernel::Kernel`] runs them in ticks.
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

extern crate alloc;
#[macro_use]
extern crate rayos_base;

pub mod api;
pub mod backup;
pub mod boot;
pub mod certificates;
pub mod clients;
pub mod cluster;
pub mod cmdline;
mod encryption;
#[cfg(target_os = "none")]
pub mod failure;
pub mod foresight;
pub mod handlers;
pub mod kernel;
pub mod mesh;
pub mod net;
pub mod observe;
pub mod persist;
#[cfg(target_os = "none")]
mod records;
pub mod registry;
pub mod sched;
pub mod security;
pub mod shell;
pub mod storage;
pub mod subsystem;
pub mod system;
pub mod threats;
pub mod update;
pub mod workloads;
