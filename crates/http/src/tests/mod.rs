//! Tests of the server over streams in memory.

mod hostile;
mod protocol;
mod rig;
mod slots;
mod timeouts;
