//! Finds the TPM that the ACPI tables describe.

use super::notes::{MissingDevices, note_missing};
use crate::config::Config;
use rayos_drivers::acpi::Acpi;
use rayos_platform::memory::DeviceRegisters;
use rayos_tpm::{REGISTERS_ADDRESS, REGISTERS_BYTES, TpmDevice};

/// Maps and probes the TPM; sends no commands yet.
pub(crate) fn probe_tpm(
    acpi: &Acpi,
    config: &Config,
    missing: &mut MissingDevices,
) -> Option<TpmDevice> {
    let table = acpi.tpm?;
    if !config.is_tpm_used {
        note_missing(missing, "tpm", "disabled by tpm=off");
        return None;
    }
    let registers = DeviceRegisters::map(REGISTERS_ADDRESS, REGISTERS_BYTES, "tpm");
    let registers = registers.map_err(|_| "its registers cannot be mapped");
    let device = registers.and_then(|registers| rayos_tpm::open(registers, &table));
    device
        .map_err(|reason| note_missing(missing, "tpm", reason))
        .ok()
}
