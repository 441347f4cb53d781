//! Device drivers.
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

extern crate alloc;
#[macro_use]
extern crate rayos_base;

pub mod acpi;
pub mod ahci;
pub mod controller;
pub mod devices;
mod e1000;
pub mod input_queue;
pub mod nvme;
pub mod pci;
mod realtek;
pub mod rtc;
mod scsi;
#[cfg(target_os = "none")]
pub mod serial;
#[cfg(any(test, target_os = "none"))]
mod serial_flow;
pub mod usb;
pub mod virtio;
mod vmxnet3;
