//! Containers, virtual machines and their scheduler.

mod containers;
mod core_suite;
mod guests;
mod hostile;
mod migration;
mod registry;
mod schedule;
mod wasi_suite;
mod web_servers;
