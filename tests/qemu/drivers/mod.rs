//! Device drivers.

mod devices;
mod hardware;
mod hotplug;
