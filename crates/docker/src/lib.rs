//! The Docker Engine API: requests, routes, and Docker's JSON formats.
//!
//! The crate does no I/O and keeps no state. Each public module translates between the JSON of one area and plain types.
//!
//! ```
//! use rayos_docker::{LifecycleRoute, Request, Route};
//!
//! let (_, request) = Request::parse(b"POST /v1.47/containers/web/stop?t=3 HTTP/1.1\r\n\r\n")?.unwrap();
//! assert_eq!(request.route()?, Route::Lifecycle(LifecycleRoute::Stop("web".into())));
//! assert_eq!(request.query.number("t")?, Some(3));
//! # Ok::<(), rayos_docker::ApiError>(())
//! ```
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

extern crate alloc;

pub mod archive;
pub mod compose;
pub mod containers;
mod error;
mod filters;
pub mod images;
pub mod json;
pub mod lifecycle;
pub mod mounts;
pub mod networks;
pub mod ports;
mod query;
mod request;
mod requested;
mod route;
pub mod streams;
pub mod system;
#[cfg(test)]
mod tests;
pub mod time;
pub mod volumes;

pub use error::ApiError;
pub use filters::Filters;
pub use query::Query;
pub use rayos_http::StatusCode;
pub use request::{ApiVersion, HEAD_BYTES_MAX, Request, SHORT_ID_DIGITS};
pub use requested::RequestedSettings;
pub use route::{
    ArchiveRoute, ContainerRoute, ImageRoute, LifecycleRoute, NetworkRoute, Route, StreamRoute,
    SystemRoute, VolumeRoute,
};

/// Docker's value for a size or an exit code that it does not know.
pub const UNKNOWN: i64 = -1;
