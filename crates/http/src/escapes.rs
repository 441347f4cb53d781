//! Percent-decodes a path (RFC 3986, 2.1).

use alloc::vec::Vec;

/// A `%` without two hex digits is left unchanged.
pub fn unescape(path: &str) -> Vec<u8> {
    let (mut rest, mut bytes) = (path.as_bytes(), Vec::new());
    while let [first, more @ ..] = rest {
        let digit = |index: usize| char::from(*more.get(index)?).to_digit(16);
        let (byte, length) = match (first, digit(0), digit(1)) {
            (b'%', Some(high), Some(low)) => ((high * 16 + low) as u8, 3),
            _ => (*first, 1),
        };
        bytes.push(byte);
        rest = &rest[length..];
    }
    bytes
}
