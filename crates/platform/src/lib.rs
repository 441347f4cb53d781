//! The x86-64 processor and its memory; the only unsafe code of the kernel.
//!
//! [`arch`] handles traps, interrupts, context switches, core start-up and virtualization. [`memory`] manages physical
//! memory, page tables, the heap and stacks. Drivers get DMA memory from [`memory::SharedMemory`] and
//! [`memory::allocate_buffer`].
//!
//! Most modules exist on bare metal only. On the host, DMA memory comes from the heap, so tests can act as the device.
//!
//! # Example
//!
//! A driver reads a ring index that its device has written:
//!
//! ```
//! use rayos_platform::memory::{SharedMemory, write_as_device};
//!
//! let ring = SharedMemory::allocate(4096).unwrap();
//! assert!(write_as_device(ring.device_address() + 2, &[0x34, 0x12]));
//! assert_eq!(ring.read_u16_acquire(2), 0x1234);
//! ```
#![cfg_attr(target_os = "none", no_std)]

extern crate alloc;
#[macro_use]
extern crate rayos_base;

pub mod arch;
pub mod limits;
pub mod memory;
