//! Revisions on three nodes: ordering, power cuts, and lock-outs.

use rayos_base::time::Duration;
use rayos_sim::segment::Segment;
use rayos_sim::{Settings, World};

const SECOND: Duration = Duration::from_secs(1);
/// Blocks the cluster's own traffic, in the file's syntax.
const ISOLATING: &str = "version = 1\n[firewall]\nrules = ['deny in udp', 'deny out udp']\n";

fn cluster() -> World {
    World::with_formatted_disks(
        Settings::founding_nodes(&Segment::new(0), 3, ""),
        Duration::from_secs(5),
    )
}

/// Returns on how many nodes the answer to `line` contains `part`, a second from now.
fn nodes_showing(world: &mut World, line: &str, part: &str) -> usize {
    world.run_for(SECOND);
    (0..3)
        .filter(|node| world.exec(*node, line).text.contains(part))
        .count()
}

fn apply(world: &mut World, text: &str, options: &str) -> String {
    world.put_file(0, "a.toml", text.as_bytes()).unwrap();
    world
        .exec(0, &format!("config apply a.toml {options}"))
        .text
}

#[test]
fn simultaneous_edits_of_one_resource_all_count() {
    let mut world = cluster();
    for node in 0..3 {
        world.feed(
            node,
            format!("firewall add deny in tcp port 700{node}\n").as_bytes(),
        );
    }
    for node in 0..3 {
        assert_eq!(
            nodes_showing(&mut world, "firewall list", &format!("700{node}")),
            3
        );
    }
}

#[test]
fn without_a_quorum_only_the_nodes_own_resources_change() {
    let mut world = cluster();
    world.exec_ok(0, "lb create kept 7000");
    (0..3).for_each(|node| world.crash(node));
    world.restart(0);
    assert!(!world.exec(0, "lb delete kept").has_succeeded);
    world.exec_ok(0, "io depth disk0 3");
    world.power_cycle(0);
    assert!(world.exec_ok(0, "lb").contains("kept"));
    (1..3).for_each(|node| world.restart(node));
    world.run_for(Duration::from_secs(10));
    assert_eq!(nodes_showing(&mut world, "lb", "kept"), 3);
    assert_eq!(nodes_showing(&mut world, "config history", "io depth"), 3);
}

#[test]
fn a_file_that_cannot_be_put_in_force_changes_nothing() {
    let mut world = cluster();
    world.exec_ok(1, "lb create kept 7000");
    let before = world.exec_ok(1, "config export");
    // The store has port 6379.
    let answer = apply(
        &mut world,
        &before.replace("kept", "other").replace("7000", "6379"),
        "",
    );
    assert!(answer.starts_with("error: line "), "{answer}");
    assert_eq!(nodes_showing(&mut world, "config export", &before), 3);
    assert_eq!(nodes_showing(&mut world, "lb", "kept"), 3);
}

#[test]
fn an_unconfirmed_change_is_undone_even_if_it_isolates_the_nodes() {
    let mut world = cluster();
    apply(&mut world, ISOLATING, "--confirm 30s");
    world.run_for(SECOND);
    // This also ends the flows that the firewall has already admitted.
    (0..3).for_each(|node| world.power_cycle(node));
    assert!(!world.exec(0, "config confirm").has_succeeded);
    // A node that learns of the change only when the others are back runs its timer then.
    world.run_for(Duration::from_secs(100));
    assert_eq!(nodes_showing(&mut world, "firewall list", "udp"), 0);
    assert_eq!(
        world
            .exec_ok(2, "config history")
            .matches("undo of")
            .count(),
        1
    );
    world.exec_ok(1, "lb create web 7000");
}

#[test]
fn a_further_edit_does_not_defeat_the_rollback() {
    let mut world = cluster();
    apply(
        &mut world,
        &ISOLATING.replace("udp", "tcp port 22"),
        "--confirm 5s",
    );
    let answer = world.exec(1, "firewall add allow in tcp port 22").text;
    assert!(answer.contains("has an unconfirmed change"), "{answer}");
    world.exec_ok(1, "lb create web 7000");
    world.run_for(Duration::from_secs(10));
    assert_eq!(nodes_showing(&mut world, "firewall list", "port 22"), 0);
    assert_eq!(nodes_showing(&mut world, "lb", "web"), 3);
}

#[test]
fn a_node_that_missed_the_confirmation_does_not_undo_the_change_for_all() {
    let mut world = cluster();
    apply(
        &mut world,
        &ISOLATING.replace("udp", "tcp port 23"),
        "--confirm 20s",
    );
    assert_eq!(nodes_showing(&mut world, "firewall list", "port 23"), 3);
    world.crash(2);
    world.exec_ok(1, "config confirm");
    (0..2).for_each(|node| world.crash(node));
    world.restart(2);
    world.run_for(Duration::from_secs(25));
    assert!(!world.exec_ok(2, "firewall list").contains("port 23"));
    (0..2).for_each(|node| world.restart(node));
    world.run_for(Duration::from_secs(25));
    assert_eq!(nodes_showing(&mut world, "firewall list", "port 23"), 3);
}

#[test]
fn local_changes_bring_an_isolated_cluster_back() {
    let mut world = cluster();
    apply(&mut world, ISOLATING, "");
    world.run_for(SECOND);
    (0..3).for_each(|node| world.power_cycle(node));
    assert!(!world.exec(0, "firewall remove 1").has_succeeded);
    // The last node may get the rule only when the others are back.
    for _ in 0..2 {
        for node in 0..3 {
            world.exec_ok(node, "put b.toml version = 1; config apply b.toml --local");
        }
        world.run_for(Duration::from_secs(15));
    }
    world.exec_ok(1, "lb create web 7000");
    assert_eq!(nodes_showing(&mut world, "config export", "deny"), 0);
}
