//! Cron expressions in time zones, and the runs of scheduled jobs.
//!
//! A [`Calendar`] gives the due times of a [`Job`]. Its [`JobRecord`] in the store says what has become of them. The
//! [`JobTable`] follows those records on every node, and computes their changes on the leader.
//!
//! # Example
//!
//! ```
//! let calendar = rayos_cron::Calendar::parse("30 9 * * fri", "Asia/Tokyo").unwrap();
//! // 1970 began on a Thursday.
//! assert_eq!(calendar.next_after(0), Some(24 * 3600 + 30 * 60));
//! ```
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

extern crate alloc;
#[macro_use]
extern crate rayos_base;

mod calendar;
mod expression;
mod job;
mod record;
mod report;
mod table;
#[cfg(test)]
mod tests;

pub use calendar::{Calendar, time_zone_file};
pub use job::{JOB_OPTIONS, Job, JobSettings};
pub use record::{ActiveRun, ClusterTime, JobRecord, Run, RunResult};
pub use table::{JOB_TABLE, JobTable, NO_JOB};
