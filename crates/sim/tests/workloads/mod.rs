//! Containers, virtual machines and their scheduler.

mod component_queue;
mod core_suite;
mod footprint;
mod handler;
mod hostile;
mod layers;
mod pods;
mod projects;
mod resources;
mod schedule;
mod wasi;
