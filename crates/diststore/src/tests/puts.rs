//! The cost of a PUT, and what becomes of its lease.

use super::simulation::Simulation;
use crate::DISTSTORE_TRANSFERS_MAX;
use crate::catalog::records_with_prefix;
use crate::chunk::{BLOCK_BYTES, CHUNK_BYTES, CHUNK_COUNT, ChunkSpan, StampedBlocks};
use crate::error::{ObjectStoreError, ObjectStoreResult};
use crate::map::PlacementMap;
use crate::node::ObjectNode;
use crate::objects::{ObjectName, ObjectRecord, ObjectWriter};
use crate::peer::ChunkOperation;
use rayos_base::offload::Offload;
use rayos_base::oneshot::Receiver;

fn sim_with_chunks(chunks: u64) -> Simulation {
    Simulation::new(1, 3, &PlacementMap::new(1, 3, chunks))
}

fn start_put(
    node: ObjectNode,
    key: &str,
    data: Vec<u8>,
) -> Receiver<ObjectStoreResult<ObjectRecord>> {
    let name = ObjectName::parse(&format!("bucket/{key}"));
    node.spawn(async move |node| node.put_object(name, &data).await)
}

fn finish<T>(sim: &mut Simulation, work: Receiver<ObjectStoreResult<T>>) -> T {
    while !work.is_ready() {
        sim.run_for(1);
    }
    work.try_recv().unwrap().unwrap().unwrap()
}

fn put(sim: &mut Simulation, host: usize, key: &str, data: &[u8]) -> ObjectRecord {
    let put = start_put(sim.node(host), key, data.into());
    finish(sim, put)
}

fn get(sim: &mut Simulation, host: usize, object: &ObjectRecord) -> ObjectStoreResult<Vec<u8>> {
    let object = object.clone();
    sim.run_on(host, async move |node| {
        node.read_object(&object, u64::MAX).await
    })
}

fn delete(sim: &mut Simulation, field: &'static str) {
    let deleted = sim.run_on(0, async move |node| {
        let edit = node.catalog.edit(move |edit| {
            edit.remove(field);
            Ok(())
        });
        edit.await
    });
    deleted.unwrap();
}

/// Writes an object without publishing it.
fn begin(sim: &mut Simulation, host: usize, byte: u8) -> ObjectWriter {
    let begun = sim.run_on(host, async move |node| {
        let mut writer = ObjectWriter::begin(&node, 1).await?;
        writer.write(vec![byte]).await.map(|()| writer)
    });
    sim.run_for(100);
    begun.unwrap()
}

fn publish(sim: &mut Simulation, host: usize, writer: ObjectWriter) -> ObjectStoreResult<()> {
    let name = ObjectName::parse("bucket/late");
    sim.run_on(host, async |_| {
        writer.publish_as(name, ObjectRecord::default()).await
    })
}

#[test]
fn concurrent_puts_take_one_commit_each_and_read_nothing() {
    let mut sim = sim_with_chunks(CHUNK_COUNT);
    for host in 0..3 {
        put(&mut sim, host, "first", b"text");
    }
    let reads = |sim: &Simulation| sim.hosts.iter().map(|it| it.disk_reads).sum::<u64>();
    let before = (sim.swaps, reads(&sim));
    let start = |key: usize| start_put(sim.node(key % 3), &key.to_string(), vec![1; 3000 * key]);
    for put in Vec::from_iter((0..48).map(start)) {
        assert!(finish(&mut sim, put).is_replicated);
    }
    assert_eq!((sim.swaps - before.0, reads(&sim) - before.1), (48, 0));
}

#[test]
fn long_uploads_do_not_keep_a_later_one_waiting() {
    let mut sim = sim_with_chunks(CHUNK_COUNT);
    sim.node(0).state().spare_bytes = 1 << 20;
    put(&mut sim, 0, "first", b"text");
    let start = |key: usize| start_put(sim.node(0), &key.to_string(), vec![1; 40 * CHUNK_BYTES]);
    let long = Vec::from_iter((0..4).map(start));
    while sim.node(0).state().counters.written_bytes < 8 * CHUNK_BYTES as u64 {
        sim.run_for(1);
    }
    put(&mut sim, 0, "short", &vec![2; 16 * CHUNK_BYTES]);
    assert!(!long.iter().any(Receiver::is_ready));
}

#[test]
fn renewing_a_lease_frees_its_garbage_and_wastes_no_chunks() {
    let mut sim = sim_with_chunks(CHUNK_COUNT);
    put(&mut sim, 0, "deleted", b"text");
    delete(&mut sim, "o/bucket/deleted");
    drop(begin(&mut sim, 0, 1));
    let slow = begin(&mut sim, 0, 2);
    sim.run_for(30_000);
    assert_eq!(publish(&mut sim, 0, slow), Ok(()));
    sim.run_for(30_000);
    assert!(sim.hosts.iter().all(|it| it.blocks.len() == 2));
    let swaps = sim.swaps;
    sim.run_for(30_000);
    assert_eq!(put(&mut sim, 0, "next", b"text").extents[0].first, 3);
    assert_eq!(sim.swaps, swaps + 1);
}

