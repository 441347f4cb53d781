//! Chunks: 16 blocks, each with its version and its writer's checksum.
//!
//! On a node's volume a chunk is a header block with the stamps, then the data. One write holds both, so a power cut
//! cannot separate them. The pool takes the writer's checksums as its own, and verifies them on every read.

use crate::DISTSTORE_SHARDS;
use alloc::boxed::Box;
use alloc::rc::Rc;
use alloc::vec::Vec;
use core::ops::Range;
use rayos_base::crc32c::crc32c;
pub use rayos_base::disk::BLOCK_BYTES;
use serde::{Deserialize, Serialize};

pub(crate) const CHUNK_BLOCKS: usize = 16;
pub const CHUNK_BYTES: usize = CHUNK_BLOCKS * BLOCK_BYTES;
pub const STORED_CHUNK_BLOCKS: u64 = CHUNK_BLOCKS as u64 + 1;
/// The number of chunks in the 8 TiB address space.
pub const CHUNK_COUNT: u64 = 1 << 27;
/// Number of consecutive chunks in the same shard. They fill about one page of the volume's block map.
const STRIPE_CHUNKS: u64 = 16;

/// The version and checksum of a block. Of two stamps, the higher one is newer. A block that was never written has a
/// stamp of all zeroes.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct BlockStamp {
    pub epoch: u64,
    /// The number of blocks that were written to the chunk together.
    pub block_count: u64,
    pub checksum: u32,
}

/// A range of blocks within one chunk.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct ChunkSpan {
    pub chunk: u64,
    pub first: usize,
    pub count: usize,
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct StampedBlocks {
    pub stamps: Vec<BlockStamp>,
    /// The blocks' data, which is sent after the encoded message. Empty if only the stamps were requested. The
    /// requests to all replicas share it.
    #[serde(skip)]
    pub data: Rc<Vec<u8>>,
}

pub(crate) const fn shard_of(chunk: u64) -> usize {
    (chunk / STRIPE_CHUNKS) as usize % DISTSTORE_SHARDS
}

/// Returns the first stripe of `shard` that ends after `chunk`, without the chunks before `chunk`.
pub(crate) fn stripe_from(shard: usize, chunk: u64) -> Range<u64> {
    let stripes_ahead = (shard + DISTSTORE_SHARDS - shard_of(chunk)) % DISTSTORE_SHARDS;
    let start = (chunk / STRIPE_CHUNKS + stripes_ahead as u64) * STRIPE_CHUNKS;
    start.max(chunk)..start + STRIPE_CHUNKS
}

pub(crate) fn is_stripe(chunks: &Range<u64>) -> bool {
    chunks.end <= CHUNK_COUNT
        && (1..=STRIPE_CHUNKS).contains(&chunks.end.saturating_sub(chunks.start))
}

/// Scrambles the bits of `value` with the finaliser of SplitMix64.
pub(crate) const fn mix(mut value: u64) -> u64 {
    value = (value ^ value >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    value = (value ^ value >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ value >> 31
}

/// Stamps the whole blocks of a chunk.
pub(crate) fn stamp_blocks(epoch: u64, data: &[u8]) -> Vec<BlockStamp> {
    let block_count = (data.len() / BLOCK_BYTES) as u64;
    let stamps = data.chunks(BLOCK_BYTES).map(|block| BlockStamp {
        epoch,
        block_count,
        checksum: crc32c(block),
    });
    stamps.collect()
}

impl ChunkSpan {
    pub(crate) const fn new(chunk: u64, first: usize, count: usize) -> Self {
        Self {
            chunk,
            first,
            count,
        }
    }

    pub(crate) const fn whole(chunk: u64) -> Self {
        Self::new(chunk, 0, CHUNK_BLOCKS)
    }

    pub(crate) const fn is_valid(self) -> bool {
        self.chunk < CHUNK_COUNT && self.first.saturating_add(self.count) <= CHUNK_BLOCKS
    }
}

impl StampedBlocks {
    /// Pads a chunk of an object whose extent has `epoch` to whole blocks, and stamps each block.
    pub(crate) fn of_object(epoch: u64, mut data: Vec<u8>) -> Self {
        data.resize(data.len().next_multiple_of(BLOCK_BYTES), 0);
        Self {
            stamps: stamp_blocks(epoch, &data),
            data: data.into(),
        }
    }

    /// Whether these are all the blocks that were written to a chunk together.
    pub(crate) fn is_whole(&self) -> bool {
        let first = self.stamps.first();
        first.is_some_and(|it| it.block_count == self.stamps.len() as u64)
    }

    /// Parses a header block, optionally followed by data.
    pub fn parse(stored: &[u8]) -> Option<Self> {
        let (header, data) = stored.split_at_checked(BLOCK_BYTES)?;
        let stamps: [BlockStamp; CHUNK_BLOCKS] = postcard::from_bytes(header).ok()?;
        Some(Self {
            stamps: stamps.into(),
            data: data.to_vec().into(),
        })
    }

    /// Fills `stored` with a header block and the first blocks of data. The chunk's other blocks count as unwritten.
    pub fn emit(&self, stored: &mut [u8]) {
        let (header, data) = stored.split_at_mut(BLOCK_BYTES);
        let stamps: [BlockStamp; CHUNK_BLOCKS] =
            core::array::from_fn(|at| self.stamps.get(at).copied().unwrap_or_default());
        header.fill(0);
        let encoded = postcard::to_slice(&stamps, header);
        invariant!(encoded.is_ok(), "the stamps of a chunk fit into a block");
        data.copy_from_slice(&self.data[..data.len()]);
    }

    /// The stamps of the written blocks. Of two versions of a chunk, the higher one is newer.
    pub(crate) fn version(&self) -> &[BlockStamp] {
        let count = self.stamps.first().map_or(0, |it| it.block_count as usize);
        &self.stamps[..count.min(self.stamps.len())]
    }

    pub(crate) fn has_data(&self) -> bool {
        self.data.len() == self.stamps.len() * BLOCK_BYTES
    }

    /// The checksum of each block that `emit` fills. The header and unwritten blocks have none.
    pub fn stored_checksums(&self) -> Box<[Option<u32>]> {
        let stamps = self.stamps.iter();
        let of_data = stamps.map(|it| (it.epoch > 0).then_some(it.checksum));
        core::iter::once(None).chain(of_data).collect()
    }

    pub(crate) fn digest(&self) -> u64 {
        let words = self
            .stamps
            .iter()
            .flat_map(|it| [it.epoch, it.block_count, it.checksum.into()]);
        words.fold(1, |digest, word| mix(digest ^ word))
    }

    pub(crate) fn slice(self, span: ChunkSpan) -> Self {
        let first = span.first;
        let end = span.first + span.count;
        if span.count == self.stamps.len() {
            return self;
        }
        let data = self.data.get(first * BLOCK_BYTES..end * BLOCK_BYTES);
        Self {
            stamps: self.stamps[first..end].into(),
            data: data.unwrap_or_default().to_vec().into(),
        }
    }
}
