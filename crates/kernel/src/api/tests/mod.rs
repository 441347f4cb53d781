//! The service with its server, over streams in memory.

mod live;
mod promises;
mod rig;
mod terminal;
