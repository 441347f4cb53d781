//! The map of physical memory.
//!
//! Firmware may list ranges in any order, in many pieces, and with overlaps.
//!
//! Invariant: the map's ranges are sorted, disjoint and not empty, and those that touch differ in kind.

use super::{MemoryRange, RangeKind};
use crate::limits::MEMORY_RANGES_MAX;
use core::ops::{Deref, Range};
use rayos_base::fixed::{Full, Vec};

#[derive(Clone, Debug, Default)]
pub struct MemoryMap(Vec<MemoryRange, MEMORY_RANGES_MAX>);

impl MemoryMap {
    /// Adds a range. Where it overlaps another, the greater kind wins.
    pub fn insert(&mut self, new: MemoryRange) -> Result<(), Full> {
        let mut start = new.start;
        while start < new.end {
            let index = self.partition_point(|it| it.end <= start);
            let end;
            match self.get(index).copied() {
                Some(old) if old.start <= start => {
                    end = old.end.min(new.end);
                    self.0.remove(index);
                    self.fill_gap(old.start, start, old.kind)?;
                    self.fill_gap(start, end, old.kind.max(new.kind))?;
                    self.fill_gap(end, old.end, old.kind)?;
                }
                next => {
                    end = next.map_or(new.end, |it| it.start.min(new.end));
                    self.fill_gap(start, end, new.kind)?;
                }
            }
            start = end;
        }
        Ok(())
    }

    /// Adds a range that overlaps no other, and merges it with its neighbours of the same kind.
    fn fill_gap(&mut self, mut start: u64, mut end: u64, kind: RangeKind) -> Result<(), Full> {
        if start == end {
            return Ok(());
        }
        self.0.retain(|it| {
            let is_merged = it.kind == kind && (it.end == start || it.start == end);
            if is_merged {
                start = start.min(it.start);
                end = end.max(it.end);
            }
            !is_merged
        });
        let index = self.partition_point(|it| it.end <= start);
        self.0.insert(index, MemoryRange { start, end, kind })
    }

    /// The contiguous runs of RAM, whether free or used by the boot loader.
    pub fn ram(&self) -> impl Iterator<Item = Range<u64>> {
        self.chunk_by(|a, b| a.end == b.start && a.is_usable_ram() == b.is_usable_ram())
            .filter(|run| run[0].is_usable_ram())
            .map(|run| run[0].start..run[run.len() - 1].end)
    }
}

impl Deref for MemoryMap {
    type Target = [MemoryRange];

    fn deref(&self) -> &[MemoryRange] {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_base::prng::Prng;

    #[test]
    fn unsorted_and_overlapping_ranges_give_each_byte_its_greatest_kind() {
        let mut map = MemoryMap::default();
        let mut prng = Prng::new(7);
        let mut expected = [None; 512];
        for _ in 0..2 * MEMORY_RANGES_MAX {
            let start = prng.below(500);
            let end = start + prng.below(12);
            let kind = RangeKind::ALL[prng.below(5) as usize];
            map.insert(MemoryRange { start, end, kind }).unwrap();
            for byte in &mut expected[start as usize..end as usize] {
                *byte = Some(kind).max(*byte);
            }
            let mut end = 0;
            let runs = expected.chunk_by(|a, b| a == b).filter_map(|run| {
                let start = end;
                end += run.len() as u64;
                run[0].map(|kind| MemoryRange { start, end, kind })
            });
            assert_eq!(*map, runs.collect::<std::vec::Vec<_>>());
            let is_ram =
                |at: &u64| expected[*at as usize].is_some_and(|it| it <= RangeKind::Loader);
            assert!(map.ram().flatten().eq((0..512).filter(is_ram)));
        }
    }
}
