//! The command response buffer, CRB (PC Client Platform TPM Profile, 6.5.3).
//!
//! AMD's firmware TPM has a reduced CRB: a control area with the start bit and the error bit, and two buffers in
//! memory that the firmware has reserved. It has no localities, no idle state and no IDs.
//!
//! Limits: `ACCESSES_PER_POLL_MAX` register accesses per poll; every phase has a timeout.
//! Invariants: only mapped buffers are accessed; the locality is released after every exchange.

use crate::codec::packet::HEADER_BYTES;
use crate::limits::TPM_MESSAGE_BYTES_MAX;
use crate::transport::*;
use crate::{MapRegisters, NO_RESPONSE, NOT_MAPPED, REGISTERS_BYTES};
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

const NO_BUFFERS: &str = "the firmware has not reserved its buffers; update the firmware";

/// The interface type of a CRB, in the lowest four bits of `INTERFACE`.
const TYPE_CRB: u32 = 1;

/// The size of a locality's registers. A complete CRB begins at a multiple of it.
const LOCALITY_BYTES: u64 = 0x1000;

/// Opens the CRB that has its control area at this address.
pub(crate) fn open(control_address: u64, map: MapRegisters<'_>) -> Result<TpmDevice, &'static str> {
    let address = control_address.checked_sub(register::REQUEST as u64);
    let address = address.ok_or(NOT_MAPPED)?;
    if !address.is_multiple_of(LOCALITY_BYTES) {
        return open_reduced(address, map);
    }

    let registers = map(address, REGISTERS_BYTES).ok_or(NOT_MAPPED)?;
    let identity = probe(&*registers).ok_or(NO_RESPONSE)?;
    Ok(TpmDevice::new(
        registers,
        Transport::Crb { address },
        identity,
    ))
}

/// `address` is where the registers of a complete CRB would begin, so that the offsets are the same.
fn open_reduced(address: u64, map: MapRegisters<'_>) -> Result<TpmDevice, &'static str> {
    use register::*;
    let registers = map(address, RESPONSE_HIGH + 4).ok_or(NOT_MAPPED)?;
    // The response's size is not checked, because some of these TPMs replace it with the length of their last response.
    match registers.read_u32(COMMAND_BYTES) {
        u32::MAX => return Err(NO_RESPONSE),
        bytes if (bytes as usize) < TPM_MESSAGE_BYTES_MAX => return Err(NO_BUFFERS),
        _ => {}
    }

    let map_buffer = |low, high| match read_address(&*registers, low, high) {
        0 => Err(NO_BUFFERS),
        buffer => map(buffer, TPM_MESSAGE_BYTES_MAX).ok_or(NO_BUFFERS),
    };
    let transport = Transport::ReducedCrb {
        command: map_buffer(COMMAND_LOW, COMMAND_HIGH)?,
        response: map_buffer(RESPONSE_LOW, RESPONSE_HIGH)?,
    };
    Ok(TpmDevice::new(registers, transport, (0, 0)))
}

async fn wipe(buffer: &dyn Registers, bytes: usize) {
    for index in 0..bytes {
        if index % CHUNK_BYTES == 0 {
            next_step().await;
        }
        buffer.write_u8(index, 0);
    }
}

fn read_address(registers: &dyn Registers, low: usize, high: usize) -> u64 {
    u64::from(registers.read_u32(high)) << 32 | u64::from(registers.read_u32(low))
}

/// Returns the device and vendor IDs and the revision, or `None` if there is no CRB.
fn probe(registers: &dyn Registers) -> Option<(u32, u8)> {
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
    ///
    /// `base` is the physical address of the registers.
    pub(crate) async fn run(&self, base: u64) -> Result<(), TpmFault> {
        let result = self.transfer(base).await;
        if result.is_err() {
            self.set(register::CANCEL, 0);
            self.set(register::REQUEST, request::GO_IDLE);
        }
        self.set(register::LOCALITY_CONTROL, locality::RELINQUISH);
        result
    }

    /// Like `run`, for a reduced CRB with these buffers.
    pub(crate) async fn run_reduced(
        &self,
        command: &dyn Registers,
        response: &dyn Registers,
    ) -> Result<(), TpmFault> {
        // A command that has timed out may still be using the buffers.
        let is_ready = &mut || Ok(self.read(register::START)? & 1 == 0);
        if !self.exchange.wait(TIMEOUT_B, is_ready).await? {
            return Err(not_ready("readiness"));
        }

        let command_bytes = self.exchange.length();
        self.write_command(command, 0..TPM_MESSAGE_BYTES_MAX)
            .await?;
        self.execute().await?;
        self.read_response(response, 0..TPM_MESSAGE_BYTES_MAX)
            .await?;

        // The buffers are in RAM, where the next system to boot could read a disk's key.
        wipe(command, command_bytes).await;
        wipe(response, self.exchange.length()).await;
        Ok(())
    }

    async fn transfer(&self, base: u64) -> Result<(), TpmFault> {
        use register::*;
        self.prepare().await?;
        let command = self.window(base, COMMAND_LOW, COMMAND_HIGH, COMMAND_BYTES)?;
        let response = self.window(base, RESPONSE_LOW, RESPONSE_HIGH, RESPONSE_BYTES)?;
        self.write_command(self.registers, command).await?;
        self.execute().await?;
        self.read_response(self.registers, response).await?;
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

    async fn write_command(
        &self,
        memory: &dyn Registers,
        buffer: Range<usize>,
    ) -> Result<(), TpmFault> {
        let bytes = self.exchange.length();
        if bytes > buffer.len() {
            return Err(TpmFault::BadCommand { bytes });
        }
        for index in 0..bytes {
            if index % CHUNK_BYTES == 0 {
                next_step().await;
            }
            let byte = self.exchange.message.borrow()[index];
            memory.write_u8(buffer.start + index, byte);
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

    async fn read_response(
        &self,
        memory: &dyn Registers,
        buffer: Range<usize>,
    ) -> Result<(), TpmFault> {
        self.exchange.message.borrow_mut().clear();
        let read = |index| memory.read_u8(buffer.start + index);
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
    fn window(
        &self,
        base: u64,
        low: usize,
        high: usize,
        size: usize,
    ) -> Result<Range<usize>, TpmFault> {
        const FIRST: usize = 0x80;
        let address = read_address(self.registers, low, high);
        let bytes = self.registers.read_u32(size) as usize;
        if address == u64::MAX {
            return Err(TpmFault::Gone);
        }
        let outside = invalid("the address of a buffer", address);
        // The device gives buffers as physical addresses.
        let offset = address.checked_sub(base).ok_or(outside)?;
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
