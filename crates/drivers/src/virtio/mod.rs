//! Virtio 1.x: the common parts, and a driver for each device type.
//!
//! Devices are not trusted: whatever a device writes is validated, and the first protocol
//! error ends the session. Drivers never wait; they are polled.

pub mod block;
pub(crate) mod console;
pub(crate) mod entropy;
#[cfg(test)]
pub(crate) mod fake;
#[cfg(test)]
mod fuzz;
pub(crate) mod gpu;
pub(crate) mod input;
pub(crate) mod mmio;
pub(crate) mod network;
pub mod pci;
pub mod queue;
pub(crate) mod scsi;
#[cfg(test)]
mod tests;
pub(crate) mod transport;
