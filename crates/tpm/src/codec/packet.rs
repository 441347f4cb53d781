//! The frame of commands and responses (TPM 2.0 Library, part 1, 18).

use super::codes::{CommandCode, ResponseCode, tag};
use super::session::{AuthArea, Authorisation};
use rayos_base::codec::{BIG_ENDIAN, ByteReader, DecodeError};

pub(crate) const HEADER_BYTES: usize = 10;
/// Maximum number of handles of any supported command.
pub(crate) const HANDLES_MAX: usize = 2;

/// The handles and parameters of a command, for encoding and parsing.
pub trait TpmCommand<'a>: Sized {
    const CODE: CommandCode;
    /// The number of handles in the command and in its response.
    const HANDLES: usize = 0;
    const RESPONSE_HANDLES: usize = 0;

    /// The command's handles; only the first `HANDLES` are used.
    fn handles(&self) -> [u32; HANDLES_MAX] {
        [0; HANDLES_MAX]
    }

    fn emit_parameters(&self, out: &mut Writer<'_>);

    fn parse(handles: [u32; HANDLES_MAX], parameters: &mut Reader<'a>) -> Result<Self, Malformed>;
}

/// Encodes a command; `None` if it does not fit into the buffer.
pub fn emit<'a, R: TpmCommand<'a>>(
    request: &R,
    authorisation: &mut Authorisation<'_>,
    buffer: &mut [u8],
) -> Option<usize> {
    let mut out = Writer::new(buffer);
    out.u16(match authorisation {
        Authorisation::None => tag::NO_SESSIONS,
        _ => tag::SESSIONS,
    });
    out.u32(0);
    out.u32(R::CODE.number());
    let handles = request.handles();
    handles[..R::HANDLES]
        .iter()
        .for_each(|handle| out.u32(*handle));
    authorisation.reserve(&mut out);
    let start = out.length();
    request.emit_parameters(&mut out);
    authorisation.seal(R::CODE, &handles[..R::HANDLES], start, &mut out);
    let length = out.length();
    out.put(2, &(length as u32).to_be_bytes());
    out.finish()
}

/// A received command with a valid frame.
#[derive(Clone, Debug)]
pub struct CommandPacket<'a> {
    pub code: u32,
    has_sessions: bool,
    body: Reader<'a>,
}

#[derive(Clone, Debug)]
pub struct CommandParts<'a> {
    pub handles: [u32; HANDLES_MAX],
    pub authorisation: Option<AuthArea<'a>>,
    pub parameters: &'a [u8],
}

impl<'a> CommandPacket<'a> {
    pub fn new_checked(bytes: &'a [u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes);
        let (tag, code) = frame(bytes, &mut reader)?;
        Ok(Self {
            code,
            has_sessions: tag == tag::SESSIONS,
            body: reader,
        })
    }

    pub fn parts(&self, handle_count: usize) -> Result<CommandParts<'a>, Malformed> {
        let mut reader = self.body.clone();
        let mut handles = [0; HANDLES_MAX];
        for handle in handles.iter_mut().take(handle_count) {
            *handle = reader.u32("handle")?;
        }
        let authorisation = if self.has_sessions {
            let bytes = reader.u32("authorisation size")? as usize;
            let mut area = Reader::new(reader.bytes(bytes, "authorisation size")?);
            let authorisation = AuthArea::parse_command(&mut area)?;
            area.finish("authorisation size")?;
            Some(authorisation)
        } else {
            None
        };
        Ok(CommandParts {
            handles,
            authorisation,
            parameters: reader.rest(),
        })
    }

    pub fn parse<R: TpmCommand<'a>>(&self) -> Result<(R, Option<AuthArea<'a>>), Malformed> {
        if self.code != R::CODE.number() {
            return Err(Malformed("command code"));
        }
        let parts = self.parts(R::HANDLES)?;
        let mut parameters = Reader::new(parts.parameters);
        let request = R::parse(parts.handles, &mut parameters)?;
        parameters.finish("parameters")?;
        Ok((request, parts.authorisation))
    }
}

