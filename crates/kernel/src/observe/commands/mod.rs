//! The commands of `observe`, and their command table rows.

pub mod capture;
pub mod limits;
pub mod log;
pub mod metrics;
pub mod status;
pub mod trace_ring;

use super::tracing;
use crate::subsystem::CommandTable;

pub const ROWS: &[CommandTable] = &[
    status::ROWS,
    metrics::ROWS,
    limits::ROWS,
    log::ROWS,
    trace_ring::ROWS,
    tracing::ROWS,
    capture::ROWS,
];
