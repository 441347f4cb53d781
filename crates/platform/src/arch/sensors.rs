//! Reads the machine-check banks and the thermal sensor of the running core.

use raw_cpuid::CpuId;
use rayos_base::sensors::{Sensors, decode_corrected_errors, decode_thermal_margin};
use x86_64::registers::model_specific::Msr;

const MACHINE_CHECK_CAPABILITIES: u32 = 0x179;
const FIRST_BANK_STATUS: u32 = 0x401;
/// Number of banks that have architectural MSR addresses.
const BANKS_MAX: u32 = 32;
const THERMAL_STATUS: u32 = 0x19c;

/// Reads the sensors and clears the corrected errors that were counted.
pub fn read() -> Sensors {
    let cpuid = CpuId::new();
    let has_banks = cpuid.get_feature_info().is_some_and(|it| it.has_mca());
    let has_thermometer = cpuid
        .get_thermal_power_info()
        .is_some_and(|it| it.has_dts());
    // SAFETY: CPUID reports that the register exists, and reading it has no side effects.
    let thermal = has_thermometer.then(|| unsafe { Msr::new(THERMAL_STATUS).read() });
    // SAFETY: as above.
    let capabilities = has_banks.then(|| unsafe { Msr::new(MACHINE_CHECK_CAPABILITIES).read() });
    Sensors {
        corrected_errors: capabilities.and_then(take_errors),
        thermal_margin: thermal.and_then(decode_thermal_margin),
    }
}

fn take_errors(capabilities: u64) -> Option<u64> {
    let banks = u32::from(capabilities as u8).min(BANKS_MAX);
    let has_counters = capabilities & 1 << 10 != 0;
    let errors = (0..banks).map(|bank| {
        let mut status = Msr::new(FIRST_BANK_STATUS + 4 * bank);
        // SAFETY: the capabilities say that the bank exists.
        let errors = decode_corrected_errors(unsafe { status.read() }, has_counters);
        if errors > 0 {
            // SAFETY: software may write 0 to this register. Doing so frees the bank for the next error.
            unsafe { status.write(0) };
        }
        errors
    });
    (banks > 0).then(|| errors.sum())
}
