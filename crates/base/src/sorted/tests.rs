//! Compares the sorted map and set with the B-trees that they stand in for.

use super::{SortedMap, SortedSet};
use crate::prng::Prng;
use std::collections::{BTreeMap, BTreeSet};

#[test]
fn a_map_behaves_like_a_b_tree() {
    let mut prng = Prng::new(1);
    let mut map = SortedMap::new();
    let mut model = BTreeMap::new();

    for value in 0..20_000_u64 {
        let key = prng.below(100);
        let keys = key..key + prng.below(10);
        match prng.below(16) {
            0 => assert_eq!(map.remove(&key), model.remove(&key)),
            1 => assert_eq!(map.pop_first(), model.pop_first()),
            2 => assert_eq!(map.pop_last(), model.pop_last()),
            3 => assert_eq!(
                map.entry(key).and_modify(|old| *old += 1).or_insert(value),
                model
                    .entry(key)
                    .and_modify(|old| *old += 1)
                    .or_insert(value)
            ),
            4 => {
                let is_even = |_: &u64, value: &mut u64| value.is_multiple_of(2);
                let extracted = map.extract_if(keys.clone(), is_even).take(2);
                assert!(extracted.eq(model.extract_if(keys.clone(), is_even).take(2)));
            }
            5 => {
                map.retain(|other, _| !keys.contains(other));
                model.retain(|other, _| !keys.contains(other));
            }
            _ => assert_eq!(map.insert(key, value), model.insert(key, value)),
        }

        assert_eq!(map.get(&key), model.get(&key));
        assert!(map.iter().eq(&model));
        assert!(map.range(..=key).rev().eq(model.range(..=key).rev()));
        assert!(map.range(keys.clone()).eq(model.range(keys)));
    }

    assert_eq!(format!("{map:?}"), format!("{model:?}"));
}

#[test]
fn a_set_behaves_like_a_b_tree() {
    let mut prng = Prng::new(1);
    let mut set = SortedSet::new();
    let mut model = BTreeSet::new();
    for _ in 0..2000 {
        let item = prng.below(50);
        match prng.below(5) {
            0 => assert_eq!(set.remove(&item), model.remove(&item)),
            1 => assert_eq!(set.pop_first(), model.pop_first()),
            _ => assert_eq!(set.insert(item), model.insert(item)),
        }
        assert_eq!(set.contains(&item), model.contains(&item));
        assert_eq!(format!("{set:?}"), format!("{model:?}"));
    }
}

#[test]
fn the_serialized_form_is_that_of_a_b_tree() {
    let entries = [(3_u8, 30_u32), (1, 10), (3, 31), (2, 20)];
    let map = SortedMap::from(entries);
    let bytes = postcard::to_vec(&BTreeMap::from(entries)).unwrap();
    assert_eq!(postcard::to_vec(&map), Ok(bytes));
    let unsorted = postcard::to_vec(entries.as_slice()).unwrap();
    assert_eq!(postcard::from_bytes(&unsorted), Ok(map));

    let set = SortedSet::from(entries);
    let bytes = postcard::to_vec(&BTreeSet::from(entries)).unwrap();
    assert_eq!(postcard::to_vec(&set), Ok(bytes));
    assert_eq!(postcard::from_bytes(&unsorted), Ok(set));
}

#[test]
fn a_map_that_empties_gives_its_memory_back() {
    let mut map: SortedMap<_, _> = (0..1000).map(|key| (key, ())).collect();
    while map.pop_last().is_some() {}
    assert!(map.entries.capacity() <= 16);
}
