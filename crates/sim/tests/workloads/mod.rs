//! Containers, virtual machines and their scheduler.

mod core_suite;
mod handler;
mod hostile;
mod pods;
mod schedule;
mod wasi;
