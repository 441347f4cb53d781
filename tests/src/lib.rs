//! Shared helpers for the tests that boot the kernel.

pub mod bochs;
pub mod book;
pub mod boot_partition;
pub mod browser;
pub mod collector;
pub mod cores;
pub mod cut_state;
pub mod docker;
pub mod exchange;
pub mod form;
pub mod interrupts;
pub mod lab;
pub mod panic_report;
pub mod poll;
pub mod prometheus;
pub mod report;
pub mod scenario;
pub mod screen;
pub mod shown;
pub mod spoiled_kernel;
pub mod tpm;
pub mod xtask_binary;
