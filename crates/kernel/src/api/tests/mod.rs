//! Tests of the API service and its server over in-memory streams.

mod guarantees;
mod live;
mod rig;
mod terminal;
