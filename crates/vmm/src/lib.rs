//! The virtual machine monitor: the hardware that a guest sees.
//!
//! [`VmParts`] assembles a machine from memory, processors and [`devices`], and [`LinuxLoader`] or [`load_bios`] gives it
//! something to boot. [`Vcpu::run`] runs a processor for a time slice and emulates its exits. The caller connects the
//! devices' queues to disks, networks and terminals. [`image`] has the formats of disk images.
//!
//! ```
//! use rayos_vmm::devices::{VmDeviceKind, VmDevices};
//!
//! let devices = VmDevices::new(&[VmDeviceKind::Network], None);
//! // A driver finds the card by the magic value and the device ID in its registers.
//! assert_eq!((devices.read(0) as u32).to_le_bytes(), *b"virt");
//! assert_eq!(devices.read(8), 1);
//! ```
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

extern crate alloc;
#[macro_use]
extern crate rayos_base;

mod acpi;
mod apic;
mod clock;
mod cpuid;
pub mod devices;
mod firmware;
pub mod image;
mod io_apic;
mod linux;
mod machine;
pub mod mmio;
mod pit;
mod polling;
mod serial;
mod vcpu;

pub use apic::Apic;
pub use firmware::{BIOS_BYTES, GuestFwCfg, load_bios};
pub use io_apic::IoApic;
pub use linux::{COMMAND_LINE_MAX, LinuxLoader};
pub use machine::{STATE_DAMAGED, VirtualMachine, VmBoard, VmParts};
pub use pit::GuestPit;
pub use serial::GuestUart;
pub use vcpu::{EXIT_REASONS, ExitCounts, SLICE, SliceOutcome, Vcpu};
