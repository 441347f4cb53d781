//! Monitoring tests with synthetic measurements.

mod payload;
mod watcher;
mod webhook;
