//! Finds the TPM that the ACPI tables describe.

use super::notes::{Missing, note_missing};
use crate::config::Config;
use alloc::boxed::Box;
use rayos_base::tpm::TpmPort;
use rayos_drivers::acpi::Acpi;
use rayos_platform::memory::DeviceRegisters;
use rayos_tpm::{REGISTERS_ADDRESS, REGISTERS_BYTES};

/// Maps and probes the TPM; sends no commands yet.
pub fn start(
    acpi: &Acpi,
    config: &Config,
    missing: &mut Missing,
) -> Option<Box<dyn TpmPort + Send>> {
    let table = acpi.tpm?;
    if !config.is_tpm_used {
        note_missing(missing, "tpm", "disabled by tpm=off");
        return None;
    }
    let registers = DeviceRegisters::map(REGISTERS_ADDRESS, REGISTERS_BYTES, "tpm");
    let registers = registers.map_err(|_| "its registers cannot be mapped");
    let port = registers.and_then(|registers| rayos_tpm::open(registers, &table));
    port.map_err(|reason| note_missing(missing, "tpm", reason))
        .ok()
}
