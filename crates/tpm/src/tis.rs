//! The FIFO interface, TIS (PC Client Platform TPM Profile, 6.5.2).
//!
//! Limits: `ACCESSES_PER_POLL_MAX` register accesses per poll; every phase has a timeout.
//! Invariant: the locality is released after every exchange.

use crate::codec::packet::HEADER_BYTES;
use crate::transport::{
    self, CHUNK_BYTES, Exchange, TIMEOUT_A, TIMEOUT_B, TIMEOUT_C, Transport, TransportPort,
};
use rayos_base::registers::Registers;
use rayos_base::time::Instant;
use rayos_base::tpm::TpmFault;

/// Registers of locality 0.
pub(crate) mod register {
    pub(crate) const ACCESS: usize = 0x00;
    pub(crate) const STATUS: usize = 0x18;
    /// The last byte of the status register, which is written to cancel a command.
    pub(crate) const CANCEL: usize = 0x1b;
    pub(crate) const FIFO: usize = 0x24;
    pub(crate) const DEVICE_AND_VENDOR: usize = 0xf00;
    pub(crate) const REVISION: usize = 0xf04;
}

pub(crate) mod access {
    pub(crate) const REQUEST_USE: u8 = 1 << 1;
    /// Reads as set while the locality is active. Writing this bit releases the locality.
    pub(crate) const ACTIVE: u8 = 1 << 5;
    pub(crate) const IS_VALID: u8 = 1 << 7;
}

pub(crate) mod status {
    pub(crate) const RESPONSE_RETRY: u8 = 1 << 1;
    pub(crate) const EXPECT: u8 = 1 << 3;
    pub(crate) const DATA_AVAILABLE: u8 = 1 << 4;
    pub(crate) const GO: u8 = 1 << 5;
    /// Reads as set when the TPM is ready for a command. Writing it aborts any pending command and readies the TPM.
    pub(crate) const COMMAND_READY: u8 = 1 << 6;
    pub(crate) const IS_VALID: u8 = 1 << 7;
    /// The cancel bit, which is in the status register's last byte.
    pub(crate) const CANCEL: u8 = 1;
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Phase {
    /// Requests the locality.
    Claim {
        is_requested: bool,
    },
    Prepare {
        is_requested: bool,
    },
    Write {
        at: usize,
    },
    /// Everything is written; checks that the device expects nothing more.
    Written,
    Execute,
    Read {
        at: usize,
    },
    /// The declared length has been read; checks that nothing is left.
    Check,
}

type Flow = transport::Flow<Phase>;

pub(crate) struct Tis<R> {
    registers: R,
    /// Whether the response has been requested a second time.
    has_retried: bool,
    exchange: Exchange,
}

impl<R: Registers> Tis<R> {
    /// Opens the TPM at `registers`, or returns `None` if nothing responds there.
    pub(crate) fn open(registers: R) -> Option<TransportPort<Self>> {
        let device_and_vendor = registers.read_u32(register::DEVICE_AND_VENDOR);
        let revision = registers.read_u8(register::REVISION);
        let is_present = !matches!(device_and_vendor, 0 | u32::MAX);
        let transport = is_present.then(|| Self {
            registers,
            has_retried: false,
            exchange: Exchange::new("tis", device_and_vendor, revision),
        });
        transport.map(TransportPort::new)
    }

    /// The status flags and the burst count.
    fn status(&self) -> Result<(u8, usize), TpmFault> {
        let word = self.registers.read_u32(register::STATUS);
        if word != u32::MAX {
            return Ok((word as u8, (word >> 8) as usize & 0xffff));
        }
        // The status register also reads as all ones if the locality was lost.
        match self.registers.read_u8(register::ACCESS) {
            u8::MAX => Err(TpmFault::Gone),
            _ => Err(TpmFault::Aborted),
        }
    }

    fn set_status(&self, flag: u8) {
        self.registers.write_u8(register::STATUS, flag);
    }

    fn claim(&mut self, now: Instant, is_requested: bool) -> Result<Flow, TpmFault> {
        let waited_for = "locality";
        let access = self.registers.read_u8(register::ACCESS);
        if access == u8::MAX {
            return Err(TpmFault::Gone);
        }
        let is_valid = access & access::IS_VALID != 0;
        if is_valid && access & access::ACTIVE != 0 {
            self.exchange.begin(now, TIMEOUT_B);
            return Ok(Flow::Continue(Phase::Prepare {
                is_requested: false,
            }));
        }
        if is_valid && !is_requested {
            self.registers
                .write_u8(register::ACCESS, access::REQUEST_USE);
            return Ok(Flow::Continue(Phase::Claim { is_requested: true }));
        }
        self.exchange.wait(now, TpmFault::NotReady { waited_for })
    }

    fn prepare(&mut self, now: Instant, is_requested: bool) -> Result<Flow, TpmFault> {
        let waited_for = "readiness";
        let (flags, _) = self.status()?;
        if flags & status::COMMAND_READY != 0 {
            self.exchange.begin(now, TIMEOUT_A);
            return Ok(Flow::Continue(Phase::Write { at: 0 }));
        }
        if !is_requested {
            self.set_status(status::COMMAND_READY);
            return Ok(Flow::Continue(Phase::Prepare { is_requested: true }));
        }
        self.exchange.wait(now, TpmFault::NotReady { waited_for })
    }

