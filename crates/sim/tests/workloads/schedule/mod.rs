//! Tests the cluster scheduler on a modelled log and in whole kernels.

mod application;
mod kernels;
mod migration;
mod model;
mod runs;
