//! The promises of distributed storage, in a simulated world.

mod history;
mod runs;
mod world;

use super::*;
use crate::chunk::{BLOCK_BYTES, CHUNK_BYTES, CHUNKS};
use crate::error::StoreError;
use crate::health::ReplicaState;
use crate::map::{Consistency, Map};
use crate::objects::{Draft, Object, ObjectName};
use rayos_base::seeds::seeds;
use std::collections::BTreeSet;
use world::{Bug, World};

fn world_with_volume(hosts: usize) -> (World, u64) {
    let mut world = World::new(1, hosts, &Map::new(1, 3, CHUNKS));
    world
        .on(0, async |node| {
            node.create_volume("disk".into(), 32 << 20).await
        })
        .unwrap();
    let id = world.node(0).map().volumes["disk"].id;
    (world, id)
}

fn write(world: &mut World, host: usize, id: u64, byte: u8) -> Result<(), StoreError> {
    world.on(host, async move |node| {
        node.write_volume(id, 0..1, &[byte; BLOCK_BYTES]).await
    })
}

fn read(world: &mut World, host: usize, id: u64) -> Result<u8, StoreError> {
    world.on(host, async move |node| {
        Ok(node.read_volume(id, 0..1).await?[0])
    })
}

#[test]
fn random_lives_are_linearizable_and_heal_for_any_seed() {
    let runs = seeds(0..24).map(|seed| runs::run(seed, None).unwrap_or_else(|why| panic!("{why}")));
    println!("{} operations", runs.sum::<u64>());
}

#[test]
fn planted_bugs_are_found() {
    use Bug::*;
    // Each with a seed that is known to find it.
    for (bug, first) in [
        (AnswersBeforeDurable, 0),
        (CountsUnconfirmedWrites, 0),
        (AcceptsOldEpochs, 2),
        (TrustsWipedDisk, 6),
        (SkipsWriteBack, 25),
        (ReadsDamageAsHole, 4),
        (SwapsBlindly, 0),
        (MovesWithoutCopying, 3),
        (KeepsEpochOverReboot, 3),
        (NeverCatchesUp, 1),
        (FlushesNothing, 20),
        (ConfirmsEveryObject, 1),
    ] {
        let found =
            (first..first + 200).find_map(|seed| Some((seed, runs::run(seed, Some(bug)).err()?)));
        let (seed, why) = found.unwrap_or_else(|| panic!("{bug:?} is not found"));
        assert!(
            runs::run(seed, None).is_ok(),
            "seed {seed} fails without a bug"
        );
        println!("{bug:?}: seed {seed}: {why}");
    }
}

#[test]
fn each_level_does_what_it_promises_without_a_majority() {
    let none = StoreError::NoQuorum;
    for (level, written, found) in [
        (Consistency::Strong, Err(none), Err(none)),
        (Consistency::Causal, Ok(()), Err(none)),
        (Consistency::Eventual, Ok(()), Ok(7)),
    ] {
        let (mut world, id) = world_with_volume(3);
        world
            .on(0, async move |node| {
                node.set_consistency("disk".into(), level).await
            })
            .unwrap();
        world.cuts.extend([(0, 1), (0, 2)]);
        assert_eq!(
            (write(&mut world, 0, id, 7), read(&mut world, 0, id)),
            (written, found)
        );
        assert_eq!(read(&mut world, 1, id), Ok(0));
        world.cuts.clear();
        world.run_for(10_000);
        assert_eq!(read(&mut world, 1, id), Ok(7));
    }
}

#[test]
fn a_former_writer_is_fenced_even_if_the_volume_comes_back_to_it() {
    let (mut world, id) = world_with_volume(3);
    world.hosts[0].is_cut_from_store = true;
    world
        .on(1, async |node| node.attach_volume("disk".into()).await)
        .unwrap();
    assert_eq!(write(&mut world, 1, id, 1), Ok(()));
    let late = world
        .node(0)
        .spawn(async move |node| node.write_volume(id, 0..1, &[2; BLOCK_BYTES]).await);
    world.run_for(1000);
    world.hosts[0].is_cut_from_store = false;
    world
        .on(0, async |node| node.attach_volume("disk".into()).await)
        .unwrap();
    world.run_for(1000);
    assert_eq!(
        (late.take(), read(&mut world, 2, id)),
        (Some(Ok(Err(StoreError::NotAttached))), Ok(1))
    );
}

