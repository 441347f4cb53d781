//! Tests the cluster scheduler in whole kernels.

mod application;
mod kernels;
mod migration;
mod packing;
