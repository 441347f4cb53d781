//! The catalog is ordered, and its operations cost the same at any size.

use super::simulation::{Simulation, apply};
use super::visits;
use crate::catalog::{
    Catalog, CatalogChanges, CatalogEdit, CatalogSwap, CatalogTable, MAP_FIELD, NEXT_FIELD,
    PageCache, encode, records_with_prefix,
};
use crate::chunk::{CHUNK_BYTES, CHUNK_COUNT, shard_of};
use crate::error::{ObjectStoreError, ObjectStoreResult};
use crate::map::{ChunkExtent, PlacementMap};
use crate::objects::{ListingQuery, ObjectName, ObjectRecord};
use crate::space::{Coverage, SpaceMap};
use rayos_base::prng::Prng;
use rayos_base::seeds::{seeds, short_or_long};
use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

fn object(first: u64, chunks: u64, is_replicated: bool) -> Vec<u8> {
    let bytes = chunks * CHUNK_BYTES as u64;
    encode(&ObjectRecord {
        extents: vec![ChunkExtent {
            first,
            bytes,
            epoch: 1,
        }],
        etag: "0".repeat(32),
        is_replicated,
        ..ObjectRecord::default()
    })
}

/// A node that has just booted with `count` objects in ten folders.
fn sim_with_objects(count: u64) -> Simulation {
    let mut sim = Simulation::new(1, 1, &PlacementMap::new(1, 1, CHUNK_COUNT));
    sim.crash(0);
    let objects = (0..count).map(|it| (format!("o/big/{}/{it}", it % 10), object(it, 1, true)));
    let others = [("b/big", 0), (NEXT_FIELD, count)].map(|it| (it.0.into(), encode(&it.1)));
    sim.commit(CatalogSwap {
        writes: objects.chain(others).collect(),
        ..CatalogSwap::default()
    });
    sim.boot(0);
    sim.catch_up(0, sim.log.len());
    sim
}

/// The visits of a page, a page of folders, the deletion of a bucket, and a PUT with the garbage collection after it.
fn costs(count: u64) -> [u64; 4] {
    let mut sim = sim_with_objects(count);
    sim.memtable_bytes_max =
        short_or_long(1 << 18, crate::DISTSTORE_MEMTABLE_BYTES as u64) as usize;
    assert!(sim.run_until(600, |it| it.catalog.size_bytes()
        < it.memtable_bytes_max / 8 * 9));

    sim.crash(0);
    sim.boot(0);
    sim.run_for(20_000);
    assert!(sim.is_healthy());

    let before = visits();
    sim.node(0).catalog.space.borrow().largest_free().unwrap();
    assert!(
        visits() - before < count / 100,
        "the space map has too many runs"
    );

    let name = || ObjectName::parse("big/5/5");
    let page = |sim: &mut Simulation, delimiter, length| {
        let query = ListingQuery {
            delimiter,
            after: "3/5",
            limit: 100,
            ..ListingQuery::default()
        };
        let list = move |it: &Catalog<'_>| Ok(query.list(it, "o/big/")?.0.len());
        assert_eq!(
            sim.run_on(0, async |it| it.catalog.look_up(list).await),
            Ok(length)
        );
    };

    let actions: [&dyn Fn(&mut Simulation); 4] = [
        &|sim| page(sim, "", 100),
        &|sim| page(sim, "/", 6),
        &|sim| {
            let result = sim.run_on(0, async move |node| {
                let bucket = ObjectName::parse("big");
                node.catalog.edit(move |it| bucket.delete_bucket(it)).await
            });
            assert_eq!(result, Err(ObjectStoreError::NotEmpty));
        },
        &|sim| {
            let put = sim.run_on(0, async move |node| node.put_object(name(), b"new").await);
            assert!(put.is_ok());
            sim.run_for(30_000);
        },
    ];

    let costs = actions.map(|action| {
        let before = visits();
        action(&mut sim);
        visits() - before
    });
    assert!(sim.step_visits_max < 5000, "{}", sim.step_visits_max);
    costs
}

#[test]
fn a_page_and_a_put_cost_no_more_in_a_large_catalog() {
    let [small, large] = [1000, short_or_long(30_000, 1_000_000)].map(costs);
    println!("visits: {small:?} and {large:?}");
    assert!(small.iter().zip(large).all(|it| it.1 <= 2 * it.0));
}

