//! The commands of `observe`, and their command table rows.

pub mod capture;
pub mod cpu;
pub mod date;
pub mod debug;
pub mod device;
pub mod device_quota;
pub mod device_report;
pub mod display;
pub mod input;
pub mod irq;
pub mod limits;
pub mod log;
pub mod mem;
pub mod metrics;
pub mod power;
pub mod selftest;
pub mod status;
pub mod threads;
pub mod trace_ring;
pub mod uptime;
pub mod version;

use super::tracing;
use crate::subsystem::CommandTable;

pub const ROWS: &[CommandTable] = &[
    status::ROWS,
    metrics::ROWS,
    version::ROWS,
    uptime::ROWS,
    date::ROWS,
    cpu::ROWS,
    mem::ROWS,
    threads::ROWS,
    irq::ROWS,
    device::ROWS,
    device_report::ROWS,
    device_quota::ROWS,
    display::ROWS,
    input::ROWS,
    limits::ROWS,
    log::ROWS,
    trace_ring::ROWS,
    tracing::ROWS,
    capture::ROWS,
    selftest::ROWS,
    debug::ROWS,
    power::ROWS,
];
