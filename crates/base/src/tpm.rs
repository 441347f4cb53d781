//! The TPM interface of a machine: asynchronous commands.

use crate::pause::Pause;
use crate::time::Instant;
use core::fmt;

/// A TPM behind its registers, real or simulated. One command at a time.
pub trait TpmPort {
    fn info(&self) -> TpmInfo;

    /// Takes a whole command, or says why not.
    fn send(&mut self, now: Instant, command: &[u8]) -> Result<(), TpmFault>;

    /// The whole answer to it once there is one: its length in `answer`.
    ///
    /// It never waits; one call accesses the device a bounded number of times.
    fn poll(&mut self, now: Instant, response: &mut [u8]) -> Option<Result<usize, TpmFault>>;

    /// Takes a pause of the machine out of the timeout of the command that is under way.
    fn on_pause(&mut self, _pause: Pause) {}

    /// When it wants to be polled again; `None` when nothing is under way.
    fn next_deadline(&self, now: Instant) -> Option<Instant>;
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TpmInfo {
    /// `tis`, `crb` or `simulated`.
    pub interface: &'static str,
    pub vendor_id: u16,
    pub device_id: u16,
    pub revision: u8,
    /// Exchanges that ended in a fault.
    pub faults: u64,
}

/// Why a TPM did not answer as it should.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TpmFault {
    /// The one before is not answered yet.
    Busy,
    /// Longer than the device takes, or no command at all.
    BadCommand { bytes: usize },
    /// It did not give its interface, or did not get ready for a command.
    NotReady { waited_for: &'static str },
    /// It began, and then nothing came in time.
    TimedOut { waited_for: &'static str },
    /// A register or a field that no TPM has.
    InvalidValue { name: &'static str, value: u64 },
    /// More than it announced, or than anybody asks for.
    TooLong { bytes: u64 },
    /// Less than it announced, twice.
    TooShort { bytes: usize },
    /// It gave up the command, or somebody took the interface away.
    Aborted,
    /// It is not there any more.
    Gone,
}

impl fmt::Display for TpmFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Busy => f.write_str("the TPM is still busy with the last command; try again"),
            Self::BadCommand { bytes } => {
                write!(f, "the TPM does not accept a command of {bytes} bytes")
            }
            Self::NotReady { waited_for } => {
                write!(f, "the TPM is not ready (timeout: {waited_for}); try again")
            }
            Self::TimedOut { waited_for } => {
                write!(
                    f,
                    "the TPM does not respond (timeout: {waited_for}); try again"
                )
            }
            Self::InvalidValue { name, value } => {
                write!(
                    f,
                    "protocol error from the TPM: {name} is {value:#x}; try again"
                )
            }
            Self::TooLong { bytes } => {
                write!(f, "the TPM's answer is too long ({bytes} bytes); try again")
            }
            Self::TooShort { bytes } => {
                write!(
                    f,
                    "the TPM's answer is truncated after {bytes} bytes; try again"
                )
            }
            Self::Aborted => f.write_str("the TPM cancelled the command; try again"),
            Self::Gone => f.write_str("the TPM is gone; check the device"),
        }
    }
}

/// The interface of the TPM.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TpmInterface {
    /// FIFO at the standard address.
    Tis,
    /// Command response buffer at the standard address.
    Crb,
}

/// An unsupported start method.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct UnsupportedStartMethod(pub u32);

impl UnsupportedStartMethod {
    pub const fn reason(self) -> &'static str {
        match self.0 {
            2 | 8 => "it needs an ACPI start method, which is not supported",
            11 | 15 => "it needs a firmware call to start commands, which is not supported",
            13 => "it uses a mailbox interface, which is not supported",
            _ => "its ACPI table names an unknown start method",
        }
    }
}

/// The area of the firmware's event log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogArea {
    pub address: u64,
    pub bytes: u32,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TpmTable {
    pub interface: Result<TpmInterface, UnsupportedStartMethod>,
    /// The address of the control area; 0 for a FIFO.
    pub control_address: u64,
    /// `None` if the table is too short to name one.
    pub log: Option<LogArea>,
}
