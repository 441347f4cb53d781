//! Containers that need the compiler of `crates/compiler` or outside programs.

mod compilers;
mod components;
mod containers;
mod core_suite;
mod full_tables;
mod isolation;
mod linux_containers;
mod migration;
mod registry;
mod schedule;
mod sqlite;
mod wasi_suite;
mod web_servers;