#[test]
fn sixteen_nodes_replace_a_dead_one_and_take_it_back() {
    let (mut world, id) = world_with_volume(DISTSTORE_NODES_MAX);
    assert_eq!(write(&mut world, 0, id, 7), Ok(()));
    let (before, mut seen) = (world.node(0).map(), BTreeSet::new());
    let dead = before.shards[0].holders().map(|it| it.node).max().unwrap();
    let mut watch = |world: &mut World| {
        for _ in 0..200 {
            world.run_for(30);
            seen.extend(
                (0..32)
                    .flat_map(|it| world.node(0).replicas(it))
                    .map(|it| it.1 as usize),
            );
        }
        assert!(world.is_healthy());
    };
    world.crash(dead.into());
    world.run_for(59_000);
    assert_eq!(world.node(0).health(), "degraded");
    watch(&mut world);
    let after = world.node(0).map();
    assert!(
        before
            .shards
            .iter()
            .zip(&after.shards)
            .all(|(old, new)| (old != new) == old.is_on(dead))
    );
    world.boot(dead.into());
    watch(&mut world);
    assert_eq!(seen.len(), ReplicaState::NAMES.len(), "{seen:?}");
    assert_eq!(
        world
            .hosts
            .iter()
            .filter(|it| !it.blocks.is_empty())
            .count(),
        3
    );
    assert_eq!(read(&mut world, dead.into(), id), Ok(7));
}

#[test]
fn deleted_and_unfinished_data_is_freed_also_on_a_node_that_was_away() {
    let (mut world, id) = world_with_volume(3);
    assert_eq!(write(&mut world, 0, id, 7), Ok(()));
    world
        .on(1, async |node| {
            Draft::begin(&node, 1 << 20)
                .await?
                .write(vec![1; CHUNK_BYTES])
                .await
        })
        .unwrap();
    world.run_for(100);
    world.crash(2);
    world
        .on(0, async |node| node.delete_volume("disk".into()).await)
        .unwrap();
    world.run_for(20_000);
    world.boot(2);
    assert!(world.run_until(30, |world| {
        world.hosts.iter().all(|it| it.blocks.is_empty())
    }));
}

#[test]
fn a_node_that_comes_back_compares_only_the_objects_that_it_may_have_missed() {
    const OLD_CHUNKS: usize = 200;
    let mut world = World::new(1, 3, &Map::new(1, 3, CHUNKS));
    let put = |world: &mut World, path: &'static str, chunks: usize| {
        let data = vec![7; chunks * CHUNK_BYTES];
        let put = async move |node: node::Node| node.put(ObjectName::parse(path), &data).await;
        world.on(0, put).unwrap();
    };
    let reads = |world: &World| world.hosts.iter().map(|it| it.disk_reads).sum::<u64>();
    put(&mut world, "bucket/old", OLD_CHUNKS);
    world.crash(2);
    put(&mut world, "bucket/missed", 2);
    // The writer forgets who has missed it.
    world.crash(0);
    let before = reads(&world);
    [0, 2].into_iter().for_each(|host| world.boot(host));
    assert!(world.run_until(20, World::is_healthy));
    assert!(world.hosts[2].blocks == world.hosts[1].blocks);
    let count = reads(&world) - before;
    assert!(count < OLD_CHUNKS as u64 / 2, "{count} reads");
}

#[test]
fn a_write_that_only_one_replica_has_spreads_even_if_that_one_missed_the_comparison() {
    let (mut world, id) = world_with_volume(3);
    world.cuts.extend([(0, 1), (0, 2)]);
    let write = async move |node: node::Node| node.write_volume(id, 0..1, &[7; BLOCK_BYTES]).await;
    let _unanswered = world.node(0).spawn(write);
    world.run_for(100);
    world.crash(0);
    // The others hear that it has restarted, but their requests do not reach it.
    world.cuts = [(1, 0), (2, 0)].into();
    world.boot(0);
    world.run_for(7000);
    assert!(world.hosts[1].blocks != world.hosts[0].blocks);
    world.cuts.clear();
    assert!(world.run_until(30, World::is_healthy));
    assert!(world.hosts[1].blocks == world.hosts[0].blocks);
    assert!(world.hosts[2].blocks == world.hosts[0].blocks);
}

