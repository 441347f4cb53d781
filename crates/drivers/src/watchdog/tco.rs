//! Intel's TCO timer (ICH9 data sheet, 13.9), in chipsets from ICH6 on.
//!
//! The timer resets the machine when it expires for the second time, unless the bit NO_REBOOT is set. The generations
//! differ in where they keep that bit and the timer's address.

use super::{MapRegisters, TIMEOUT_MS, Watchdog};
use crate::acpi::Register;
use crate::pci::config::{ConfigSpace, PciAddress, SharedRegisters};

const INTEL: u16 = 0x8086;
const LPC: PciAddress = PciAddress::of_chipset(0x1f, 0);
const P2SB: PciAddress = PciAddress::of_chipset(0x1f, 1);
const SMBUS: PciAddress = PciAddress::of_chipset(0x1f, 4);
/// The SMBus controllers of the 100 and 200 series, and of the later chipsets that are derived from them.
const SUNRISE_POINT: [u16; 6] = [0x9d23, 0xa123, 0xa1a3, 0xa223, 0xa2a3, 0xa3a3];

const RELOAD: usize = 0x00;
const STATUS_1: usize = 0x04;
const STATUS_2: usize = 0x06;
const CONTROL: usize = 0x08;
const TIMER: usize = 0x12;
const REGISTER_BYTES: usize = 0x20;

/// Bit of `STATUS_1`.
const TIMEOUT: u16 = 1 << 3;
/// Bit of `STATUS_2`.
const SECOND_TIMEOUT: u16 = 1 << 1;
/// Bits of `CONTROL`. Writing a one to `NMI_NOW` toggles an NMI.
const NO_REBOOT: u16 = 1 << 0;
const NMI_NOW: u16 = 1 << 8;
const HALT: u16 = 1 << 11;

const TICKS_MASK: u16 = 0x3ff;
const TICKS_AFTER_RESET: u16 = 4;
const TICK_MS: u32 = 600;
const TICKS: u16 = (TIMEOUT_MS / TICK_MS) as u16;

pub(super) struct Tco {
    registers: SharedRegisters,
    no_reboot: NoRebootBit,
}

enum NoRebootBit {
    /// From the 300 series on.
    InControl,
    InMemory {
        register: SharedRegisters,
        bit: u32,
    },
}

fn is_intel(pci: &dyn ConfigSpace, function: PciAddress, class: u16) -> bool {
    const CLASS: u8 = 0x0a;
    pci.read_u16(function, 0) == INTEL && pci.read_u16(function, CLASS) == class
}

/// Reads the address of the private configuration registers from the sideband bridge, which the firmware hides.
fn sideband_base(pci: &dyn ConfigSpace) -> Option<u64> {
    const SBREG_BAR: u8 = 0x10;
    const P2SB_CONTROL: u8 = 0xe0;
    const HIDE: u16 = 1 << 8;
    let is_hidden = pci.read_u16(P2SB, 0) != INTEL;
    if is_hidden {
        pci.write_u16(P2SB, P2SB_CONTROL, 0);
    }
    let is_present = pci.read_u16(P2SB, 0) == INTEL;
    let low = pci.read_u32(P2SB, SBREG_BAR) & !0xf;
    let high = pci.read_u32(P2SB, SBREG_BAR + 4);
    if is_hidden {
        pci.write_u16(P2SB, P2SB_CONTROL, HIDE);
    }

    let base = u64::from(high) << 32 | u64::from(low);
    (is_present && base != 0).then_some(base)
}

impl Tco {
    pub(super) fn find(pci: &dyn ConfigSpace, map: MapRegisters<'_>) -> Option<Self> {
        const SMBUS_CLASS: u16 = 0x0c05;
        const ISA_BRIDGE_CLASS: u16 = 0x0601;
        if is_intel(pci, SMBUS, SMBUS_CLASS) {
            Self::at_smbus(pci, map)
        } else if is_intel(pci, LPC, ISA_BRIDGE_CLASS) {
            Self::at_lpc(pci, map)
        } else {
            None
        }
    }

