//! Resets, tests and configures the PS/2 controller (i8042).
//!
//! All waits together read the status register at most `PS2_STATUS_READS_MAX` times, so a missing or broken controller
//! costs bounded time and gives an error. The mouse port stays disabled.

use super::keyboard::ScancodeSet;
use crate::limits::PS2_STATUS_READS_MAX;

/// The controller's two ports. Reading the status takes about a microsecond.
pub trait Ps2Ports {
    /// Reads the data port, 0x60.
    fn read_data(&mut self) -> u8;
    fn write_data(&mut self, byte: u8);
    /// Reads the status register at port 0x64.
    fn read_status(&mut self) -> u8;
    fn write_command(&mut self, byte: u8);
}

/// The bits of the status register.
const OUTPUT_FULL: u8 = 1 << 0;
const INPUT_FULL: u8 = 1 << 1;
/// The value that a read returns if there is no controller.
const NO_CONTROLLER: u8 = 0xff;

/// Commands to the controller.
const READ_CONFIGURATION: u8 = 0x20;
const WRITE_CONFIGURATION: u8 = 0x60;
const DISABLE_MOUSE: u8 = 0xa7;
const SELF_TEST: u8 = 0xaa;
const TEST_KEYBOARD_PORT: u8 = 0xab;
const DISABLE_KEYBOARD: u8 = 0xad;
const ENABLE_KEYBOARD: u8 = 0xae;

/// Answers of the controller.
const SELF_TEST_PASSED: u8 = 0x55;
const PORT_TEST_PASSED: u8 = 0x00;

/// The bits of the configuration byte.
const KEYBOARD_INTERRUPT: u8 = 1 << 0;
const MOUSE_INTERRUPT: u8 = 1 << 1;
const KEYBOARD_CLOCK_OFF: u8 = 1 << 4;
const MOUSE_CLOCK_OFF: u8 = 1 << 5;
const TRANSLATE: u8 = 1 << 6;

/// Commands to the keyboard, and its answers.
const CHOOSE_SCANCODES: u8 = 0xf0;
const SCANCODE_SET_2: u8 = 0x02;
const BEGIN_SCANNING: u8 = 0xf4;
const RESET_KEYBOARD: u8 = 0xff;
const ACKNOWLEDGE: u8 = 0xfa;
const RESEND: u8 = 0xfe;
const KEYBOARD_TEST_PASSED: u8 = 0xaa;

/// The maximum number of times that a byte is sent to a keyboard that keeps asking for a resend.
const SENDS_MAX: u32 = 3;
/// The most bytes to discard in a flush. The controller buffers one byte, so a device with more data is broken.
const FLUSH_READS_MAX: u32 = 64;
/// The maximum number of unexpected bytes to skip while waiting for an answer. Such bytes come from keys pressed in the
/// meantime.
const STRAY_BYTES_MAX: u32 = 16;

/// The maximum number of status reads while waiting for an answer. A keyboard reset takes half a second.
const ANSWER_READS: u32 = 50_000;
const RESET_READS: u32 = 700_000;

/// Why there is no PS/2 keyboard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ps2Error {
    Missing,
    NeverEmpty,
    NeverReady,
    NoAnswer,
    SelfTest(u8),
    PortTest(u8),
}

impl Ps2Error {
    /// The reason that the `status` command shows.
    pub const fn reason(self) -> &'static str {
        match self {
            Self::Missing => {
                "no PS/2 controller at port 0x64; use a USB keyboard or the serial console"
            }
            Self::NeverEmpty => {
                "the PS/2 controller does not stop sending; unplug its devices or use the serial console"
            }
            Self::NeverReady => {
                "the PS/2 controller does not accept commands; power-cycle the machine or use the serial console"
            }
            Self::NoAnswer => {
                "the PS/2 controller does not respond; power-cycle the machine or use the serial console"
            }
            Self::SelfTest(_) => {
                "the PS/2 controller failed its self-test; use a USB keyboard or the serial console"
            }
            Self::PortTest(_) => {
                "the PS/2 keyboard port failed its test; check the plug or use the serial console"
            }
        }
    }
}

/// The result of the initialisation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Ps2Info {
    pub scancodes: ScancodeSet,
    /// Whether a keyboard responded. If none did, a keyboard that is plugged in later still works.
    pub has_keyboard: bool,
}

pub struct Ps2Controller<P> {
    ports: P,
    status_reads_left: u32,
}

impl<P: Ps2Ports> Ps2Controller<P> {
    pub const fn new(ports: P) -> Self {
        Self {
            ports,
            status_reads_left: PS2_STATUS_READS_MAX as u32,
        }
    }

