//! A stretch of a byte stream in pieces of memory, with holes.
//!
//! Places are counted from the front, the oldest byte that is still needed. An empty ring
//! has no pieces; one with a few bytes has a slip, which is the beginning of a piece; a long
//! one borrows a table for the numbers of its pieces.

use crate::chunks::{Chunk, Chunks};
use crate::slips::Slips;
use alloc::vec::Vec;
use rayos_base::limits::{
    TCP_CHUNK_BYTES, TCP_DEPARTURE_BYTES_MAX, TCP_RING_CHUNKS_MAX, TCP_SLIP_BYTES,
};

/// Bytes that a ring holds wherever in a piece its front is.
pub const RING_BYTES_MAX: usize = (TCP_RING_CHUNKS_MAX - 1) * TCP_CHUNK_BYTES;
/// Pieces in which the payload of one departure may lie.
pub const PIECES_MAX: usize = TCP_DEPARTURE_BYTES_MAX.div_ceil(TCP_CHUNK_BYTES) + 1;
/// Pieces of a ring that has borrowed nothing: 56 KiB hold most answers.
const FEW: usize = 8;

const ABSENT: Chunk = Chunk::MAX;

pub struct Ring {
    few: [Chunk; FEW],
    /// In place of `few` while it has places.
    many: Vec<Chunk>,
    /// Which of them the front is in, and where in it.
    first: usize,
    start: usize,
    owned: usize,
    /// Whose share of the memory it uses.
    group: u16,
}

impl Ring {
    pub const fn new(group: u16) -> Self {
        Self {
            few: [ABSENT; FEW],
            many: Vec::new(),
            first: 0,
            start: 0,
            owned: 0,
            group,
        }
    }

    /// Has no effect while the ring holds memory, which must return to the group that it came from.
    pub const fn set_group(&mut self, group: u16) {
        if self.owned == 0 {
            self.group = group;
        }
    }

    /// Nothing is stored any more: gives all memory back.
    pub fn clear(&mut self, pool: &mut Chunks) {
        if self.owned > 0 {
            for index in 0..self.places().len() {
                self.drop_piece(pool, index);
            }
        }
        pool.rings.give_back(core::mem::take(&mut self.many));
        (self.first, self.start) = (0, 0);
    }

    #[cfg(test)]
    pub const fn owned(&self) -> usize {
        self.owned
    }

    /// Bytes that have a place without taking more memory, when there are no holes.
    pub const fn owned_bytes(&self) -> usize {
        (self.owned * TCP_CHUNK_BYTES).saturating_sub(self.start)
    }

    /// Bytes that it may come to hold as things are; a piece at least, for it is kept.
    pub fn reach(&self, pool: &Chunks) -> usize {
        let most = match self.many.is_empty() && pool.rings.is_empty() {
            true => (FEW - 1) * TCP_CHUNK_BYTES,
            false => RING_BYTES_MAX,
        };
        let there = self.owned_bytes().max(TCP_CHUNK_BYTES);
        (there + pool.growth_bytes(self.group)).min(most)
    }

    /// Bytes that can be stored behind the first `length` right now.
    pub fn room_behind(&self, pool: &Chunks, length: usize) -> usize {
        let there = self.owned_bytes().saturating_sub(length);
        let more = pool.obtainable(self.group, self.owned) * TCP_CHUNK_BYTES;
        match self.owned {
            0 => more.max(pool.slip_bytes()),
            _ => there + more,
        }
    }

    /// Stores bytes at a place, as many as there is memory for, and says how many.
    pub fn store(&mut self, pool: &mut Chunks, place: usize, bytes: &[u8]) -> usize {
        let mut stored = 0;
        while stored < bytes.len() {
            let length = bytes.len() - stored;
            let Some(room) = self.room(pool, place + stored, length) else {
                break;
            };
            let length = room.len();
            room.copy_from_slice(&bytes[stored..stored + length]);
            stored += length;
        }
        stored
    }

