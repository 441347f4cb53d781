//! Tests each allocation strategy against a simple model.

use super::buddy::BuddyAllocator;
use super::region::STRATEGIES;
use super::slab::{OBJECT_BYTES_MAX, size_class, size_class_of};
use core::alloc::Layout;
use rayos_base::prng::Prng;

#[test]
fn blocks_are_aligned_and_keep_their_contents_and_merge_when_freed() {
    for (seed, strategy) in STRATEGIES.iter().enumerate() {
        let mut memory = vec![u64::MAX; 1 << 18];
        let range = memory.as_ptr_range();
        let mut region = (strategy.manage)(&mut memory);
        let mut prng = Prng::new(seed as u64);
        let mut held = Vec::new();
        let mut refused = 0;

        for step in 0..30_000 {
            if step < 20_000 && !prng.one_in(3) {
                let max = 8 << prng.below(14);
                let align = 1 << prng.below(13).min(prng.below(13));
                let layout = Layout::from_size_align(1 + prng.below(max) as usize, align).unwrap();
                let Some(address) = region.allocate(layout) else {
                    refused += 1;
                    continue;
                };
                assert!(
                    address % align == 0 && range.contains(&((address + layout.size() - 1) as _))
                );

                // SAFETY: the block is ours.
                let block =
                    unsafe { core::slice::from_raw_parts_mut(address as *mut u8, layout.size()) };
                block.fill(step as u8);
                held.push((block, layout, step as u8));
            } else if !held.is_empty() {
                let (block, layout, byte) =
                    held.swap_remove(prng.below(held.len() as u64) as usize);
                assert!(*block == vec![byte; block.len()], "{}", strategy.name);
                // SAFETY: it is freed once.
                unsafe { region.free(block.as_ptr() as usize, layout) };
            }
        }

        assert!(refused > 0 && held.is_empty());
        assert_eq!(region.allocate(Layout::new::<[u8; 1 << 46]>()), None);
        let half = region.allocate(Layout::new::<[u8; 1 << 20]>());
        assert!(
            half.is_some() || strategy.name == "thread-local",
            "{}",
            strategy.name
        );
    }
}

#[test]
fn every_small_layout_has_the_smallest_class_that_suits_it() {
    for (size, align) in
        (1..=OBJECT_BYTES_MAX).flat_map(|size| [1, 16, 32, 64].map(|it| (size, it)))
    {
        let suits = |bytes: usize| bytes >= size && bytes.is_multiple_of(align);
        let smallest = (0..).find(|index| suits(size_class(*index).object_bytes));
        assert_eq!(
            size_class_of(Layout::from_size_align(size, align).unwrap()),
            smallest
        );
    }
}

#[test]
fn the_buddy_tree_finds_what_a_linear_search_finds() {
    const UNITS: usize = 1500;
    let mut storage = [7; BuddyAllocator::words_for(UNITS)];
    let mut model = [false; UNITS];
    let mut buddy = BuddyAllocator::new(&mut storage);
    let mut prng = Prng::new(1);

    for _ in 0..1000 {
        let max = 1 << prng.below(11);
        let [start, length, wanted] = [UNITS as u64, max, max].map(|it| prng.below(it) as usize);
        let range = start..UNITS.min(start + length);
        let is_free = prng.one_in(2);
        let wanted = wanted + 1;

        let changed = model[range.clone()]
            .iter()
            .filter(|it| **it != is_free)
            .count();
        model[range.clone()].fill(is_free);
        assert_eq!(buddy.mark(range, is_free), changed);

        let block = wanted.next_power_of_two();
        let all = |it: &[bool]| !it.contains(&false);
        assert_eq!(
            buddy.first_free_block(wanted),
            model.chunks_exact(block).position(all).map(|it| it * block)
        );
        assert_eq!(
            buddy.first_free_run(wanted),
            model.windows(wanted).position(all)
        );

        for end in [start, UNITS] {
            assert_eq!(
                buddy.last_free_before(end),
                model[..end].iter().rposition(|it| *it)
            );
        }
        assert_eq!(
            buddy.count_free_blocks(128),
            model
                .as_chunks::<128>()
                .0
                .iter()
                .filter(|it| all(*it))
                .count()
        );
    }
}