#[test]
fn pages_list_each_name_and_common_prefix_once_for_any_seed() {
    for seed in seeds(0..200) {
        let mut prng = Prng::new(seed);
        let mut text = |length_max: u64| -> String {
            (0..prng.below(length_max + 1))
                .map(|_| ["a", "/", "0", "\u{10ffff}"][prng.below(4) as usize])
                .collect()
        };
        let prefix = text(2);
        let delimiter = text(2);
        let mut after = text(2);

        let mut catalog = CatalogTable::ordered_by_name();
        let mut expected = BTreeSet::new();
        for key in (0..100).map(|_| text(5)) {
            for folder in ["o/a/", "o/b/", "o/c/"] {
                catalog.insert([folder, &key].concat().as_bytes(), [1].into());
            }
            if let Some(rest) = key.strip_prefix(&prefix) {
                let found = rest.find(&delimiter).filter(|_| !delimiter.is_empty());
                let end = found.map_or(key.len(), |at| prefix.len() + at + delimiter.len());
                expected.extend(Some(key[..end].to_string()).filter(|it| *it > after));
            }
        }

        loop {
            let query = ListingQuery {
                prefix: &prefix,
                delimiter: &delimiter,
                after: &after,
                limit: 3,
            };
            let cache = PageCache::default();
            let (page, has_more) = query.list(&Catalog::new(&catalog, &cache), "o/b/").unwrap();

            for name in page.keys() {
                after = expected.pop_first().unwrap();
                assert_eq!(*name, after);
            }
            assert_eq!(has_more, !expected.is_empty());
            if !has_more {
                break;
            }
        }
    }
}

#[test]
fn the_space_map_follows_changes_during_and_after_its_scan_for_any_seed() {
    const SLOTS: u64 = 2000;
    for seed in seeds(0..4) {
        let mut prng = Prng::new(seed);
        let mut catalog = CatalogTable::ordered_by_name();
        let map = PlacementMap::new(1, 1, 3 * SLOTS);
        catalog.insert(MAP_FIELD.as_bytes(), encode(&map).into());
        catalog.insert(NEXT_FIELD.as_bytes(), encode(&map.chunks).into());

        let mut space = SpaceMap::default();
        let mut changes = CatalogChanges::new();
        let mut slots = BTreeMap::new();
        for step in 0..8000 {
            let field = format!("o/b/{}", prng.below(SLOTS));
            let slot = prng.below(SLOTS);
            let record = if prng.one_in(4) {
                slots.remove(&field);
                Vec::new()
            } else {
                slots.insert(field.clone(), slot);
                object(3 * slot, 3, slot.is_multiple_of(2))
            };

            let swap = CatalogSwap {
                writes: vec![(field, record)],
                ..CatalogSwap::default()
            };
            apply(&mut catalog, &swap, &mut changes);
            if step > 4000 && step % 100 == 99 {
                space.update(&catalog, Some(take(&mut changes)));
                if !space.has_scanned_objects() {
                    let cache = PageCache::default();
                    space.scan_objects(&Catalog::new(&catalog, &cache)).unwrap();
                }
            }
        }

        let used: BTreeSet<_> = slots.values().flat_map(|it| 3 * it..3 * it + 3).collect();
        for (coverage, modulus) in [(Coverage::Used, 1), (Coverage::Unconfirmed, 2)] {
            let mut found = BTreeSet::new();
            for shard in 0..crate::DISTSTORE_SHARDS {
                let mut next = 0;
                while let Some(ranges) = space.next_stripe(coverage, shard, next).ok()
                    && let Some(last) = ranges.last()
                {
                    next = last.end;
                    let mut chunks = ranges.into_iter().flatten();
                    assert!(chunks.all(|it| shard_of(it) == shard && found.insert(it)));
                }
            }
            let expected = used.iter().filter(|it| (*it / 3 + 1) % modulus == 0);
            assert!(found.iter().eq(expected));
        }

        assert!(space.find_free(0..map.chunks).unwrap().ranges.is_empty());
        assert_eq!(space.garbage.pop_first(), Some(0..map.chunks));

        let mut free = Vec::new();
        let mut next = 0;
        while next < map.chunks {
            let found = space.find_free(next..map.chunks).unwrap();
            next = found.end;
            free.extend(found.ranges);
        }

        let longest = free.iter().map(|it| it.end - it.start).max();
        assert_eq!(
            space.largest_free().ok().map(|it| it.end - it.start),
            longest
        );
        let expected = (0..map.chunks).filter(|it| !used.contains(it));
        assert!(free.into_iter().flatten().eq(expected));
    }
}

