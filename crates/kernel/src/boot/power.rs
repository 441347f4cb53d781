//! Reboots and powers off, using ACPI or legacy fallbacks.

use super::notes::log;
use rayos_base::log::Level;
use rayos_base::sync::IrqLock;
use rayos_drivers::acpi::{Acpi, PowerOff, Register, Reset, Space};
use rayos_platform::arch::{cpu, port};
use rayos_platform::memory::DeviceByte;
use spin::Once;

/// A register that can be written at any time, even during a panic.
enum Target {
    Port(u16),
    Memory(IrqLock<DeviceByte>),
}

struct PowerMethods {
    reset: Option<(Target, u8)>,
    off: Option<PowerOffMethod>,
}

enum PowerOffMethod {
    Control {
        a: u16,
        value_a: u16,
        b: Option<u16>,
        value_b: u16,
    },
    Sleep(Target, u8),
}

static METHODS: Once<PowerMethods> = Once::new();

/// Stores the ACPI reset and power-off methods, and maps their registers.
pub fn init(acpi: &Acpi) {
    METHODS.call_once(|| PowerMethods {
        reset: acpi
            .reset
            .and_then(|Reset { register, value }| Some((target(register)?, value))),
        off: acpi.power_off.and_then(|off| match off {
            PowerOff::Control {
                a,
                value_a,
                b,
                value_b,
            } => Some(PowerOffMethod::Control {
                a,
                value_a,
                b,
                value_b,
            }),
            PowerOff::Sleep { register, value } => {
                Some(PowerOffMethod::Sleep(target(register)?, value))
            }
        }),
    });
}

fn target(register: Register) -> Option<Target> {
    match register.space {
        Space::Port => u16::try_from(register.address).ok().map(Target::Port),
        Space::Memory => match DeviceByte::map(register.address, "power registers") {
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

/// Restarts the machine by the first method that works.
pub fn reboot() -> ! {
    const RESET_CONTROL: u16 = 0xcf9;
    const KEYBOARD_COMMAND: u16 = 0x64;
    const PULSE_RESET: u8 = 0xfe;
    if let Some((register, value)) = METHODS.get().and_then(|methods| methods.reset.as_ref()) {
        register.write(*value);
        io_delay();
    }
    port::write_u8(RESET_CONTROL, 0x06);
    io_delay();
    port::write_u8(KEYBOARD_COMMAND, PULSE_RESET);
    io_delay();
    cpu::triple_fault()
}

/// Powers the machine off; if that fails, prints a message and halts.
pub fn power_off() -> ! {
    match METHODS.get().and_then(|methods| methods.off.as_ref()) {
        Some(PowerOffMethod::Control {
            a,
            value_a,
            b,
            value_b,
        }) => {
            port::write_u16(*a, *value_a);
            if let Some(b) = b {
                port::write_u16(*b, *value_b);
            }
        }
        Some(PowerOffMethod::Sleep(register, value)) => register.write(*value),
        None => {}
    }
    io_delay();
    rayos_drivers::serial::write_in_emergency(b"\r\ncannot power off this machine; halted\r\n");
    cpu::halt_forever()
}

/// Waits about a second, because a hypervisor may act late. Uses port reads, since the clock may be broken.
fn io_delay() {
    (0..1_000_000).for_each(|_| {
        port::read_u8(0x80);
    });
}
