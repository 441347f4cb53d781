//! Types that all parts of RayOS share: time, bounded collections, reports.
//!
//! [`time`] has instants and durations, [`fixed`] the containers of fixed capacity, and [`mod@limits`] the shared
//! limits. A command writes its output to a [`report::Report`]. Drivers and the simulator implement the device traits,
//! such as [`disk::Disk`], [`network_port::NetworkPort`] and [`console::Console`].
//!
//! The crate has no devices, lock order or unsafe code.
//!
//! # Example
//!
//! A full container returns an error instead of growing:
//!
//! ```
//! use rayos_base::fixed::{Full, Queue};
//! use rayos_base::time::{Duration, Instant};
//!
//! let deadline = Instant::ZERO + Duration::from_millis(5);
//! let mut timers = Queue::<Instant, 1>::new();
//! assert_eq!(timers.push(deadline), Ok(()));
//! assert_eq!(timers.push(Instant::FAR_FUTURE), Err(Full));
//! assert_eq!(timers.pop(), Some(deadline));
//! ```
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

extern crate alloc;

// It has no code, and only sets the features of dependencies.
#[cfg(not(target_os = "none"))]
use rayos_workspace_hack as _;

#[macro_use]
pub mod limits;
#[macro_use]
pub mod measurement;
#[macro_use]
pub mod metric;
pub mod codec;
pub mod failure;
pub mod mmio_location;
pub mod offenders;
pub mod offload;
pub mod oneshot;
pub mod options;

pub mod acceleration;
pub mod aes;
pub mod boot_inputs;
pub mod buffer;
pub mod calibration;
pub mod caller;
pub mod capability;
pub mod closest;
pub mod console;
pub mod contention;
pub mod crash_guard;
pub mod crc32;
pub mod crc32c;
pub mod digest;
pub mod disk;
pub mod display;
pub mod entropy;
pub mod evidence;
pub mod file_sink;
pub mod fixed;
pub mod gcm;
pub mod hash;
pub mod heap;
pub mod histogram;
pub mod input;
pub mod invariant;
pub mod jitter;
pub mod job;
pub mod json;
pub mod last_panic;
pub mod late;
pub mod log;
pub mod machine;
pub mod membership;
pub mod memory_settings;
pub mod names;
pub mod network_port;
pub mod numa;
pub mod panic_variable;
pub mod pause;
pub mod prng;
pub mod profiler;
pub mod quantity;
pub mod registers;
#[macro_use]
pub mod report;
#[cfg(not(target_os = "none"))]
pub mod seeds;
pub mod sensors;
pub mod share;
pub mod sort;
pub mod sorted;
pub mod span;
pub mod sparse;
pub mod subject;
pub mod sync;
pub mod task;
pub mod tenant;
pub mod time;
pub mod token;
pub mod token_bucket;
pub mod tpm;
pub mod trace;
pub mod unit;
pub mod verdict;
pub mod virtual_processor;
pub mod wall_clock;
pub mod wall_time;
pub mod width;

pub use rayos_symbols as symbols;
