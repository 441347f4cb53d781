//! RayOS: the kernel as a library, for bare metal and for the host.
#![cfg_attr(target_os = "none", no_std)]

extern crate alloc;

#[macro_use]
pub mod limits;
#[macro_use]
pub mod base;
pub mod api;
pub mod arch;
pub mod boot;
pub mod certificates;
pub mod cluster;
pub mod drivers;
#[cfg(target_os = "none")]
pub mod failure;
pub mod foresight;
pub mod kernel;
pub mod memory;
pub mod mesh;
pub mod net;
pub mod observe;
pub mod outbound;
pub mod resilience;
pub mod roster;
pub mod sched;
pub mod security;
pub mod shell;
pub mod storage;
pub mod subsystem;
pub mod workloads;
