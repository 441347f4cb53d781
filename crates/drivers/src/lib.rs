//! Device drivers: ACPI, PCI, virtio, disks, network cards and USB.
//!
//! [`devices::Devices`] enumerates the [`pci`] functions, starts their drivers, and exposes the devices through traits
//! such as [`Disk`](rayos_base::disk::Disk) and [`NetworkPort`](rayos_base::network_port::NetworkPort). Its drivers are
//! polled: those in [`virtio`] are state machines, and hardware drivers such as [`nvme`], [`ahci`] and [`usb`] are
//! `async` functions on a [`controller::Host`]. [`acpi`] parses the firmware's tables.
//!
//! # Example
//!
//! Start the devices and get the size of the first disk:
//!
//! ```
//! use rayos_base::time::Instant;
//! use rayos_drivers::devices::Devices;
//!
//! fn first_disk_sectors(devices: &mut Devices, clock: fn() -> Instant) -> Option<u64> {
//!     while !devices.is_scan_complete() {
//!         devices.poll(clock());
//!     }
//!     let info = devices.disk(0)?.info();
//!     assert_eq!(info.name, "disk0");
//!     Some(info.sectors)
//! }
//! ```
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

extern crate alloc;
#[macro_use]
extern crate rayos_base;

pub mod acpi;
pub mod ahci;
mod amd_temperature;
pub mod controller;
pub mod devices;
mod e1000;
pub mod input_queue;
pub mod iommu;
pub mod limits;
mod mii;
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
pub mod watchdog;
