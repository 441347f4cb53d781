//! The x86-64 processor and its memory; the only unsafe code of the kernel.
#![cfg_attr(target_os = "none", no_std)]

extern crate alloc;
#[macro_use]
extern crate rayos_base;

pub mod arch;
pub mod memory;
