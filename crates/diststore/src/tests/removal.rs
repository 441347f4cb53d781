//! Nodes that leave the cluster for good.

use super::simulation::Simulation;
use super::volumes::{damage, discard, fill, snapshot};
use super::{create, read, write};
use crate::chunk::{CHUNK_COUNT, STORED_CHUNK_BLOCKS, shard_of};
use crate::error::{ObjectStoreError, ObjectStoreResult};
use crate::map::PlacementMap;
use crate::objects::ObjectName;
use crate::removal::{RemainingReplicas, RemovalObstacle};

/// A cluster with the object `bucket/key`, and a volume whose first two blocks hold 7.
fn sim_with_data(hosts: usize, replicas: usize) -> (Simulation, u64) {
    let mut sim = Simulation::new(1, hosts, &PlacementMap::new(1, replicas, CHUNK_COUNT));
    let id = create(&mut sim, "disk", 1 << 20).unwrap();
    fill(&mut sim, id, 0..2, 7).unwrap();
    put(&mut sim, "bucket/key");
    sim.run_for(1000);
    (sim, id)
}

fn put(sim: &mut Simulation, path: &'static str) {
    let name = ObjectName::parse(path);
    sim.run_on(0, async |it| it.put_object(name, b"text").await)
        .unwrap();
}

fn get(sim: &mut Simulation, path: &'static str) -> ObjectStoreResult<Vec<u8>> {
    sim.run_on(0, async move |node| {
        let object = node.find_object(ObjectName::parse(path)).await?;
        node.read_object(&object, 99).await
    })
}

fn begin(sim: &mut Simulation, node: u8) {
    sim.run_on(0, async move |it| it.planner().begin_removal(node).await)
        .unwrap();
}

fn is_empty(sim: &Simulation, node: u8) -> bool {
    sim.node(0).planner().remaining_on(node) == RemainingReplicas::default()
}

fn finish(sim: &mut Simulation, node: u8) {
    sim.wipe(node.into());
    sim.run_on(0, async move |it| it.planner().finish_removal(node).await)
        .unwrap();
}

fn remove(sim: &mut Simulation, node: u8) {
    begin(sim, node);
    assert!(sim.run_until(60, |it| is_empty(it, node)));
    assert!(sim.node(0).planner().losses_without(node).is_empty());
    finish(sim, node);
}

#[test]
fn a_cluster_shrinks_to_one_node_and_grows_again_while_it_is_used() {
    for replicas in 1..=3 {
        let (mut sim, id) = sim_with_data(6, replicas);
        snapshot(&mut sim, "monday");
        for node in (1..6).rev() {
            begin(&mut sim, node);
            let has_left = (0..200).any(|byte| {
                let started_at = sim.now;
                write(&mut sim, 0, id, byte).unwrap();
                assert_eq!(read(&mut sim, 0, id), Ok(byte));
                put(&mut sim, "bucket/busy");
                assert!(sim.now.since(started_at).as_millis() < 1000);
                sim.run_for(200);
                is_empty(&sim, node)
            });
            assert!(has_left, "node {node} with {replicas} replicas");
            finish(&mut sim, node);
        }
        assert_eq!(sim.node(0).participants(), [0]);
        fill(&mut sim, id, 0..1, 9).unwrap();

        sim.boot(1);
        sim.boot(2);
        assert!(sim.run_until(60, |it| it.node(0).map().nodes.len() == 3
            && it.is_healthy()));
        assert_eq!(read(&mut sim, 2, id), Ok(9));
        assert_eq!(get(&mut sim, "bucket/key").unwrap(), b"text");
        assert_eq!(
            sim.node(0).volumes().get("disk").unwrap().snapshots.len(),
            1
        );
    }
}

#[test]
fn a_leaving_node_first_repairs_the_copies_that_stay() {
    let (mut sim, id) = sim_with_data(3, 3);
    for host in 0..2 {
        damage(&mut sim, host, id, 0);
        // The header stays intact, so only a read of the data finds this.
        *sim.hosts[host].blocks.values_mut().nth(1).unwrap() = None;
    }
    remove(&mut sim, 2);
    remove(&mut sim, 1);
    assert_eq!(read(&mut sim, 0, id), Ok(7));
    assert_eq!(get(&mut sim, "bucket/key").unwrap(), b"text");
}

#[test]
fn a_shrink_waits_until_each_remaining_member_has_every_write() {
    for behind in 0..2 {
        let (mut sim, _) = sim_with_data(3, 3);
        sim.hosts[behind].is_full = true;
        put(&mut sim, "bucket/missed");
        begin(&mut sim, 2);
        assert!(!sim.run_until(30, |it| is_empty(it, 2)));
        sim.hosts[behind].is_full = false;
        remove(&mut sim, 2);
        assert!(sim.hosts[0].blocks == sim.hosts[1].blocks);
    }
}

#[test]
fn an_absent_node_shrinks_no_quorum() {
    for replicas in [2, 3] {
        let (mut sim, _) = sim_with_data(3, replicas);
        sim.crash(1);
        begin(&mut sim, 2);
        sim.run_for(70_000);
        let obstacle = sim.node(0).planner().removal_obstacle(2);
        assert_eq!(obstacle, Some(RemovalObstacle::NodeDown(1)));
        let map = sim.node(0).map();
        assert!(map.shards.iter().all(|it| it.members.len() == replicas));

        sim.boot(1);
        remove(&mut sim, 2);
    }
}

