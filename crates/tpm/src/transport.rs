//! The common state machine of both transports.
//!
//! Timeouts of a TPM (PC Client Platform TPM Profile, 6.5.1).

use crate::codec::codes::CommandCode;
use crate::codec::packet::HEADER_BYTES;
use crate::limits::TPM_MESSAGE_BYTES_MAX;
use alloc::boxed::Box;
use alloc::vec;
use rayos_base::pause::Pause;
use rayos_base::time::{Duration, Instant};
use rayos_base::tpm::{TpmFault, TpmInfo, TpmPort};

/// Bytes transferred per step.
pub(crate) const CHUNK_BYTES: usize = 32;
/// Steps per poll. A step transfers a chunk and accesses at most three more registers.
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

/// The polling interval: an eighth of the time waited so far, within these limits.
const POLL_INTERVAL_MIN: Duration = Duration::from_micros(50);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(10);

/// The phases that a transport implements.
pub(crate) trait Transport {
    type Phase: Copy;

    fn exchange(&self) -> &Exchange;
    fn exchange_mut(&mut self) -> &mut Exchange;
    /// Returns the first phase, which requests the locality.
    fn start_claim(&mut self) -> Self::Phase;
    fn step(&mut self, now: Instant, phase: Self::Phase) -> Result<Flow<Self::Phase>, TpmFault>;
    /// Leaves the device idle and releases the locality.
    fn release(&mut self, failed_in: Option<Self::Phase>);
}

/// Runs commands over a transport.
pub(crate) struct TransportPort<T: Transport> {
    transport: T,
    /// The phase of the current exchange, or `None` while the port is idle.
    phase: Option<T::Phase>,
}

impl<T: Transport> TransportPort<T> {
    pub(crate) const fn new(transport: T) -> Self {
        Self {
            transport,
            phase: None,
        }
    }
}

impl<T: Transport> TpmPort for TransportPort<T> {
    fn info(&self) -> TpmInfo {
        self.transport.exchange().facts
    }

    fn send(&mut self, now: Instant, command: &[u8]) -> Result<(), TpmFault> {
        if self.phase.is_some() {
            return Err(TpmFault::Busy);
        }
        self.transport.exchange_mut().take_command(command)?;
        self.transport.exchange_mut().begin(now, TIMEOUT_A);
        self.phase = Some(self.transport.start_claim());
        Ok(())
    }

    fn poll(&mut self, now: Instant, response: &mut [u8]) -> Option<Result<usize, TpmFault>> {
        if now < self.next_deadline(now)? {
            return None;
        }
        for _ in 0..STEPS_PER_POLL {
            let result = match self.transport.step(now, self.phase?) {
                Ok(Flow::Continue(phase)) => {
                    self.phase = Some(phase);
                    continue;
                }
                Ok(Flow::Wait) => return None,
                Ok(Flow::End) => Ok(()),
                Err(fault) => Err(fault),
            };
            let failed_in = self.phase.take().filter(|_| result.is_err());
            self.transport.release(failed_in);
            return Some(self.transport.exchange_mut().end(result, response));
        }
        None
    }

    fn on_pause(&mut self, pause: Pause) {
        pause.postpone(&mut self.transport.exchange_mut().until);
    }

    fn next_deadline(&self, _: Instant) -> Option<Instant> {
        self.phase.map(|_| self.transport.exchange().next_poll)
    }
}

/// The result of a step.
pub(crate) enum Flow<P> {
    /// Continue at once, in this phase.
    Continue(P),
    /// Poll again later.
    Wait,
    /// The response is complete.
    End,
}

pub(crate) struct Exchange {
    /// Holds the command, then the response.
    pub message: Box<[u8]>,
    pub length: usize,
    pub duration_max: Duration,
    /// The start and the deadline of the current phase.
    since: Instant,
    pub until: Instant,
    pub next_poll: Instant,
    pub facts: TpmInfo,
}

impl Exchange {
    pub(crate) fn new(interface: &'static str, device_and_vendor: u32, revision: u8) -> Self {
        Self {
            message: vec![0; TPM_MESSAGE_BYTES_MAX].into(),
            length: 0,
            duration_max: Duration::ZERO,
            since: Instant::ZERO,
            until: Instant::ZERO,
            next_poll: Instant::ZERO,
            facts: TpmInfo {
                interface,
                vendor_id: device_and_vendor as u16,
                device_id: (device_and_vendor >> 16) as u16,
                revision,
                faults: 0,
            },
        }
    }

    pub(crate) fn take_command(&mut self, command: &[u8]) -> Result<(), TpmFault> {
        let bytes = command.len();
        match self.message.get_mut(..bytes) {
            Some(target) if bytes >= HEADER_BYTES => target.copy_from_slice(command),
            _ => return Err(TpmFault::BadCommand { bytes }),
        }
        self.length = bytes;
        self.duration_max = duration_max(command);
        Ok(())
    }

    /// Starts a phase with a time limit.
    pub(crate) fn begin(&mut self, now: Instant, timeout: Duration) {
        self.since = now;
        self.until = now + timeout;
        self.next_poll = now;
    }

    /// Continues to wait, or fails if the phase has timed out.
    pub(crate) fn wait<P>(&mut self, now: Instant, fault: TpmFault) -> Result<Flow<P>, TpmFault> {
        if now >= self.until {
            return Err(fault);
        }
        self.next_poll = next_poll(now, self.since).min(self.until);
        Ok(Flow::Wait)
    }

    /// Returns where the next read of the response ends. The header is read first, then the length that it declares.
    pub(crate) fn chunk_end(&self, at: usize, bytes_max: usize) -> Result<usize, TpmFault> {
        let wanted = match at < HEADER_BYTES {
            true => HEADER_BYTES,
            false => self.declared()?,
        };
        Ok(wanted.min(at + bytes_max))
    }

    /// The length declared in the response header, which must have been received.
    pub(crate) fn declared(&self) -> Result<usize, TpmFault> {
        let field = self
            .message
            .get(2..6)
            .and_then(|field| field.try_into().ok());
        let declared = field.map_or(0, u32::from_be_bytes);
        let bytes = declared as usize;
        if bytes > self.message.len() {
            return Err(TpmFault::TooLong {
                bytes: u64::from(declared),
            });
        }
        match bytes >= HEADER_BYTES {
            true => Ok(bytes),
            false => Err(TpmFault::InvalidValue {
                name: "the answer's length",
                value: u64::from(declared),
            }),
        }
    }

    /// Copies the response out, or counts the fault.
    pub(crate) fn end(
        &mut self,
        result: Result<(), TpmFault>,
        response: &mut [u8],
    ) -> Result<usize, TpmFault> {
        let bytes = self.length;
        let result = result.and_then(|()| match response.get_mut(..bytes) {
            Some(target) => {
                target.copy_from_slice(&self.message[..bytes]);
                Ok(bytes)
            }
            None => Err(TpmFault::TooLong {
                bytes: bytes as u64,
            }),
        });
        self.facts.faults += u64::from(result.is_err());
        result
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
            | CommandCode::NvUndefineSpace
            | CommandCode::Quote,
        ) => MEDIUM,
        Some(CommandCode::SelfTest | CommandCode::CreatePrimary) | None => LONG,
    }
}

pub(crate) fn next_poll(now: Instant, since: Instant) -> Instant {
    let eighth = Duration::from_nanos(now.since(since).as_nanos() / 8);
    now + eighth.clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX)
}
