//! The Compose specification: from files to a typed project.
//!
//! [`load`] asks its caller for the files that it needs, and continues after an error, so that all are found at once.
//! [`check_support`] adds errors for what RayOS cannot honour.
//!
//! # Example
//!
//! ```
//! use rayos_compose::{ComposeInput, NeededFiles, load};
//!
//! let mut input = ComposeInput::new("services: {db: {image: 'db:$TAG'}}", Some("shop".into()));
//! let NeededFiles(paths) = load(&input).unwrap_err();
//! assert_eq!(paths, [".env"]);
//!
//! input.files.insert(".env".into(), Some(b"TAG=16".into()));
//! let (project, errors) = load(&input).unwrap();
//! assert!(errors.is_empty());
//! assert_eq!(project.services[0].image.as_ref().unwrap().value, "db:16");
//! ```
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

extern crate alloc;

mod dotenv;
mod errors;
mod interpolate;
pub mod model;
mod mounts;
mod plain;
mod ports;
mod project;
mod reader;
mod scalars;
mod service;
mod support;
#[cfg(test)]
mod tests;

pub use errors::ComposeErrors;
pub use mounts::{HOST_ROOT, project_path};
pub use project::load;
pub use reader::{ComposeInput, NeededFiles};
pub use scalars::{
    boolean as parse_boolean, duration as parse_duration, join_path, join_words, quote_word,
    size as parse_size, words as split_words,
};
pub use support::{check_support, is_default, is_supported_security_option, log_bytes, remedy};
