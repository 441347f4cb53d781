//! The `TPM2` table (TCG ACPI Specification 1.4, 8).

use super::tables::Table;
use rayos_base::tpm::{TpmInterface, TpmLogArea, TpmTable, UnsupportedStartMethod};

/// The offset of the control area's address, which follows the platform class and two reserved bytes.
const CONTROL_AT: usize = 40;
const START_METHOD_AT: usize = 48;
/// The offset of the log's size, which follows the twelve parameter bytes of the start method.
const LOG_BYTES_AT: usize = 64;
const LOG_ADDRESS_AT: usize = 68;

/// Parses the table. Returns `None` if it is too short to contain the start method.
pub(crate) fn parse(table: &Table) -> Option<TpmTable> {
    let interface = match table.u32_at(START_METHOD_AT)? {
        6 => Ok(TpmInterface::Tis),
        7 => Ok(TpmInterface::Crb),
        other => Err(UnsupportedStartMethod(other)),
    };
    let log = table.u32_at(LOG_BYTES_AT).zip(table.u64_at(LOG_ADDRESS_AT));
    let log = log.filter(|(bytes, address)| *bytes != 0 && *address != 0);
    Some(TpmTable {
        interface,
        control_address: table.u64_at(CONTROL_AT)?,
        log: log.map(|(bytes, address)| TpmLogArea { address, bytes }),
    })
}
