//! The history of metrics, and alert rules over them.
//!
//! [`history::MetricHistory`], [`archive::MetricArchive`] and [`alert::AlertEvaluator`] get the measurements of a sample
//! one by one.
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

extern crate alloc;
#[macro_use]
extern crate rayos_base;

pub mod alert;
pub mod archive;
pub mod history;
pub mod logs;
