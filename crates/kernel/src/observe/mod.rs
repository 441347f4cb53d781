//! L6: looks at views of the floors below and says what people should know.

pub mod commands;
pub mod exporter;
pub mod history;
pub mod metrics;
pub mod monitor;
mod observer;
pub mod optimize;
mod panel;
pub mod profile;
pub mod protobuf;
pub mod rejections;
pub mod threat;
mod tracing;

pub use observer::{ENTRY, Observer};
