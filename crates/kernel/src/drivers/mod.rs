//! L2: device drivers.

pub mod acpi;
pub mod ahci;
pub mod controller;
pub mod devices;
pub mod e1000;
pub mod handlers;
pub mod input_queue;
pub mod nvme;
pub mod pci;
pub mod ps2;
pub mod realtek;
pub mod rtc;
pub mod screen;
pub mod scsi;
#[cfg(target_os = "none")]
pub mod serial;
pub mod serial_flow;
pub mod tpm;
pub mod usb;
pub mod virtio;
pub mod vmxnet3;
