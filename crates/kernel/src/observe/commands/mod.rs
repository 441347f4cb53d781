//! The commands of `observe`, and their command table rows.

pub mod capture;
pub mod limits;
pub mod log;
pub mod metrics;
pub mod status;
pub mod trace_ring;

use super::tracing;
use crate::subsystem::CommandTable;

pub const COMMANDS: &[CommandTable] = &[
    status::COMMANDS,
    metrics::COMMANDS,
    limits::COMMANDS,
    log::COMMANDS,
    trace_ring::COMMANDS,
    tracing::COMMANDS,
    capture::COMMANDS,
];