    /// Initialises the controller. From then on each byte from the keyboard raises interrupt 1,
    /// whose handler must read the data port.
    pub fn start(&mut self) -> Result<Ps2Info, Ps2Error> {
        if self.ports.read_status() == NO_CONTROLLER {
            return Err(Ps2Error::Missing);
        }

        self.command(DISABLE_KEYBOARD)?;
        self.command(DISABLE_MOUSE)?;
        self.flush()?;

        let found = self.query(READ_CONFIGURATION)?;
        match self.query(SELF_TEST)? {
            SELF_TEST_PASSED => {}
            answer => return Err(Ps2Error::SelfTest(answer)),
        }

        // The self-test resets some controllers, so the whole configuration is written again.
        let quiet = (found & !(KEYBOARD_INTERRUPT | MOUSE_INTERRUPT | KEYBOARD_CLOCK_OFF))
            | MOUSE_CLOCK_OFF
            | TRANSLATE;
        self.configure(quiet)?;
        match self.query(TEST_KEYBOARD_PORT)? {
            PORT_TEST_PASSED => {}
            answer => return Err(Ps2Error::PortTest(answer)),
        }

        self.command(ENABLE_KEYBOARD)?;
        let has_keyboard = self.start_keyboard()?;

        // A controller that cannot translate scan codes clears the translation bit.
        let configuration = self.query(READ_CONFIGURATION)?;
        self.flush()?;
        self.configure(configuration | KEYBOARD_INTERRUPT)?;

        let is_translated = configuration & TRANSLATE != 0;
        Ok(Ps2Info {
            scancodes: if is_translated {
                ScancodeSet::One
            } else {
                ScancodeSet::Two
            },
            has_keyboard,
        })
    }

    /// Detects a keyboard. Resets it only if it does not respond, because a reset is slow.
    fn start_keyboard(&mut self) -> Result<bool, Ps2Error> {
        let begin = [CHOOSE_SCANCODES, SCANCODE_SET_2, BEGIN_SCANNING];
        if self.send_all(&begin)? {
            return Ok(true);
        }
        let has_reset = self.send(RESET_KEYBOARD)?
            && self
                .await_byte(|byte| byte == KEYBOARD_TEST_PASSED, RESET_READS)
                .is_some();
        Ok(has_reset && self.send_all(&begin)?)
    }

    fn send_all(&mut self, bytes: &[u8]) -> Result<bool, Ps2Error> {
        for &byte in bytes {
            if !self.send(byte)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Sends a byte to the keyboard; true if it was acknowledged.
    fn send(&mut self, byte: u8) -> Result<bool, Ps2Error> {
        for _ in 0..SENDS_MAX {
            self.await_ready()?;
            self.ports.write_data(byte);
            match self.await_byte(
                |answer| matches!(answer, ACKNOWLEDGE | RESEND),
                ANSWER_READS,
            ) {
                Some(ACKNOWLEDGE) => return Ok(true),
                Some(_) => {}
                None => return Ok(false),
            }
        }
        Ok(false)
    }

    fn configure(&mut self, configuration: u8) -> Result<(), Ps2Error> {
        self.command(WRITE_CONFIGURATION)?;
        self.await_ready()?;
        self.ports.write_data(configuration);
        // This command has no reply, so a failure shows only at the next command.
        self.await_ready()
    }

    fn command(&mut self, command: u8) -> Result<(), Ps2Error> {
        self.await_ready()?;
        self.ports.write_command(command);
        Ok(())
    }

    /// Sends a command and reads its answer.
    fn query(&mut self, command: u8) -> Result<u8, Ps2Error> {
        self.flush()?;
        self.command(command)?;
        if self.await_status(OUTPUT_FULL, OUTPUT_FULL, ANSWER_READS) {
            Ok(self.ports.read_data())
        } else {
            Err(Ps2Error::NoAnswer)
        }
    }

    fn flush(&mut self) -> Result<(), Ps2Error> {
        for _ in 0..FLUSH_READS_MAX {
            if !self.await_status(OUTPUT_FULL, OUTPUT_FULL, 1) {
                return Ok(());
            }
            self.ports.read_data();
        }
        Err(Ps2Error::NeverEmpty)
    }

    fn await_ready(&mut self) -> Result<(), Ps2Error> {
        if self.await_status(INPUT_FULL, 0, ANSWER_READS) {
            Ok(())
        } else {
            Err(Ps2Error::NeverReady)
        }
    }

    /// Waits for a matching byte and drops others.
    fn await_byte(&mut self, is_wanted: impl Fn(u8) -> bool, reads: u32) -> Option<u8> {
        for _ in 0..STRAY_BYTES_MAX {
            if !self.await_status(OUTPUT_FULL, OUTPUT_FULL, reads) {
                return None;
            }
            let byte = self.ports.read_data();
            if is_wanted(byte) {
                return Some(byte);
            }
        }
        None
    }

    /// Waits until the given status bits equal `value`. Gives up and returns false after `reads` attempts.
    fn await_status(&mut self, bits: u8, value: u8, reads: u32) -> bool {
        for _ in 0..reads.min(self.status_reads_left) {
            self.status_reads_left -= 1;
            if self.ports.read_status() & bits == value {
                return true;
            }
            core::hint::spin_loop();
        }
        false
    }
}
