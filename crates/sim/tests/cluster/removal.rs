//! `cluster remove` moves a node's containers and data away, or says why it cannot.

use super::rescue::wait_for;
use crate::assert_contains;
use rayos_base::disk::Disk;
use rayos_base::time::Duration;
use rayos_sim::segment::Segment;
use rayos_sim::{Settings, World, programs};

const SECOND: Duration = Duration::from_secs(1);
/// Longer than it takes to notice that a node is gone.
const OUTAGE: Duration = Duration::from_secs(4);
const HEALTH: &str = "diststore status | match state";
const READ: &str = "storage read shared 0 --count 16";

/// Boots the founders with an object, and a volume that has a replica on node 1.
///
/// The `spares` machines after them have the next numbers, and are off.
fn cluster(founders: usize, spares: usize, replicas: usize) -> World {
    let lan = Segment::new(0);
    let mut machines = Settings::founding_nodes(&lan, founders, "");
    for number in founders + 1..=founders + spares {
        let mut spare = Settings::cluster_node(&lan, 100 + number as u64, "");
        let own = format!("node={number}");
        spare.command_line = machines[0].command_line.replace("node=1", &own);
        machines.push(spare);
    }
    let mut world = World::new(machines);
    (founders..founders + spares).for_each(|node| world.crash(node));
    world.run_for(SECOND);
    (0..founders).for_each(|node| world.format_disk(node, "disk0"));
    wait_for(&mut world, 0, "cluster keys", "node key", founders - 1);

    let program = programs::compile("web").unwrap();
    world.put_file(0, "web.wasm", &program).unwrap();
    for line in [
        format!("diststore start --replicas {replicas}").as_str(),
        "diststore put notes/a object",
        "storage create shared --type distributed --size 16M",
        "storage write shared 0 blocks",
    ] {
        world.exec_ok(0, line);
    }
    world.run_for(SECOND);
    world
}

#[track_caller]
fn assert_has_data(world: &mut World, node: usize) {
    assert_contains(&world.exec_ok(node, "diststore get notes/a"), "object");
    assert_contains(&world.exec_ok(node, READ), "blocks");
    world.exec_ok(node, "diststore put notes/b new");
}

#[track_caller]
fn assert_refused(world: &mut World, node: usize, line: &str, reasons: &[&str]) {
    let members = world.exec_ok(node, "raft nodes").matches("voter").count();
    let answer = world.exec(node, line);
    assert!(!answer.has_succeeded, "{}", answer.text);
    for reason in reasons {
        assert_contains(&answer.text, reason);
    }
    wait_for(world, node, "raft nodes", "voter", members);
    let status = world.exec(node, "status problems").text;
    assert!(!status.contains("undrain"), "{status}");
}

#[test]
fn a_cluster_shrinks_to_one_node_and_grows_again_with_its_service_and_data() {
    let mut world = cluster(3, 2, 3);
    world.exec_ok(0, "schedule run web.wasm --expose 80 --volume data:/data");
    wait_for(&mut world, 0, "ps | where state=ready", "ready", 1);

    // The first is the writer of the volume, and removes itself.
    for (console, number) in [(0, 1), (2, 2)] {
        world.exec_ok(console, &format!("cluster remove {number}"));
        wait_for(&mut world, 2, "cluster keys", "revoked", number);
        world.crash(number - 1);
        assert_has_data(&mut world, 2);
        wait_for(&mut world, 2, "ps | where state=ready", "ready", 1);
    }
    world.power_cycle(2);
    let ready_there = "ps | where node=3 | where state=ready";
    wait_for(&mut world, 2, ready_there, "ready", 1);
    world.exec_ok(2, "storage write shared 128K more");
    wait_for(&mut world, 2, "status problems", "warning", 0);
    let status = world.exec_ok(2, "status problems");
    assert_contains(&status, "has one copy until more nodes join");
    assert!(!status.contains("drain"), "{status}");
    assert!(!world.exec_ok(2, "config export").contains("drained"));

    for spare in [3, 4] {
        world.restart(spare);
        world.run_for(SECOND);
        world.format_disk(spare, "disk0");
        let join = world.exec_ok(2, "cluster add");
        world.exec_ok(spare, join.trim());
    }
    wait_for(&mut world, 2, "raft nodes", "voter", 3);
    wait_for(&mut world, 2, HEALTH, "healthy", 1);
    world.crash(2);
    world.run_for(OUTAGE);
    assert_has_data(&mut world, 3);
    wait_for(&mut world, 3, "ps | where state=ready", "ready", 1);
}

#[test]
fn two_removals_at_once_keep_the_only_copies() {
    let mut world = cluster(3, 0, 1);
    world.feed(2, b"cluster remove 1\n");
    world.exec_ok(1, "cluster remove 2");
    let answer = world.read_answer(2, Duration::from_secs(60)).unwrap();
    assert!(answer.has_succeeded, "{}", answer.text);
    wait_for(&mut world, 2, "cluster keys", "revoked", 2);
    world.crash(0);
    world.crash(1);
    assert_has_data(&mut world, 2);
}

