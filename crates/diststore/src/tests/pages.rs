//! Objects keep their records and their data when the catalog moves to pages.

use super::simulation::Simulation;
use crate::catalog::{decode, records_with_prefix};
use crate::chunk::{CHUNK_BYTES, CHUNK_COUNT, STORED_CHUNK_BLOCKS};
use crate::error::{ObjectStoreError, ObjectStoreResult};
use crate::map::PlacementMap;
use crate::objects::{ObjectName, ObjectRecord};
use crate::page::PageRecord;
use rayos_base::seeds::seeds;
use std::collections::{BTreeMap, BTreeSet};

fn name(key: u8) -> ObjectName {
    ObjectName::parse(&format!("bucket/{key:03}"))
}

fn put(sim: &mut Simulation, host: usize, key: u8, byte: u8) {
    let put = sim.run_on(host, async move |it| {
        it.put_object(name(key), &[byte]).await
    });
    put.unwrap();
}

fn get(sim: &mut Simulation, host: usize, key: u8) -> ObjectStoreResult<u8> {
    sim.run_on(host, async move |node| {
        let object = node.find_object(name(key)).await?;
        Ok(node.read_object(&object, 1).await?[0])
    })
}

/// Copies an object, or its absence. The copy gets `header_bytes` of metadata.
fn copy(sim: &mut Simulation, host: usize, from: u8, to: u8, header_bytes: usize) {
    let copied = sim.run_on(host, async move |node| {
        let edit = node.catalog.edit(move |edit| {
            let field = name(to).catalog_field();
            let headers = "h".repeat(header_bytes);
            match edit.get_record(&name(from).catalog_field())? {
                Some(object) => edit.set(&field, &ObjectRecord { headers, ..object }),
                None => edit.remove(&field),
            }
            Ok(())
        });
        edit.await
    });
    copied.unwrap();
}

fn delete(sim: &mut Simulation, host: usize, key: u8) {
    copy(sim, host, u8::MAX, key, 0);
}

fn pages(sim: &Simulation) -> Vec<PageRecord> {
    let records = records_with_prefix(&sim.catalog, "i/");
    records.map(|it| decode(it.1).unwrap().0).collect()
}

fn is_merged(sim: &Simulation) -> bool {
    records_with_prefix(&sim.catalog, "o/").next().is_none()
}

fn is_confirmed(sim: &Simulation) -> bool {
    pages(sim).iter().all(|it| it.unconfirmed.is_empty())
}

fn stored_chunks(sim: &Simulation, host: usize) -> BTreeSet<u64> {
    let blocks = sim.hosts[host].blocks.keys();
    blocks.map(|it| it / STORED_CHUNK_BLOCKS).collect()
}

/// Three nodes that give each object a page of its own.
fn sim_with_pages(count: u8) -> Simulation {
    let mut sim = Simulation::new(1, 3, &PlacementMap::new(1, 3, CHUNK_COUNT));
    sim.memtable_bytes_max = 0;
    (0..count).for_each(|it| put(&mut sim, 0, it, it));
    assert!(sim.run_until(10, is_merged));
    sim
}

fn reboot(sim: &mut Simulation, host: usize) {
    sim.crash(host);
    sim.boot(host);
}

#[test]
fn the_disks_keep_exactly_the_objects_of_a_model_for_any_seed() {
    for seed in seeds(0..3) {
        let mut sim = Simulation::new(seed, 3, &PlacementMap::new(1, 3, CHUNK_COUNT));
        let mut model = BTreeMap::new();
        sim.memtable_bytes_max = 600;

        for byte in 0..=u8::MAX {
            let [key, other] = [0; 2].map(|_| sim.prng.below(60) as u8);
            let host = sim.prng.below(3) as usize;
            let choice = sim.prng.below(20);
            sim.node(host).state().spare_bytes = 8 * CHUNK_BYTES;
            if choice < 10 {
                put(&mut sim, host, key, byte);
                model.insert(key, byte);
            } else if choice < 19 {
                copy(
                    &mut sim,
                    host,
                    other,
                    key,
                    if choice == 10 { CHUNK_BYTES } else { 0 },
                );
                match model.get(&other).copied() {
                    Some(byte) => model.insert(key, byte),
                    None => model.remove(&key),
                };
            } else {
                reboot(&mut sim, host);
                sim.run_on(host, async |it| it.catalog.refresh().await)
                    .unwrap();
            }
        }

        // Each confirmation rewrites pages, and the old ones are collected some seconds later.
        assert!(sim.run_until(120, is_confirmed));
        sim.run_for(60_000);
        assert!(pages(&sim).len() > 3);

        let used = BTreeSet::from_iter(sim.extents().unwrap().iter().flat_map(|it| it.chunks()));
        (0..3).for_each(|host| assert_eq!(stored_chunks(&sim, host), used));
        for key in 0..60 {
            let expected = model.get(&key).copied().ok_or(ObjectStoreError::NoObject);
            assert_eq!(get(&mut sim, 1, key), expected);
        }
    }
}

