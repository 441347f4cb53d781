//! Tests that comparisons of volumes follow the changes, and miss none.

use super::create;
use super::runs::compare_replicas;
use super::simulation::{Bug, Simulation};
use crate::catalog::records_with_prefix;
use crate::changes::ChangeQuery;
use crate::chunk::{BLOCK_BYTES, CHUNK_BLOCKS, CHUNK_BYTES, CHUNK_COUNT};
use crate::error::ObjectStoreResult;
use crate::map::{PlacementMap, ShardSet};
use crate::peer::{ChunkError, ChunkOperation};
use crate::space::ChunkSet;
use rayos_base::oneshot::Receiver;
use rayos_base::seeds::seeds;
use rayos_base::time::Duration;

/// Long enough for every node to make a checkpoint.
const CHECKPOINT_MILLIS: u64 = 35_000;

fn cluster(seed: u64, hosts: usize, volume_bytes: u64) -> Simulation {
    let mut sim = Simulation::new(seed, hosts, &PlacementMap::new(1, 3, CHUNK_COUNT));
    create(&mut sim, "disk", volume_bytes).unwrap();
    sim
}

fn start_write(sim: &Simulation, chunk: u64) -> Receiver<ObjectStoreResult<()>> {
    let block = chunk * CHUNK_BLOCKS as u64;
    sim.node(0).spawn(async move |node| {
        node.catalog.refresh().await?;
        let id = node.map().volumes["disk"].id;
        node.volumes()
            .write(id, block..block + 1, &[7; BLOCK_BYTES])
            .await
    })
}

fn write(sim: &mut Simulation, chunks: impl IntoIterator<Item = u64>) {
    let writes: Vec<_> = chunks.into_iter().map(|it| start_write(sim, it)).collect();
    assert!(sim.run_until(30, |_| writes.iter().all(Receiver::is_ready)));
    assert!(writes.iter().all(|it| it.try_recv() == Some(Ok(Ok(())))));
}

/// Cuts the power of all hosts, so that none remembers a missed write. Returns the disk operations of the recovery.
fn restart(sim: &mut Simulation) -> u64 {
    let before = sim.disk_operations;
    (0..sim.hosts.len()).for_each(|it| sim.crash(it));
    (0..sim.hosts.len()).for_each(|it| sim.boot(it));
    assert!(sim.run_until(60, Simulation::is_healthy));
    sim.disk_operations - before
}

#[test]
fn the_work_of_a_restart_follows_the_changes_and_not_the_volume() {
    for (bytes, old, missed) in [(64 << 20, 0, 2), (1 << 40, 300, 2), (1 << 40, 0, 40)] {
        let mut sim = cluster(1, 3, bytes);
        let stride = bytes / CHUNK_BYTES as u64 / 300;
        write(&mut sim, (0..old).map(|it| it * stride));
        sim.run_for(CHECKPOINT_MILLIS);
        sim.crash(2);
        write(&mut sim, (0..missed).map(|it| it * stride));
        let count = restart(&mut sim);
        println!("{bytes} bytes, {old} old and {missed} missed chunks: {count} operations");
        assert!(count < 50 + 50 * missed);
        assert!(sim.hosts[2].blocks == sim.hosts[0].blocks);
    }
}

#[test]
fn moves_and_scrubs_skip_the_chunks_that_were_never_written() {
    let mut sim = cluster(1, 4, 1 << 40);
    write(&mut sim, (0..10).map(|it| it * 1_000_003));
    sim.run_for(CHECKPOINT_MILLIS);
    sim.wipe(1);
    restart(&mut sim);
    sim.run_on(0, async |it| it.planner().set_drained(3, true).await)
        .unwrap();
    assert!(sim.run_until(20, Simulation::is_healthy));
    sim.run_for(CHECKPOINT_MILLIS);
    sim.node(1).state().own.unscrubbed = ShardSet::ALL;
    assert!(sim.run_until(20, Simulation::is_healthy));
    assert_eq!(sim.node(1).state().counters.scrubbed, 10);
    let blocks: Vec<_> = sim.hosts.iter().map(|it| it.blocks.len()).collect();
    assert_eq!(blocks, [20, 20, 20, 0]);
    assert!(sim.disk_operations < 3000, "{}", sim.disk_operations);
}

#[test]
fn an_idle_volume_causes_no_reads_and_no_commits() {
    let mut sim = cluster(1, 3, 1 << 30);
    write(&mut sim, [0]);
    sim.run_for(CHECKPOINT_MILLIS);
    let before = (sim.swaps, sim.hosts[0].disk_reads);
    sim.run_for(CHECKPOINT_MILLIS);
    assert_eq!((sim.swaps, sim.hosts[0].disk_reads), before);
}

#[test]
fn a_checkpoint_does_not_pass_a_chunk_that_could_not_be_copied() {
    let mut sim = cluster(1, 3, 1 << 30);
    sim.bug = Some(Bug::NeverCatchesUp);
    sim.hosts[2].is_full = true;
    write(&mut sim, [0]);
    sim.run_for(CHECKPOINT_MILLIS);
    sim.bug = None;
    sim.hosts[2].is_full = false;
    restart(&mut sim);
    assert!(sim.hosts[2].blocks == sim.hosts[0].blocks);
}

