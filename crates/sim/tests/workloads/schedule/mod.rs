//! Tests the cluster scheduler in whole kernels.

mod application;
mod compose;
mod health;
mod kernels;
mod migration;
mod packing;
mod ports;
mod thin_volumes;
