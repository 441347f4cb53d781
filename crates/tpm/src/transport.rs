//! Runs a transport's `async fn` for a limited number of steps per poll.
//!
//! The timeouts come from the PC Client Platform TPM Profile, 6.5.1.

use crate::codec::codes::CommandCode;
use crate::codec::packet::HEADER_BYTES;
use crate::limits::TPM_MESSAGE_BYTES_MAX;
use crate::{crb, tis};
use alloc::boxed::Box;
use alloc::rc::Rc;
use alloc::vec::Vec;
use core::cell::{Cell, RefCell};
use rayos_base::pause::Pause;
use rayos_base::registers::Registers;
use rayos_base::task::{LocalBoxFuture, poll_once, wait_until};
use rayos_base::time::{Duration, Instant};
use rayos_base::tpm::{TpmFault, TpmInfo, TpmPort};

/// The maximum number of bytes transferred in one step.
pub(crate) const CHUNK_BYTES: usize = 32;
/// The maximum number of steps per poll. A step transfers one chunk and makes at most three other register accesses.
pub(crate) const STEPS_PER_POLL: usize = 4;
/// Maximum register accesses per poll, including those that end an exchange.
#[cfg(test)]
pub(crate) const ACCESSES_PER_POLL_MAX: usize = STEPS_PER_POLL * (CHUNK_BYTES + 4) + 4;

/// Timeout for the TPM to grant a locality or to accept the next bytes.
pub(crate) const TIMEOUT_A: Duration = Duration::from_millis(750);
/// Timeout for the TPM to get ready for a command or to cancel one.
pub(crate) const TIMEOUT_B: Duration = Duration::from_millis(2000);
/// Timeout for a register to become valid.
pub(crate) const TIMEOUT_C: Duration = Duration::from_millis(200);
/// Timeout for the TPM's first response after power-on.
pub(crate) const TIMEOUT_D: Duration = Duration::from_millis(30);

/// Time limits of commands. They exceed the profile's 20 ms, 750 ms and 2 s, because an emulated TPM on a busy host is
/// slower than dedicated hardware.
const SHORT: Duration = Duration::from_millis(2000);
const MEDIUM: Duration = Duration::from_millis(5000);
const LONG: Duration = Duration::from_millis(60_000);

/// The shortest polling interval. The interval is normally an eighth of the time waited so far.
const POLL_INTERVAL_MIN: Duration = Duration::from_micros(50);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(10);

/// A TPM that has been detected. It can be sent to another thread, whereas the port from `into_port` cannot.
pub struct TpmDevice {
    registers: Box<dyn Registers + Send>,
    transport: Transport,
    info: TpmInfo,
}

pub(crate) enum Transport {
    Tis,
    /// A complete CRB, whose registers begin at this physical address.
    Crb {
        address: u64,
    },
    /// A CRB that has only a control area, and its buffers elsewhere.
    ReducedCrb {
        command: Box<dyn Registers + Send>,
        response: Box<dyn Registers + Send>,
    },
}

impl TpmDevice {
    /// `ids` holds the device ID above the vendor ID.
    pub(crate) fn new(
        registers: Box<dyn Registers + Send>,
        transport: Transport,
        (ids, revision): (u32, u8),
    ) -> Self {
        let info = TpmInfo {
            interface: match transport {
                Transport::Tis => "tis",
                Transport::Crb { .. } | Transport::ReducedCrb { .. } => "crb",
            },
            vendor_id: ids as u16,
            device_id: (ids >> 16) as u16,
            revision,
            faults: 0,
        };
        Self {
            registers,
            transport,
            info,
        }
    }

    /// Creates the port, and allocates all its memory.
    pub fn into_port(self) -> Box<dyn TpmPort> {
        let exchange = Rc::new(Exchange::default());
        exchange.message.borrow_mut().reserve(TPM_MESSAGE_BYTES_MAX);
        Box::new(TransportPort {
            info: self.info,
            task: Box::pin(self.serve(exchange.clone())),
            exchange,
        })
    }

    /// Runs one command after another. The port polls this only while it has a command.
    async fn serve(self, exchange: Rc<Exchange>) {
        let registers = &*self.registers;
        let exchange = &*exchange;
        let tis = tis::Tis {
            registers,
            exchange,
        };
        let crb = crb::Crb {
            registers,
            exchange,
        };
        loop {
            exchange.result.set(Some(match &self.transport {
                Transport::Tis => tis.run().await,
                Transport::Crb { address } => crb.run(*address).await,
                Transport::ReducedCrb { command, response } => {
                    crb.run_reduced(&**command, &**response).await
                }
            }));
            next_step().await;
        }
    }
}

struct TransportPort {
    info: TpmInfo,
    task: LocalBoxFuture<'static>,
    exchange: Rc<Exchange>,
}

impl TpmPort for TransportPort {
    fn info(&self) -> TpmInfo {
        self.info
    }

    fn send(&mut self, now: Instant, command: &[u8]) -> Result<(), TpmFault> {
        if self.next_deadline(now).is_some() {
            return Err(TpmFault::Busy);
        }
        let bytes = command.len();
        if !(HEADER_BYTES..=TPM_MESSAGE_BYTES_MAX).contains(&bytes) {
            return Err(TpmFault::BadCommand { bytes });
        }
        let mut message = self.exchange.message.borrow_mut();
        message.clear();
        message.extend_from_slice(command);
        self.exchange.next_poll.set(Some(now));
        Ok(())
    }

