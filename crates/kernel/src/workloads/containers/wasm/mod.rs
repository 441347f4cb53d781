//! The WebAssembly runtime: loads programs, and runs them in time slices.
//!
//! A `WasmProgram` is a WebAssembly module or component. `loader.rs` tries to get machine code for the program, and
//! Wasmtime runs that code natively. If there is no machine code, wasmi interprets the module. Both engines run a
//! program for one slice, and then hand the program back to the kernel's control loop. Between two slices, a program
//! can also migrate to another node.

mod compile_service;
#[cfg(target_os = "none")]
mod compiler;
#[cfg(target_os = "none")]
mod component;
pub(super) mod disk_key;
mod footprint;
pub mod handler;
mod interpreted;
mod links;
pub(super) mod loader;
pub mod migration;
#[cfg(target_os = "none")]
mod native;
mod peer_code;
pub(super) mod process;
pub mod program;
pub(super) mod scheduler;
mod sections;
pub mod sizing;
#[cfg(target_os = "none")]
mod slices;
mod terminal;
