//! The WebAssembly runtime: loads programs, and runs them in time slices.
//!
//! A `Program` is a module or a component. `ProgramLoader` finds machine code for it, which Wasmtime runs natively.
//! Without machine code, wasmi interprets the module. Either engine runs a program for one *slice*, a few milliseconds
//! on a worker core, and then returns it to the control loop. Between two slices, a program can also migrate.

mod compile_service;
#[cfg(target_os = "none")]
mod compiler;
#[cfg(target_os = "none")]
mod component;
pub(super) mod disk_key;
mod footprint;
pub mod handler;
mod interpreted;
pub(crate) mod loader;
pub mod migration;
#[cfg(target_os = "none")]
mod native;
mod peer_code;
pub mod program;
mod sections;
pub mod sizing;
#[cfg(target_os = "none")]
mod slices;
pub(super) mod terminal;
