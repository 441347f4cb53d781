//! The binary packet protocol (RFC 4253, section 6).
//!
//! Packets are protected with `chacha20-poly1305@openssh.com` or `aes256-gcm@openssh.com`.
//!
//! Invariant: only a packet's length is used before its tag is verified.

use crate::SshError;
use alloc::boxed::Box;
use alloc::vec::Vec;
use chacha20::ChaCha20;
use chacha20::cipher::{KeyIvInit, StreamCipher};
use poly1305::Poly1305;
use rayos_base::gcm::Aes256Gcm;
use rayos_base::gcm::aead::{AeadInOut, KeyInit};

pub const LENGTH_BYTES: usize = 4;
const TAG_BYTES: usize = 16;
const PADDING_BYTES_MIN: usize = 4;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Algorithm {
    ChaCha,
    Aes,
}

#[derive(Default)]
pub enum Cipher {
    /// No encryption. This is used until the first key exchange has ended.
    #[default]
    None,
    /// The keys for the payload and for the length.
    ChaCha([[u8; 32]; 2]),
    /// The cipher and its nonce, whose last eight bytes count packets (RFC 5647, section 7.1).
    Aes(Box<Aes256Gcm>, [u8; 4], u64),
}

impl Cipher {
    pub fn new(algorithm: Algorithm, keys: [[u8; 32]; 2], nonce: &[u8; 32]) -> Self {
        match algorithm {
            Algorithm::ChaCha => Self::ChaCha(keys),
            Algorithm::Aes => Self::Aes(
                Box::new(Aes256Gcm::new(&keys[0].into())),
                core::array::from_fn(|at| nonce[at]),
                u64::from_be_bytes(core::array::from_fn(|at| nonce[4 + at])),
            ),
        }
    }

    /// Returns the block size, the number of bytes of the length field that count when padding is computed, and the tag
    /// size.
    const fn sizes(&self) -> (usize, usize, usize) {
        match self {
            Self::None => (8, LENGTH_BYTES, 0),
            Self::ChaCha(_) => (8, 0, TAG_BYTES),
            Self::Aes(..) => (16, 0, TAG_BYTES),
        }
    }
}

/// Cipher state for one direction.
#[derive(Default)]
pub struct CipherState {
    cipher: Cipher,
    pub sequence: u32,
    /// Bytes processed with the current keys.
    pub used_bytes: u64,
}

impl CipherState {
    /// Installs new keys.
    ///
    /// Strict key exchange also resets the sequence number. Otherwise an attacker could inject a packet before the
    /// switch and drop one afterwards without being detected (CVE-2023-48795).
    pub fn install_keys(&mut self, cipher: Cipher, is_strict: bool) {
        self.cipher = cipher;
        self.used_bytes = 0;
        if is_strict {
            self.sequence = 0;
        }
    }

    /// Encrypts `payload` as one packet and appends the packet to `out`.
    pub fn seal(&mut self, payload: &[u8], out: &mut Vec<u8>) {
        let (block, counted, _) = self.cipher.sizes();
        let unpadded = 1 + payload.len();
        let length = (counted + unpadded + PADDING_BYTES_MIN).next_multiple_of(block) - counted;
        let start = out.len();
        out.extend_from_slice(&(length as u32).to_be_bytes());
        out.push((length - unpadded) as u8);
        out.extend_from_slice(payload);
        out.resize(start + LENGTH_BYTES + length, 0);
        let packet = &mut out[start..];
        match &self.cipher {
            Cipher::None => {}
            Cipher::ChaCha([key, length_key]) => {
                let (mut stream, poly) = self.begin_payload(key);
                self.stream(length_key)
                    .apply_keystream(&mut packet[..LENGTH_BYTES]);
                stream.apply_keystream(&mut packet[LENGTH_BYTES..]);
                let tag = poly.compute_unpadded(packet);
                out.extend_from_slice(&tag);
            }
            Cipher::Aes(aes, fixed, count) => {
                let (head, body) = packet.split_at_mut(LENGTH_BYTES);
                let tag =
                    aes.encrypt_inout_detached(&nonce(*fixed, *count).into(), head, body.into());
                // Encryption fails only for gigabytes of input.
                out.extend_from_slice(&tag.unwrap_or_default());
            }
        }
        self.advance(length);
    }

