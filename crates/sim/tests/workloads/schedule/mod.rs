//! The cluster's scheduler: alone over a modelled log, and in whole kernels.

mod kernels;
mod migration;
mod model;
mod runs;
