//! The cluster's scheduler: alone over a modelled log, and in whole kernels.

mod kernels;
mod model;
mod runs;
