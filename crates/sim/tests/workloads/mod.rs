//! Containers, virtual machines and their scheduler.

mod core_suite;
mod footprint;
mod handler;
mod hostile;
mod pods;
mod resources;
mod schedule;
mod wasi;
