//! Virtio 1.x: the common parts, and a driver for each device type.
//!
//! Devices are not trusted: whatever a device writes is validated, and the first protocol
//! error ends the session. Drivers never wait; they are polled.

pub mod block;
pub mod console;
pub mod entropy;
#[cfg(test)]
pub mod fake;
pub mod features;
#[cfg(test)]
mod fuzz;
pub mod gpu;
pub mod input;
pub mod mmio;
pub mod negotiation;
pub mod network;
pub mod pci;
pub mod protocol_error;
pub mod queue;
pub mod scsi;
#[cfg(test)]
mod tests;
pub mod transport;
