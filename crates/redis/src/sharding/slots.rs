//! The hash slots of Redis Cluster, and the blocks in which they move.

use serde::{Deserialize, Serialize};

const SLOTS: usize = 16_384;
pub const BLOCKS: usize = 256;
pub const BLOCK_SLOTS: usize = SLOTS / BLOCKS;

/// CRC-16/XMODEM of the key, or of its hash tag: the part between the first braces.
pub fn slot_of(key: &[u8]) -> usize {
    let tag = key.iter().position(|byte| *byte == b'{').and_then(|open| {
        let rest = &key[open + 1..];
        Some(&rest[..rest.iter().position(|byte| *byte == b'}')?])
    });
    let hashed = tag.filter(|tag| !tag.is_empty()).unwrap_or(key);
    let crc = hashed.iter().fold(0_u16, |crc, byte| {
        let high = crc >> 8 ^ u16::from(*byte);
        let high = high ^ high >> 4;
        crc << 8 ^ high << 12 ^ high << 5 ^ high
    });
    usize::from(crc) % SLOTS
}

/// The key's block; `None` for `rayos:` keys. That prefix was once the kernel's, so they stay in the first shard, where
/// existing stores have them.
pub(crate) fn block_of(key: &[u8]) -> Option<usize> {
    (!key.starts_with(b"rayos:")).then(|| slot_of(key) / BLOCK_SLOTS)
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct SlotBlockSet([u64; BLOCKS / 64]);

impl SlotBlockSet {
    pub const ALL: Self = Self([u64::MAX; BLOCKS / 64]);

    pub(crate) const fn has(&self, block: usize) -> bool {
        self.0[block / 64] >> (block % 64) & 1 == 1
    }

    pub(crate) fn has_key(&self, key: &[u8]) -> bool {
        block_of(key).is_some_and(|block| self.has(block))
    }

    pub fn iter(self) -> impl Iterator<Item = usize> {
        (0..BLOCKS).filter(move |block| self.has(*block))
    }
}

impl FromIterator<usize> for SlotBlockSet {
    fn from_iter<I: IntoIterator<Item = usize>>(blocks: I) -> Self {
        let mut set = Self::default();
        for block in blocks {
            set.0[block / 64] |= 1 << (block % 64);
        }
        set
    }
}