#[test]
fn uploads_and_parts_go_with_their_bucket() {
    let mut sim = sim_with_objects(0);
    let parts = (1..600).flat_map(|it| ["big", "old"].map(|to| format!("p/{it}/u/{to}/1/key")));
    let fields = parts.chain(["u/big/1/key".into(), "u/old/1/key".into()]);
    sim.commit(CatalogSwap {
        writes: fields.map(|it| (it, object(0, 0, true))).collect(),
        ..CatalogSwap::default()
    });
    sim.run_for(20_000);
    let count = |folder| records_with_prefix(&sim.catalog, folder).count();
    assert_eq!((count("u/"), count("p/")), (1, 599));
}

#[test]
fn an_upload_and_its_parts_expire_after_a_week() {
    const DAY_SECS: u64 = 24 * 3600;
    let mut sim = sim_with_objects(0);
    let mut swap = CatalogSwap::default();
    for day in [1, 2] {
        let upload = ObjectRecord {
            modified_secs: day * DAY_SECS,
            ..ObjectRecord::default()
        };
        let field = format!("u/big/{day}/key");
        swap.writes
            .push((format!("p/1/{field}"), object(0, 0, true)));
        swap.writes.push((field, encode(&upload)));
    }
    sim.commit(swap);
    for (day, left) in [(7, 2), (8, 1), (9, 0)] {
        sim.node(0).state().cluster_secs = day * DAY_SECS;
        // The leader's own clock is far ahead.
        sim.node(0).state().wall_secs = 100 * DAY_SECS;
        sim.run_for(20_000);
        let count = |folder| records_with_prefix(&sim.catalog, folder).count();
        assert_eq!((count("u/"), count("p/")), (left, left), "day {day}");
    }
}

/// Stores an object without data, whose record and name are as long as a client can make them.
fn put_empty(sim: &mut Simulation, bucket: &str, number: usize) -> ObjectStoreResult<()> {
    let name = ObjectName::parse(&format!("{bucket}/{number:01000}"));
    let object = ObjectRecord {
        headers: "h".repeat(3000),
        is_replicated: true,
        ..ObjectRecord::default()
    };
    sim.run_on(0, async move |node| {
        node.create_bucket(name.clone(), 0).await?;
        let own = node.clone();
        node.catalog
            .edit(move |it| name.put(&own, it, &object))
            .await
    })
}

#[test]
fn neither_the_records_of_a_bucket_nor_its_pages_fill_the_store() {
    const STORE_BYTES: usize = 256 * 1024;
    // Full disks keep the records in the store. Otherwise the index of their pages grows.
    for is_disk_full in [true, false] {
        let mut sim = sim_with_objects(0);
        sim.memtable_bytes_max = 8 * 1024;
        sim.hosts[0].is_full = is_disk_full;
        sim.node(0).catalog.store_bytes.set(Some(STORE_BYTES));
        let refusal = (0..400).find_map(|number| {
            sim.run_for(100);
            put_empty(&mut sim, "big", number).err()
        });
        assert_eq!(refusal, Some(ObjectStoreError::TooManyObjects));
        assert!(sim.catalog.size_bytes() < STORE_BYTES / 3);
        assert_eq!(put_empty(&mut sim, "other", 0), Ok(()));
        let field = format!("o/big/{:01000}", 0);
        let delete = move |edit: &mut CatalogEdit<'_>| {
            edit.remove(&field);
            Ok(())
        };
        assert_eq!(
            sim.run_on(0, async |it| it.catalog.edit(delete).await),
            Ok(())
        );
    }
}

#[test]
fn empty_buckets_do_not_fill_the_store() {
    let mut sim = sim_with_objects(0);
    sim.node(0).catalog.store_bytes.set(Some(64 * 1024));
    let refusal = (0..200).find_map(|number| {
        let name = ObjectName::parse(&format!("bucket-{number}"));
        sim.run_on(0, async |it| it.create_bucket(name, 0).await)
            .err()
    });
    assert_eq!(refusal, Some(ObjectStoreError::TooManyObjects));
    assert_eq!(put_empty(&mut sim, "big", 0), Ok(()));
}
