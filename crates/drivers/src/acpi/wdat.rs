//! The watchdog action table, WDAT.
//!
//! See Microsoft's Hardware Watchdog Timers Design Specification.

use super::power::{AddressSpace, Register, register_at};
use super::tables::Table;
use rayos_base::fixed::Vec;

/// A table for Intel's TCO timer has about twenty.
const INSTRUCTIONS_MAX: usize = 48;
const ENTRIES_AT: usize = 68;
const ENTRY_BYTES: usize = 24;
const ENABLED: u8 = 1;

/// A watchdog that the firmware describes as register accesses for each action.
#[derive(Clone, Debug)]
pub struct WdatTable {
    /// The time of one count.
    pub period_ms: u32,
    pub count_min: u32,
    pub count_max: u32,
    pub instructions: Vec<WdatInstruction, INSTRUCTIONS_MAX>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WdatInstruction {
    pub action: u8,
    pub operation: WdatOperation,
    /// Whether a write keeps the bits outside the mask.
    pub preserves: bool,
    pub register: Register,
    /// The width of the access: 1, 2 or 4 bytes.
    pub bytes: u8,
    /// The position of `mask` and `value` in the register, below 32.
    pub shift: u8,
    pub value: u32,
    pub mask: u32,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WdatOperation {
    ReadValue,
    ReadCountdown,
    WriteValue,
    WriteCountdown,
}

/// Returns `None` if the watchdog is disabled, belongs to a PCI function, or has an instruction that cannot be run.
pub(crate) fn parse(table: &Table) -> Option<WdatTable> {
    let is_pci_function = table.bytes().get(42..45)? != [0xff; 3];
    if is_pci_function || table.u8_at(60)? & ENABLED == 0 {
        return None;
    }

    let mut instructions = Vec::new();
    for index in 0..table.u32_at(64)? as usize {
        let instruction = parse_instruction(table, ENTRIES_AT + index * ENTRY_BYTES)?;
        instructions.push(instruction).ok()?;
    }
    Some(WdatTable {
        period_ms: table.u32_at(48)?,
        count_max: table.u32_at(52)?,
        count_min: table.u32_at(56)?,
        instructions,
    })
}

fn parse_instruction(table: &Table, at: usize) -> Option<WdatInstruction> {
    const PRESERVE_REGISTER: u8 = 0x80;
    const RTC_PORTS: core::ops::Range<u64> = 0x70..0x74;
    let register = register_at(table, at + 4)?;
    // Some tables keep state in the RTC's memory, whose index port the RTC's driver uses without a lock.
    if register.space == AddressSpace::Port && RTC_PORTS.contains(&register.address) {
        return None;
    }

    let flags = table.u8_at(at + 1)?;
    let operation = match flags & !PRESERVE_REGISTER {
        0 => WdatOperation::ReadValue,
        1 => WdatOperation::ReadCountdown,
        2 => WdatOperation::WriteValue,
        3 => WdatOperation::WriteCountdown,
        _ => return None,
    };
    let access_size = table.u8_at(at + 7).filter(|size| (1..=3).contains(size))?;
    Some(WdatInstruction {
        action: table.u8_at(at)?,
        operation,
        preserves: flags & PRESERVE_REGISTER != 0,
        register,
        bytes: 1 << (access_size - 1),
        shift: table.u8_at(at + 6).filter(|shift| *shift < 32)?,
        value: table.u32_at(at + 16)?,
        mask: table.u32_at(at + 20)?,
    })
}
