//! Finds the TPM that the ACPI tables describe.

use super::notes::{Missing, note_missing};
use crate::config::Config;
use rayos_drivers::acpi::Acpi;
use rayos_platform::memory::DeviceRegisters;
use rayos_tpm::{REGISTERS_ADDRESS, REGISTERS_BYTES, TpmDevice};

/// Maps and probes the TPM; sends no commands yet.
pub fn start(acpi: &Acpi, config: &Config, missing: &mut Missing) -> Option<TpmDevice> {
    let table = acpi.tpm?;
    if !config.is_tpm_used {
        note_missing(missing, "tpm", "disabled by tpm=off");
        return None;
    }
    let registers = match DeviceRegisters::map(REGISTERS_ADDRESS, REGISTERS_BYTES, "tpm") {
        Ok(registers) => registers,
        Err(_) => {
            note_missing(missing, "tpm", "its registers cannot be mapped");
            return None;
        }
    };
    match rayos_tpm::open(registers, &table) {
        Ok(device) => Some(device),
        Err(reason) => {
            note_missing(missing, "tpm", reason);
            None
        }
    }
}
