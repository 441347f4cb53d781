//! Little-endian fields of messages and records, with checked bounds.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;

/// Terms and indices stay below, so that counting on never overflows.
const NUMBER_MAX: u64 = 1 << 62;

/// Why a message or a record is not understood.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unreadable {
    /// A later version of RayOS wrote it.
    Newer(u8),
    Malformed,
    /// A record that does not follow the one before it.
    OutOfOrder,
}

impl fmt::Display for Unreadable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Newer(version) => write!(
                f,
                "version {version} of the format is newer than this kernel; update this node"
            ),
            Self::Malformed => f.write_str("malformed"),
            Self::OutOfOrder => f.write_str("records are missing before it"),
        }
    }
}

/// A value that is encoded as several fields.
pub trait Codec: Sized {
    fn decode(reader: &mut Reader<'_>) -> Result<Self, Unreadable>;
    fn encode(self, writer: &mut Writer<'_>);
}

pub struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    /// Every message and every record starts with the version of its format.
    pub fn new(bytes: &'a [u8], version: u8) -> Result<Self, Unreadable> {
        let mut reader = Self(bytes);
        match reader.u8()? {
            found if found == version => Ok(reader),
            0 => Err(Unreadable::Malformed),
            found => Err(Unreadable::Newer(found)),
        }
    }

    pub fn bytes(&mut self, count: usize) -> Result<&'a [u8], Unreadable> {
        let (taken, rest) = self
            .0
            .split_at_checked(count)
            .ok_or(Unreadable::Malformed)?;
        self.0 = rest;
        Ok(taken)
    }

    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], Unreadable> {
        let (taken, rest) = self.0.split_first_chunk().ok_or(Unreadable::Malformed)?;
        self.0 = rest;
        Ok(*taken)
    }

    pub fn u8(&mut self) -> Result<u8, Unreadable> {
        self.array().map(u8::from_le_bytes)
    }

    pub fn u32(&mut self) -> Result<u32, Unreadable> {
        self.array().map(u32::from_le_bytes)
    }

    pub fn u64(&mut self) -> Result<u64, Unreadable> {
        self.array().map(u64::from_le_bytes)
    }

    /// A term or an index.
    pub fn number(&mut self) -> Result<u64, Unreadable> {
        let number = self.u64()?;
        match number < NUMBER_MAX {
            true => Ok(number),
            false => Err(Unreadable::Malformed),
        }
    }

    /// Bytes behind their length.
    pub fn shared(&mut self) -> Result<Arc<[u8]>, Unreadable> {
        let length = self.u32()?;
        self.bytes(length as usize).map(Arc::from)
    }

    pub fn get<T: Codec>(&mut self) -> Result<T, Unreadable> {
        T::decode(self)
    }

    pub fn flag(&mut self) -> Result<bool, Unreadable> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(Unreadable::Malformed),
        }
    }

    pub fn rest(&mut self) -> &'a [u8] {
        core::mem::take(&mut self.0)
    }

    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn end(&self) -> Result<(), Unreadable> {
        match self.is_empty() {
            true => Ok(()),
            false => Err(Unreadable::Malformed),
        }
    }
}

pub struct Writer<'a>(&'a mut Vec<u8>);

impl<'a> Writer<'a> {
    /// Replaces what is in `bytes`, whose memory is used again.
    pub fn new(bytes: &'a mut Vec<u8>, version: u8) -> Self {
        bytes.clear();
        bytes.push(version);
        Self(bytes)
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

    pub fn shared(&mut self, bytes: &[u8]) -> &mut Self {
        self.u32(bytes.len() as u32).bytes(bytes)
    }
}
