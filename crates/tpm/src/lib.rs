//! TPM 2.0: two transports (TIS and CRB), the command encoding, and a client.
//!
//! [`open`] turns the TPM's registers into a [`TpmDevice`]. [`client::TpmClient`] runs one [`client::TpmJob`] at a time
//! on its port, without blocking: it extends, reads and quotes PCRs, gets random bytes, and accesses NV storage.
//! [`codec`] encodes commands and responses. Call [`shut_down`] before power-off.
//! [`event_log`] records what was extended into the PCRs, and replays it.
//!
//! # Example
//!
//! Every job gets a result, even on a machine without a TPM:
//!
//! ```
//! use rayos_base::time::Instant;
//! use rayos_tpm::client::{TpmClient, TpmError, TpmJob};
//!
//! let seed = [7; 32]; // Must be random outside of tests.
//! let mut client = TpmClient::new(seed);
//! let job = client.submit(TpmJob::Random { bytes: 16 }).unwrap();
//! client.step(Instant::ZERO, None); // With a TPM: `Some(port)`, until the job is done.
//!
//! let (done, result) = client.take_result().unwrap();
//! assert_eq!((done, result.err()), (job, Some(TpmError::Absent)));
//! ```
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

extern crate alloc;
#[macro_use]
extern crate rayos_base;

pub mod client;
pub mod codec;
mod crb;
pub mod event_log;
pub mod limits;
mod shutdown;
#[cfg(test)]
mod tests;
mod tis;
mod transport;

use alloc::boxed::Box;
use rayos_base::registers::Registers;
use rayos_base::tpm::{TpmInterface, TpmTable};
pub use shutdown::shut_down;
pub use transport::TpmDevice;
use transport::Transport;

/// The usual physical address of the TPM's registers in a PC. There are five pages of registers, one per locality.
const REGISTERS_ADDRESS: u64 = 0xfed4_0000;
const REGISTERS_BYTES: usize = 0x5000;

const NO_RESPONSE: &str = "the ACPI table lists one, but its registers do not respond";
const NOT_MAPPED: &str = "its registers cannot be mapped";

/// Maps a range of physical addresses. It must refuse RAM that the kernel uses.
pub type MapRegisters<'a> = &'a dyn Fn(u64, usize) -> Option<Box<dyn Registers + Send>>;

/// Opens the TPM with the interface from the ACPI table.
pub fn open(table: &TpmTable, map: MapRegisters<'_>) -> Result<TpmDevice, &'static str> {
    match table.interface.map_err(|method| method.reason())? {
        TpmInterface::Crb => crb::open(table.control_address, map),
        TpmInterface::Tis => {
            let registers = map(REGISTERS_ADDRESS, REGISTERS_BYTES).ok_or(NOT_MAPPED)?;
            let identity = tis::probe(&*registers).ok_or(NO_RESPONSE)?;
            Ok(TpmDevice::new(registers, Transport::Tis, identity))
        }
    }
}
