//! The commands of `observe`, and their command table rows.

pub(crate) mod capture;
mod df;
pub(crate) mod limits;
pub(crate) mod log;
pub(crate) mod metrics;
pub(crate) mod status;
pub(crate) mod targets;
pub(crate) mod trace_ring;

use super::tracing;
use crate::subsystem::CommandTable;

pub(crate) const COMMANDS: &[CommandTable] = &[
    status::COMMANDS,
    metrics::COMMANDS,
    targets::COMMANDS,
    limits::COMMANDS,
    log::COMMANDS,
    trace_ring::COMMANDS,
    tracing::COMMANDS,
    capture::COMMANDS,
    df::COMMANDS,
];
