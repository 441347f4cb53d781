//! Observability: metrics, logs, traces, profiles and alerts.

pub mod commands;
pub mod exporter;
pub mod history;
pub mod metrics;
pub mod monitor;
pub mod optimize;
mod panel;
pub mod profile;
pub mod protobuf;
pub mod rejections;
mod subsystem;
mod tracing;

pub use subsystem::{ENTRY, Observer};
