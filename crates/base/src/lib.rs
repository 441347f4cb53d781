//! Types shared by all layers; no devices, lock order or unsafe code.
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

extern crate alloc;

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
pub mod oneshot;
pub mod options;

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
pub mod csprng;
pub mod digest;
pub mod disk;
pub mod display;
pub mod entropy;
pub mod evidence;
pub mod file_sink;
pub mod fixed;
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
mod log_sites;
pub mod machine;
pub mod membership;
pub mod memory_settings;
pub mod names;
pub mod network_port;
pub mod numa;
pub mod panel;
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
pub mod yaml;

pub use rayos_symbols as symbols;
