//! The history of metrics, and alert rules over them.
//!
//! [`history::MetricHistory`] and [`alert::AlertEvaluator`] get the measurements of a sample one by one, and then the
//! time of the sample.
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

extern crate alloc;
#[macro_use]
extern crate rayos_base;

pub mod alert;
pub mod history;
