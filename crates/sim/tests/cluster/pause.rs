//! Tests that a host pause neither counts as a node failure nor hides one.

use rayos_base::time::Duration;
use rayos_sim::segment::Segment;
use rayos_sim::{Settings, World};
use serde_json::Value;

const NODES: usize = 3;
/// The length of a pause. It exceeds the timeouts of elections, peers, requests and commands.
const PAUSE: Duration = Duration::from_secs(40);
const SECOND: Duration = Duration::from_secs(1);

fn cluster() -> World {
    let machines = Settings::founding_nodes(&Segment::new(0), NODES, "");
    World::with_formatted_disks(machines, Duration::from_secs(3))
}

fn field(world: &mut World, node: usize, command: &str, key: &str) -> u64 {
    let text = world.exec_ok(node, &format!("{command} status | json"));
    let report: Value = serde_json::from_str(&text).unwrap();
    let mut blocks = report["report"].as_array().unwrap().iter();
    let value = blocks.find_map(|block| block["fields"][key].as_u64());
    value.unwrap_or_else(|| panic!("no {key} in {text}"))
}

fn leader(world: &mut World, node: usize) -> usize {
    field(world, node, "raft", "leader") as usize - 1
}

/// Pauses all nodes, then resumes them 30 ms apart, beginning with node `first`.
fn pause_all(world: &mut World, first: usize) {
    for rank in 0..NODES {
        let delay = Duration::from_millis(30 * rank as u64);
        world.pause((first + rank) % NODES, PAUSE.saturating_add(delay));
    }
    world.run_for(PAUSE);
}

#[test]
fn nodes_that_are_paused_together_keep_their_leader_and_their_peers() {
    let mut world = cluster();
    let term = field(&mut world, 0, "raft", "term");
    for first in 0..NODES {
        pause_all(&mut world, first);
        world.run_for(SECOND);
    }
    for node in 0..NODES {
        assert_eq!(field(&mut world, node, "raft", "term"), term);
        let log = world.exec_ok(node, "log");
        assert!(!log.contains("stopped answering"), "{log}");
    }
}

#[test]
fn in_flight_requests_survive_a_pause() {
    let mut world = cluster();
    let view = field(&mut world, 0, "bft", "view");
    for node in 0..NODES {
        for line in ["kv set a 1\n", "kv get a\n", "bft append entry\n"] {
            world.serial(node).take_output();
            world.feed(node, line.as_bytes());
            world.run_for(Duration::from_micros(20));
            pause_all(&mut world, node);
            let answer = world.read_answer(node, SECOND).expect("an answer");
            assert!(answer.has_succeeded, "{line}{}", answer.text);
            world.run_for(SECOND);
        }
    }
    assert_eq!(field(&mut world, 0, "bft", "view"), view);
}

#[test]
fn a_leader_that_dies_during_a_pause_is_replaced() {
    let mut world = cluster();
    let dead = leader(&mut world, 0);
    world.crash(dead);
    pause_all(&mut world, 0);
    world.run_for(SECOND);
    assert_ne!(leader(&mut world, (dead + 1) % NODES), dead);
}

#[test]
fn a_leader_that_is_paused_alone_is_replaced_and_reads_no_stale_value() {
    let mut world = cluster();
    let old = leader(&mut world, 0);
    world.exec_ok(old, "kv set a old");
    world.pause(old, PAUSE);
    world.run_for(SECOND);
    world.exec_ok((old + 1) % NODES, "kv set a new");
    assert_eq!(world.exec_ok(old, "kv get a"), "new\n");
}
