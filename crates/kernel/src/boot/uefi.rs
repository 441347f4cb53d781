//! Gives `install` the firmware's variables.

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_partition::UefiVariables;
use rayos_platform::arch::uefi::UefiRuntime;

pub(super) struct FirmwareVariables(pub UefiRuntime);

impl UefiVariables for FirmwareVariables {
    fn get(&mut self, name: &str) -> Result<Vec<u8>, String> {
        self.0.get_variable(name).map_err(|it| it.to_string())
    }

    fn set(&mut self, name: &str, value: &[u8]) -> Result<(), String> {
        let result = self.0.set_variable(name, value);
        result.map_err(|it| it.to_string())
    }
}