    /// Memory for the bytes at a place, at most `length` and only to the end of a piece.
    pub fn room<'a>(
        &mut self,
        pool: &'a mut Chunks,
        place: usize,
        length: usize,
    ) -> Option<&'a mut [u8]> {
        if (self.start + place) / TCP_CHUNK_BYTES >= self.places().len() {
            self.lengthen(pool);
        }
        let (index, within) = self.locate(place)?;
        let mut chunk = self.places()[index];
        let end = within + length;
        if chunk == ABSENT {
            let slip = (self.owned == 0).then(|| pool.take_slip(end)).flatten();
            chunk = slip.or_else(|| pool.take(self.group, self.owned))?;
            self.places_mut()[index] = chunk;
            self.owned += 1;
        } else if Slips::has(chunk) && end > TCP_SLIP_BYTES {
            let whole = pool.take(self.group, 0)?;
            pool.copy(chunk, whole);
            pool.give_back(self.group, chunk);
            self.places_mut()[index] = whole;
            chunk = whole;
        }
        let room = pool.get_mut(chunk);
        let end = end.min(room.len());
        Some(&mut room[within..end])
    }

    /// The bytes at a place up to the end of their piece, at most `length`.
    pub fn piece<'a>(&self, pool: &'a Chunks, place: usize, length: usize) -> &'a [u8] {
        match self.locate(place) {
            Some((index, within)) if self.places()[index] != ABSENT => {
                let piece = pool.get(self.places()[index]);
                let end = piece.len().min(within + length);
                piece.get(within..end).unwrap_or_default()
            }
            _ => &[],
        }
    }

    /// The bytes at a place, in as many pieces as they lie in.
    pub fn pieces<'a>(
        &self,
        pool: &'a Chunks,
        place: usize,
        length: usize,
    ) -> ([&'a [u8]; PIECES_MAX], usize) {
        let mut pieces: [&[u8]; PIECES_MAX] = [&[]; PIECES_MAX];
        let (mut count, mut done) = (0, 0);
        while done < length && count < PIECES_MAX {
            let piece = self.piece(pool, place + done, length - done);
            if piece.is_empty() {
                break;
            }
            pieces[count] = piece;
            count += 1;
            done += piece.len();
        }
        (pieces, count)
    }

    /// Moves the front: what is before it is not needed any more.
    pub fn advance(&mut self, pool: &mut Chunks, bytes: usize) {
        self.start += bytes;
        while self.start >= TCP_CHUNK_BYTES {
            self.start -= TCP_CHUNK_BYTES;
            self.drop_piece(pool, self.first);
            self.first = (self.first + 1) % self.places().len();
        }
    }

    fn drop_piece(&mut self, pool: &mut Chunks, index: usize) {
        let chunk = core::mem::replace(&mut self.places_mut()[index], ABSENT);
        if chunk != ABSENT {
            pool.give_back(self.group, chunk);
            self.owned -= 1;
        }
    }

    fn places(&self) -> &[Chunk] {
        match self.many.is_empty() {
            true => &self.few,
            false => &self.many,
        }
    }

    fn places_mut(&mut self) -> &mut [Chunk] {
        match self.many.is_empty() {
            true => &mut self.few,
            false => &mut self.many,
        }
    }

    fn lengthen(&mut self, pool: &mut Chunks) {
        if self.many.is_empty()
            && let Some(many) = pool.rings.take()
        {
            self.many = many;
            self.few.rotate_left(self.first);
            self.many.extend_from_slice(&self.few);
            self.many.resize(TCP_RING_CHUNKS_MAX, ABSENT);
            self.few = [ABSENT; FEW];
            self.first = 0;
        }
    }

    fn locate(&self, place: usize) -> Option<(usize, usize)> {
        let from_first = self.start + place;
        let chunk = from_first / TCP_CHUNK_BYTES;
        let count = self.places().len();
        (chunk < count).then(|| {
            let index = (self.first + chunk) % count;
            (index, from_first % TCP_CHUNK_BYTES)
        })
    }

    #[cfg(test)]
    pub fn assert_consistent(&self) {
        let places = self.places().iter();
        let present = places.filter(|chunk| **chunk != ABSENT).count();
        assert_eq!(present, self.owned);
        assert!(self.start < TCP_CHUNK_BYTES);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_base::prng::Prng;
    use std::collections::VecDeque;

    #[test]
    fn bytes_come_out_as_they_went_in() {
        let mut pool = Chunks::new(64 * TCP_CHUNK_BYTES);
        let mut ring = Ring::new(1);
        let mut model: VecDeque<u8> = VecDeque::new();
        let mut prng = Prng::new(5);
        for _ in 0..2_000 {
            let most = [100, 300, 40_000][prng.below(3) as usize];
            let mut bytes = std::vec![0; prng.below(most) as usize];
            prng.fill(&mut bytes);
            let stored = ring.store(&mut pool, model.len(), &bytes);
            model.extend(&bytes[..stored]);
            let length = model.len().min(TCP_DEPARTURE_BYTES_MAX);
            let (pieces, count) = ring.pieces(&pool, 0, length);
            assert_eq!(pieces[..count].concat(), model.make_contiguous()[..length]);
            let gone = prng.below(model.len() as u64 + 1) as usize;
            model.drain(..gone);
            ring.advance(&mut pool, gone);
            ring.assert_consistent();
        }
        ring.clear(&mut pool);
        assert_eq!(pool.used(), 0);
    }

    #[test]
    fn an_empty_ring_has_no_memory_and_a_short_one_borrows_no_table() {
        let mut pool = Chunks::new(64 * TCP_CHUNK_BYTES);
        let tables = pool.rings.count();
        let mut ring = Ring::new(1);
        for _ in 0..20 {
            assert_eq!(ring.store(&mut pool, 0, &[7; 50_000]), 50_000);
            assert_eq!(pool.rings.count(), tables);
            ring.advance(&mut pool, 30_000);
            ring.assert_consistent();
        }
        assert_eq!(ring.store(&mut pool, 0, &[8; 100_000]), 100_000);
        assert_eq!(pool.rings.count(), tables - 1);
        assert_eq!(ring.piece(&pool, 99_999, 1), [8]);
        ring.clear(&mut pool);
        assert_eq!((pool.used(), pool.rings.count()), (0, tables));
    }

    #[test]
    fn what_lies_behind_a_hole_is_found_when_the_hole_is_filled() {
        let mut pool = Chunks::new(16 * TCP_CHUNK_BYTES);
        let mut ring = Ring::new(1);
        assert_eq!(ring.store(&mut pool, 20_000, b"late"), 4);
        assert_eq!(ring.owned(), 1);
        assert_eq!(ring.store(&mut pool, 0, &[1; 20_000]), 20_000);
        ring.advance(&mut pool, 20_000);
        assert_eq!(ring.piece(&pool, 0, 4), b"late");
        assert!(
            ring.piece(&pool, RING_BYTES_MAX + TCP_CHUNK_BYTES, 1)
                .is_empty()
        );
    }
}
