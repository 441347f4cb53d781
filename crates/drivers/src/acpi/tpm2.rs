//! The `TPM2` table (TCG ACPI Specification 1.4, 8).

use super::tables::Table;
use rayos_base::tpm::{TpmInterface, TpmLogArea, TpmTable, UnsupportedStartMethod};

/// The offset of the control area's address, which follows the platform class and two reserved bytes.
const CONTROL_AT: usize = 40;
const START_METHOD_AT: usize = 48;
/// The offset of the log's size, which follows the twelve parameter bytes of the start method.
const LOG_BYTES_AT: usize = 64;
const LOG_ADDRESS_AT: usize = 68;

/// The size of the BAR of AMD's security processor, and the offset of the firmware TPM's control area in it.
const AMD_BAR_BYTES: u64 = 1 << 20;
const AMD_CONTROL_AT: u64 = 0x1_0510;

/// Parses the table. Returns `None` if it is too short to contain the start method.
pub(crate) fn parse(table: &Table) -> Option<TpmTable> {
    let control_address = table.u64_at(CONTROL_AT)?;
    let interface = match table.u32_at(START_METHOD_AT)? {
        6 => Ok(TpmInterface::Tis),
        7 => Ok(TpmInterface::Crb),
        // These methods ask for a call of the device's `_DSM`. That of AMD's firmware TPM does not access the TPM,
        // which starts when the control area's start bit is set. Intel's rings a doorbell, which needs AML.
        2 | 8 if control_address % AMD_BAR_BYTES == AMD_CONTROL_AT => Ok(TpmInterface::Crb),
        other => Err(UnsupportedStartMethod(other)),
    };
    let log = table.u32_at(LOG_BYTES_AT).zip(table.u64_at(LOG_ADDRESS_AT));
    let log = log.filter(|(bytes, address)| *bytes != 0 && *address != 0);
    Some(TpmTable {
        interface,
        control_address,
        log: log.map(|(bytes, address)| TpmLogArea { address, bytes }),
    })
}
