//! Tests that boot the kernel in QEMU. Each module is an area for `cargo xtask test AREA`.

mod api;
mod boot;
mod cluster;
mod drivers;
mod foresight;
mod memory;
mod mesh;
mod net;
mod observe;
mod persist;
mod sched;
mod security;
mod shell;
mod storage;
mod tools;
mod workloads;