#[test]
fn a_dead_node_with_the_only_copy_takes_force_which_names_the_loss() {
    let mut world = cluster(3, 0, 1);
    world.crash(0);
    world.run_for(OUTAGE);
    let losses = ["volume shared has no intact", "may be lost in: notes"];
    assert_refused(&mut world, 1, "cluster remove 1", &losses);
    for line in ["cluster remove 2", "cluster remove 2 --force"] {
        assert_refused(&mut world, 1, line, &["too few voters are up"]);
    }

    let answer = world.exec_ok(1, "cluster remove 1 --force");
    losses.iter().for_each(|it| assert_contains(&answer, it));
    wait_for(&mut world, 1, "status problems", "shared was lost", 1);
    world.exec_ok(1, "diststore attach shared; storage delete shared");
    world.exec_ok(1, "diststore put notes/b new");
}

#[test]
fn what_cannot_leave_a_node_is_named_and_force_still_moves_the_rest() {
    let mut world = cluster(2, 0, 1);
    world.exec_ok(0, "cluster drain 2");
    world.exec_ok(0, "schedule run web.wasm --name shop --expose 80");
    wait_for(&mut world, 0, "ps | where state=ready", "ready", 1);
    let answer = world.exec(1, "cluster remove 1");
    assert!(!answer.has_succeeded, "{}", answer.text);
    assert_contains(&answer.text, "no other node has room for service shop");
    world.exec_ok(0, "schedule delete shop; cluster undrain 2");

    world.exec_ok(
        0,
        "schedule run web.wasm --name db --node 1 --expose 80 --volume rows:/data",
    );
    world.exec_ok(0, "containers run web.wasm --name own -d --expose 81");
    world.exec_ok(0, "storage create unused --size 1M");
    world.exec_ok(0, "storage create root --size 1M");
    world.exec_ok(0, "vm create guest --disk root --memory 16M");
    let stranded = [
        "virtual machine guest and its local disks",
        "local volume root has no other copy",
        "local volume unused has no other copy",
        "service db can run on no other node",
        "local volume rows of db",
        "container own can run on no other node",
    ];
    assert_refused(&mut world, 1, "cluster remove 1", &stranded);

    let answer = world.exec_ok(1, "cluster remove 1 --force");
    stranded.iter().for_each(|it| assert_contains(&answer, it));
    assert!(!answer.contains("fs.rows"), "{answer}");
    world.crash(0);
    assert_has_data(&mut world, 1);
}

#[test]
fn a_running_node_that_cannot_read_its_pool_is_not_taken_for_empty() {
    let mut world = cluster(3, 0, 3);
    world.exec_ok(2, "storage create unused --size 1M");
    world.run_until(SECOND, |it| it.machine(2).disks[0].view().in_flight == 0);
    world.machine(2).disks.clear();
    world.run_for(OUTAGE);

    let reason = "does not list its local volumes";
    assert_refused(&mut world, 0, "cluster remove 3", &[reason]);
}

#[test]
fn an_interrupted_removal_is_in_the_status_and_can_be_cancelled_or_repeated() {
    let mut world = cluster(3, 0, 3);
    for is_cancelled in [true, false] {
        let answer = world.try_exec(0, "cluster remove 3", Duration::from_millis(200));
        assert!(answer.is_none());
        world.power_cycle(0);
        wait_for(&mut world, 1, "status problems", "is being removed", 1);
        if is_cancelled {
            world.exec_ok(1, "cluster undrain 3");
            wait_for(&mut world, 0, HEALTH, "healthy", 1);
        }
    }
    world.exec_ok(1, "cluster remove 3");
    world.crash(2);
    assert_has_data(&mut world, 1);
}

#[test]
fn a_dead_node_whose_data_is_elsewhere_is_removed_without_force() {
    let mut world = cluster(3, 0, 3);
    world.crash(0);
    world.run_for(OUTAGE);
    world.exec_ok(1, "cluster remove 1");
    assert_has_data(&mut world, 1);
    world.exec_ok(1, "cluster remove 3");
    world.crash(2);
    assert_has_data(&mut world, 1);
}

#[test]
fn a_dead_node_is_not_removed_while_a_shard_of_the_store_needs_it() {
    // Only with five nodes can a shard lose its majority while the cluster keeps its own.
    let mut world = cluster(5, 0, 3);
    world.exec_ok(0, "shard split 0");
    world.run_for(Duration::from_secs(8));
    let list = world.exec_ok(0, "shard list");
    let holders = list
        .split_whitespace()
        .filter_map(|it| it.strip_suffix(','));
    let dead = Vec::from_iter(holders.map(|it| it.parse::<usize>().unwrap()));
    assert_eq!(dead.len(), 2, "{list}");

    dead.iter().for_each(|number| world.crash(number - 1));
    world.run_for(OUTAGE);
    let console = (0..5).find(|it| !dead.contains(&(it + 1))).unwrap();
    let line = format!("cluster remove {}", dead[0]);
    let reason = "shard 1 of the store has no majority without it";
    assert_refused(&mut world, console, &line, &[reason]);
}
