//! Routes a legacy interrupt line to its handler.

use rayos_drivers::acpi::{Acpi, IrqOverride};
use rayos_platform::arch::{apic, interrupts, io_apic};

/// Routes a legacy interrupt to the boot core.
pub(super) fn route(
    acpi: &Acpi,
    irq: u8,
    source: &'static str,
    run: fn(usize),
) -> Result<(), &'static str> {
    route_line(acpi.line_of(irq), source, run)
}

pub(super) fn route_line(
    line: IrqOverride,
    source: &'static str,
    run: fn(usize),
) -> Result<(), &'static str> {
    let vector = interrupts::allocate(source, Some(line.line), 0, run, 0)
        .ok_or("no free interrupt vector")?;
    let signal = io_apic::LineMode {
        is_active_low: line.is_active_low,
        is_level: line.is_level,
    };
    match io_apic::route(line.line, vector, apic::id(), signal) {
        true => Ok(()),
        false => Err("no I/O APIC handles its interrupt"),
    }
}
