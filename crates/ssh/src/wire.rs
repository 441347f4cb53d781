//! Data types (RFC 4251, 5) and message numbers (RFC 4250, 4.1).

use crate::SshError;
use alloc::vec::Vec;
use rayos_base::codec::{BIG_ENDIAN, ByteReader, ReadError};

pub mod number {
    pub const DISCONNECT: u8 = 1;
    pub const IGNORE: u8 = 2;
    pub const UNIMPLEMENTED: u8 = 3;
    pub const DEBUG: u8 = 4;
    pub const SERVICE_REQUEST: u8 = 5;
    pub const SERVICE_ACCEPT: u8 = 6;
    pub const EXT_INFO: u8 = 7;
    pub const KEXINIT: u8 = 20;
    pub const NEWKEYS: u8 = 21;
    pub const KEX_SHARE: u8 = 30;
    pub const KEX_REPLY: u8 = 31;
    pub const USERAUTH_REQUEST: u8 = 50;
    pub const USERAUTH_FAILURE: u8 = 51;
    pub const USERAUTH_SUCCESS: u8 = 52;
    pub const USERAUTH_PK_OK: u8 = 60;
    pub const GLOBAL_REQUEST: u8 = 80;
    pub const REQUEST_SUCCESS: u8 = 81;
    pub const REQUEST_FAILURE: u8 = 82;
    pub const CHANNEL_OPEN: u8 = 90;
    pub const CHANNEL_OPEN_CONFIRMATION: u8 = 91;
    pub const CHANNEL_OPEN_FAILURE: u8 = 92;
    pub const CHANNEL_WINDOW_ADJUST: u8 = 93;
    pub const CHANNEL_DATA: u8 = 94;
    pub const CHANNEL_EXTENDED_DATA: u8 = 95;
    pub const CHANNEL_EOF: u8 = 96;
    pub const CHANNEL_CLOSE: u8 = 97;
    pub const CHANNEL_REQUEST: u8 = 98;
    pub const CHANNEL_SUCCESS: u8 = 99;
    pub const CHANNEL_FAILURE: u8 = 100;
}

/// The unread part of a message.
pub(crate) type Reader<'a> = ByteReader<'a, SshError, BIG_ENDIAN>;

impl ReadError for SshError {
    const TRUNCATED: Self = Self::Malformed;
}

pub(crate) trait ReaderExt<'a> {
    fn flag(&mut self) -> Result<bool, SshError>;
    fn string(&mut self) -> Result<&'a [u8], SshError>;
    fn text(&mut self) -> Result<&'a str, SshError>;
    /// An `mpint` without its leading zeroes.
    fn mpint(&mut self) -> Result<&'a [u8], SshError>;
}

impl<'a> ReaderExt<'a> for Reader<'a> {
    fn flag(&mut self) -> Result<bool, SshError> {
        self.u8().map(|byte| byte != 0)
    }

    fn string(&mut self) -> Result<&'a [u8], SshError> {
        let length = self.u32()? as usize;
        self.bytes(length)
    }

    fn text(&mut self) -> Result<&'a str, SshError> {
        core::str::from_utf8(self.string()?).map_err(|_| SshError::Malformed)
    }

    fn mpint(&mut self) -> Result<&'a [u8], SshError> {
        self.string().map(significant)
    }
}

#[derive(Default)]
pub struct Writer(pub Vec<u8>);

impl Writer {
    pub fn new(number: u8) -> Self {
        Self::default().byte(number)
    }

    pub fn raw(mut self, bytes: &[u8]) -> Self {
        self.0.extend_from_slice(bytes);
        self
    }

    pub fn byte(self, byte: u8) -> Self {
        self.raw(&[byte])
    }

    pub fn u32(self, number: u32) -> Self {
        self.raw(&number.to_be_bytes())
    }

    pub fn u64(self, number: u64) -> Self {
        self.raw(&number.to_be_bytes())
    }

    pub fn string(self, bytes: impl AsRef<[u8]>) -> Self {
        let bytes = bytes.as_ref();
        self.u32(bytes.len() as u32).raw(bytes)
    }

    /// Writes a non-negative `mpint`.
    pub fn mpint(self, bytes: &[u8]) -> Self {
        let bytes = significant(bytes);
        let sign = &[0][..usize::from(bytes.first().is_some_and(|first| *first >= 0x80))];
        self.string([sign, bytes].concat())
    }
}

fn significant(bytes: &[u8]) -> &[u8] {
    &bytes[bytes.iter().take_while(|byte| **byte == 0).count()..]
}
