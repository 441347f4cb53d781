//! Runs the actions of an ACPI watchdog table.

use super::{MapRegisters, TIMEOUT_MIN_MS, TIMEOUT_MS, Watchdog};
use crate::acpi::{WdatInstruction, WdatOperation, WdatTable};
use crate::pci::config::SharedRegisters;
use alloc::vec::Vec;

const RESET: u8 = 1;
const SET_COUNTDOWN: u8 = 6;
const SET_RUNNING: u8 = 9;
const SET_STOPPED: u8 = 11;
const SET_REBOOT: u8 = 17;
const GET_STATUS: u8 = 32;
const SET_STATUS: u8 = 33;

pub(super) struct Wdat {
    steps: Vec<Step>,
    count: u32,
}

struct Step {
    instruction: WdatInstruction,
    register: SharedRegisters,
}

impl Wdat {
    /// Returns `None` if the table lacks an action, or cannot set a safe timeout.
    pub(super) fn new(table: &WdatTable, map: MapRegisters<'_>) -> Option<Self> {
        let count = TIMEOUT_MS
            .checked_div(table.period_ms)?
            .min(table.count_max);
        let has = |action| table.instructions.iter().any(|it| it.action == action);
        let is_complete = [RESET, SET_COUNTDOWN, SET_RUNNING, SET_STOPPED]
            .into_iter()
            .all(has);
        if !is_complete || count < table.count_min || count * table.period_ms < TIMEOUT_MIN_MS {
            return None;
        }

        let mut steps = Vec::new();
        for &instruction in table.instructions.iter() {
            let writes_count = instruction.operation == WdatOperation::WriteCountdown;
            if writes_count && count & !instruction.mask != 0 {
                return None;
            }
            steps.push(Step {
                instruction,
                register: map(instruction.register, instruction.bytes.into())?,
            });
        }
        Some(Self { steps, count })
    }

    /// Runs the instructions of an action in order. Returns whether the last comparison held.
    fn run(&self, action: u8) -> bool {
        let mut is_equal = false;
        for step in self
            .steps
            .iter()
            .filter(|it| it.instruction.action == action)
        {
            let WdatInstruction {
                shift, mask, value, ..
            } = step.instruction;
            match step.instruction.operation {
                WdatOperation::ReadValue => is_equal = (step.read() >> shift) & mask == value,
                WdatOperation::ReadCountdown => {}
                WdatOperation::WriteValue => step.write(value),
                WdatOperation::WriteCountdown => step.write(self.count),
            }
        }
        is_equal
    }
}

impl Step {
    fn read(&self) -> u32 {
        match self.instruction.bytes {
            1 => self.register.read_u8(0).into(),
            2 => self.register.read_u16(0).into(),
            _ => self.register.read_u32(0),
        }
    }

    fn write(&self, field: u32) {
        let WdatInstruction { shift, mask, .. } = self.instruction;
        let mut value = (field & mask) << shift;
        if self.instruction.preserves {
            value |= self.read() & !(mask << shift);
        }
        match self.instruction.bytes {
            1 => self.register.write_u8(0, value as u8),
            2 => self.register.write_u16(0, value as u16),
            _ => self.register.write_u32(0, value),
        }
    }
}

impl Watchdog for Wdat {
    fn name(&self) -> &'static str {
        "ACPI WDAT"
    }

    fn has_fired(&self) -> bool {
        self.run(GET_STATUS)
    }

    fn start(&self) -> Result<(), &'static str> {
        // Some timers take the count only while they are stopped, and others reload it only while they run.
        for action in [
            SET_STOPPED,
            SET_STATUS,
            SET_COUNTDOWN,
            RESET,
            SET_REBOOT,
            SET_RUNNING,
            RESET,
        ] {
            self.run(action);
        }
        Ok(())
    }

    fn feed(&self) {
        self.run(RESET);
    }

    fn stop(&self) {
        self.run(SET_STOPPED);
    }
}