#[test]
fn an_edit_notices_an_object_that_has_come_and_moved_to_a_page() {
    let mut sim = sim_with_pages(1);
    sim.catch_up(1, sim.log.len());
    sim.hosts[1].is_lagging = true;
    put(&mut sim, 0, 1, 7);
    assert!(sim.run_until(10, is_merged));
    delete(&mut sim, 1, 1);
    assert_eq!(get(&mut sim, 1, 1), Err(ObjectStoreError::NoObject));
}

#[test]
fn a_reader_of_a_freed_page_catches_up() {
    let mut sim = sim_with_pages(1);
    sim.catch_up(1, sim.log.len());
    sim.hosts[1].is_lagging = true;
    put(&mut sim, 0, 0, 7);
    sim.run_for(25_000);
    sim.hosts[1].blocks = sim.hosts[0].blocks.clone();
    assert_eq!(get(&mut sim, 1, 0), Ok(7));
}

#[test]
fn an_unreadable_page_costs_no_data_and_stops_neither_other_keys_nor_a_rebuild() {
    let mut sim = sim_with_pages(5);
    let header = pages(&sim)[1].extent.first * STORED_CHUNK_BLOCKS;
    let saved = sim.hosts[0].blocks[&header].clone();
    sim.wipe(2);
    for host in 0..3 {
        sim.hosts[host].blocks.remove(&header);
        reboot(&mut sim, host);
        // A node that replayed the log would learn of the objects without their pages.
        sim.catch_up(host, sim.log.len());
    }
    sim.run_for(30_000);
    let is_rebuilt = sim
        .node(0)
        .map()
        .shards
        .iter()
        .all(|it| it.moving.is_none());
    assert!(is_rebuilt);
    assert_eq!(sim.node(0).health().name(), "damaged");
    assert_eq!(get(&mut sim, 0, 1), Err(ObjectStoreError::Lost));
    put(&mut sim, 0, 5, 5);
    assert!(sim.run_until(10, is_merged));
    assert!(stored_chunks(&sim, 2).is_superset(&(0..5).collect()));
    assert_eq!(get(&mut sim, 0, 2), Ok(2));
    sim.hosts[0].blocks.insert(header, saved);
    assert!(sim.run_until(60, Simulation::is_healthy));
    (0..6).for_each(|key| assert_eq!(get(&mut sim, 0, key), Ok(key)));
}

#[test]
fn objects_that_a_node_has_missed_are_paged_repaired_and_confirmed() {
    let mut sim = sim_with_pages(2);
    sim.crash(2);
    sim.memtable_bytes_max = 1000;
    (0..60).for_each(|it| put(&mut sim, 0, it % 3 * 20 + it / 3, it));
    sim.run_for(20_000);
    assert!(records_with_prefix(&sim.catalog, "o/").count() < 10);
    reboot(&mut sim, 0);
    sim.boot(2);
    assert!(sim.run_until(20, Simulation::is_healthy));
    assert!(stored_chunks(&sim, 2).is_superset(&stored_chunks(&sim, 1)));
    assert!(sim.run_until(70, is_confirmed));
}

#[test]
fn deletions_free_full_disks_and_then_shrink_the_index() {
    const COUNT: u8 = 140;
    let mut sim = sim_with_pages(COUNT);
    reboot(&mut sim, 1);
    sim.run_for(2000);
    let listed = |sim: &mut Simulation| {
        sim.node(0).catalog.cache.take();
        sim.extents().unwrap().len() - pages(sim).len()
    };
    assert_eq!(listed(&mut sim), usize::from(COUNT));
    sim.hosts.iter_mut().for_each(|it| it.is_full = true);
    (0..COUNT).for_each(|it| delete(&mut sim, 1, it));
    assert!(sim.run_until(30, |sim| stored_chunks(sim, 1).len() == pages(sim).len()));
    assert_eq!(listed(&mut sim), 0);
    sim.hosts.iter_mut().for_each(|it| it.is_full = false);
    assert!(sim.run_until(60, |sim| is_merged(sim) && pages(sim).len() == 1));
}

#[test]
fn writes_wait_for_compaction_instead_of_filling_the_store() {
    let mut sim = sim_with_pages(1);
    sim.memtable_bytes_max = 2 * CHUNK_BYTES;
    for key in 1..200 {
        copy(&mut sim, 1, 0, key, CHUNK_BYTES / 2);
        assert!(
            sim.catalog.size_bytes() < 2 * sim.memtable_bytes_max,
            "{key}"
        );
    }
}
