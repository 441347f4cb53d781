//! The command response buffer, CRB (PC Client Platform TPM Profile, 6.5.3).
//!
//! Limits: `ACCESSES_PER_POLL_MAX` register accesses per poll; every phase has a timeout.
//! Invariants: only buffers inside the mapped registers are accessed; the locality is released after every exchange.

use crate::REGISTERS_ADDRESS;
use crate::codec::packet::HEADER_BYTES;
use crate::transport::{
    self, CHUNK_BYTES, Exchange, TIMEOUT_B, TIMEOUT_C, TIMEOUT_D, Transport, TransportPort,
};
use rayos_base::registers::Registers;
use rayos_base::time::Instant;
use rayos_base::tpm::TpmFault;

/// Registers of locality 0.
pub(crate) mod register {
    pub(crate) const LOCALITY_STATE: usize = 0x00;
    pub(crate) const LOCALITY_CONTROL: usize = 0x08;
    /// The interface's version and revision. The register's second word holds the vendor and device IDs.
    pub(crate) const INTERFACE: usize = 0x30;
    pub(crate) const VENDOR_AND_DEVICE: usize = 0x34;
    pub(crate) const REQUEST: usize = 0x40;
    pub(crate) const STATUS: usize = 0x44;
    pub(crate) const CANCEL: usize = 0x48;
    pub(crate) const START: usize = 0x4c;
    pub(crate) const COMMAND_BYTES: usize = 0x58;
    pub(crate) const COMMAND_LOW: usize = 0x5c;
    pub(crate) const COMMAND_HIGH: usize = 0x60;
    pub(crate) const RESPONSE_BYTES: usize = 0x64;
    pub(crate) const RESPONSE_LOW: usize = 0x68;
    pub(crate) const RESPONSE_HIGH: usize = 0x6c;
}

pub(crate) mod locality {
    pub(crate) const REQUEST_ACCESS: u32 = 1 << 0;
    pub(crate) const RELINQUISH: u32 = 1 << 1;
    pub(crate) const IS_ASSIGNED: u32 = 1 << 1;
    /// The three bits that hold the active locality. This driver uses locality 0.
    pub(crate) const ACTIVE: u32 = 7 << 2;
    pub(crate) const IS_VALID: u32 = 1 << 7;
}

pub(crate) mod request {
    pub(crate) const COMMAND_READY: u32 = 1 << 0;
    pub(crate) const GO_IDLE: u32 = 1 << 1;
}

pub(crate) mod status {
    /// The device has a fatal error.
    pub(crate) const FATAL_ERROR: u32 = 1 << 0;
    pub(crate) const IS_IDLE: u32 = 1 << 1;
}

/// The interface type of a CRB, in the lowest four bits of `INTERFACE`.
const TYPE_CRB: u32 = 1;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Phase {
    Claim {
        is_requested: bool,
    },
    Prepare {
        is_requested: bool,
    },
    /// Reads the addresses of the buffers.
    Locate,
    Write {
        at: usize,
    },
    Execute,
    /// The command timed out and is being cancelled.
    Cancel,
    Read {
        at: usize,
    },
    /// The response has been read; waiting for the device to become idle.
    GoIdle {
        is_requested: bool,
    },
}

/// The offset and size of a buffer.
#[derive(Clone, Copy, Default)]
struct Window {
    offset: usize,
    bytes: usize,
}

type Flow = transport::Flow<Phase>;

pub(crate) struct Crb<R> {
    registers: R,
    command: Window,
    response: Window,
    exchange: Exchange,
}

impl<R: Registers> Crb<R> {
    /// Opens the CRB at `registers`, or returns `None` if there is none.
    pub(crate) fn open(registers: R) -> Option<TransportPort<Self>> {
        let interface = registers.read_u32(register::INTERFACE);
        let ids = registers.read_u32(register::VENDOR_AND_DEVICE);
        let is_present = interface != u32::MAX && interface & 0xf == TYPE_CRB;
        let transport = is_present.then(|| Self {
            registers,
            command: Window::default(),
            response: Window::default(),
            exchange: Exchange::new("crb", ids, (interface >> 24) as u8),
        });
        transport.map(TransportPort::new)
    }

