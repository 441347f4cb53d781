//! The encoding of handshake messages (RFC 8446, 3 and 4).

use super::Alert;
use alloc::vec::Vec;
use rayos_base::codec::{BIG_ENDIAN, ByteReader, ReadError};

pub const CLIENT_HELLO: u8 = 1;
pub const SERVER_HELLO: u8 = 2;
pub const ENCRYPTED_EXTENSIONS: u8 = 8;
pub const CERTIFICATE: u8 = 11;
pub const CERTIFICATE_REQUEST: u8 = 13;
pub const CERTIFICATE_VERIFY: u8 = 15;
pub const FINISHED: u8 = 20;
pub const MESSAGE_HASH: u8 = 254;

pub const SERVER_NAME: u16 = 0;
pub const SUPPORTED_GROUPS: u16 = 10;
pub const SIGNATURE_ALGORITHMS: u16 = 13;
pub const ALPN: u16 = 16;
pub const SUPPORTED_VERSIONS: u16 = 43;
pub const KEY_SHARE: u16 = 51;
pub const TRANSPORT_PARAMETERS: u16 = 57;

pub const TLS_1_2: [u8; 2] = [3, 3];
pub const TLS_1_3: [u8; 2] = [3, 4];
/// The maximum number of extensions per message. There is a limit because checking for duplicates takes quadratic time.
/// Real clients send fewer.
const EXTENSIONS_MAX: usize = 64;

pub(crate) type Reader<'a> = ByteReader<'a, Alert, BIG_ENDIAN>;

impl ReadError for Alert {
    const TRUNCATED: Self = Self::DECODE_ERROR;
}

pub(crate) trait ReaderExt<'a> {
    /// Reads the body of a complete message, which must be of type `kind`.
    fn body(message: &'a [u8], kind: u8) -> Result<Reader<'a>, Alert>;
    /// Reads a vector with a length prefix of `width` bytes.
    fn vector(&mut self, width: usize) -> Result<&'a [u8], Alert>;
    /// Like `vector`, but rejects trailing bytes.
    fn last_vector(self, width: usize) -> Result<&'a [u8], Alert>;
    fn extensions(self) -> Result<Extensions<'a>, Alert>;
}

impl<'a> ReaderExt<'a> for Reader<'a> {
    fn body(message: &'a [u8], kind: u8) -> Result<Reader<'a>, Alert> {
        match message {
            [found, _, _, _, body @ ..] if *found == kind => Ok(Self::over(body)),
            _ => Err(Alert::UNEXPECTED_MESSAGE),
        }
    }

    fn vector(&mut self, width: usize) -> Result<&'a [u8], Alert> {
        let digits = self.bytes(width)?.iter();
        self.bytes(digits.fold(0, |sum, digit| sum << 8 | usize::from(*digit)))
    }

    fn last_vector(mut self, width: usize) -> Result<&'a [u8], Alert> {
        let bytes = self.vector(width)?;
        self.is_empty().then_some(bytes).ok_or(Alert::DECODE_ERROR)
    }

    fn extensions(self) -> Result<Extensions<'a>, Alert> {
        let mut list = Self::over(self.last_vector(2)?);
        let mut all = Extensions(Vec::new());
        while !list.0.is_empty() {
            let kind = list.u16()?;
            if all.get(kind).is_ok() || all.0.len() == EXTENSIONS_MAX {
                return Err(Alert::ILLEGAL_PARAMETER);
            }
            all.0.push((kind, list.vector(2)?));
        }
        Ok(all)
    }
}

pub struct Extensions<'a>(Vec<(u16, &'a [u8])>);

impl<'a> Extensions<'a> {
    pub fn get(&self, kind: u16) -> Result<Reader<'a>, Alert> {
        let found = self.0.iter().find(|(it, _)| *it == kind);
        found
            .map(|(_, bytes)| Reader::over(bytes))
            .ok_or(Alert::MISSING_EXTENSION)
    }

    pub fn server_name(&self) -> Option<&'a str> {
        let mut names = Reader::over(self.get(SERVER_NAME).ok()?.last_vector(2).ok()?);
        names.bytes(1).ok()?;
        let name = core::str::from_utf8(names.vector(2).ok()?).ok();
        name.filter(|it| crate::is_valid_server_name(it))
    }
}

/// Returns the server name in the first record of a TCP connection, if that has a whole ClientHello.
///
/// Without `std`, rustls cannot choose the application protocol by this name.
pub fn peek_server_name(records: &[u8]) -> Option<&str> {
    let mut records = Reader::over(records);
    let _type_and_version = records.bytes(1 + 2).ok()?;
    let mut hello = Reader::body(records.vector(2).ok()?, CLIENT_HELLO).ok()?;
    let _version_and_random = hello.bytes(2 + 32).ok()?;
    let _session = hello.vector(1).ok()?;
    let _suites = hello.vector(2).ok()?;
    let _compression = hello.vector(1).ok()?;
    hello.extensions().ok()?.server_name()
}

pub fn parse_u16_list(list: &[u8]) -> impl Iterator<Item = u16> {
    list.as_chunks().0.iter().map(|it| u16::from_be_bytes(*it))
}

/// Concatenates `parts` after a length prefix of `width` bytes.
pub fn length_prefixed(width: usize, parts: &[&[u8]]) -> Vec<u8> {
    let length: usize = parts.iter().map(|it| it.len()).sum();
    [&(length as u32).to_be_bytes()[4 - width..], &parts.concat()].concat()
}

pub fn extension(kind: u16, body: &[u8]) -> Vec<u8> {
    [&kind.to_be_bytes()[..], &length_prefixed(2, &[body])].concat()
}

pub fn message(kind: u8, parts: &[&[u8]]) -> Vec<u8> {
    [&[kind][..], &length_prefixed(3, parts)].concat()
}

/// The ALPN extension for HTTP/3.
pub fn alpn_extension() -> Vec<u8> {
    extension(
        ALPN,
        &length_prefixed(2, &[&length_prefixed(1, &[super::HTTP3])]),
    )
}

/// Whether `scheme` may sign a handshake. SHA-1 and RSA PKCS #1 may sign only certificates (RFC 8446, 4.2.3).
pub const fn is_handshake_scheme(scheme: u16) -> bool {
    matches!(scheme, 0x0403 | 0x0503 | 0x0603 | 0x0804..=0x0808)
}
