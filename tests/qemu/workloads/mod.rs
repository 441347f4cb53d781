//! Containers, virtual machines and their scheduler.

mod guests;
mod hostile;
mod interop;
