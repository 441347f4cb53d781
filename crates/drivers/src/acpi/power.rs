//! The FADT (ACPI 6.5, 5.2.9): how to reset and power off.

use super::Acpi;
use super::tables::{Reader, Table};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AddressSpace {
    Memory,
    Port,
}

/// A register in memory or I/O space.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Register {
    pub space: AddressSpace,
    pub address: u64,
}

impl Register {
    pub(crate) const fn memory(address: u64) -> Self {
        let space = AddressSpace::Memory;
        Self { space, address }
    }

    pub(crate) const fn port(address: u64) -> Self {
        let space = AddressSpace::Port;
        Self { space, address }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ResetMethod {
    pub register: Register,
    pub value: u8,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PowerOffMethod {
    /// Write `value_a` and `value_b` to the two control blocks (the second may be absent).
    Control {
        a: u16,
        value_a: u16,
        b: Option<u16>,
        value_b: u16,
    },
    /// On hardware-reduced ACPI, write one byte to the sleep control register.
    Sleep { register: Register, value: u8 },
}

/// A power button that is reported as an ACPI fixed event (4.8.2.2.1.1). Handling it needs no AML interpreter.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PowerButton {
    pub irq: u8,
    /// The PM1 control register. Its bit 0 (SCI_EN) says whether events raise the system control interrupt.
    pub control: u16,
    /// The SMI command port, and the value that makes the firmware set SCI_EN.
    pub acpi_enable: Option<(u16, u8)>,
    pub fixed_events: [Option<EventBlock>; 2],
    pub general_events: [Option<EventBlock>; 2],
}

/// The starting I/O ports of an event block's status registers and of its enable registers.
pub(crate) type EventBlock = (u16, u16);

const BUTTON_NEEDS_AML: u32 = 1 << 4;
const SLEEP_ENABLE: u16 = 1 << 13;
const SLEEP_ENABLE_REDUCED: u8 = 1 << 5;
const HARDWARE_REDUCED: u32 = 1 << 20;
const HAS_RESET: u32 = 1 << 10;

pub(crate) fn parse(table: &Table, acpi: &mut Acpi, sleep_types: Option<(u8, u8)>) {
    let flags = table.u32_at(112).unwrap_or(0);
    if flags & HAS_RESET != 0
        && let Some(register) = register_at(table, 116)
        && let Some(value) = table.u8_at(128)
    {
        acpi.reset = Some(ResetMethod { register, value });
    }
    acpi.sci = table.u16_at(46);
    acpi.century = table.u8_at(108).filter(|register| *register != 0);
    let is_reduced = flags & HARDWARE_REDUCED != 0;
    acpi.pm_timer = pm_timer(table).filter(|_| !is_reduced);
    acpi.power_button =
        power_button(table).filter(|_| !is_reduced && flags & BUTTON_NEEDS_AML == 0);
    acpi.power_off = sleep_types.and_then(|(type_a, type_b)| {
        if is_reduced {
            register_at(table, 244).map(|register| PowerOffMethod::Sleep {
                register,
                value: type_a << 2 | SLEEP_ENABLE_REDUCED,
            })
        } else {
            control_blocks(table).map(|(a, b)| PowerOffMethod::Control {
                a,
                value_a: u16::from(type_a) << 10 | SLEEP_ENABLE,
                b,
                value_b: u16::from(type_b) << 10 | SLEEP_ENABLE,
            })
        }
    });
}

/// The port in a 32-bit field. Each register block also has an extended field, which takes precedence.
fn port_at(table: &Table, offset: usize) -> Option<u16> {
    const BLOCKS: usize = 56;
    const EXTENDED_BLOCKS: usize = 148;
    let block = offset.checked_sub(BLOCKS).map(|it| it / 4);
    let address = match block.and_then(|it| register_at(table, EXTENDED_BLOCKS + 12 * it)) {
        Some(register) if register.space == AddressSpace::Port => register.address,
        _ => table.u32_at(offset)?.into(),
    };
    u16::try_from(address).ok().filter(|port| *port != 0)
}

/// The port in X_PM_TMR_BLK, or else in PM_TMR_BLK. PM_TMR_LEN is 4 if the timer exists.
fn pm_timer(table: &Table) -> Option<u16> {
    port_at(table, 76).filter(|_| table.u8_at(91) == Some(4))
}

fn control_blocks(table: &Table) -> Option<(u16, Option<u16>)> {
    Some((port_at(table, 64)?, port_at(table, 68)))
}

fn power_button(table: &Table) -> Option<PowerButton> {
    let block = |port, length| {
        let port = port_at(table, port)?;
        let bytes = u16::from(table.u8_at(length)?);
        port.checked_add(bytes)
            .filter(|_| bytes >= 2)
            .map(|_| (port, port + bytes / 2))
    };
    Some(PowerButton {
        irq: table.u16_at(46)?.try_into().ok()?,
        control: port_at(table, 64)?,
        acpi_enable: port_at(table, 48).zip(table.u8_at(52)),
        fixed_events: [Some(block(56, 88)?), block(60, 88)],
        general_events: [block(80, 92), block(84, 93)],
    })
}

/// A generic address (5.2.3.2) in memory or I/O space.
pub(super) fn register_at(table: &Table, offset: usize) -> Option<Register> {
    let space = match table.u8_at(offset)? {
        0 => AddressSpace::Memory,
        1 => AddressSpace::Port,
        _ => return None,
    };
    let address = table.u64_at(offset + 4)?;
    let is_valid = address != 0 && (space == AddressSpace::Memory || address <= 0xffff);
    is_valid.then_some(Register { space, address })
}

pub(crate) fn dsdt<'a>(table: &Table, read: Reader<'_, 'a>) -> Option<Table<'a>> {
    let wide = table.u64_at(140).filter(|address| *address != 0);
    let address = wide.or_else(|| table.u32_at(40).map(u64::from))?;
    Table::read(address, read).filter(|it| it.signature() == b"DSDT")
}

/// Whether the flag for the 8042 in IAPC_BOOT_ARCH is clear (5.2.9.3). The field exists since revision 3.
pub(crate) fn denies_i8042(table: &Table) -> bool {
    const HAS_8042: u16 = 1 << 1;
    let flags = table.u16_at(109).filter(|_| table.u8_at(8) >= Some(3));
    flags.is_some_and(|it| it & HAS_8042 == 0)
}
