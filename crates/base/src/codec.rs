//! A bounds-checked byte reader, and the encoding of messages and records.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::marker::PhantomData;

/// The upper bound on Raft terms and log indices. It ensures that incrementing one never overflows.
const NUMBER_MAX: u64 = 1 << 62;

/// Why a message or record cannot be decoded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DecodeError {
    /// The data was written by a later version of RayOS.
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

pub trait ReadError {
    /// The error for a read past the end of the input.
    const TRUNCATED: Self;
}

impl ReadError for DecodeError {
    const TRUNCATED: Self = Self::Malformed;
}

pub const BIG_ENDIAN: bool = true;
pub const LITTLE_ENDIAN: bool = false;

/// A cursor over the unread bytes. `ORDER` is [`BIG_ENDIAN`] or [`LITTLE_ENDIAN`].
#[derive(Clone, Debug)]
pub struct ByteReader<'a, E, const ORDER: bool>(pub &'a [u8], PhantomData<E>);

macro_rules! read_integers {
    ($($int:ident),*) => {$(
        #[inline]
        pub fn $int(&mut self) -> Result<$int, E> {
            match ORDER {
                BIG_ENDIAN => self.array().map($int::from_be_bytes),
                LITTLE_ENDIAN => self.array().map($int::from_le_bytes),
            }
        }
    )*};
}

impl<'a, E: ReadError, const ORDER: bool> ByteReader<'a, E, ORDER> {
    #[inline]
    pub const fn over(bytes: &'a [u8]) -> Self {
        Self(bytes, PhantomData)
    }

    #[inline]
    pub fn bytes(&mut self, count: usize) -> Result<&'a [u8], E> {
        self.0.split_off(..count).ok_or(E::TRUNCATED)
    }

    #[inline]
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], E> {
        let (taken, rest) = self.0.split_first_chunk().ok_or(E::TRUNCATED)?;
        self.0 = rest;
        Ok(*taken)
    }

    read_integers!(u8, u16, u32, u64);

    #[inline]
    pub fn rest(&mut self) -> &'a [u8] {
        core::mem::take(&mut self.0)
    }

    #[inline]
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

pub type WireReader<'a> = ByteReader<'a, DecodeError, LITTLE_ENDIAN>;

impl<'a> WireReader<'a> {
    /// Creates a reader and checks the version byte that starts every message and record.
    pub fn new(bytes: &'a [u8], version: u8) -> Result<Self, DecodeError> {
        let mut reader = Self::over(bytes);
        match reader.u8()? {
            found if found == version => Ok(reader),
            found if found < version => Err(DecodeError::Malformed),
            found => Err(DecodeError::NewerVersion(found)),
        }
    }

    /// Reads a Raft term or log index.
    pub fn term_or_index(&mut self) -> Result<u64, DecodeError> {
        let number = self.u64()?;
        if number < NUMBER_MAX {
            Ok(number)
        } else {
            Err(DecodeError::Malformed)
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

    pub fn expect_end(&self) -> Result<(), DecodeError> {
        if self.is_empty() {
            Ok(())
        } else {
            Err(DecodeError::Malformed)
        }
    }
}

pub struct WireWriter<'a>(&'a mut Vec<u8>);

impl<'a> WireWriter<'a> {
    /// Creates a writer that overwrites `bytes`, reusing its allocation.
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
