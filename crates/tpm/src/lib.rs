//! TPM 2.0: two transports (TIS and CRB), the command encoding, and a client.
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

extern crate alloc;
#[macro_use]
extern crate rayos_base;

pub mod client;
pub mod codec;
mod crb;
mod exchange;
mod shutdown;
#[cfg(test)]
mod tests;
mod timing;
mod tis;
mod transport;

use alloc::boxed::Box;
use rayos_base::registers::Registers;
use rayos_base::tpm::TpmPort;
use rayos_base::tpm::{TpmInterface, TpmTable};
pub use shutdown::shut_down;

/// The standard address of the TPM in PCs: five localities of one page each.
pub const REGISTERS_ADDRESS: u64 = 0xfed4_0000;
pub const REGISTERS_BYTES: usize = 0x5000;
/// The control area that the ACPI table must name for a CRB.
const CONTROL_ADDRESS: u64 = REGISTERS_ADDRESS + crb::register::REQUEST as u64;

/// Opens the TPM with the interface from the ACPI table.
pub fn open<R: Registers + Send + 'static>(
    registers: R,
    table: &TpmTable,
) -> Result<Box<dyn TpmPort + Send>, &'static str> {
    const NO_RESPONSE: &str = "the ACPI table lists one, but its registers do not respond";
    const UNSUPPORTED_ADDRESS: &str =
        "its registers are at a non-standard address, which is not supported";
    match table.interface {
        // Firmware TPMs may have their control area anywhere in memory, which is not supported.
        Ok(TpmInterface::Crb) if table.control_address != CONTROL_ADDRESS => {
            Err(UNSUPPORTED_ADDRESS)
        }
        Ok(TpmInterface::Tis) => match tis::Tis::new(registers) {
            Some(port) => Ok(Box::new(transport::TransportPort(port))),
            None => Err(NO_RESPONSE),
        },
        Ok(TpmInterface::Crb) => match crb::Crb::new(registers, REGISTERS_ADDRESS) {
            Some(port) => Ok(Box::new(transport::TransportPort(port))),
            None => Err(NO_RESPONSE),
        },
        Err(other) => Err(other.reason()),
    }
}
