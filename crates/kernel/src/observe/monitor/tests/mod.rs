//! Monitoring tests with synthetic measurements.

mod watcher;
mod webhook;
