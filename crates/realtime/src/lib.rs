//! Real-time tasks: their parameters, their schedule, and its analysis.
//!
//! A [`RealTimeSpec`] describes a task, and [`analysis::analyze`] tests whether a set of tasks meets its deadlines.
//! Scheduling is partitioned: a task stays on one core, and each core has its own [`schedule::Schedule`]. The kernel
//! implements [`RealTimeCores`] to run the tasks.
//!
//! # Example
//!
//! Two tasks that use 97% of a core are schedulable with EDF, but not with rate-monotonic priorities:
//!
//! ```
//! use rayos_realtime::analysis::analyze;
//! use rayos_realtime::spec::{RealTimeSpec, SchedulingAlgorithm};
//!
//! const MS: u64 = 1_000_000;
//! let is_schedulable = |algorithm| {
//!     let task = |budget, period| RealTimeSpec::new(algorithm, budget * MS, period * MS);
//!     let checks = analyze(&[(0, task(2, 5)), (1, task(4, 7))], 0);
//!     checks.iter().all(|check| check.is_passed())
//! };
//! assert!(is_schedulable(SchedulingAlgorithm::EarliestDeadline));
//! assert!(!is_schedulable(SchedulingAlgorithm::RateMonotonic));
//! ```
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

extern crate alloc;
#[macro_use]
extern crate rayos_base;

pub mod analysis;
pub mod schedule;
pub mod spec;
pub mod task;
#[cfg(test)]
mod tests;

use self::spec::RealTimeSpec;
use self::task::{DeadlineMiss, RealTimeStatistics};
use rayos_base::tenant::Tenant;
use rayos_base::time::Duration;

limits! {
    /// The maximum number of real-time tasks per core. Every scheduling decision scans them all.
    CORE_TASKS_MAX = 32;
}

/// The tests of the Thread-Metric suite.
pub const THREAD_METRIC_TESTS: [&str; 8] = [
    "basic",
    "cooperative",
    "preemptive",
    "interrupt",
    "interrupt-preemption",
    "message",
    "synchronization",
    "memory",
];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TaskId {
    pub core: usize,
    /// Index in the core's schedule.
    pub index: usize,
}

/// The cores that run real-time tasks. The caller is responsible for admission control.
pub trait RealTimeCores: Sync {
    fn create(&self, id: TaskId, name: &str, spec: RealTimeSpec) -> Result<(), &'static str>;
    /// Changes a task's timing parameters. The change takes effect when the current period ends.
    fn change(&self, id: TaskId, spec: RealTimeSpec);
    fn delete(&self, id: TaskId);
    /// Sets the tenant whose jobs the task runs.
    fn assign(&self, id: TaskId, tenant: Option<Tenant>);
    /// Returns a task's statistics, or `None` if one of its jobs has panicked and so ended its thread.
    fn statistics(&self, id: TaskId) -> Option<RealTimeStatistics>;
    fn take_miss(&self, core: usize) -> Option<DeadlineMiss>;
    /// Sets whether ordinary threads are excluded from a core, which must not be core 0.
    fn isolate(&self, core: usize, is_isolated: bool);
    /// Starts threads that put load on `core` and on the heap. Passing `None` stops them.
    fn load(&self, core: Option<usize>) -> Result<(), &'static str>;
    /// Runs `THREAD_METRIC_TESTS[test]` and returns its operations per second. This method blocks, so call it only from a
    /// job.
    fn measure(&self, test: usize, span: Duration) -> Result<u64, &'static str>;
}
