//! Containers, virtual machines and their scheduler.

mod attach;
mod component_queue;
mod core_suite;
mod docker_create;
mod docker_socket;
mod footprint;
mod full_tables;
mod grants;
mod handler;
mod hostile;
mod layers;
pub mod linux;
mod pods;
mod project_data;
mod projects;
mod resources;
mod schedule;
mod wasi;