/// A received response with a valid frame.
#[derive(Clone, Debug)]
pub struct ResponsePacket<'a> {
    pub code: ResponseCode,
    has_sessions: bool,
    body: Reader<'a>,
}

/// The parts of a successful response.
#[derive(Clone, Debug)]
pub struct ResponseParts<'a> {
    pub handle: Option<u32>,
    pub parameters: &'a [u8],
    pub authorisation: Option<AuthArea<'a>>,
}

impl<'a> ResponsePacket<'a> {
    pub fn new_checked(bytes: &'a [u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes);
        let (tag, code) = frame(bytes, &mut reader)?;
        let code = ResponseCode(code);
        // An error response consists of its header only (part 1, 18.5).
        let is_valid = code.is_success() || reader.rest().is_empty();
        if !is_valid || (!code.is_success() && tag == tag::SESSIONS) {
            return Err(Malformed("more than a response code in a refusal"));
        }
        Ok(Self {
            code,
            has_sessions: tag == tag::SESSIONS,
            body: reader,
        })
    }

    pub fn parts(&self, handle_count: usize) -> Result<ResponseParts<'a>, Malformed> {
        let mut reader = self.body.clone();
        let handle = match handle_count {
            0 => None,
            _ => Some(reader.u32("handle")?),
        };
        if !self.has_sessions {
            return Ok(ResponseParts {
                handle,
                parameters: reader.rest(),
                authorisation: None,
            });
        }
        let bytes = reader.u32("parameter size")? as usize;
        let parameters = reader.bytes(bytes, "parameter size")?;
        let authorisation = AuthArea::parse_response(&mut reader)?;
        reader.finish("trailing bytes in the answer")?;
        Ok(ResponseParts {
            handle,
            parameters,
            authorisation: Some(authorisation),
        })
    }
}

/// Encodes an error response.
pub fn emit_error(code: ResponseCode, buffer: &mut [u8]) -> Option<usize> {
    let mut out = Writer::new(buffer);
    out.u16(match code {
        // If a command is not a TPM 2.0 command, the error response uses the TPM 1.2 format.
        ResponseCode::BAD_TAG => 0x00c4,
        _ => tag::NO_SESSIONS,
    });
    out.u32(HEADER_BYTES as u32);
    out.u32(code.0);
    out.finish()
}

/// Parses tag, length and code; the length must match the buffer.
fn frame(bytes: &[u8], reader: &mut Reader<'_>) -> Result<(u16, u32), Malformed> {
    let tag = reader.u16("tag")?;
    let length = reader.u32("length")?;
    let code = reader.u32("code")?;
    let is_legacy_error = tag == 0x00c4 && bytes.len() == HEADER_BYTES;
    if !matches!(tag, tag::NO_SESSIONS | tag::SESSIONS) && !is_legacy_error {
        return Err(Malformed("tag"));
    }
    if usize::try_from(length) == Ok(bytes.len()) {
        Ok((tag, code))
    } else {
        Err(Malformed("length"))
    }
}

/// An error that names an invalid field.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("malformed answer from the TPM: {0}")]
pub struct Malformed(pub &'static str);

/// A [`ByteReader`] whose errors name the field.
#[derive(Clone, Debug)]
pub struct Reader<'a>(ByteReader<'a, DecodeError, BIG_ENDIAN>);

impl<'a> Reader<'a> {
    pub(crate) const fn new(bytes: &'a [u8]) -> Self {
        Self(ByteReader::over(bytes))
    }