    /// Reads a register; all ones mean that the device is gone.
    fn read(&self, offset: usize) -> Result<u32, TpmFault> {
        match self.registers.read_u32(offset) {
            u32::MAX => Err(TpmFault::Gone),
            value => Ok(value),
        }
    }

    fn set(&self, offset: usize, value: u32) {
        self.registers.write_u32(offset, value);
    }

    fn claim(&mut self, now: Instant, is_requested: bool) -> Result<Flow, TpmFault> {
        let waited_for = "locality";
        let state = self.read(register::LOCALITY_STATE)?;
        let is_ours = locality::IS_VALID | locality::IS_ASSIGNED;
        if state & (is_ours | locality::ACTIVE) == is_ours {
            self.exchange.begin(now, TIMEOUT_C);
            return Ok(Flow::Continue(Phase::Prepare {
                is_requested: false,
            }));
        }
        if !is_requested {
            self.set(register::LOCALITY_CONTROL, locality::REQUEST_ACCESS);
            return Ok(Flow::Continue(Phase::Claim { is_requested: true }));
        }
        self.exchange.wait(now, TpmFault::NotReady { waited_for })
    }

    fn prepare(&mut self, now: Instant, is_requested: bool) -> Result<Flow, TpmFault> {
        let waited_for = "readiness";
        if !is_requested {
            self.set(register::REQUEST, request::COMMAND_READY);
            return Ok(Flow::Continue(Phase::Prepare { is_requested: true }));
        }
        let request = self.read(register::REQUEST)?;
        let status = self.checked_status()?;
        if request & request::COMMAND_READY == 0 && status & status::IS_IDLE == 0 {
            return Ok(Flow::Continue(Phase::Locate));
        }
        self.exchange.wait(now, TpmFault::NotReady { waited_for })
    }

    fn checked_status(&self) -> Result<u32, TpmFault> {
        let status = self.read(register::STATUS)?;
        match status & status::FATAL_ERROR {
            0 => Ok(status),
            _ => Err(TpmFault::InvalidValue {
                name: "the device's status",
                value: u64::from(status),
            }),
        }
    }

    fn locate(&mut self) -> Result<Flow, TpmFault> {
        use register::*;
        self.command = self.window(COMMAND_LOW, COMMAND_HIGH, COMMAND_BYTES)?;
        self.response = self.window(RESPONSE_LOW, RESPONSE_HIGH, RESPONSE_BYTES)?;
        let bytes = self.exchange.length;
        match bytes <= self.command.bytes {
            true => Ok(Flow::Continue(Phase::Write { at: 0 })),
            false => Err(TpmFault::BadCommand { bytes }),
        }
    }

    /// Locates a buffer, which must be inside of the mapped registers and after the control
    /// registers.
    fn window(&self, low: usize, high: usize, size: usize) -> Result<Window, TpmFault> {
        const FIRST: usize = 0x80;
        let word = |offset| self.registers.read_u32(offset);
        let address = u64::from(word(high)) << 32 | u64::from(word(low));
        let bytes = word(size) as usize;
        if address == u64::MAX {
            return Err(TpmFault::Gone);
        }
        let outside = TpmFault::InvalidValue {
            name: "the address of a buffer",
            value: address,
        };
        // The device gives buffers as physical addresses.
        let offset = address.checked_sub(REGISTERS_ADDRESS).ok_or(outside)?;
        let offset = usize::try_from(offset).map_err(|_| outside)?;
        let end = offset.checked_add(bytes).ok_or(outside)?;
        let is_inside = offset >= FIRST && end <= self.registers.bytes();
        match is_inside && bytes >= HEADER_BYTES {
            true => Ok(Window { offset, bytes }),
            false => Err(outside),
        }
    }

