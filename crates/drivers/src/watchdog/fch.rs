//! The watchdog of AMD's controller hub (FCH), in processors from Zen on.

use super::{MapRegisters, TIMEOUT_MS, Watchdog};
use crate::acpi::Register;
use crate::pci::config::{ConfigSpace, PciAddress, SharedRegisters};

const SMBUS: PciAddress = PciAddress::of_chipset(0x14, 0);
/// The device and the vendor.
const SMBUS_ID: u32 = 0x790b_1022;
const REVISION: u8 = 0x08;
/// Earlier revisions have other power management registers.
const REVISION_MIN: u8 = 0x49;

/// Both blocks are in the hub's fixed range of ACPI registers.
const PM_ADDRESS: u64 = 0xfed8_0300;
const TIMER_ADDRESS: u64 = 0xfed8_0b00;
const BLOCK_BYTES: usize = 8;

/// Bytes of the power management block, each with its bits.
const PM_DECODE: usize = 0;
const TIMER_ENABLED: u8 = 1 << 7;
const PM_TIMER_CONFIG: usize = 3;
const COUNTS_SECONDS: u8 = 0b0011;
const TIMER_OFF: u8 = 0b1100;
const PM_ISA_CONTROL: usize = 4;
const MMIO_ENABLED: u8 = 1 << 1;

const CONTROL: usize = 0;
const COUNT: usize = 4;
/// Bits of `CONTROL`. Writing a one clears `FIRED`. Bit 2 stays clear, or the watchdog would switch the machine off.
const RUN: u32 = 1 << 0;
const FIRED: u32 = 1 << 1;
const DISABLED: u32 = 1 << 3;
const TRIGGER: u32 = 1 << 7;

pub(super) struct Fch {
    pm: SharedRegisters,
    timer: SharedRegisters,
}

impl Fch {
    /// Also enables the timer's registers, which `has_fired` needs. The timer is left stopped.
    pub(super) fn find(pci: &dyn ConfigSpace, map: MapRegisters<'_>) -> Option<Self> {
        if pci.read_u32(SMBUS, 0) != SMBUS_ID || pci.read_u8(SMBUS, REVISION) < REVISION_MIN {
            return None;
        }
        let pm = map(Register::memory(PM_ADDRESS), BLOCK_BYTES)?;
        let timer = map(Register::memory(TIMER_ADDRESS), BLOCK_BYTES)?;
        let isa_control = pm.read_u8(PM_ISA_CONTROL);
        if isa_control == u8::MAX || isa_control & MMIO_ENABLED == 0 {
            return None;
        }

        // The unit comes first: the timer may run as soon as it is enabled, and its default unit is much shorter.
        let config = pm.read_u8(PM_TIMER_CONFIG);
        pm.write_u8(PM_TIMER_CONFIG, config & !TIMER_OFF | COUNTS_SECONDS);
        pm.write_u8(PM_DECODE, pm.read_u8(PM_DECODE) | TIMER_ENABLED);
        let fch = Self { pm, timer };
        fch.stop();
        Some(fch)
    }
}

impl Watchdog for Fch {
    fn name(&self) -> &'static str {
        "AMD FCH"
    }

    fn has_fired(&self) -> bool {
        self.timer.read_u32(CONTROL) & (FIRED | DISABLED) == FIRED
    }

    fn start(&self) -> Result<(), &'static str> {
        let counts_seconds = self.pm.read_u8(PM_TIMER_CONFIG) & COUNTS_SECONDS == COUNTS_SECONDS;
        if !counts_seconds || self.timer.read_u32(CONTROL) & DISABLED != 0 {
            return Err("the firmware has disabled it");
        }
        self.timer.write_u32(CONTROL, FIRED);
        self.timer.write_u32(COUNT, TIMEOUT_MS / 1000);
        // The trigger, which loads the count, works only in a write after the one that starts the timer.
        self.timer.write_u32(CONTROL, RUN);
        self.feed();
        Ok(())
    }

    fn feed(&self) {
        self.timer.write_u32(CONTROL, RUN | TRIGGER);
    }

    fn stop(&self) {
        self.timer.write_u32(CONTROL, 0);
    }
}