    /// The wire size of the packet that starts with `head`.
    pub fn packet_bytes(
        &self,
        mut head: [u8; LENGTH_BYTES],
        max: usize,
    ) -> Result<usize, SshError> {
        if let Cipher::ChaCha([_, length_key]) = &self.cipher {
            self.stream(length_key).apply_keystream(&mut head);
        }
        let length = u32::from_be_bytes(head) as usize;
        let (block, counted, tag) = self.cipher.sizes();
        if length > max {
            return Err(SshError::TooLong);
        }
        if length > PADDING_BYTES_MIN && (counted + length).is_multiple_of(block) {
            Ok(LENGTH_BYTES + length + tag)
        } else {
            Err(SshError::Malformed)
        }
    }

    /// Verifies and decrypts a packet of the size given by `packet_bytes`; returns its payload.
    pub fn open<'a>(&mut self, packet: &'a mut [u8]) -> Result<&'a [u8], SshError> {
        let (packet, tag) = packet.split_at_mut(packet.len() - self.cipher.sizes().2);
        match &self.cipher {
            Cipher::None => {}
            Cipher::ChaCha([key, _]) => {
                let (mut stream, poly) = self.begin_payload(key);
                if !constant_time_eq(&poly.compute_unpadded(packet), tag) {
                    return Err(SshError::Forged);
                }
                stream.apply_keystream(&mut packet[LENGTH_BYTES..]);
            }
            Cipher::Aes(aes, fixed, count) => {
                let (head, body) = packet.split_at_mut(LENGTH_BYTES);
                let tag = (&*tag).try_into().map_err(|_| SshError::Forged)?;
                aes.decrypt_inout_detached(&nonce(*fixed, *count).into(), head, body.into(), tag)
                    .map_err(|_| SshError::Forged)?;
            }
        }
        self.advance(packet.len() - LENGTH_BYTES);
        let padding = usize::from(packet[LENGTH_BYTES]);
        let rest = &packet[LENGTH_BYTES + 1..];
        if (PADDING_BYTES_MIN..rest.len()).contains(&padding) {
            Ok(&rest[..rest.len() - padding])
        } else {
            Err(SshError::Malformed)
        }
    }

    fn advance(&mut self, bytes: usize) {
        self.sequence = self.sequence.wrapping_add(1);
        self.used_bytes += bytes as u64;
        if let Cipher::Aes(_, _, count) = &mut self.cipher {
            *count = count.wrapping_add(1);
        }
    }

    /// Creates the keystream. OpenSSH uses the original 8-byte nonce; for short packets this equals the IETF nonce with
    /// four leading zero bytes.
    fn stream(&self, key: &[u8; 32]) -> ChaCha20 {
        ChaCha20::new(key.into(), &nonce([0; 4], self.sequence.into()).into())
    }

    /// Returns the payload's cipher and MAC. The first keystream block supplies the Poly1305 key.
    fn begin_payload(&self, key: &[u8; 32]) -> (ChaCha20, Poly1305) {
        let mut stream = self.stream(key);
        let mut block = [[0; 32]; 2];
        stream.apply_keystream(block.as_flattened_mut());
        (stream, Poly1305::new(&block[0].into()))
    }
}

fn nonce(fixed: [u8; 4], count: u64) -> [u8; 12] {
    let mut nonce = [0; 12];
    nonce[..4].copy_from_slice(&fixed);
    nonce[4..].copy_from_slice(&count.to_be_bytes());
    nonce
}

fn constant_time_eq(one: &[u8], other: &[u8]) -> bool {
    let pairs = one.iter().zip(other);
    pairs.fold(0, |all, (one, other)| {
        core::hint::black_box(all | (one ^ other))
    }) == 0
}
