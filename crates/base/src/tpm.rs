//! The TPM interface of a machine: asynchronous commands.

use crate::pause::Pause;
use crate::time::Instant;

/// The transport to a real or simulated TPM. It runs one command at a time.
pub trait TpmPort {
    fn info(&self) -> TpmInfo;

    /// Submits a complete command.
    fn send(&mut self, now: Instant, command: &[u8]) -> Result<(), TpmFault>;

    /// Polls for the response and writes it to `response`. Returns its length once it is complete.
    ///
    /// This never blocks. Each call accesses the device a bounded number of times.
    fn poll(&mut self, now: Instant, response: &mut [u8]) -> Option<Result<usize, TpmFault>>;

    /// Excludes a pause of the machine from the timeout of the current command.
    fn on_pause(&mut self, _pause: Pause) {}

    /// When to poll next; `None` if no command is in progress.
    fn next_deadline(&self, now: Instant) -> Option<Instant>;
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TpmInfo {
    /// The name of the interface: `tis`, `crb` or `simulated`.
    pub interface: &'static str,
    pub vendor_id: u16,
    pub device_id: u16,
    pub revision: u8,
    /// The number of commands that ended in a transport fault.
    pub faults: u64,
}

/// A failure of the TPM transport.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum TpmFault {
    /// The previous command has not completed.
    #[error("the TPM is still busy with the last command; try again")]
    Busy,
    /// The command is malformed, or too long for the device.
    #[error("the TPM does not accept a command of {bytes} bytes")]
    BadCommand { bytes: usize },
    /// The TPM did not grant access to its interface, or did not become ready for a command.
    #[error("the TPM is not ready (timeout: {waited_for}); try again")]
    NotReady { waited_for: &'static str },
    /// The TPM started the command but did not respond in time.
    #[error("the TPM does not respond (timeout: {waited_for}); try again")]
    TimedOut { waited_for: &'static str },
    /// A register or field has an invalid value.
    #[error("protocol error from the TPM: {name} is {value:#x}; try again")]
    InvalidValue { name: &'static str, value: u64 },
    /// The response exceeds either its announced length or the longest expected response.
    #[error("the TPM's answer is too long ({bytes} bytes); try again")]
    TooLong { bytes: u64 },
    /// The response was shorter than announced, on two attempts.
    #[error("the TPM's answer is truncated after {bytes} bytes; try again")]
    TooShort { bytes: usize },
    /// The TPM cancelled the command, or its interface was seized.
    #[error("the TPM cancelled the command; try again")]
    Aborted,
    /// The device has disappeared.
    #[error("the TPM is gone; check the device")]
    Gone,
}

/// The interface of the TPM.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TpmInterface {
    /// The FIFO interface, at its standard address.
    Tis,
    /// The command response buffer (CRB) interface, at the address that the ACPI table gives.
    Crb,
}

/// The error returned when the ACPI TPM2 table names a start method that the kernel does not support.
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

/// The memory area that holds the firmware's event log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TpmLogArea {
    pub address: u64,
    pub bytes: u32,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TpmTable {
    pub interface: Result<TpmInterface, UnsupportedStartMethod>,
    /// The address of the control area; 0 for a FIFO.
    pub control_address: u64,
    /// The event log area; `None` if the table is too short to contain it.
    pub log: Option<TpmLogArea>,
}
