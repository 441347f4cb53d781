//! AES-GCM (NIST SP 800-38D) with nonces of 96 bits.
//!
//! The crate `aes-gcm` cannot be given another GHASH. The tests of `rayos-platform` compare this module with it.
//!
//! Invariant: nothing is decrypted before the tag is verified.

pub use chacha20poly1305::aead;

use crate::acceleration::{self, Instructions};
use crate::aes::{Aes, Block, Direction, SoftwareAes};
use aead::consts::{U12, U16};
use aead::inout::InOutBuf;
use aead::{AeadCore, AeadInOut, Key, KeyInit, KeySizeUser, Nonce, Tag, TagPosition};
use ctutils::CtEq;
use polyval::hazmat::FieldElement;

pub type Aes128Gcm = Gcm<aes::Aes128>;
pub type Aes256Gcm = Gcm<aes::Aes256>;

/// The first powers of the hash key in the field of POLYVAL, which needs no bit reversal (RFC 8452, appendix A).
pub type GhashKey = [u128; 8];

/// With a longer text, the counter would wrap (5.2.1.1).
const TEXT_BYTES_MAX: u64 = (1 << 36) - 32;
const KEYSTREAM_BLOCKS: usize = 64;

pub struct Gcm<C> {
    pub(crate) cipher: Aes<C>,
    hash_key: GhashKey,
}

impl<C: SoftwareAes> KeySizeUser for Gcm<C> {
    type KeySize = C::KeySize;
}

impl<C: SoftwareAes> KeyInit for Gcm<C> {
    fn new(key: &Key<Self>) -> Self {
        let cipher = Aes::new(key);
        let first = FieldElement::from(cipher.encrypt_block([0; _]))
            .reverse()
            .mulx();
        let mut hash_key: GhashKey = [first.into(); _];
        for index in 1..hash_key.len() {
            hash_key[index] = multiply(hash_key[index - 1], hash_key[0]);
        }
        Self { cipher, hash_key }
    }
}

impl<C> AeadCore for Gcm<C> {
    type NonceSize = U12;
    type TagSize = U16;
    const TAG_POSITION: TagPosition = TagPosition::Postfix;
}

impl<C: SoftwareAes> AeadInOut for Gcm<C> {
    fn encrypt_inout_detached(
        &self,
        nonce: &Nonce<Self>,
        associated: &[u8],
        buffer: InOutBuf<'_, '_, u8>,
    ) -> aead::Result<Tag<Self>> {
        let text = buffer.into_out_with_copied_in();
        self.apply_keystream(&nonce.0, text)?;
        Ok(self.tag(&nonce.0, associated, text).to_be_bytes().into())
    }

    fn decrypt_inout_detached(
        &self,
        nonce: &Nonce<Self>,
        associated: &[u8],
        buffer: InOutBuf<'_, '_, u8>,
        tag: &Tag<Self>,
    ) -> aead::Result<()> {
        let expected = self.tag(&nonce.0, associated, buffer.get_in());
        if expected.ct_eq(&u128::from_be_bytes(tag.0)).into() {
            self.apply_keystream(&nonce.0, buffer.into_out_with_copied_in())
        } else {
            Err(aead::Error)
        }
    }
}

impl<C: SoftwareAes> Gcm<C> {
    fn apply_keystream(&self, nonce: &[u8; 12], text: &mut [u8]) -> aead::Result<()> {
        if text.len() as u64 > TEXT_BYTES_MAX {
            return Err(aead::Error);
        }
        // The first counter block masks the tag.
        let mut counter = 1;
        let mut keystream = [Block::default(); KEYSTREAM_BLOCKS];
        for chunk in text.chunks_mut(size_of_val(&keystream)) {
            let keystream = &mut keystream[..chunk.len().div_ceil(size_of::<Block>())];
            keystream.fill_with(|| {
                counter += 1;
                counter_block(nonce, counter)
            });
            self.cipher.apply(Direction::Encrypt, keystream);
            let (blocks, rest) = chunk.as_chunks_mut();
            for (block, key) in blocks.iter_mut().zip(&*keystream) {
                *block = (u128::from_ne_bytes(*block) ^ u128::from_ne_bytes(*key)).to_ne_bytes();
            }
            for (byte, key) in rest
                .iter_mut()
                .zip(keystream[blocks.len()..].as_flattened())
            {
                *byte ^= key;
            }
        }
        Ok(())
    }

    fn tag(&self, nonce: &[u8; 12], associated: &[u8], ciphertext: &[u8]) -> u128 {
        let bits = |part: &[u8]| 8 * part.len() as u128;
        let lengths = (bits(associated) << 64 | bits(ciphertext)).to_be_bytes();
        let hash = self.ghash_with(acceleration::chosen(), &[associated, ciphertext, &lengths]);
        hash ^ u128::from_be_bytes(self.cipher.encrypt_block(counter_block(nonce, 1)))
    }

    /// Hashes `parts`, each padded with zeros to whole blocks.
    pub(crate) fn ghash_with(&self, with: &Instructions, parts: &[&[u8]]) -> u128 {
        let update = with.ghash.unwrap_or(software_ghash);
        let mut state = 0;
        for (blocks, rest) in parts.iter().map(|part| part.as_chunks()) {
            update(&self.hash_key, &mut state, blocks);
            if !rest.is_empty() {
                let mut padded = Block::default();
                padded[..rest.len()].copy_from_slice(rest);
                update(&self.hash_key, &mut state, &[padded]);
            }
        }
        state
    }
}

#[inline]
fn counter_block(nonce: &[u8; 12], counter: u32) -> Block {
    let mut block = Block::default();
    block[..12].copy_from_slice(nonce);
    block[12..].copy_from_slice(&counter.to_be_bytes());
    block
}

fn software_ghash(key: &GhashKey, state: &mut u128, blocks: &[Block]) {
    for block in blocks {
        *state = multiply(*state ^ u128::from_be_bytes(*block), key[0]);
    }
}

fn multiply(left: u128, right: u128) -> u128 {
    (FieldElement::from(left) * FieldElement::from(right)).into()
}
