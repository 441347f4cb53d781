//! Tests the planner, the leases and migrations on a modelled log.

mod colocation;
mod model;
mod outage;
mod pauses;
mod retained;
mod runs;