#[test]
fn objects_that_do_not_fit_are_an_obstacle_from_the_start() {
    // The disks of the simulation report no free space.
    let (mut sim, _) = sim_with_data(2, 1);
    let name = ObjectName::parse("bucket/large");
    sim.run_on(0, async |it| it.put_object(name, &[7; 1 << 16]).await)
        .unwrap();

    assert!(sim.run_until(30, |it| {
        let obstacle = it.node(0).planner().removal_obstacle(1);
        matches!(obstacle, Some(RemovalObstacle::NoRoom { node: 0, .. }))
    }));
}

#[test]
fn a_snapshot_that_does_not_fit_is_an_obstacle_until_there_is_room() {
    let mut sim = Simulation::new(1, 2, &PlacementMap::new(1, 1, CHUNK_COUNT));
    let id = create(&mut sim, "disk", 1 << 20).unwrap();
    fill(&mut sim, id, 0..2, 7).unwrap();
    snapshot(&mut sim, "monday");
    discard(&mut sim, id, 0..2);
    sim.run_for(30_000);

    let leaving = sim.node(0).volumes().get("disk").unwrap().in_sync_nodes()[0];
    let other = 1 - leaving;
    let obstacle = |sim: &Simulation| sim.node(0).planner().removal_obstacle(leaving);
    let full = Some(RemovalObstacle::NodeFull(other));
    let destination = sim.node(other.into());
    let set_free_bytes = |bytes| destination.state().own.disk.as_mut().unwrap().free_bytes = bytes;
    set_free_bytes(1 << 39);
    sim.hosts[usize::from(other)].is_full = true;
    begin(&mut sim, leaving);
    assert!(sim.run_until(60, |it| obstacle(it) == full));

    // Other copies take more space than the owner will free.
    set_free_bytes(1 << 30);
    assert!(!sim.run_until(40, |it| obstacle(it) != full));

    // The obstacle ends before the next retry of the copy.
    sim.hosts[usize::from(other)].is_full = false;
    set_free_bytes(1 << 38);
    assert!(sim.run_until(3, |it| obstacle(it).is_none()));
    assert!(sim.run_until(60, |it| is_empty(it, leaving)));
}

#[test]
fn two_nodes_leave_at_once() {
    let (mut sim, id) = sim_with_data(3, 3);
    begin(&mut sim, 1);
    begin(&mut sim, 2);
    assert!(sim.run_until(60, |it| is_empty(it, 1) && is_empty(it, 2)));
    finish(&mut sim, 1);
    finish(&mut sim, 2);
    assert_eq!(read(&mut sim, 0, id), Ok(7));
    assert_eq!(get(&mut sim, "bucket/key").unwrap(), b"text");
}

#[test]
fn a_dead_node_whose_data_is_elsewhere_is_removed_at_once() {
    for replicas in [2, 3] {
        let (mut sim, id) = sim_with_data(3, replicas);
        sim.crash(2);
        sim.run_for(2000);
        assert!(sim.node(0).planner().losses_without(2).is_empty());
        begin(&mut sim, 2);
        finish(&mut sim, 2);
        assert!(sim.run_until(30, |it| it.node(0).participants() == [0, 1]));
        remove(&mut sim, 1);
        assert_eq!(read(&mut sim, 0, id), Ok(7));
        assert_eq!(get(&mut sim, "bucket/key").unwrap(), b"text");
    }
}

#[test]
fn a_forced_removal_loses_what_was_named_and_leaves_storage_that_works() {
    let (mut sim, id) = sim_with_data(2, 1);
    // Move everything to node 1.
    sim.run_on(0, async |it| it.planner().set_drained(0, true).await)
        .unwrap();
    assert!(sim.run_until(60, |it| is_empty(it, 0)));
    let block = *sim.hosts[1].blocks.keys().next().unwrap();
    sim.crash(1);
    sim.run_on(0, async |it| it.planner().set_drained(0, false).await)
        .unwrap();
    sim.run_for(2000);

    let losses = sim.node(0).planner().losses_without(1);
    assert_eq!(losses.volumes, ["disk"]);
    assert_eq!(losses.buckets, ["bucket"]);
    assert!(
        losses
            .shards
            .contains(shard_of(block / STORED_CHUNK_BLOCKS))
    );

    begin(&mut sim, 1);
    finish(&mut sim, 1);
    assert_eq!(read(&mut sim, 0, id), Err(ObjectStoreError::LostInRescue));
    assert_eq!(get(&mut sim, "bucket/key"), Err(ObjectStoreError::Lost));
    put(&mut sim, "bucket/new");
    assert_eq!(get(&mut sim, "bucket/new").unwrap(), b"text");
}

#[test]
fn a_forced_removal_does_not_count_a_replaced_disk_towards_the_majority() {
    let (mut sim, id) = sim_with_data(3, 3);
    sim.crash(2);
    sim.wipe(1);
    sim.boot(1);
    sim.run_for(2000);
    assert_eq!(sim.node(0).planner().losses_without(2).buckets, ["bucket"]);

    begin(&mut sim, 2);
    finish(&mut sim, 2);
    assert!(sim.run_until(30, |it| it.node(0).map().is_balanced()));
    assert_eq!(read(&mut sim, 0, id), Ok(7));
    assert_eq!(get(&mut sim, "bucket/key").unwrap(), b"text");
}
