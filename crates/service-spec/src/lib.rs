//! The specification of a service: how its containers run, and where.
//!
//! A [`ServiceSpec`] is to RayOS what a `PodSpec` is to Kubernetes. Three parsers produce one: those of the shell
//! ([`options`]), the Docker API and the configuration file. The parsers only fill in fields, and
//! [`ServiceSpec::validate`] checks the result, so all three accept the same services. The configuration and the
//! scheduler's plan store the specification with serde.
//!
//! A service's name, its image and its number of replicas are not part of the specification, because they change
//! independently of it. A service of virtual machines has a [`VmSpec`] besides its placement.
//!
//! # Example
//!
//! ```
//! use rayos_service_spec::ServiceSpec;
//! use rayos_service_spec::options::{CommandLine, OptionSet};
//!
//! let mut spec = ServiceSpec::default();
//! let line = CommandLine::split(&["-p", "8081:80", "--memory", "16M"]);
//! spec.apply(&line, OptionSet::Scheduled).unwrap();
//! spec.validate().unwrap();
//!
//! assert_eq!(spec.resources.memory_bytes, Some(16 << 20));
//! assert!(spec.network.listening_ports().eq([80]));
//! ```
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

extern crate alloc;
#[macro_use]
extern crate rayos_base;

#[cfg(not(target_os = "none"))]
mod example;
pub mod health;
pub mod lifecycle;
pub mod mounts;
pub mod name;
pub mod network;
pub mod options;
pub mod placement;
pub mod process;
pub mod project;
pub mod resources;
pub mod runtime;
pub mod security;
mod spec;
#[cfg(test)]
mod tests;
mod text;
mod validate;
mod vm;

pub use spec::ServiceSpec;
pub use text::{TextForm, parse_duration};
pub use validate::SpecError;
pub use vm::VmSpec;
