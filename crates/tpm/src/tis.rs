//! The FIFO interface, TIS (PC Client Platform TPM Profile, 6.5.2).
//!
//! Limits: `ACCESSES_PER_POLL_MAX` register accesses per poll; every phase has a timeout.
//! Invariant: the locality is released after every exchange.

use crate::transport::*;
use rayos_base::registers::Registers;
use rayos_base::time::Duration;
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

/// Returns the device and vendor IDs and the revision, or `None` if no TPM responds.
pub(crate) fn probe(registers: &dyn Registers) -> Option<(u32, u8)> {
    let ids = registers.read_u32(register::DEVICE_AND_VENDOR);
    let revision = registers.read_u8(register::REVISION);
    (!matches!(ids, 0 | u32::MAX)).then_some((ids, revision))
}

pub(crate) struct Tis<'a> {
    pub registers: &'a dyn Registers,
    pub exchange: &'a Exchange,
}

impl Tis<'_> {
    /// Sends the command in the message buffer, then reads the response into the same buffer.
    pub(crate) async fn run(&self) -> Result<(), TpmFault> {
        let result = self.transfer().await;
        self.set_status(status::COMMAND_READY);
        self.registers.write_u8(register::ACCESS, access::ACTIVE);
        result
    }

    async fn transfer(&self) -> Result<(), TpmFault> {
        self.prepare().await?;
        self.write_command().await?;
        self.set_status(status::GO);
        let timeout = duration_max(&self.exchange.message.borrow());
        // If the device reports that it is ready for a new command, it has dropped the current one.
        self.wait_for_response(timeout, status::COMMAND_READY)
            .await?;
        let result = self.read_response().await;
        let Err(TpmFault::TooShort { .. }) = result else {
            return result;
        };
        self.set_status(status::RESPONSE_RETRY);
        self.wait_for_response(TIMEOUT_C, 0).await?;
        self.read_response().await
    }

    /// Requests the locality, and makes the device ready for a command.
    async fn prepare(&self) -> Result<(), TpmFault> {
        let mut is_requested = false;
        let is_ours = &mut || {
            if !is_requested && self.access()? == access::IS_VALID {
                self.registers
                    .write_u8(register::ACCESS, access::REQUEST_USE);
                is_requested = true;
            }
            Ok(self.access()? == access::IS_VALID | access::ACTIVE)
        };
        if !self.exchange.wait(TIMEOUT_A, is_ours).await? {
            return Err(not_ready("locality"));
        }
        let is_ready = &mut || Ok(self.status()?.0 & status::COMMAND_READY != 0);
        if !is_ready()? {
            self.set_status(status::COMMAND_READY);
        }
        let is_ready = self.exchange.wait(TIMEOUT_B, is_ready).await?;
        if !is_ready {
            return Err(not_ready("readiness"));
        }
        Ok(())
    }

    /// Writes everything but the last byte in bursts, then the last one alone.
    async fn write_command(&self) -> Result<(), TpmFault> {
        const ROOM: &str = "room for a command";
        let mut at = 0;
        let last = self.exchange.length() - 1;
        while at < last {
            let (_, burst) = self.wait(TIMEOUT_A, ROOM, &|_, burst| burst > 0).await?;
            let end = last.min(at + burst.min(CHUNK_BYTES));
            self.put(at..end);
            at = end;
        }
        let has_room = &|flags, burst| is_valid(flags) && burst > 0;
        let (mut flags, _) = self.wait(TIMEOUT_A, ROOM, has_room).await?;
        if flags & status::EXPECT == 0 {
            return Err(invalid("expect before the last byte", flags.into()));
        }
        self.put(last..last + 1);
        let is_taken = &mut || {
            (flags, _) = self.status()?;
            Ok(is_valid(flags) && flags & status::EXPECT == 0)
        };
        if self.exchange.wait(TIMEOUT_C, is_taken).await? {
            Ok(())
        } else {
            Err(invalid("expect behind the last byte", flags.into()))
        }
    }

    /// Waits for the response to start. Cancels the command on a fault, or if one of `abort_flags` is set instead.
    async fn wait_for_response(&self, timeout: Duration, abort_flags: u8) -> Result<(), TpmFault> {
        let is_over = &|flags, _| is_valid(flags) && (has_data(flags) || flags & abort_flags != 0);
        let fault = match self.wait(timeout, "answer", is_over).await {
            Ok((flags, _)) if has_data(flags) => return Ok(()),
            Ok(_) => TpmFault::Aborted,
            Err(fault) => fault,
        };
        self.registers.write_u8(register::CANCEL, status::CANCEL);
        Err(fault)
    }

    /// Reads as many bytes as the response's header declares, and checks that no more follow.
    async fn read_response(&self) -> Result<(), TpmFault> {
        let exchange = self.exchange;
        exchange.message.borrow_mut().clear();
        let is_known = &|flags, burst| is_valid(flags) && (burst > 0 || !has_data(flags));
        loop {
            let (flags, burst) = self.wait(TIMEOUT_A, "rest of the answer", is_known).await?;
            if !has_data(flags) {
                let bytes = exchange.length();
                return Err(TpmFault::TooShort { bytes });
            }
            let read = |_| self.registers.read_u8(register::FIFO);
            if exchange.read_chunk(burst.min(CHUNK_BYTES), read)? == exchange.length() {
                break;
            }
        }
        let is_known = &|flags, _| is_valid(flags);
        match self.wait(TIMEOUT_C, "end of the answer", is_known).await? {
            (flags, burst) if has_data(flags) => Err(too_long(exchange.length() + burst.max(1))),
            _ => Ok(()),
        }
    }

    /// Waits until `is_done` accepts the status flags and the burst count, and returns them.
    async fn wait(
        &self,
        timeout: Duration,
        waited_for: &'static str,
        is_done: &dyn Fn(u8, usize) -> bool,
    ) -> Result<(u8, usize), TpmFault> {
        let mut status = (0, 0);
        let check = &mut || {
            status = self.status()?;
            Ok(is_done(status.0, status.1))
        };
        let is_done = self.exchange.wait(timeout, check).await?;
        is_done.then_some(status).ok_or(timed_out(waited_for))
    }

    fn access(&self) -> Result<u8, TpmFault> {
        match self.registers.read_u8(register::ACCESS) {
            u8::MAX => Err(TpmFault::Gone),
            flags => Ok(flags & (access::IS_VALID | access::ACTIVE)),
        }
    }

    /// The status flags and the burst count.
    fn status(&self) -> Result<(u8, usize), TpmFault> {
        match self.registers.read_u32(register::STATUS) {
            // The status register also reads as all ones if the locality was lost.
            u32::MAX => self.access().and(Err(TpmFault::Aborted)),
            word => Ok((word as u8, (word >> 8) as usize & 0xffff)),
        }
    }

    fn set_status(&self, flag: u8) {
        self.registers.write_u8(register::STATUS, flag);
    }

    fn put(&self, range: core::ops::Range<usize>) {
        for byte in &self.exchange.message.borrow()[range] {
            self.registers.write_u8(register::FIFO, *byte);
        }
    }
}

const fn is_valid(flags: u8) -> bool {
    flags & status::IS_VALID != 0
}

const fn has_data(flags: u8) -> bool {
    flags & status::DATA_AVAILABLE != 0
}
