//! Authenticated encryption with ChaCha20-Poly1305 (RFC 8439) or AES-GCM.

use chacha20poly1305::aead::AeadInOut;
use chacha20poly1305::aead::consts::{U12, U16, U32};
use chacha20poly1305::{ChaCha20Poly1305, KeyInit};

pub type Key = [u8; 32];

pub const TAG_BYTES: usize = 16;

pub(crate) trait Cipher:
    AeadInOut<NonceSize = U12, TagSize = U16> + KeyInit<KeySize = U32>
{
}

impl Cipher for ChaCha20Poly1305 {}
impl Cipher for rayos_base::gcm::Aes256Gcm {}

/// Encrypts `text` in place, and returns a tag that authenticates both `text` and `header`.
///
/// `number` is the nonce. It must never be used twice with the same key.
pub fn seal(key: &Key, number: u64, header: &[u8], text: &mut [u8]) -> [u8; TAG_BYTES] {
    seal_with::<ChaCha20Poly1305>(key, number, header, text)
}

pub(crate) fn seal_with<C: Cipher>(
    key: &Key,
    number: u64,
    header: &[u8],
    text: &mut [u8],
) -> [u8; TAG_BYTES] {
    let cipher = C::new(key.into());
    let tag = cipher.encrypt_inout_detached(&nonce(number).into(), header, text.into());
    invariant!(tag.is_ok(), "the plaintext is too long for the cipher");
    tag.map(Into::into).unwrap_or_default()
}

/// Decrypts a ciphertext followed by its tag; `None` if authentication fails.
pub fn open<'s>(key: &Key, number: u64, header: &[u8], sealed: &'s mut [u8]) -> Option<&'s [u8]> {
    open_with::<ChaCha20Poly1305>(key, number, header, sealed)
}

pub(crate) fn open_with<'s, C: Cipher>(
    key: &Key,
    number: u64,
    header: &[u8],
    sealed: &'s mut [u8],
) -> Option<&'s [u8]> {
    let (text, tag) = sealed.split_last_chunk_mut::<TAG_BYTES>()?;
    let cipher = C::new(key.into());
    let tag = (*tag).into();
    let opened =
        cipher.decrypt_inout_detached(&nonce(number).into(), header, (&mut *text).into(), &tag);
    opened.ok().map(|()| &*text)
}

/// Builds a nonce in Noise's format (12.3), which is four zero bytes followed by the counter.
fn nonce(number: u64) -> [u8; 12] {
    let mut nonce = [0; 12];
    nonce[4..].copy_from_slice(&number.to_le_bytes());
    nonce
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_changed_bit_fails_authentication() {
        let key = [7; 32];
        let header = [1, 2, 3];
        let mut sealed = *b"hello................";
        let (text, tag) = sealed.split_at_mut(5);
        tag.copy_from_slice(&seal(&key, 9, &header, text));
        assert_eq!(
            open(&key, 9, &header, &mut sealed.clone()),
            Some(&b"hello"[..])
        );
        assert_eq!(open(&key, 8, &header, &mut sealed.clone()), None);
        assert_eq!(open(&key, 9, &[1, 2], &mut sealed.clone()), None);
        assert_eq!(open(&[8; 32], 9, &header, &mut sealed.clone()), None);
        for bit in 0..8 * sealed.len() {
            let mut damaged = sealed;
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(open(&key, 9, &header, &mut damaged), None);
        }
        assert_eq!(open(&key, 9, &header, &mut [0; 15]), None);
    }
}