    /// Writes everything but the last byte in bursts, then the last one alone.
    fn write(&mut self, now: Instant, at: usize) -> Result<Flow, TpmFault> {
        let waited_for = "room for a command";
        let (flags, burst) = self.status()?;
        if burst == 0 {
            return self.exchange.wait(now, TpmFault::TimedOut { waited_for });
        }
        let last = self.exchange.length - 1;
        if at < last {
            let end = last.min(at + burst.min(CHUNK_BYTES));
            self.put(at..end);
            self.exchange.begin(now, TIMEOUT_A);
            return Ok(Flow::Continue(Phase::Write { at: end }));
        }
        if flags & status::IS_VALID == 0 {
            return self.exchange.wait(now, TpmFault::TimedOut { waited_for });
        }
        if flags & status::EXPECT == 0 {
            return Err(TpmFault::InvalidValue {
                name: "expect before the last byte",
                value: u64::from(flags),
            });
        }
        self.put(last..last + 1);
        self.exchange.begin(now, TIMEOUT_C);
        Ok(Flow::Continue(Phase::Written))
    }

    fn put(&self, range: core::ops::Range<usize>) {
        for byte in &self.exchange.message[range] {
            self.registers.write_u8(register::FIFO, *byte);
        }
    }

    fn go(&mut self, now: Instant) -> Result<Flow, TpmFault> {
        let (flags, _) = self.status()?;
        let is_taken = flags & (status::IS_VALID | status::EXPECT) == status::IS_VALID;
        if !is_taken {
            let fault = TpmFault::InvalidValue {
                name: "expect behind the last byte",
                value: u64::from(flags),
            };
            return self.exchange.wait(now, fault);
        }
        self.set_status(status::GO);
        self.exchange.begin(now, self.exchange.duration_max);
        Ok(Flow::Continue(Phase::Execute))
    }

    fn execute(&mut self, now: Instant) -> Result<Flow, TpmFault> {
        let waited_for = "answer";
        let (flags, _) = self.status()?;
        let is_valid = flags & status::IS_VALID != 0;
        if is_valid && flags & status::DATA_AVAILABLE != 0 {
            self.exchange.begin(now, TIMEOUT_A);
            return Ok(Flow::Continue(Phase::Read { at: 0 }));
        }
        // The device is ready for the next command, so it has dropped this one.
        if is_valid && flags & status::COMMAND_READY != 0 && !self.has_retried {
            return Err(TpmFault::Aborted);
        }
        self.exchange.wait(now, TpmFault::TimedOut { waited_for })
    }

    fn read(&mut self, now: Instant, at: usize) -> Result<Flow, TpmFault> {
        let waited_for = "rest of the answer";
        let (flags, burst) = self.status()?;
        let is_valid = flags & status::IS_VALID != 0;
        if is_valid && flags & status::DATA_AVAILABLE == 0 {
            return self.on_truncated(now, at);
        }
        if !is_valid || burst == 0 {
            return self.exchange.wait(now, TpmFault::TimedOut { waited_for });
        }
        let end = self.exchange.chunk_end(at, burst.min(CHUNK_BYTES))?;
        for index in at..end {
            self.exchange.message[index] = self.registers.read_u8(register::FIFO);
        }
        self.exchange.begin(now, TIMEOUT_A);
        if end < HEADER_BYTES || end < self.exchange.declared()? {
            return Ok(Flow::Continue(Phase::Read { at: end }));
        }
        self.exchange.length = end;
        self.exchange.begin(now, TIMEOUT_C);
        Ok(Flow::Continue(Phase::Check))
    }

    /// Requests a truncated response once more.
    fn on_truncated(&mut self, now: Instant, at: usize) -> Result<Flow, TpmFault> {
        if self.has_retried {
            return Err(TpmFault::TooShort { bytes: at });
        }
        self.has_retried = true;
        self.set_status(status::RESPONSE_RETRY);
        self.exchange.begin(now, TIMEOUT_C);
        Ok(Flow::Continue(Phase::Execute))
    }

    fn check(&mut self, now: Instant) -> Result<Flow, TpmFault> {
        let waited_for = "end of the answer";
        let (flags, burst) = self.status()?;
        if flags & status::IS_VALID == 0 {
            return self.exchange.wait(now, TpmFault::TimedOut { waited_for });
        }
        match flags & status::DATA_AVAILABLE {
            0 => Ok(Flow::End),
            _ => Err(TpmFault::TooLong {
                bytes: (self.exchange.length + burst.max(1)) as u64,
            }),
        }
    }
}

impl<R: Registers> Transport for Tis<R> {
    type Phase = Phase;

    fn exchange(&self) -> &Exchange {
        &self.exchange
    }

    fn exchange_mut(&mut self) -> &mut Exchange {
        &mut self.exchange
    }

    fn start_claim(&mut self) -> Phase {
        self.has_retried = false;
        Phase::Claim {
            is_requested: false,
        }
    }

    fn step(&mut self, now: Instant, phase: Phase) -> Result<Flow, TpmFault> {
        match phase {
            Phase::Claim { is_requested } => self.claim(now, is_requested),
            Phase::Prepare { is_requested } => self.prepare(now, is_requested),
            Phase::Write { at } => self.write(now, at),
            Phase::Written => self.go(now),
            Phase::Execute => self.execute(now),
            Phase::Read { at } => self.read(now, at),
            Phase::Check => self.check(now),
        }
    }

    fn release(&mut self, failed_in: Option<Phase>) {
        if failed_in == Some(Phase::Execute) {
            self.registers.write_u8(register::CANCEL, status::CANCEL);
        }
        self.set_status(status::COMMAND_READY);
        self.registers.write_u8(register::ACCESS, access::ACTIVE);
    }
}
