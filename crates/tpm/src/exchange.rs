//! The common part of both transports: message buffer, timeouts, result.

use crate::codec::packet::HEADER_BYTES;
use crate::limits::TPM_MESSAGE_BYTES_MAX;
use crate::timing::{duration_max, next_poll};
use alloc::boxed::Box;
use alloc::vec;
use rayos_base::time::{Duration, Instant};
use rayos_base::tpm::{TpmFault, TpmInfo};

/// Bytes transferred per step.
pub(crate) const CHUNK_BYTES: usize = 32;
/// Steps per poll. A step transfers a chunk and accesses at most three more registers.
pub(crate) const STEPS_PER_POLL: usize = 4;
/// Maximum register accesses per poll, including those that end an exchange.
#[cfg(test)]
pub(crate) const ACCESSES_PER_POLL_MAX: usize = STEPS_PER_POLL * (CHUNK_BYTES + 4) + 4;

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

    /// Where the next read of the response ends: first the header, then as much as that declares.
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
