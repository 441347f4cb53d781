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
use rayos_base::tpm::{TpmInfo, TpmInterface, TpmTable};
pub use shutdown::shut_down;
pub use transport::TpmDevice;

/// The physical address of the TPM's registers in a PC. There are five pages of registers, one per locality.
pub const REGISTERS_ADDRESS: u64 = 0xfed4_0000;
pub const REGISTERS_BYTES: usize = 0x5000;
/// The only supported address of a CRB's control area. The ACPI table must give this address.
const CONTROL_ADDRESS: u64 = REGISTERS_ADDRESS + crb::register::REQUEST as u64;

/// Opens the TPM with the interface from the ACPI table.
pub fn open<R: Registers + Send + 'static>(
    registers: R,
    table: &TpmTable,
) -> Result<TpmDevice, &'static str> {
    const NO_RESPONSE: &str = "the ACPI table lists one, but its registers do not respond";
    const UNSUPPORTED_ADDRESS: &str =
        "its registers are at a non-standard address, which is not supported";
    let interface = table.interface.map_err(|method| method.reason())?;
    let (name, probed) = match interface {
        // Firmware TPMs may have their control area anywhere in memory, which is not supported.
        TpmInterface::Crb if table.control_address != CONTROL_ADDRESS => {
            return Err(UNSUPPORTED_ADDRESS);
        }
        TpmInterface::Crb => ("crb", crb::probe(&registers)),
        TpmInterface::Tis => ("tis", tis::probe(&registers)),
    };
    let (ids, revision) = probed.ok_or(NO_RESPONSE)?;
    Ok(TpmDevice {
        registers: Box::new(registers),
        interface,
        info: TpmInfo {
            interface: name,
            vendor_id: ids as u16,
            device_id: (ids >> 16) as u16,
            revision,
            faults: 0,
        },
    })
}
