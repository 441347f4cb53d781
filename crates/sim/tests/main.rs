//! Tests on simulated machines. Each module is an area for `cargo xtask test AREA`.

mod api;
mod cluster;
mod foresight;
mod memory;
mod mesh;
mod net;
mod observe;
mod persist;
mod security;
mod shell;
mod storage;
mod workloads;
mod worlds;
