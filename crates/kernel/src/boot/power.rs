//! Reboot, power-off and the power button, by ACPI or legacy fallbacks.

use super::devices::route_line;
use super::notes::{MissingDevices, log, note_missing};
use super::{control, screen, watchdog};
use core::sync::atomic::AtomicBool;
use core::sync::atomic::Ordering::Relaxed;
use rayos_base::log::Level;
use rayos_base::sync::IrqLock;
use rayos_drivers::acpi::{Acpi, AddressSpace, PowerButton, PowerOffMethod, Register, ResetMethod};
use rayos_platform::arch::{cpu, port, vcpu};
use rayos_platform::memory::ByteRegister;
use spin::Once;

/// Power button bit in the fixed-event status and enable registers (ACPI 6.5, 4.8.3.1).
const PRESSED: u16 = 1 << 8;
/// Fields of the PM1 control registers.
const SLEEP_TYPE: u16 = 7 << 10;
const SLEEP_ENABLE: u16 = 1 << 13;

/// A register that can be written at any time, even during a panic.
enum Target {
    Port(u16),
    Memory(IrqLock<ByteRegister>),
}

struct PowerMethods {
    reset: Option<(Target, u8)>,
    off: Option<PowerOffMethod>,
    /// The mapped register of `PowerOff::Sleep`, and its value.
    sleep: Option<(Target, u8)>,
}

static METHODS: Once<PowerMethods> = Once::new();

/// Stores the ACPI reset and power-off methods, and maps their registers.
pub(crate) fn init(acpi: &Acpi) {
    METHODS.call_once(|| PowerMethods {
        reset: acpi
            .reset
            .and_then(|ResetMethod { register, value }| Some((target(register)?, value))),
        off: acpi.power_off,
        sleep: match acpi.power_off {
            Some(PowerOffMethod::Sleep { register, value }) => target(register).zip(Some(value)),
            _ => None,
        },
    });
}

fn target(register: Register) -> Option<Target> {
    match register.space {
        AddressSpace::Port => u16::try_from(register.address).ok().map(Target::Port),
        AddressSpace::Memory => match ByteRegister::map(register.address, "power registers") {
            Ok(byte) => Some(Target::Memory(IrqLock::new(byte))),
            Err(error) => {
                log(
                    Level::Warn,
                    format_args!("cannot map the power registers: {error}"),
                );
                None
            }
        },
    }
}

impl Target {
    fn write(&self, value: u8) {
        match self {
            Self::Port(port) => port::write_u8(*port, value),
            Self::Memory(byte) => {
                byte.try_with(|byte| byte.write(value));
            }
        }
    }
}

pub(super) fn reboot() -> ! {
    crate::failure::become_reporter();
    reset()
}

/// Restarts the machine by the first method that works. The other cores must have been stopped.
pub(super) fn reset() -> ! {
    const RESET_CONTROL: u16 = 0xcf9;
    const HARD_RESET: u8 = 1 << 1;
    const RESET_CPU: u8 = 1 << 2;
    const KEYBOARD_COMMAND: u16 = 0x64;
    const PULSE_RESET: u8 = 0xfe;
    // The timer may outlast the reset, and would then interrupt the firmware.
    watchdog::stop_hardware();
    // Some methods fail while any core is in VMX operation. The other cores leave it when they halt.
    vcpu::leave_vmx_operation();
    if let Some((register, value)) = METHODS.get().and_then(|methods| methods.reset.as_ref()) {
        register.write(*value);
        io_delay();
    }
    // The chipset resets when `RESET_CPU` rises, and the kind of reset must be selected before.
    port::write_u8(RESET_CONTROL, HARD_RESET);
    port::write_u8(RESET_CONTROL, HARD_RESET | RESET_CPU);
    io_delay();
    port::write_u8(KEYBOARD_COMMAND, PULSE_RESET);
    io_delay();
    cpu::triple_fault()
}

/// Halts until the machine is switched off. The other cores must have been stopped.
pub(super) fn halt() -> ! {
    watchdog::stop_hardware();
    cpu::halt_forever()
}

/// Powers the machine off; if that fails, prints a message and halts.
pub(crate) fn power_off() -> ! {
    // If the machine stays on, neither watchdog may take that for a hang.
    crate::failure::become_reporter();
    watchdog::stop_hardware();

    let method = METHODS.get().and_then(|methods| methods.off);
    if let Some(PowerOffMethod::Control {
        a,
        value_a,
        b,
        value_b,
    }) = method
    {
        // The other bits must be preserved (4.8.3.2.1), and some chipsets need the type before the enable bit.
        for bits in [SLEEP_TYPE, SLEEP_TYPE | SLEEP_ENABLE] {
            for (control, value) in [(a, value_a)].into_iter().chain(b.zip(Some(value_b))) {
                let others = port::read_u16(control) & !(SLEEP_TYPE | SLEEP_ENABLE);
                port::write_u16(control, others | value & bits);
            }
        }
    }

    if let Some((register, value)) = METHODS.get().and_then(|methods| methods.sleep.as_ref()) {
        register.write(*value);
    }

    let message = match method {
        Some(_) => {
            io_delay();
            "\r\ncannot power off: the machine ignores the ACPI request; halted, switch it off now\r\n"
        }
        None => {
            "\r\ncannot power off: no ACPI table says how; halted, switch the machine off now\r\n"
        }
    };
    rayos_drivers::serial::write_unlocked(message.as_bytes());
    screen::with_panic_writer(&mut |screen| {
        // There is nowhere left to report an error.
        let _ = screen.write_str(message);
    });
    cpu::halt_forever()
}

/// Waits about a second for a reset or power-off to take effect. It counts port reads, as the clock may be broken.
fn io_delay() {
    (0..1_000_000).for_each(|_| {
        port::read_u8(0x80);
    });
}

static BUTTON: Once<PowerButton> = Once::new();
static IS_PRESSED: AtomicBool = AtomicBool::new(false);

pub(crate) fn enable_power_button(acpi: &Acpi, missing: &mut MissingDevices) {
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
        // Clear the status bit left by the button press that switched the machine on.
        port::write_u16(status, PRESSED);
    }
    let mut line = acpi.route_of_irq(button.irq);
    // Unlike other legacy interrupts, the SCI is level-triggered and active low unless overridden (5.2.9).
    if !acpi.overrides.contains(&line) {
        line.is_level = true;
        line.is_active_low = true;
    }
    if let Err(reason) = route_line(line, "power button", on_interrupt) {
        note_missing(missing, "power button", reason);
    }
}

/// Disables all ACPI events except the power button. Handling them requires an AML interpreter, so they would stay
/// pending forever.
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

pub(crate) fn take_button_press() -> bool {
    IS_PRESSED.load(Relaxed) && IS_PRESSED.swap(false, Relaxed)
}