#[test]
fn a_move_waits_until_enough_replicas_have_listed_their_chunks() {
    let mut sim = cluster(1, 3, 1 << 20);
    sim.crash(2);
    write(&mut sim, [0]);
    sim.wipe(1);
    sim.hosts[0].fails_scans = true;
    [1, 2].into_iter().for_each(|it| sim.boot(it));
    sim.run_for(10_000);
    assert!(sim.node(1).map().shards[0].moving.is_some());
    sim.hosts[0].fails_scans = false;
    assert!(sim.run_until(20, Simulation::is_healthy));
    assert!(sim.hosts[1].blocks == sim.hosts[0].blocks);
}

#[test]
fn a_move_deletes_the_checkpoints() {
    let mut sim = cluster(1, 3, 1 << 30);
    write(&mut sim, [0]);
    sim.run_for(CHECKPOINT_MILLIS);
    assert_eq!(records_with_prefix(&sim.catalog, "c/").count(), 3);
    sim.wipe(1);
    restart(&mut sim);
    assert_eq!(records_with_prefix(&sim.catalog, "c/").count(), 0);
}

#[test]
fn a_replica_lists_no_changes_while_an_earlier_write_is_in_flight() {
    let mut sim = cluster(1, 3, 1 << 30);
    sim.hosts[2].is_disk_stuck = true;
    write(&mut sim, [0]);
    let query = ChangeQuery {
        chunks: 0..1,
        shards: ShardSet::ALL,
        since: 0,
    };
    let errors = [1, 2].map(|host| {
        let node = sim.node(host);
        let operation = ChunkOperation::ListChanges(query.clone());
        let call = node.call_replica(node.member().unwrap(), sim.node(0).map().epoch, operation);
        assert!(sim.run_until(10, |_| call.is_ready()));
        call.try_recv().unwrap().unwrap().err()
    });
    assert_eq!(errors, [None, Some(ChunkError::Unavailable)]);
}

#[test]
fn an_older_copy_of_a_disk_is_compared_in_full() {
    let mut sim = cluster(1, 3, 4 << 20);
    write(&mut sim, [0, 40]);
    sim.run_for(CHECKPOINT_MILLIS);
    (sim.hosts[2].blocks, sim.hosts[2].generation) = Default::default();
    restart(&mut sim);
    assert!(sim.hosts[2].blocks == sim.hosts[0].blocks);
}

#[test]
fn too_many_ranges_are_joined_across_the_smallest_gaps() {
    let mut set = ChunkSet::default();
    [0, 2, 9, 1000, 1003]
        .into_iter()
        .for_each(|it| set.insert(it..it + 1));
    set.coarsen(4);
    let ranges: Vec<_> = core::iter::from_fn(|| set.pop_first()).collect();
    assert_eq!(ranges, [0..10, 1000..1004]);
}

/// Each chunk is written once, so that no later write hides a change that was overlooked.
#[test]
fn replicas_converge_after_faults_around_checkpoints_for_any_seed() {
    for seed in seeds(0..8) {
        let hosts = 3 + seed as usize % 2;
        let mut sim = cluster(seed, hosts, 64 << 20);
        let mut writes = Vec::new();
        let mut write_next = |sim: &Simulation| {
            let chunk = 21 * writes.len() as u64;
            writes.push((chunk, start_write(sim, chunk)));
        };
        for _ in 0..4 {
            // Leave writes that only host 0 has, and that only a checkpoint will notice.
            sim.bug = Some(Bug::NeverCatchesUp);
            sim.cuts.extend((1..hosts).map(|it| (0, it)));
            (0..8).for_each(|_| write_next(&sim));
            sim.run_for(100);
            sim.crash(0);
            sim.cuts.clear();
            sim.boot(0);
            // An idle cluster uses its disks when a checkpoint begins.
            sim.run_for(20_000);
            let before = sim.disk_operations;
            let deadline = sim.now + Duration::from_secs(12);
            while sim.disk_operations == before && sim.now < deadline {
                sim.run_for(5);
            }
            sim.bug = None;
            for _ in 0..4 {
                let [host, other] = [0; 2].map(|_| sim.prng.below(hosts as u64) as usize);
                match sim.prng.below(24) {
                    0..6 => sim.cuts.extend((1..hosts).map(|it| (0, it))),
                    6..14 => sim.cuts.extend([(host, other)]),
                    14..18 => sim.cuts.clear(),
                    18 if host > 0 => sim.crash(host),
                    19 if host == 1 => sim.wipe(host),
                    _ => {}
                }
                write_next(&sim);
                let millis = sim.prng.below(30);
                sim.run_for(millis);
            }
            let millis = [10, 100, 8000, 8000][sim.prng.below(4) as usize];
            sim.run_for(millis);
            sim.cuts.clear();
            restart(&mut sim);
            sim.run_for(2000);
            compare_replicas(&mut sim).unwrap();
        }
        writes.retain(|it| it.1.try_recv() == Some(Ok(Ok(()))));
        sim.run_on(1, async |node| {
            let id = node.map().volumes["disk"].id;
            for block in writes.into_iter().map(|it| it.0 * CHUNK_BLOCKS as u64) {
                assert_eq!(
                    node.volumes().read(id, block..block + 1).await.unwrap()[0],
                    7
                );
            }
        });
    }
}
