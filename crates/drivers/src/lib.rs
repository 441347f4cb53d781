//! L2: device drivers.
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]

extern crate alloc;
#[macro_use]
extern crate rayos_base;

pub mod acpi;
pub mod ahci;
pub mod controller;
pub mod devices;
pub mod e1000;
pub mod input_queue;
pub mod nvme;
pub mod pci;
pub mod realtek;
pub mod rtc;
pub mod scsi;
#[cfg(target_os = "none")]
pub mod serial;
pub mod serial_flow;
pub mod usb;
pub mod virtio;
pub mod vmxnet3;
