//! The AES block cipher (FIPS 197), in software or with AES instructions.

use crate::acceleration::{self, Instructions};
use aes::cipher::consts::U16;
use aes::cipher::{BlockCipherDecrypt, BlockCipherEncrypt, Key, KeyInit};

pub type Block = [u8; 16];
pub type Aes128 = Aes<aes::Aes128>;
pub type Aes256 = Aes<aes::Aes256>;

#[derive(Clone, Copy)]
pub enum Direction {
    Encrypt,
    Decrypt,
}

/// A key, expanded for both implementations, because it may be older than the choice between them.
pub struct Aes<C> {
    software: C,
    round_keys: [Block; 15],
}

/// The software implementation for one key size.
pub trait SoftwareAes: BlockCipherEncrypt<BlockSize = U16> + BlockCipherDecrypt + KeyInit {}

impl SoftwareAes for aes::Aes128 {}
impl SoftwareAes for aes::Aes256 {}

impl<C: SoftwareAes> Aes<C> {
    const ROUNDS: usize = size_of::<Key<C>>() / 4 + 6;

    pub fn new(key: &Key<C>) -> Self {
        let mut round_keys = [[0; _]; _];
        expand_key(key, &mut round_keys[..=Self::ROUNDS]);
        Self {
            software: C::new(key),
            round_keys,
        }
    }

    pub fn encrypt_block(&self, block: Block) -> Block {
        let mut blocks = [block];
        self.apply(Direction::Encrypt, &mut blocks);
        blocks[0]
    }

    /// Encrypts or decrypts each block. Both implementations are several times faster with many blocks at once.
    pub fn apply(&self, direction: Direction, blocks: &mut [Block]) {
        self.apply_with(acceleration::chosen(), direction, blocks);
    }

    pub(crate) fn apply_with(
        &self,
        with: &Instructions,
        direction: Direction,
        blocks: &mut [Block],
    ) {
        if let Some(aes) = with.aes {
            return aes(&self.round_keys[..=Self::ROUNDS], direction, blocks);
        }
        let blocks = aes::Block::cast_slice_from_core_mut(blocks);
        match direction {
            Direction::Encrypt => self.software.encrypt_blocks(blocks),
            Direction::Decrypt => self.software.decrypt_blocks(blocks),
        }
    }
}

/// KeyExpansion (FIPS 197, 5.2). The crate `aes` does not reveal its round keys.
fn expand_key(key: &[u8], round_keys: &mut [Block]) {
    let bytes = round_keys.as_flattened_mut();
    bytes[..key.len()].copy_from_slice(key);
    let words = bytes.as_chunks_mut().0;
    let key_words = key.len() / 4;
    let mut round_constant = 1;
    for index in key_words..words.len() {
        let mut word = u32::from_le_bytes(words[index - 1]);
        if index % key_words == 0 {
            word = sub_word(word).rotate_right(8) ^ round_constant;
            round_constant = (round_constant << 1) ^ ((round_constant >> 7) * 0x11b);
        } else if index % key_words == 4 {
            word = sub_word(word);
        }
        words[index] = (word ^ u32::from_le_bytes(words[index - key_words])).to_le_bytes();
    }
}

/// SubWord in constant time, by way of a whole round: ShiftRows turns each diagonal into a column, and MixColumns
/// does not change a column of equal bytes.
fn sub_word(word: u32) -> u32 {
    let mut state = aes::Block::from_fn(|at| word.to_le_bytes()[(at / 4 + 4 - at % 4) % 4]);
    aes::hazmat::cipher_round(&mut state, &aes::Block::default());
    u32::from_le_bytes(core::array::from_fn(|column| state[4 * column]))
}
