//! Tests the planner, the leases and migrations on a modelled log.

mod model;
mod runs;
