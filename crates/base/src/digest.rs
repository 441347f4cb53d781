//! SHA-256 and hexadecimal encoding.

use crate::acceleration::{self, Instructions};
use core::fmt;
use sha2::block_api::compress256;
use sha2::digest::array::Array;
use sha2::digest::block_buffer::EagerBuffer;
use sha2::digest::consts::U64;

pub const DIGEST_BYTES: usize = 32;
/// FIPS 180-4, 5.3.3.
pub(crate) const INITIAL_STATE: [u32; 8] = [
    0x6a09e667, 0xbb67ae85, 0x3c6ef372, 0xa54ff53a, 0x510e527f, 0x9b05688c, 0x1f83d9ab, 0x5be0cd19,
];

/// A SHA-256 digest.
pub type Digest = [u8; DIGEST_BYTES];

/// Hashes the concatenation of `parts`.
pub fn sha256(parts: &[&[u8]]) -> Digest {
    let mut hasher = Hasher::default();
    parts.iter().for_each(|part| hasher.update(part));
    hasher.finish()
}

/// Bytes together with their digest, so that they are hashed only once for several checks.
#[derive(Clone, Copy)]
pub struct HashedBytes<'a>(&'a [u8], Digest);

impl<'a> HashedBytes<'a> {
    pub fn new(bytes: &'a [u8]) -> Self {
        Self(bytes, sha256(&[bytes]))
    }

    pub const fn bytes(&self) -> &'a [u8] {
        self.0
    }

    pub const fn digest(&self) -> Digest {
        self.1
    }
}

/// An incremental SHA-256 hasher.
#[derive(Clone)]
pub struct Hasher {
    state: [u32; 8],
    buffer: EagerBuffer<U64>,
    bytes: u64,
}

impl Default for Hasher {
    fn default() -> Self {
        Self {
            state: INITIAL_STATE,
            buffer: EagerBuffer::default(),
            bytes: 0,
        }
    }
}

impl Hasher {
    pub fn update(&mut self, part: &[u8]) {
        self.bytes += part.len() as u64;
        self.buffer.digest_blocks(part, |it| {
            compress(&mut self.state, Array::cast_slice_to_core(it))
        });
    }

    pub fn finish(mut self) -> Digest {
        self.buffer
            .len64_padding_be(8 * self.bytes, |it| compress(&mut self.state, &[it.0]));
        let words = self.state.map(u32::to_be_bytes);
        core::array::from_fn(|at| words.as_flattened()[at])
    }
}

fn compress(state: &mut [u32; 8], blocks: &[[u8; 64]]) {
    // In pieces, because the hash of the kernel's code begins before the choice is made.
    for piece in blocks.chunks(1024) {
        compress_with(acceleration::chosen(), state, piece);
    }
}

pub(crate) fn compress_with(with: &Instructions, state: &mut [u32; 8], blocks: &[[u8; 64]]) {
    with.sha256.unwrap_or(compress256)(state, blocks);
}

/// Bytes as lower-case hexadecimal digits.
pub struct Hex<'a>(pub &'a [u8]);

impl fmt::Display for Hex<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// Decodes hex digits of either case into `bytes`; `None` for an odd length, an invalid digit or too many digits.
pub fn parse_hex<'b>(text: &str, bytes: &'b mut [u8]) -> Option<&'b [u8]> {
    let digits = text.as_bytes();
    let bytes = bytes.get_mut(..digits.len() / 2)?;
    if !digits.len().is_multiple_of(2) {
        return None;
    }
    for (byte, pair) in bytes.iter_mut().zip(digits.as_chunks::<2>().0) {
        let digit = |digit: u8| char::from(digit).to_digit(16);
        *byte = (digit(pair[0])? << 4 | digit(pair[1])?) as u8;
    }
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::format;

    #[test]
    fn matches_the_standard_test_vector() {
        let digest = sha256(&[b"a", b"", b"bc"]);
        let mut hasher = Hasher::default();
        for part in [&b"ab"[..], b"", b"c"] {
            hasher.update(part);
        }
        assert_eq!(hasher.finish(), digest);
        let text = format!("{}", Hex(&digest));
        assert_eq!(
            text,
            "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad"
        );
        let mut read = [0; DIGEST_BYTES];
        assert_eq!(parse_hex(&text, &mut read), Some(&digest[..]));
    }

    #[test]
    fn rejects_invalid_hex() {
        let mut bytes = [0; 2];
        for bad in ["0", "0g", "+1", "000000", "ä"] {
            assert_eq!(parse_hex(bad, &mut bytes), None, "{bad}");
        }
        assert_eq!(parse_hex("", &mut bytes), Some(&[][..]));
        assert_eq!(parse_hex("0aFF", &mut bytes), Some(&[0x0a, 0xff][..]));
    }
}
