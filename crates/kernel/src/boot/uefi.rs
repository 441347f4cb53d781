//! The firmware's variables: boot entries for `install`, and the last panic.

use super::notes::log;
use crate::failure::PANIC_VARIABLE;
use crate::records::CRASH_GUARD;
use alloc::boxed::Box;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::last_panic::LastPanic;
use rayos_base::log::Level;
use rayos_base::panic_variable::{PanicVariable, VariableStore};
use rayos_boot::{PANIC_VARIABLE_NAME, PANIC_VARIABLE_VENDOR};
use rayos_partition::UefiVariables;
use rayos_platform::arch::uefi::{GLOBAL_VARIABLE, UefiRuntime, VendorGuid};

const PANIC_VENDOR: VendorGuid = [
    PANIC_VARIABLE_VENDOR as u64,
    (PANIC_VARIABLE_VENDOR >> 64) as u64,
];

pub(super) struct FirmwareVariables(pub UefiRuntime);

impl UefiVariables for FirmwareVariables {
    fn get(&mut self, name: &str) -> Result<Vec<u8>, String> {
        let result = self.0.get_variable(&GLOBAL_VARIABLE, name);
        result.map_err(|it| it.to_string())
    }

    fn set(&mut self, name: &str, value: &[u8]) -> Result<(), String> {
        let result = self.0.set_variable(&GLOBAL_VARIABLE, name, value);
        result.map_err(|it| it.to_string())
    }
}

struct PanicStore(UefiRuntime);

impl VariableStore for PanicStore {
    fn read(&mut self) -> Option<Vec<u8>> {
        let result = self.0.get_variable(&PANIC_VENDOR, PANIC_VARIABLE_NAME);
        if let Err(error) = result {
            log(
                Level::Warn,
                format_args!("a panic will be kept only in memory: {error}"),
            );
        }
        result.ok()
    }

    fn write(&mut self, value: &[u8]) -> Option<()> {
        self.0
            .set_variable(&PANIC_VENDOR, PANIC_VARIABLE_NAME, value)
            .ok()
    }

    fn free_bytes(&mut self) -> Option<u64> {
        self.0.free_variable_bytes().ok()
    }
}

/// Lets panics be saved in the firmware. Returns the saved panic, unless RAM has kept a record, which is never older.
pub(super) fn open_panic_variable(runtime: UefiRuntime, has_ram_record: bool) -> Option<LastPanic> {
    let guard = (!has_ram_record).then_some(&CRASH_GUARD);
    let (variable, last) = PanicVariable::open(Box::new(PanicStore(runtime)), guard)?;
    PANIC_VARIABLE.with(|slot| *slot = Some(variable));
    last.filter(|_| !has_ram_record)
}

pub(super) fn delete_panic_variable() {
    PANIC_VARIABLE.with(|slot| {
        if let Some(variable) = slot {
            variable.delete();
        }
    });
}