#[test]
fn the_lease_of_a_crashed_node_is_collected_whether_or_not_it_returns() {
    for returns in [true, false] {
        let mut sim = sim_with_chunks(CHUNK_COUNT);
        let _unfinished = begin(&mut sim, 2, 1);
        sim.crash(2);
        if returns {
            sim.boot(2);
        }
        sim.run_for(if returns { 30_000 } else { 90_000 });
        assert_eq!(records_with_prefix(&sim.catalog, "w/").count(), 0);
        assert!(sim.hosts[0].blocks.is_empty());
    }
}

#[test]
fn a_node_that_was_given_up_publishes_nothing_from_its_old_lease() {
    let mut sim = sim_with_chunks(CHUNK_COUNT);
    put(&mut sim, 2, "first", b"text");
    let writer = begin(&mut sim, 2, 1);
    sim.run_for(10_000);
    sim.hosts[2].is_cut_from_store = true;
    sim.cuts.extend([(2, 0), (2, 1)]);
    sim.run_for(90_000);
    sim.hosts[2].is_cut_from_store = false;
    sim.cuts.clear();
    assert_eq!(
        publish(&mut sim, 2, writer),
        Err(ObjectStoreError::NoCatalog)
    );
    let object = put(&mut sim, 2, "second", b"text");
    sim.run_for(30_000);
    assert_eq!(get(&mut sim, 0, &object), Ok(b"text".into()));
}

#[test]
fn a_late_or_partial_write_does_not_damage_an_object() {
    let mut sim = sim_with_chunks(1);
    let old = put(&mut sim, 0, "old", b"old").extents[0];
    delete(&mut sim, "o/bucket/old");
    sim.run_for(7000);
    let old_epoch = sim.node(0).map().epoch;
    let data = vec![7; 2 * BLOCK_BYTES];
    // Host 2 learns of the new arena only from the epoch of the writes.
    sim.hosts[2].is_cut_from_store = true;
    let new = put(&mut sim, 0, "new", &data);
    let epoch = sim.node(0).map().epoch;
    let span = ChunkSpan::new(0, 0, 1);
    let late = StampedBlocks::of_object(old.epoch, b"old".into());
    let partial = StampedBlocks::of_object(new.extents[0].epoch, data.clone()).slice(span);
    let before = sim.hosts[0].blocks.clone();
    for (epoch, blocks) in [(old_epoch, &late), (epoch, &late), (epoch, &partial)] {
        for member in &sim.node(0).map().shards[0].members {
            let write = ChunkOperation::Write(span, blocks.clone());
            let _answer = sim.node(0).call_replica(*member, epoch, write);
            sim.node(0).tasks.notify();
            sim.run_for(100);
        }
    }
    assert!(sim.hosts.iter().all(|it| it.blocks == before));
    assert_eq!(get(&mut sim, 1, &new), Ok(data));
}

#[test]
fn a_replica_that_missed_a_chunk_gets_it_once_the_object_is_published() {
    let mut sim = sim_with_chunks(CHUNK_COUNT);
    put(&mut sim, 0, "first", b"text");
    sim.hosts[2].is_full = true;
    let writer = begin(&mut sim, 0, 1);
    sim.hosts[2].is_full = false;
    sim.run_for(5000);
    assert_eq!(publish(&mut sim, 0, writer), Ok(()));
    sim.run_for(5000);
    assert!(sim.hosts[2].blocks == sim.hosts[0].blocks);
}

#[test]
fn the_window_follows_memory_and_latency() {
    let mut sim = sim_with_chunks(CHUNK_COUNT);
    let window_after_put = |sim: &mut Simulation| {
        let data = vec![3; 150 * CHUNK_BYTES];
        let object = put(sim, 0, "large", &data);
        assert!(get(sim, 0, &object) == Ok(data));
        sim.node(0).quorum().window()
    };
    sim.node(0).state().spare_bytes = 8 << 20;
    assert_eq!(window_after_put(&mut sim), 16);
    sim.node(0).state().spare_bytes = 1 << 30;
    assert_eq!(window_after_put(&mut sim), DISTSTORE_TRANSFERS_MAX);
    sim.slow.extend([(0, 1), (0, 2)]);
    put(&mut sim, 0, "slow", &vec![3; 40 * CHUNK_BYTES]);
    assert!(sim.node(0).quorum().window() < 16);
}

#[test]
fn a_full_chunk_is_stamped_in_a_job_that_may_fail() {
    for is_working in [true, false] {
        let mut sim = sim_with_chunks(CHUNK_COUNT);
        put(&mut sim, 0, "first", b"text");
        let offload = Offload::default();
        offload.run_jobs(true);
        sim.node(0).state().offload = Some(offload.clone());
        let data: Vec<u8> = (0..251).cycle().take(CHUNK_BYTES).collect();
        let stored = start_put(sim.node(0), "large", data.clone());
        sim.run_for(1000);
        // The other job computes the MD5.
        assert_eq!(offload.run_jobs(is_working), 2);
        sim.node(0).tasks.notify();
        let object = finish(&mut sim, stored);
        assert!(get(&mut sim, 1, &object) == Ok(data));
    }
}
