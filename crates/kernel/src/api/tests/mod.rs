//! The service with its server, over streams in memory.

mod guarantees;
mod live;
mod rig;
mod terminal;
