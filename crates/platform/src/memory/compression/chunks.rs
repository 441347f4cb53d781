//! Stores compressed bytes in chains of chunks.
//!
//! Each chunk lies within one frame. Most chunks have the same size, so any page can reuse the space that another page
//! has freed. Each chunk but the last begins with the address of the next chunk.

use super::PAGE_BYTES;
use crate::memory::allocators::slab::{SizeClass, SlabPool};
use crate::memory::control::PoolView;
use crate::memory::frames::FramePurpose::Compressed;
use crate::memory::guest::page::source;
use rayos_base::sync::IrqLock;

/// Chunk sizes that fill a slab with almost no waste.
const SIZES: [usize; 9] = [8, 56, 112, 168, 224, 288, 336, 400, 504];
const LINK_BYTES: usize = 8;
const LINKED_BYTES: usize = SIZES[SIZES.len() - 1] - LINK_BYTES;

static POOLS: IrqLock<Option<[SlabPool; SIZES.len()]>> = IrqLock::new(None);

fn with_pool<R>(index: usize, body: impl FnOnce(&mut SlabPool) -> R) -> R {
    let new = || {
        SIZES.map(|object_bytes| {
            SlabPool::new(SizeClass {
                object_bytes,
                slab_bytes: PAGE_BYTES,
            })
        })
    };
    POOLS.with(|pools| body(&mut pools.get_or_insert_with(new)[index]))
}

pub fn pools() -> impl Iterator<Item = PoolView> {
    (0..SIZES.len()).map(|index| with_pool(index, |pool| PoolView::of("compress", pool)))
}

/// Returns the pool, payload offset and payload length of the first chunk in a chain that holds `rest` bytes.
fn chunk_for(rest: usize) -> (usize, usize, usize) {
    if rest > LINKED_BYTES {
        (SIZES.len() - 1, LINK_BYTES, LINKED_BYTES)
    } else {
        (SIZES.partition_point(|size| *size < rest), 0, rest)
    }
}

/// Stores `bytes` in a chain, and returns the address of the first chunk. The chain is built from its end, so even a
/// partly built chain is valid.
pub fn write(bytes: &[u8]) -> Option<usize> {
    let mut first = 0;
    let mut length = 0;
    for part in bytes.chunks(LINKED_BYTES).rev() {
        let (pool, offset, _) = chunk_for(length + part.len());
        // SAFETY: a slab is a new frame, and the chunk is large enough for the link and the part.
        unsafe {
            let Some(chunk) = with_pool(pool, |pool| {
                pool.take_object(|| source::allocate_frame(Compressed))
            }) else {
                free(first, length);
                return None;
            };
            *(chunk as *mut usize) = first;
            ((chunk + offset) as *mut u8).copy_from_nonoverlapping(part.as_ptr(), part.len());
            first = chunk;
            length += part.len();
        }
    }
    Some(first)
}

/// # Safety
///
/// The chain must come from a `write` of the same length.
pub unsafe fn read(mut chunk: usize, mut into: &mut [u8]) {
    while !into.is_empty() {
        let (_, offset, count) = chunk_for(into.len());
        // SAFETY: guaranteed by the caller; every chunk has at least a word.
        unsafe {
            ((chunk + offset) as *const u8).copy_to_nonoverlapping(into.as_mut_ptr(), count);
            chunk = *(chunk as *const usize);
        }
        into = &mut into[count..];
    }
}

/// # Safety
///
/// The requirements of `read` apply, and the chain must not be used again.
pub unsafe fn free(mut chunk: usize, mut length: usize) {
    while length > 0 {
        let (pool, _, count) = chunk_for(length);
        // SAFETY: guaranteed by the caller.
        let (next, empty) = unsafe {
            (
                *(chunk as *const usize),
                with_pool(pool, |pool| pool.put_object(chunk)),
            )
        };
        empty
            .into_iter()
            .for_each(|it| source::free_frame(it, Compressed));
        chunk = next;
        length -= count;
    }
}