    /// From the 100 series on, the SMBus controller has the timer's address.
    fn at_smbus(pci: &dyn ConfigSpace, map: MapRegisters<'_>) -> Option<Self> {
        const DEVICE_ID: u8 = 0x02;
        const TCO_BASE: u8 = 0x50;
        const TCO_CONTROL: u8 = 0x54;
        const BASE_ENABLED: u32 = 1 << 8;
        const SMBUS_GENERAL_CONTROL: u64 = 0xc6_000c;
        /// Atom C3000 keeps NO_REBOOT in yet another place.
        const DENVERTON: u16 = 0x19df;
        if pci.read_u16(SMBUS, DEVICE_ID) == DENVERTON {
            return None;
        }

        let base = pci.read_u32(SMBUS, TCO_BASE) & 0xffe0;
        if base == 0 || pci.read_u32(SMBUS, TCO_CONTROL) & BASE_ENABLED == 0 {
            return None;
        }

        let no_reboot = if SUNRISE_POINT.contains(&pci.read_u16(SMBUS, DEVICE_ID)) {
            let address = sideband_base(pci)?.checked_add(SMBUS_GENERAL_CONTROL)?;
            NoRebootBit::InMemory {
                register: map(Register::memory(address), 4)?,
                bit: 1 << 1,
            }
        } else {
            NoRebootBit::InControl
        };
        Some(Self {
            registers: map(Register::port(base.into()), REGISTER_BYTES)?,
            no_reboot,
        })
    }

    /// Before the 100 series, the timer is part of the LPC bridge's power management registers.
    fn at_lpc(pci: &dyn ConfigSpace, map: MapRegisters<'_>) -> Option<Self> {
        const PM_BASE: u8 = 0x40;
        const ACPI_CONTROL: u8 = 0x44;
        const ROOT_COMPLEX_BASE: u8 = 0xf0;
        const ACPI_ENABLED: u8 = 1 << 7;
        const ROOT_COMPLEX_ENABLED: u32 = 1;
        const TCO_OFFSET: u64 = 0x60;
        const GENERAL_CONTROL: u64 = 0x3410;
        let base = u64::from(pci.read_u32(LPC, PM_BASE) & 0xff80);
        let root_complex = pci.read_u32(LPC, ROOT_COMPLEX_BASE);
        let has_ports = base != 0 && pci.read_u8(LPC, ACPI_CONTROL) & ACPI_ENABLED != 0;
        if !has_ports || root_complex & ROOT_COMPLEX_ENABLED == 0 {
            return None;
        }

        let address = u64::from(root_complex & !0x3fff) + GENERAL_CONTROL;
        Some(Self {
            registers: map(Register::port(base + TCO_OFFSET), REGISTER_BYTES)?,
            no_reboot: NoRebootBit::InMemory {
                register: map(Register::memory(address), 4)?,
                bit: 1 << 5,
            },
        })
    }

    /// Sets or clears a bit of `CONTROL`. Returns whether the chipset has accepted that.
    fn try_set_control(&self, bit: u16, is_set: bool) -> bool {
        let wanted = if is_set { bit } else { 0 };
        let others = self.registers.read_u16(CONTROL) & !(bit | NMI_NOW);
        self.registers.write_u16(CONTROL, others | wanted);
        self.registers.read_u16(CONTROL) & bit == wanted
    }

    /// Clears NO_REBOOT. A strap on the board can hold it set.
    fn try_allow_reboot(&self) -> bool {
        match &self.no_reboot {
            NoRebootBit::InControl => self.try_set_control(NO_REBOOT, false),
            NoRebootBit::InMemory { register, bit } => {
                register.write_u32(0, register.read_u32(0) & !bit);
                register.read_u32(0) & bit == 0
            }
        }
    }

    fn ticks(&self) -> u16 {
        self.registers.read_u16(TIMER) & TICKS_MASK
    }
}

impl Watchdog for Tco {
    fn name(&self) -> &'static str {
        "Intel TCO"
    }

    fn has_fired(&self) -> bool {
        // A timer that the firmware has left alone expires during every boot, and only NO_REBOOT prevents the reset.
        let is_running = self.registers.read_u16(CONTROL) & HALT == 0;
        let is_left_alone = is_running && self.ticks() == TICKS_AFTER_RESET;
        let status = self.registers.read_u16(STATUS_2);
        status != u16::MAX && status & SECOND_TIMEOUT != 0 && !is_left_alone
    }

    fn start(&self) -> Result<(), &'static str> {
        if !self.try_set_control(HALT, true) {
            return Err("its timer cannot be stopped");
        }
        let reserved = self.registers.read_u16(TIMER) & !TICKS_MASK;
        self.registers.write_u16(TIMER, reserved | TICKS);
        if self.ticks() != TICKS {
            return Err("its timeout cannot be set");
        }

        // An old timeout must not count once reboots are allowed.
        self.feed();
        self.registers.write_u16(STATUS_1, TIMEOUT);
        self.registers.write_u16(STATUS_2, SECOND_TIMEOUT);
        if !self.try_allow_reboot() || !self.try_set_control(HALT, false) {
            return Err("the board or its firmware has disabled it");
        }
        self.feed();
        Ok(())
    }

    fn feed(&self) {
        self.registers.write_u16(RELOAD, 1);
    }

    fn stop(&self) {
        self.try_set_control(HALT, true);
    }
}
