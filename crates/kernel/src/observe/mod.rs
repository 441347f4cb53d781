//! Observability: metrics, logs, traces, profiles and alerts.

pub(crate) mod commands;
pub(crate) mod exporter;
pub(crate) mod history;
pub(crate) mod metrics;
pub(crate) mod monitor;
pub mod optimize;
mod panel;
pub(crate) mod profile;
pub(crate) mod protobuf;
pub(crate) mod rejections;
mod subsystem;
mod tracing;

pub use subsystem::{ENTRY, Observer};
