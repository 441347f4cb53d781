//! A removal locks out the removed node, and never a member.

use rayos_base::time::Duration;
use rayos_sim::segment::Segment;
use rayos_sim::{Settings, World};

const SECOND: Duration = Duration::from_secs(1);

fn cluster(nodes: usize) -> World {
    let mut world = World::with_formatted_disks(
        Settings::founding_nodes(&Segment::new(0), nodes, ""),
        SECOND,
    );
    wait_for(&mut world, 0, "cluster keys", "node key", nodes - 1);
    world
}

#[track_caller]
fn wait_for(world: &mut World, node: usize, line: &str, part: &str, count: usize) {
    let is_shown = (0..30).any(|_| {
        world.run_for(SECOND);
        world.exec(node, line).text.matches(part).count() == count
    });
    assert!(is_shown, "{line}: {}", world.exec(node, line).text);
}

fn replace_disk(world: &mut World, node: usize) {
    let mut blank = World::single(world.machine(node).settings.clone());
    world.crash(node);
    world.machine(node).disks[0] = blank.machine(0).disks[0].clone_after_power_cut(1);
    world.restart(node);
    world.run_for(SECOND);
    world.format_disk(node, "disk0");
}

#[test]
fn a_removed_leader_is_locked_out_until_it_gets_a_new_token() {
    let mut world = cluster(3);
    let old_token = world.exec_ok(1, "raft add");
    assert!(world.exec_ok(1, "raft remove 1").contains("was removed"));
    world.power_cycle(0);
    wait_for(&mut world, 0, "raft status", "was removed", 1);
    replace_disk(&mut world, 0);
    assert!(
        world
            .exec(0, old_token.trim())
            .text
            .contains("wrong, used or expired")
    );
    wait_for(&mut world, 0, "cluster peers", "joined", 0);
    // The joining node replays a keyring whose key is neither its boot setting nor the current one.
    world.exec_ok(2, "cluster rotate-key");
    let token = world.exec_ok(1, "raft add");
    world.exec_ok(0, token.trim());
    world.power_cycle(0);
    wait_for(&mut world, 0, "cluster keys", "node key", 2);
}

#[test]
fn a_member_that_was_off_forms_a_quorum_with_a_node_that_it_has_never_seen() {
    let mut world = cluster(5);
    world.crash(4);
    replace_disk(&mut world, 3);
    wait_for(&mut world, 3, "cluster keys", "node key", 3);
    wait_for(&mut world, 0, "raft nodes", "voter", 5);
    world.exec_ok(0, "raft remove 3");
    world.exec_ok(0, "raft remove 2");
    world.exec_ok(0, "kv set greeting hello");
    (0..3).for_each(|node| world.crash(node));
    world.restart(4);
    wait_for(&mut world, 4, "kv get greeting", "hello", 1);
    wait_for(&mut world, 4, "cluster keys", "revoked", 2);
}

#[test]
fn a_power_cut_during_a_removal_locks_out_no_member() {
    for millis in [3, 30, 110] {
        let mut world = cluster(3);
        world.try_exec(0, "raft remove 3", Duration::from_millis(millis));
        (0..3).for_each(|node| world.crash(node));
        (0..2).for_each(|node| world.restart(node));
        wait_for(&mut world, 1, "kv set greeting hello", "OK", 1);
        let members = world.exec_ok(1, "raft nodes").matches("voter").count();
        wait_for(&mut world, 1, "cluster keys", "revoked", 3 - members);
    }
}

#[test]
fn a_removed_node_hands_over_the_shards_that_need_it() {
    let mut world = cluster(2);
    world.exec_ok(0, "kv set greeting hello");
    world.exec_ok(0, "shard split 0");
    world.run_for(Duration::from_secs(3));
    world.exec_ok(0, "raft remove 2");
    wait_for(&mut world, 0, "cluster keys", "revoked", 1);
    // The slot of this key is in the upper half, which the new shard has.
    wait_for(&mut world, 0, "kv set foo bar", "OK", 1);
}
