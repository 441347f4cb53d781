//! Encodes and compresses values that consist mostly of resources.

use alloc::vec::Vec;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The largest value is a node's replica: the committed resources, and the old and new values of a few pending
/// revisions.
const PLAIN_BYTES_MAX: usize = 10 * crate::CONFIG_BYTES_MAX;

/// Returns the length of the encoded value, followed by the encoded value as an LZ4 block.
pub fn compress(value: &impl Serialize) -> Vec<u8> {
    let plain = postcard::to_vec(value).unwrap_or_default();
    let mut block = alloc::vec![0; lz4_flex::block::get_maximum_output_size(plain.len())];
    // Cannot fail, because the block has the maximum size.
    let length = lz4_flex::block::compress_into(&plain, &mut block).unwrap_or_default();
    [&(plain.len() as u32).to_le_bytes(), &block[..length]].concat()
}

/// The inverse of [`compress`].
pub fn decompress<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    let (size, block) = bytes.split_first_chunk()?;
    let mut plain = alloc::vec![0; PLAIN_BYTES_MAX.min(u32::from_le_bytes(*size) as usize)];
    lz4_flex::block::decompress_into(block, &mut plain).ok()?;
    postcard::from_bytes(&plain).ok()
}