    fn poll(&mut self, now: Instant, response: &mut [u8]) -> Option<Result<usize, TpmFault>> {
        self.exchange.now.set(now);
        for _ in 0..STEPS_PER_POLL {
            self.next_deadline(now).filter(|at| *at <= now)?;
            poll_once(&mut self.task);
            if let Some(result) = self.exchange.result.take() {
                self.exchange.next_poll.set(None);
                let result = result.and_then(|()| self.exchange.copy_to(response));
                self.info.faults += u64::from(result.is_err());
                return Some(result);
            }
        }
        None
    }

    fn on_pause(&mut self, pause: Pause) {
        self.exchange.deadline.update(|at| at + pause.length);
    }

    fn next_deadline(&self, _: Instant) -> Option<Instant> {
        self.exchange.next_poll.get()
    }
}

/// The state that the port shares with its transport.
#[derive(Default)]
pub(crate) struct Exchange {
    /// Holds the command, then the response.
    pub message: RefCell<Vec<u8>>,
    now: Cell<Instant>,
    /// When the current wait times out.
    deadline: Cell<Instant>,
    /// When the next step is due, or `None` while the port is idle.
    next_poll: Cell<Option<Instant>>,
    result: Cell<Option<Result<(), TpmFault>>>,
}

impl Exchange {
    pub(crate) fn length(&self) -> usize {
        self.message.borrow().len()
    }

    /// Calls `is_done` once per step, at growing intervals. Returns `true` as soon as `is_done` does, or `false` on
    /// timeout.
    pub(crate) async fn wait(
        &self,
        timeout: Duration,
        is_done: &mut dyn FnMut() -> Result<bool, TpmFault>,
    ) -> Result<bool, TpmFault> {
        let since = self.now.get();
        self.deadline.set(since + timeout);
        loop {
            next_step().await;
            let now = self.now.get();
            let deadline = self.deadline.get();
            let is_done = is_done()?;
            if is_done || now >= deadline {
                return Ok(is_done);
            }
            self.next_poll
                .set(Some(next_poll(now, since).min(deadline)));
        }
    }

    /// Appends up to `bytes_max` bytes of the response, and returns the total length that is now expected.
    pub(crate) fn read_chunk(
        &self,
        bytes_max: usize,
        read: impl FnMut(usize) -> u8,
    ) -> Result<usize, TpmFault> {
        let mut message = self.message.borrow_mut();
        let missing = message.len()..expected_length(&message)?;
        message.extend(missing.take(bytes_max).map(read));
        expected_length(&message)
    }

    fn copy_to(&self, response: &mut [u8]) -> Result<usize, TpmFault> {
        let bytes = self.length();
        let target = response.get_mut(..bytes).ok_or(too_long(bytes))?;
        target.copy_from_slice(&self.message.borrow());
        Ok(bytes)
    }
}

/// Ends the current step, so that the port can bound the register accesses of a poll.
pub(crate) async fn next_step() {
    let mut has_yielded = false;
    wait_until(|| core::mem::replace(&mut has_yielded, true)).await;
}

/// Returns the length that the response's header declares. If the header is incomplete, returns the size of a header.
fn expected_length(response: &[u8]) -> Result<usize, TpmFault> {
    let Some(&[_, _, length @ .., _, _, _, _]) = response.first_chunk::<HEADER_BYTES>() else {
        return Ok(HEADER_BYTES);
    };
    match u32::from_be_bytes(length) as usize {
        bytes @ ..HEADER_BYTES => Err(invalid("the answer's length", bytes as u64)),
        bytes if bytes > TPM_MESSAGE_BYTES_MAX => Err(too_long(bytes)),
        bytes => Ok(bytes),
    }
}

pub(crate) const fn not_ready(waited_for: &'static str) -> TpmFault {
    TpmFault::NotReady { waited_for }
}

pub(crate) const fn timed_out(waited_for: &'static str) -> TpmFault {
    TpmFault::TimedOut { waited_for }
}

pub(crate) const fn invalid(name: &'static str, value: u64) -> TpmFault {
    TpmFault::InvalidValue { name, value }
}

pub(crate) const fn too_long(bytes: usize) -> TpmFault {
    TpmFault::TooLong {
        bytes: bytes as u64,
    }
}

/// The time limit of a command.
pub(crate) fn duration_max(command: &[u8]) -> Duration {
    let code = command.get(6..10).and_then(|code| code.try_into().ok());
    match code
        .map(u32::from_be_bytes)
        .and_then(CommandCode::from_number)
    {
        Some(
            CommandCode::GetCapability
            | CommandCode::GetRandom
            | CommandCode::PcrRead
            | CommandCode::PcrExtend
            | CommandCode::FlushContext
            | CommandCode::NvReadPublic,
        ) => SHORT,
        Some(
            CommandCode::Startup
            | CommandCode::Shutdown
            | CommandCode::StartAuthSession
            | CommandCode::NvRead
            | CommandCode::NvWrite
            | CommandCode::NvDefineSpace
            | CommandCode::Load
            | CommandCode::PolicyPcr
            | CommandCode::Unseal
            | CommandCode::Quote,
        ) => MEDIUM,
        Some(CommandCode::SelfTest | CommandCode::CreatePrimary | CommandCode::Create) | None => {
            LONG
        }
    }
}

fn next_poll(now: Instant, since: Instant) -> Instant {
    let eighth = Duration::from_nanos(now.since(since).as_nanos() / 8);
    now + eighth.clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX)
}
