//! Packet and header protection (RFC 9001, 5 and 6).

use super::schedule::{Suite, derive, local_and_remote};
use crate::provider::suites;
use alloc::boxed::Box;
use chacha20poly1305::ChaCha20Poly1305;
use core::hint::black_box;
use hmac::{Hmac, Mac};
use rayos_base::aes::{Aes128, Aes256};
use rayos_base::gcm::aead::{AeadInOut, KeyInit};
use rayos_base::gcm::{Aes128Gcm, Aes256Gcm};
use rustls::CipherSuite;
use rustls::crypto::tls13::{HkdfExpander, OkmBlock};
use sha2::Sha256;

pub const TAG_BYTES: usize = 16;

const INITIAL_SALT: &[u8; 20] =
    b"\x38\x76\x2c\xf7\xf5\x59\x34\xb3\x4d\x17\x9a\xe6\xa4\xc8\x0c\xad\xcc\xbb\x7f\x0a";
const RETRY_KEY: u128 = 0xbe0c_690b_9f66_575a_1d76_6b54_e368_c84e;
const RETRY_NONCE: &[u8; 12] = b"\x46\x15\x99\xd3\x5d\x63\x2b\xf2\x23\x98\x25\xbb";

pub struct KeyPair {
    pub local: DirectionalKeys,
    pub remote: DirectionalKeys,
}

/// The keys of one direction.
pub struct DirectionalKeys {
    pub header: HeaderKey,
    pub packet: PacketKey,
}

pub struct HeaderKey(Mask);

enum Mask {
    Aes128(Box<Aes128>),
    Aes256(Box<Aes256>),
    ChaCha([u8; 32]),
}

pub struct PacketKey {
    cipher: Cipher,
    iv: [u8; 12],
    suite: Suite,
    secret: OkmBlock,
}

enum Cipher {
    Aes128(Box<Aes128Gcm>),
    Aes256(Box<Aes256Gcm>),
    ChaCha(ChaCha20Poly1305),
}

impl KeyPair {
    /// Derives the Initial keys from the connection id in the client's first packet. These keys are not secret.
    pub fn initial(id: &[u8], is_client: bool) -> Self {
        let suite = &suites::AES_128;
        let secret = suite
            .hkdf_provider
            .extract_from_secret(Some(INITIAL_SALT), id);
        let labels = local_and_remote(is_client, [b"client in", b"server in"]);
        let [local, remote] =
            labels.map(|label| DirectionalKeys::new(suite, derive(&*secret, label, &[])));
        Self { local, remote }
    }
}

impl DirectionalKeys {
    pub(super) fn new(suite: Suite, secret: OkmBlock) -> Self {
        let from = &*suite.hkdf_provider.expander_for_okm(&secret);
        let label = b"quic hp";
        let mask = match suite.common.suite {
            CipherSuite::TLS13_AES_128_GCM_SHA256 => {
                Mask::Aes128(Box::new(Aes128::new(&key::<16>(from, label).into())))
            }
            CipherSuite::TLS13_AES_256_GCM_SHA384 => {
                Mask::Aes256(Box::new(Aes256::new(&key::<32>(from, label).into())))
            }
            _ => Mask::ChaCha(key(from, label)),
        };
        Self {
            header: HeaderKey(mask),
            packet: PacketKey::new(suite, secret),
        }
    }
}

impl HeaderKey {
    /// The mask for the first byte and the packet number.
    pub fn mask(&self, sample: &[u8; 16]) -> [u8; 5] {
        let block = match &self.0 {
            Mask::Aes128(cipher) => cipher.encrypt_block(*sample),
            Mask::Aes256(cipher) => cipher.encrypt_block(*sample),
            Mask::ChaCha(key) => chacha20(key, sample),
        };
        core::array::from_fn(|index| block[index])
    }
}

/// Returns the first 16 bytes of a ChaCha20 block (RFC 8439, 2.3). `sample` supplies the counter and the nonce.
///
/// This is implemented by hand because stream cipher APIs reject the largest counter value.
fn chacha20(key: &[u8; 32], sample: &[u8; 16]) -> [u8; 16] {
    let parts = [&b"expand 32-byte k"[..], key, sample];
    let mut words = parts.into_iter().flat_map(|it| it.as_chunks().0);
    let start = [(); 16].map(|()| words.next().map_or(0, |it| u32::from_le_bytes(*it)));
    let mut state = start;
    // Column and diagonal rounds alternate.
    for slant in [0, 1].into_iter().cycle().take(20) {
        for column in 0..4 {
            let [a, b, c, d] = [0, 1, 2, 3].map(|row| 4 * row + (column + slant * row) % 4);
            for (sum, added, mixed, bits) in
                [(a, b, d, 16), (c, d, b, 12), (a, b, d, 8), (c, d, b, 7)]
            {
                state[sum] = state[sum].wrapping_add(state[added]);
                state[mixed] = (state[mixed] ^ state[sum]).rotate_left(bits);
            }
        }
    }
    core::array::from_fn(|at| state[at / 4].wrapping_add(start[at / 4]).to_le_bytes()[at % 4])
}

