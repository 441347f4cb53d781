//! Finds the TPM that the ACPI tables describe.

use super::notes::{MissingDevices, note_missing};
use crate::cmdline::Config;
use alloc::boxed::Box;
use rayos_drivers::acpi::Acpi;
use rayos_platform::memory::DeviceRegisters;
use rayos_tpm::TpmDevice;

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
    let device = rayos_tpm::open(&table, &|address, bytes| {
        let registers = DeviceRegisters::map(address, bytes, "tpm").ok()?;
        Some(Box::new(registers))
    });
    device
        .map_err(|reason| note_missing(missing, "tpm", reason))
        .ok()
}