    fn write(&mut self, now: Instant, at: usize) -> Result<Flow, TpmFault> {
        let end = self.exchange.length.min(at + CHUNK_BYTES);
        for (index, byte) in (at..).zip(&self.exchange.message[at..end]) {
            self.registers.write_u8(self.command.offset + index, *byte);
        }
        if end < self.exchange.length {
            return Ok(Flow::Continue(Phase::Write { at: end }));
        }
        self.set(register::CANCEL, 0);
        self.set(register::START, 1);
        self.exchange.begin(now, self.exchange.duration_max);
        Ok(Flow::Continue(Phase::Execute))
    }

    fn execute(&mut self, now: Instant) -> Result<Flow, TpmFault> {
        let waited_for = "answer";
        let is_executing = self.read(register::START)? & 1 != 0;
        if !is_executing {
            self.checked_status()?;
            return Ok(Flow::Continue(Phase::Read { at: 0 }));
        }
        match self.exchange.wait(now, TpmFault::TimedOut { waited_for }) {
            Ok(flow) => Ok(flow),
            Err(_) => {
                self.set(register::CANCEL, 1);
                self.exchange.begin(now, TIMEOUT_B);
                Ok(Flow::Continue(Phase::Cancel))
            }
        }
    }

    /// Waits for the cancellation; the command times out whether the device cancels it or not.
    fn cancel(&mut self, now: Instant) -> Result<Flow, TpmFault> {
        let fault = TpmFault::TimedOut {
            waited_for: "answer",
        };
        match self.read(register::START)? & 1 {
            0 => Err(fault),
            _ => self.exchange.wait(now, fault),
        }
    }

    fn read_response(&mut self, now: Instant, at: usize) -> Result<Flow, TpmFault> {
        let end = self.exchange.chunk_end(at, CHUNK_BYTES)?;
        for index in at..end {
            let offset = self.response.offset + index;
            self.exchange.message[index] = self.registers.read_u8(offset);
        }
        if end < HEADER_BYTES {
            return Ok(Flow::Continue(Phase::Read { at: end }));
        }
        let declared = self.exchange.declared()?;
        if declared > self.response.bytes {
            return Err(TpmFault::TooLong {
                bytes: declared as u64,
            });
        }
        if end < declared {
            return Ok(Flow::Continue(Phase::Read { at: end }));
        }
        self.exchange.length = declared;
        self.exchange.begin(now, TIMEOUT_D);
        Ok(Flow::Continue(Phase::GoIdle {
            is_requested: false,
        }))
    }

    /// Requests the idle state. A timeout is harmless here, because the response has arrived.
    fn go_idle(&mut self, now: Instant, is_requested: bool) -> Result<Flow, TpmFault> {
        if !is_requested {
            self.set(register::REQUEST, request::GO_IDLE);
            return Ok(Flow::Continue(Phase::GoIdle { is_requested: true }));
        }
        match self.read(register::REQUEST)? & request::GO_IDLE {
            0 => Ok(Flow::End),
            _ => Ok(self
                .exchange
                .wait(now, TpmFault::Aborted)
                .unwrap_or(Flow::End)),
        }
    }
}

impl<R: Registers> Transport for Crb<R> {
    type Phase = Phase;

    fn exchange(&self) -> &Exchange {
        &self.exchange
    }

    fn exchange_mut(&mut self) -> &mut Exchange {
        &mut self.exchange
    }

    fn start_claim(&mut self) -> Phase {
        Phase::Claim {
            is_requested: false,
        }
    }

    fn step(&mut self, now: Instant, phase: Phase) -> Result<Flow, TpmFault> {
        match phase {
            Phase::Claim { is_requested } => self.claim(now, is_requested),
            Phase::Prepare { is_requested } => self.prepare(now, is_requested),
            Phase::Locate => self.locate(),
            Phase::Write { at } => self.write(now, at),
            Phase::Execute => self.execute(now),
            Phase::Cancel => self.cancel(now),
            Phase::Read { at } => self.read_response(now, at),
            Phase::GoIdle { is_requested } => self.go_idle(now, is_requested),
        }
    }

    fn release(&mut self, failed_in: Option<Phase>) {
        if failed_in.is_some() {
            self.set(register::CANCEL, 0);
            self.set(register::REQUEST, request::GO_IDLE);
        }
        self.set(register::LOCALITY_CONTROL, locality::RELINQUISH);
    }
}
