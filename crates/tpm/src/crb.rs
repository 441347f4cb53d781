//! The command response buffer, CRB (PC Client Platform TPM Profile, 6.5.3).
//!
//! Limits: `ACCESSES_PER_POLL_MAX` register accesses per poll; every phase has a timeout.
//! Invariants: only buffers inside the mapped registers are accessed; the locality is released after every exchange.

use crate::REGISTERS_ADDRESS;
use crate::codec::packet::HEADER_BYTES;
use crate::transport::*;
use core::ops::Range;
use rayos_base::registers::Registers;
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

/// Returns the device and vendor IDs and the revision, or `None` if there is no CRB.
pub(crate) fn probe(registers: &dyn Registers) -> Option<(u32, u8)> {
    let interface = registers.read_u32(register::INTERFACE);
    let ids = registers.read_u32(register::VENDOR_AND_DEVICE);
    (interface & 0xf == TYPE_CRB).then_some((ids, (interface >> 24) as u8))
}

pub(crate) struct Crb<'a> {
    pub registers: &'a dyn Registers,
    pub exchange: &'a Exchange,
}

impl Crb<'_> {
    /// Sends the command in the message buffer, then reads the response into the same buffer.
    pub(crate) async fn run(&self) -> Result<(), TpmFault> {
        let result = self.transfer().await;
        if result.is_err() {
            self.set(register::CANCEL, 0);
            self.set(register::REQUEST, request::GO_IDLE);
        }
        self.set(register::LOCALITY_CONTROL, locality::RELINQUISH);
        result
    }

    async fn transfer(&self) -> Result<(), TpmFault> {
        use register::*;
        self.prepare().await?;
        let command = self.window(COMMAND_LOW, COMMAND_HIGH, COMMAND_BYTES)?;
        let response = self.window(RESPONSE_LOW, RESPONSE_HIGH, RESPONSE_BYTES)?;
        self.write_command(command).await?;
        self.execute().await?;
        self.read_response(response).await?;
        // A timeout is harmless here, because the response has arrived.
        self.set(REQUEST, request::GO_IDLE);
        let is_idle = &mut || Ok(self.read(REQUEST)? & request::GO_IDLE == 0);
        self.exchange.wait(TIMEOUT_D, is_idle).await.map(drop)
    }

    /// Requests the locality, and makes the device ready for a command.
    async fn prepare(&self) -> Result<(), TpmFault> {
        const OURS: u32 = locality::IS_VALID | locality::IS_ASSIGNED;
        let is_ours =
            &mut || Ok(self.read(register::LOCALITY_STATE)? & (OURS | locality::ACTIVE) == OURS);
        if !is_ours()? {
            self.set(register::LOCALITY_CONTROL, locality::REQUEST_ACCESS);
        }
        if !self.exchange.wait(TIMEOUT_A, is_ours).await? {
            return Err(not_ready("locality"));
        }
        self.set(register::REQUEST, request::COMMAND_READY);
        let is_ready = &mut || {
            let request = self.read(register::REQUEST)?;
            let status = self.checked_status()?;
            Ok(request & request::COMMAND_READY == 0 && status & status::IS_IDLE == 0)
        };
        let is_ready = self.exchange.wait(TIMEOUT_C, is_ready).await?;
        if !is_ready {
            return Err(not_ready("readiness"));
        }
        Ok(())
    }

    async fn write_command(&self, buffer: Range<usize>) -> Result<(), TpmFault> {
        let bytes = self.exchange.length();
        if bytes > buffer.len() {
            return Err(TpmFault::BadCommand { bytes });
        }
        for index in 0..bytes {
            if index % CHUNK_BYTES == 0 {
                next_step().await;
            }
            let byte = self.exchange.message.borrow()[index];
            self.registers.write_u8(buffer.start + index, byte);
        }
        Ok(())
    }

    async fn execute(&self) -> Result<(), TpmFault> {
        self.set(register::CANCEL, 0);
        self.set(register::START, 1);
        let timeout = duration_max(&self.exchange.message.borrow());
        let is_done = &mut || Ok(self.read(register::START)? & 1 == 0);
        if self.exchange.wait(timeout, is_done).await? {
            return self.checked_status().map(drop);
        }
        // The command has timed out, whether the device cancels it or not.
        self.set(register::CANCEL, 1);
        self.exchange.wait(TIMEOUT_B, is_done).await?;
        Err(timed_out("answer"))
    }

    async fn read_response(&self, buffer: Range<usize>) -> Result<(), TpmFault> {
        self.exchange.message.borrow_mut().clear();
        let read = |index| self.registers.read_u8(buffer.start + index);
        loop {
            next_step().await;
            match self.exchange.read_chunk(CHUNK_BYTES, read)? {
                expected if expected > buffer.len() => return Err(too_long(expected)),
                expected if expected == self.exchange.length() => return Ok(()),
                _ => {}
            }
        }
    }

    /// Reads a register. A value with all bits set means that the device is gone.
    fn read(&self, offset: usize) -> Result<u32, TpmFault> {
        match self.registers.read_u32(offset) {
            u32::MAX => Err(TpmFault::Gone),
            value => Ok(value),
        }
    }

    fn set(&self, offset: usize, value: u32) {
        self.registers.write_u32(offset, value);
    }

    fn checked_status(&self) -> Result<u32, TpmFault> {
        let status = self.read(register::STATUS)?;
        match status & status::FATAL_ERROR {
            0 => Ok(status),
            _ => Err(invalid("the device's status", u64::from(status))),
        }
    }

    /// Locates a buffer, which must be inside of the mapped registers and after the control
    /// registers.
    fn window(&self, low: usize, high: usize, size: usize) -> Result<Range<usize>, TpmFault> {
        const FIRST: usize = 0x80;
        let word = |offset| self.registers.read_u32(offset);
        let address = u64::from(word(high)) << 32 | u64::from(word(low));
        let bytes = word(size) as usize;
        if address == u64::MAX {
            return Err(TpmFault::Gone);
        }
        let outside = invalid("the address of a buffer", address);
        // The device gives buffers as physical addresses.
        let offset = address.checked_sub(REGISTERS_ADDRESS).ok_or(outside)?;
        let offset = usize::try_from(offset).map_err(|_| outside)?;
        let end = offset.checked_add(bytes).ok_or(outside)?;
        let is_inside = offset >= FIRST && end <= self.registers.bytes();
        if is_inside && bytes >= HEADER_BYTES {
            Ok(offset..end)
        } else {
            Err(outside)
        }
    }
}
