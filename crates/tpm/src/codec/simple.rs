//! The simple commands: startup, shutdown, self-test, random bytes, flush.

use super::codes::CommandCode;
use super::packet::{HANDLES_MAX, Malformed, Reader, TpmCommand, Writer};

/// The `Startup` command, which must be the first after power-on (part 3, 9.3).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Startup {
    /// Whether to send TPM_SU_CLEAR instead of TPM_SU_STATE.
    pub is_clear: bool,
}

impl TpmCommand<'_> for Startup {
    const CODE: CommandCode = CommandCode::Startup;

    fn emit_parameters(&self, out: &mut Writer<'_>) {
        out.u16(u16::from(!self.is_clear));
    }

    fn parse(_: [u32; HANDLES_MAX], reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let is_clear = parse_is_clear(reader, "startup type")?;
        Ok(Self { is_clear })
    }
}

/// The `Shutdown` command, which is the last before power-off (part 3, 9.4).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Shutdown {
    /// Whether the TPM discards its state (TPM_SU_CLEAR) instead of saving it for the next startup.
    pub is_clear: bool,
}

impl TpmCommand<'_> for Shutdown {
    const CODE: CommandCode = CommandCode::Shutdown;

    fn emit_parameters(&self, out: &mut Writer<'_>) {
        out.u16(u16::from(!self.is_clear));
    }

    fn parse(_: [u32; HANDLES_MAX], reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let is_clear = parse_is_clear(reader, "shutdown type")?;
        Ok(Self { is_clear })
    }
}

/// Parses a `TPM_SU`. Returns `true` for TPM_SU_CLEAR (0) and `false` for TPM_SU_STATE (1).
fn parse_is_clear(reader: &mut Reader<'_>, name: &'static str) -> Result<bool, Malformed> {
    match reader.u16(name)? {
        kind @ (0 | 1) => Ok(kind == 0),
        _ => Err(Malformed(name)),
    }
}

/// Runs the TPM's self-test (part 3, 10.2).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SelfTest {
    /// Whether to repeat tests that have already passed.
    pub is_full: bool,
}

impl TpmCommand<'_> for SelfTest {
    const CODE: CommandCode = CommandCode::SelfTest;

    fn emit_parameters(&self, out: &mut Writer<'_>) {
        out.u8(u8::from(self.is_full));
    }

    fn parse(_: [u32; HANDLES_MAX], reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let is_full = reader.u8("full test")?;
        match is_full {
            0 | 1 => Ok(Self {
                is_full: is_full == 1,
            }),
            _ => Err(Malformed("full test")),
        }
    }
}

/// Requests random bytes (part 3, 16.1). The response is one `TPM2B_DIGEST`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct GetRandom {
    pub bytes: u16,
}

impl TpmCommand<'_> for GetRandom {
    const CODE: CommandCode = CommandCode::GetRandom;

    fn emit_parameters(&self, out: &mut Writer<'_>) {
        out.u16(self.bytes);
    }

    fn parse(_: [u32; HANDLES_MAX], reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let bytes = reader.u16("bytes")?;
        Ok(Self { bytes })
    }
}

/// Parses a response that consists of one `TPM2B`.
pub(crate) fn parse_one_sized<'a>(
    parameters: &'a [u8],
    name: &'static str,
) -> Result<&'a [u8], Malformed> {
    let mut reader = Reader::new(parameters);
    let bytes = reader.sized(name)?;
    reader.finish(name)?;
    Ok(bytes)
}

/// The command that removes a key or session from the TPM's memory (part 3, 28.4).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FlushContext {
    pub handle: u32,
}

impl TpmCommand<'_> for FlushContext {
    const CODE: CommandCode = CommandCode::FlushContext;
    // The handle to flush is encoded as a parameter, so the command's handle area is empty.
    const HANDLES: usize = 0;

    fn emit_parameters(&self, out: &mut Writer<'_>) {
        out.u32(self.handle);
    }

    fn parse(_: [u32; HANDLES_MAX], reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let handle = reader.u32("handle")?;
        Ok(Self { handle })
    }
}
