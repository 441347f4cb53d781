//! Device drivers.

mod devices;
pub mod hardware;
mod hotplug;