#[test]
fn a_damaged_object_is_not_replaced_by_what_was_at_its_address() {
    let mut world = World::new(1, 3, &Map::new(1, 3, 1));
    let create = async |node: node::Node| node.create_volume("disk".into(), 1).await;
    world.on(0, create).unwrap();
    let id = world.node(0).map().volumes["disk"].id;
    assert_eq!(write(&mut world, 0, id, 7), Ok(()));
    world.run_for(100);
    world.crash(2);
    let replace = async |node: node::Node| {
        node.delete_volume("disk".into()).await?;
        node.put(ObjectName::parse("bucket/key"), b"text").await
    };
    world.on(0, replace).unwrap();
    // Now the object is damaged on host 0 and out of reach on host 1; host 2 still has the volume's block.
    world.crash(1);
    *world.hosts[0].blocks.values_mut().next().unwrap() = None;
    world.boot(2);
    world.run_for(20_000);
    let repaired = |world: &World| world.node(0).state().counters.repaired;
    assert_eq!(repaired(&world), 0);
    world.boot(1);
    assert!(world.run_until(30, World::is_healthy));
    assert_eq!(repaired(&world), 1);
}

#[test]
fn an_object_of_an_older_kernel_is_not_taken_for_confirmed() {
    let record = catalog::encode(&(Vec::<map::Extent>::new(), "etag", 1u64, "headers"));
    let (object, _) = catalog::decode::<Object>(&record).unwrap();
    assert_eq!((&*object.headers, object.is_confirmed), ("headers", false));
}

#[test]
fn a_new_volume_does_not_show_what_was_at_its_addresses() {
    let mut world = World::new(1, 3, &Map::new(1, 3, 1));
    for _ in 0..2 {
        world
            .on(0, async |node| node.create_volume("disk".into(), 1).await)
            .unwrap();
        assert_eq!(
            world.on(0, async |node| node.create_volume("more".into(), 1).await),
            Err(StoreError::Full)
        );
        let id = world.node(0).map().volumes["disk"].id;
        assert_eq!(
            (read(&mut world, 0, id), write(&mut world, 0, id, 7)),
            (Ok(0), Ok(()))
        );
        world
            .on(0, async |node| node.delete_volume("disk".into()).await)
            .unwrap();
    }
}

#[test]
fn full_disks_and_lost_data_are_errors() {
    let (mut world, id) = world_with_volume(3);
    let object = world
        .on(0, async |node| {
            node.put(ObjectName::parse("bucket/key"), b"text").await
        })
        .unwrap();
    for (host, written, found) in [
        (0, Ok(()), Ok(4)),
        (1, Err(StoreError::Full), Ok(4)),
        (2, Err(StoreError::Full), Err(StoreError::Lost)),
    ] {
        world.hosts[host].is_full = true;
        *world.hosts[host].blocks.values_mut().last().unwrap() = None;
        assert_eq!(write(&mut world, 0, id, 7), written);
        let object = object.clone();
        assert_eq!(
            world.on(0, async move |node| Ok(node.get(&object, 99).await?.len())),
            found
        );
    }
}

#[test]
fn a_replica_with_a_stuck_disk_delays_writes_once() {
    let (mut world, id) = world_with_volume(3);
    world.hosts[2].is_disk_stuck = true;
    let began = world.now;
    (0..200).for_each(|byte| write(&mut world, 0, id, byte).unwrap());
    assert!(world.now < began + quorum::ROUND + quorum::ROUND);
    assert!(world.node(2).state().counters.refused > 0);
}

#[test]
fn random_pieces_do_no_harm() {
    let (mut world, id) = world_with_volume(3);
    for _ in 0..20_000 {
        let length = world.prng.below(40) as u8;
        let mut piece = vec![
            0,
            0,
            0,
            0,
            length + world.prng.below(3) as u8,
            0,
            0,
            0,
            0,
            0,
            0,
            0,
            1,
        ];
        piece
            .extend((0..length).map(|_| [0, 0, 1, 1, 2, 3, 17, 255][world.prng.below(8) as usize]));
        world.node(0).receive(world.now, 1, &piece);
        world.run_for(1);
    }

    assert_eq!(write(&mut world, 0, id, 7), Ok(()));
}
