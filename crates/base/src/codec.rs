//! Bounds-checked little-endian encoding of messages and records.

use alloc::sync::Arc;
use alloc::vec::Vec;

/// Upper bound of terms and indices, so that incrementing never overflows.
const NUMBER_MAX: u64 = 1 << 62;

/// Why a message or record cannot be decoded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DecodeError {
    /// A later version of RayOS wrote it.
    #[error("version {0} of the format is newer than this kernel; update this node")]
    NewerVersion(u8),
    #[error("malformed")]
    Malformed,
    /// A record that does not follow the one before it.
    #[error("records are missing before it")]
    OutOfOrder,
}

/// A value that is encoded as several fields.
pub trait Codec: Sized {
    fn decode(reader: &mut WireReader<'_>) -> Result<Self, DecodeError>;
    fn encode(self, writer: &mut WireWriter<'_>);
}

pub struct WireReader<'a>(&'a [u8]);

impl<'a> WireReader<'a> {
    /// Every message and every record starts with the version of its format.
    pub fn new(bytes: &'a [u8], version: u8) -> Result<Self, DecodeError> {
        let mut reader = Self(bytes);
        match reader.u8()? {
            found if found == version => Ok(reader),
            0 => Err(DecodeError::Malformed),
            found => Err(DecodeError::NewerVersion(found)),
        }
    }

    pub fn bytes(&mut self, count: usize) -> Result<&'a [u8], DecodeError> {
        let (taken, rest) = self
            .0
            .split_at_checked(count)
            .ok_or(DecodeError::Malformed)?;
        self.0 = rest;
        Ok(taken)
    }

    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let (taken, rest) = self.0.split_first_chunk().ok_or(DecodeError::Malformed)?;
        self.0 = rest;
        Ok(*taken)
    }

    pub fn u8(&mut self) -> Result<u8, DecodeError> {
        self.array().map(u8::from_le_bytes)
    }

    pub fn u32(&mut self) -> Result<u32, DecodeError> {
        self.array().map(u32::from_le_bytes)
    }

    pub fn u64(&mut self) -> Result<u64, DecodeError> {
        self.array().map(u64::from_le_bytes)
    }

    /// A term or an index.
    pub fn number(&mut self) -> Result<u64, DecodeError> {
        let number = self.u64()?;
        match number < NUMBER_MAX {
            true => Ok(number),
            false => Err(DecodeError::Malformed),
        }
    }

    /// Reads a length-prefixed byte string.
    pub fn length_prefixed(&mut self) -> Result<Arc<[u8]>, DecodeError> {
        let length = self.u32()?;
        self.bytes(length as usize).map(Arc::from)
    }

    pub fn get<T: Codec>(&mut self) -> Result<T, DecodeError> {
        T::decode(self)
    }

    pub fn flag(&mut self) -> Result<bool, DecodeError> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(DecodeError::Malformed),
        }
    }

    pub fn rest(&mut self) -> &'a [u8] {
        core::mem::take(&mut self.0)
    }

    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn end(&self) -> Result<(), DecodeError> {
        match self.is_empty() {
            true => Ok(()),
            false => Err(DecodeError::Malformed),
        }
    }
}

pub struct WireWriter<'a>(&'a mut Vec<u8>);

impl<'a> WireWriter<'a> {
    /// Overwrites `bytes`, reusing its allocation.
    pub fn new(bytes: &'a mut Vec<u8>, version: u8) -> Self {
        bytes.clear();
        bytes.push(version);
        Self(bytes)
    }

    /// The number of bytes written so far.
    pub const fn position(&self) -> usize {
        self.0.len()
    }

    pub fn bytes(&mut self, bytes: &[u8]) -> &mut Self {
        self.0.extend_from_slice(bytes);
        self
    }

    pub fn u8(&mut self, field: u8) -> &mut Self {
        self.bytes(&[field])
    }

    pub fn u32(&mut self, field: u32) -> &mut Self {
        self.bytes(&field.to_le_bytes())
    }

    pub fn u64(&mut self, field: u64) -> &mut Self {
        self.bytes(&field.to_le_bytes())
    }

    pub fn put(&mut self, value: impl Codec) -> &mut Self {
        value.encode(self);
        self
    }

    pub fn length_prefixed(&mut self, bytes: &[u8]) -> &mut Self {
        self.u32(bytes.len() as u32).bytes(bytes)
    }
}
