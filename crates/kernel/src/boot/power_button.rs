//! The ACPI power button, which hypervisors also use to shut a guest down.

use super::control;
use super::interrupt_lines::route_line;
use super::notes::{Missing, note_missing};
use core::sync::atomic::{AtomicBool, Ordering::Relaxed};
use rayos_drivers::acpi::{Acpi, PowerButton};
use rayos_platform::arch::port;
use spin::Once;

/// Power button bit in the fixed-event status and enable registers (ACPI 6.5, 4.8.3.1).
const PRESSED: u16 = 1 << 8;

static BUTTON: Once<PowerButton> = Once::new();
static IS_PRESSED: AtomicBool = AtomicBool::new(false);

pub fn start(acpi: &Acpi, missing: &mut Missing) {
    let Some(button) = acpi.power_button else {
        return;
    };
    BUTTON.call_once(|| button);
    if let Some((command, value)) = button
        .acpi_enable
        .filter(|_| port::read_u16(button.control) & 1 == 0)
    {
        port::write_u8(command, value);
    }
    disable_other_events(&button);
    for (status, _) in button.fixed_events.into_iter().flatten() {
        // Clear the press that switched the machine on.
        port::write_u16(status, PRESSED);
    }
    let mut line = acpi.line_of(button.irq);
    // Unlike other legacy interrupts, the SCI is level-triggered and active low unless overridden (5.2.9).
    if !acpi.overrides.contains(&line) {
        (line.is_level, line.is_active_low) = (true, true);
    }
    if let Err(reason) = route_line(line, "power button", on_interrupt) {
        note_missing(missing, "power button", reason);
    }
}

/// The other events need AML, and would keep the interrupt raised.
fn disable_other_events(button: &PowerButton) {
    for (status, enable) in button.general_events.into_iter().flatten() {
        (0..enable - status).for_each(|index| port::write_u8(enable + index, 0));
    }
    for (_, enable) in button.fixed_events.into_iter().flatten() {
        port::write_u16(enable, PRESSED);
    }
}

fn on_interrupt(_: usize) {
    let Some(button) = BUTTON.get() else {
        return;
    };
    // The firmware may have enabled other events while switching to ACPI mode.
    disable_other_events(button);
    for (status, _) in button.fixed_events.into_iter().flatten() {
        if port::read_u16(status) & PRESSED != 0 {
            port::write_u16(status, PRESSED);
            IS_PRESSED.store(true, Relaxed);
            control::wake();
        }
    }
}

pub fn take_press() -> bool {
    IS_PRESSED.load(Relaxed) && IS_PRESSED.swap(false, Relaxed)
}
