//! The life cycle of a workload, and what a node must do to follow the plan.
//!
//! A workload's [`Lifecycle`] says what it is doing. The [`Reconciler`] compares the life cycles of a node's workloads
//! with the plan, and returns the [`Action`]s that bring them in line. Neither knows how a workload runs; that is up to
//! the kernel's runtimes.
//!
//! # Example
//!
//! ```
//! use rayos_base::time::{Duration, Instant};
//! use rayos_reconciler::{Exit, Lifecycle, State};
//! use rayos_service_spec::lifecycle::RestartPolicy;
//!
//! let now = Instant::ZERO;
//! let mut lifecycle = Lifecycle::new(now);
//! lifecycle.start().unwrap();
//! lifecycle.on_started(now);
//!
//! let delays = Duration::from_secs(1)..=Duration::from_secs(60);
//! lifecycle.on_exit(now, Exit::with_code(1), RestartPolicy::Always, &delays);
//! assert_eq!(lifecycle.state(), State::Restarting);
//! assert_eq!(lifecycle.restart_at(), Some(now + Duration::from_secs(1)));
//! ```
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

extern crate alloc;
#[macro_use]
extern crate rayos_base;

mod exit;
mod lifecycle;
mod reconciler;

pub use self::exit::{Exit, Outcome};
pub use self::lifecycle::{
    Assignment, AwaitedService, Lifecycle, NOT_RUNNING, PauseCause, SavedLifecycle, State,
    StopCause, Wait,
};
pub use self::reconciler::{Action, Cleanup, DRAIN_MAX, Reconciler, Workload};