    pub const fn rest(&self) -> &'a [u8] {
        self.0.0
    }

    pub fn bytes(&mut self, count: usize, name: &'static str) -> Result<&'a [u8], Malformed> {
        self.0.bytes(count).map_err(|_| Malformed(name))
    }

    pub(crate) fn array<const N: usize>(
        &mut self,
        name: &'static str,
    ) -> Result<[u8; N], Malformed> {
        self.0.array().map_err(|_| Malformed(name))
    }

    pub(crate) fn u8(&mut self, name: &'static str) -> Result<u8, Malformed> {
        self.0.u8().map_err(|_| Malformed(name))
    }

    pub(crate) fn u16(&mut self, name: &'static str) -> Result<u16, Malformed> {
        self.0.u16().map_err(|_| Malformed(name))
    }

    pub(crate) fn u32(&mut self, name: &'static str) -> Result<u32, Malformed> {
        self.0.u32().map_err(|_| Malformed(name))
    }

    pub fn u64(&mut self, name: &'static str) -> Result<u64, Malformed> {
        self.0.u64().map_err(|_| Malformed(name))
    }

    /// Reads a `TPM2B`, which is a byte string with a 16-bit length prefix.
    pub(crate) fn sized(&mut self, name: &'static str) -> Result<&'a [u8], Malformed> {
        let count = self.u16(name)?;
        self.bytes(usize::from(count), name)
    }

    /// Fails if bytes are left.
    pub(crate) const fn finish(&self, name: &'static str) -> Result<(), Malformed> {
        if self.0.is_empty() {
            Ok(())
        } else {
            Err(Malformed(name))
        }
    }
}

/// Writes fields one after the other; an overflow is reported by `finish`.
pub struct Writer<'a> {
    buffer: &'a mut [u8],
    length: usize,
    has_overflowed: bool,
}

impl<'a> Writer<'a> {
    pub const fn new(buffer: &'a mut [u8]) -> Self {
        Self {
            buffer,
            length: 0,
            has_overflowed: false,
        }
    }

    pub fn bytes(&mut self, bytes: &[u8]) {
        let end = self.length + bytes.len();
        match self.buffer.get_mut(self.length..end) {
            Some(field) => {
                field.copy_from_slice(bytes);
                self.length = end;
            }
            None => self.has_overflowed = true,
        }
    }

    pub(crate) fn u8(&mut self, value: u8) {
        self.bytes(&[value]);
    }

    pub fn u16(&mut self, value: u16) {
        self.bytes(&value.to_be_bytes());
    }

    pub fn u32(&mut self, value: u32) {
        self.bytes(&value.to_be_bytes());
    }

    pub fn u64(&mut self, value: u64) {
        self.bytes(&value.to_be_bytes());
    }

    /// Writes bytes with a 16-bit length in front.
    pub fn sized(&mut self, bytes: &[u8]) {
        self.length_prefixed(2, |out| out.bytes(bytes));
    }

    /// Writes a length prefix of `width` bytes, followed by the output of `write`.
    pub(crate) fn length_prefixed(&mut self, width: usize, write: impl FnOnce(&mut Self)) {
        let at = self.length;
        self.bytes(&[0; 4][..width]);
        write(self);
        let length = self.length.saturating_sub(at + width) as u64;
        self.has_overflowed |= length >> (8 * width) != 0;
        self.put(at, &length.to_be_bytes()[8 - width..]);
    }

    /// The bytes written since `start`.
    pub(crate) fn written_from(&self, start: usize) -> &[u8] {
        self.buffer.get(start..self.length).unwrap_or_default()
    }

    pub const fn length(&self) -> usize {
        self.length
    }

    /// Overwrites earlier bytes.
    pub(crate) fn put(&mut self, at: usize, bytes: &[u8]) {
        let written = &mut self.buffer[..self.length];
        match written.get_mut(at..at + bytes.len()) {
            Some(field) => field.copy_from_slice(bytes),
            None => self.has_overflowed = true,
        }
    }

    /// Returns the number of bytes written, or `None` if they did not fit.
    pub(crate) fn finish(self) -> Option<usize> {
        (!self.has_overflowed).then_some(self.length)
    }
}
