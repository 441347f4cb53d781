//! Reads and writes big-endian fields with bounds checks.

use rayos_base::codec::{BIG_ENDIAN, ByteReader, DecodeError};

/// An invalid field.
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

    /// A `TPM2B`: bytes with a 16-bit length in front.
    pub(crate) fn sized(&mut self, name: &'static str) -> Result<&'a [u8], Malformed> {
        let count = self.u16(name)?;
        self.bytes(usize::from(count), name)
    }

    /// Fails if bytes are left.
    pub(crate) const fn finish(&self, name: &'static str) -> Result<(), Malformed> {
        match self.0.is_empty() {
            true => Ok(()),
            false => Err(Malformed(name)),
        }
    }
}

/// Writes fields one after the other; an overflow is reported by `finish`.
pub struct Writer<'a> {
    buffer: &'a mut [u8],
    length: usize,
    has_overflowed: bool,
}

/// A length that is filled in later.
#[derive(Clone, Copy)]
pub struct LengthField(usize);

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
        match u16::try_from(bytes.len()) {
            Ok(length) => {
                self.u16(length);
                self.bytes(bytes);
            }
            Err(_) => self.has_overflowed = true,
        }
    }

    /// Reserves a 16-bit length.
    pub(crate) fn begin_sized(&mut self) -> LengthField {
        let field = LengthField(self.length);
        self.u16(0);
        field
    }

    /// Sets the length to what was written since `begin_sized`.
    pub(crate) fn end_sized(&mut self, field: LengthField) {
        let length = self.length.saturating_sub(field.0 + 2);
        match u16::try_from(length) {
            Ok(length) => self.put(field.0, &length.to_be_bytes()),
            Err(_) => self.has_overflowed = true,
        }
    }

    /// Reserves a 32-bit length.
    pub(crate) fn begin_sized_u32(&mut self) -> LengthField {
        let field = LengthField(self.length);
        self.u32(0);
        field
    }

    pub(crate) fn end_sized_u32(&mut self, field: LengthField) {
        let length = self.length.saturating_sub(field.0 + 4) as u32;
        self.put(field.0, &length.to_be_bytes());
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

    /// The number of bytes; `None` if they did not fit.
    pub(crate) fn finish(self) -> Option<usize> {
        (!self.has_overflowed).then_some(self.length)
    }
}