impl PacketKey {
    fn new(suite: Suite, secret: OkmBlock) -> Self {
        let from = &*suite.hkdf_provider.expander_for_okm(&secret);
        let label = b"quic key";
        let cipher = match suite.common.suite {
            CipherSuite::TLS13_AES_128_GCM_SHA256 => {
                Cipher::Aes128(Box::new(Aes128Gcm::new(&key::<16>(from, label).into())))
            }
            CipherSuite::TLS13_AES_256_GCM_SHA384 => {
                Cipher::Aes256(Box::new(Aes256Gcm::new(&key::<32>(from, label).into())))
            }
            _ => Cipher::ChaCha(ChaCha20Poly1305::new(&key::<32>(from, label).into())),
        };
        Self {
            cipher,
            iv: key(from, b"quic iv"),
            suite,
            secret,
        }
    }

    /// Derives the key that replaces this one in a key update.
    pub fn next_generation(&self) -> Self {
        let from = self.suite.hkdf_provider.expander_for_okm(&self.secret);
        Self::new(self.suite, derive(&*from, b"quic ku", &[]))
    }

    pub fn seal(&self, number: u64, header: &[u8], text: &mut [u8]) -> [u8; TAG_BYTES] {
        let nonce = &self.nonce(number).into();
        let text = text.into();
        let tag = match &self.cipher {
            Cipher::Aes128(it) => it.encrypt_inout_detached(nonce, header, text),
            Cipher::Aes256(it) => it.encrypt_inout_detached(nonce, header, text),
            Cipher::ChaCha(it) => it.encrypt_inout_detached(nonce, header, text),
        };
        let Ok(tag) = tag else {
            unreachable!("a datagram is not too long for a cipher");
        };
        tag.into()
    }

    /// Decrypts a payload with its tag in place; `None` if it is not authentic.
    pub fn open<'a>(&self, number: u64, header: &[u8], payload: &'a mut [u8]) -> Option<&'a [u8]> {
        let (text, tag) = payload.split_last_chunk_mut::<TAG_BYTES>()?;
        let nonce = &self.nonce(number).into();
        let tag = &(*tag).into();
        let both = (&mut *text).into();
        let opened = match &self.cipher {
            Cipher::Aes128(it) => it.decrypt_inout_detached(nonce, header, both, tag),
            Cipher::Aes256(it) => it.decrypt_inout_detached(nonce, header, both, tag),
            Cipher::ChaCha(it) => it.decrypt_inout_detached(nonce, header, both, tag),
        };
        opened.ok().map(|()| &*text)
    }

    fn nonce(&self, number: u64) -> [u8; 12] {
        let number = u128::from(number).to_be_bytes();
        core::array::from_fn(|index| self.iv[index] ^ number[4 + index])
    }
}

/// The integrity tag of a Retry packet sent in response to `original_id` (RFC 9001, 5.8).
pub fn retry_tag(original_id: &[u8], packet: &[u8]) -> [u8; TAG_BYTES] {
    let covered = [&[original_id.len() as u8], original_id, packet].concat();
    let cipher = Aes128Gcm::new(&RETRY_KEY.to_be_bytes().into());
    let tag = cipher.encrypt_inout_detached(RETRY_NONCE.into(), &covered, (&mut [][..]).into());
    tag.unwrap_or_default().into()
}

/// The secret key from which connection ids and tokens are derived, so that nobody else can guess or forge them.
pub struct Secret(pub [u8; 32]);

impl Secret {
    /// Computes a tag over `parts`. For a given `purpose`, only the last part may vary in length.
    pub fn compute_tag(&self, purpose: u8, parts: &[&[u8]]) -> [u8; TAG_BYTES] {
        let Ok(mut mac) = Hmac::<Sha256>::new_from_slice(&self.0) else {
            unreachable!("HMAC takes keys of any length");
        };
        mac.update(&[purpose]);
        parts.iter().for_each(|part| mac.update(part));
        let tag = mac.finalize().into_bytes();
        core::array::from_fn(|index| tag[index])
    }

    /// Compares in constant time.
    pub fn constant_time_eq(one: &[u8], other: &[u8]) -> bool {
        let pairs = one.iter().zip(other);
        let difference = pairs.fold(0, |sum, (one, other)| black_box(sum | (one ^ other)));
        difference == 0 && one.len() == other.len()
    }
}

fn key<const BYTES: usize>(from: &dyn HkdfExpander, label: &[u8]) -> [u8; BYTES] {
    let mut bytes = [0; BYTES];
    hkdf_expand_label(from, label, &[], &mut bytes);
    bytes
}

/// HKDF-Expand-Label (RFC 8446, 7.1).
pub(super) fn hkdf_expand_label(
    from: &dyn HkdfExpander,
    label: &[u8],
    context: &[u8],
    out: &mut [u8],
) {
    let lengths = [0, out.len() as u8, 6 + label.len() as u8];
    let info = [
        &lengths[..],
        b"tls13 ",
        label,
        &[context.len() as u8],
        context,
    ];
    let Ok(()) = from.expand_slice(&info, out) else {
        unreachable!("no key is longer than 255 hashes");
    };
}
