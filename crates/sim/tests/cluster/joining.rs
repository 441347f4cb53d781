//! A machine joins a cluster with a token, and belongs to it from then on.

use rayos_base::time::Duration;
use rayos_sim::segment::Segment;
use rayos_sim::{Settings, World};

const SECOND: Duration = Duration::from_secs(1);

/// Boots a two-node cluster, and two more machines that have node numbers but no cluster key.
fn world() -> World {
    let lan = Segment::new(0);
    let mut machines = Settings::founding_nodes(&lan, 2, "");
    machines.extend([3, 4].map(|node| Settings::cluster_node(&lan, node, "")));
    World::with_formatted_disks(machines, SECOND)
}

fn error_of(world: &mut World, machine: usize, line: &str) -> String {
    let answer = world.exec(machine, line);
    assert!(!answer.has_succeeded, "{line}: {}", answer.text);
    answer.text
}

#[test]
fn a_token_from_any_member_works_once_at_any_member() {
    let mut world = world();
    world.exec_ok(0, "kv set greeting hello");
    let line = world.exec_ok(0, "raft add");
    let token = line
        .trim()
        .strip_prefix("cluster join 10.77.0.1 ")
        .expect("the command");
    let join = format!("cluster join 10.77.0.2 {token}");
    assert_eq!(
        world.exec_ok(2, &join),
        "joined the cluster; see raft nodes\n"
    );
    assert_eq!(world.exec_ok(2, "kv get greeting"), "hello\n");
    let refused = error_of(&mut world, 3, line.trim());
    assert!(refused.contains("wrong, used or expired"), "{refused}");
    let status = world.exec_ok(0, "cluster status");
    let counted = status
        .lines()
        .find(|line| line.starts_with("tokens refused"));
    assert!(counted.is_some_and(|line| line.ends_with('1')), "{status}");
    let refused = error_of(&mut world, 2, &join);
    assert!(
        refused.contains("already belongs to a cluster"),
        "{refused}"
    );
}

#[test]
fn a_node_that_joined_stays_a_member_across_restarts() {
    let mut world = world();
    let line = world.exec_ok(1, "raft add");
    world.exec_ok(3, line.trim());
    world.exec_ok(0, "kv set greeting hello");
    world.exec_ok(3, "backup target add local backups");
    for _ in 0..2 {
        // A snapshot replaces all older records.
        world.exec_ok(3, "backup create local");
        world.run_for(SECOND);
        world.power_cycle(3);
        world.run_for(Duration::from_secs(2));
        assert_eq!(world.exec_ok(3, "kv get greeting"), "hello\n");
    }
}

#[test]
fn a_failed_join_reports_its_reason() {
    let mut world = world();
    let token = "61626364.00112233445566778899aabbccddeeff";
    for (machine, line, reason) in [
        (
            2,
            format!("cluster join 10.77.0.77 {token}"),
            "no node of a cluster answers",
        ),
        (
            2,
            format!("cluster join 10.77.0.1 {token}"),
            "wrong, used or expired",
        ),
        (
            2,
            "cluster join 10.77.0.1 secret".into(),
            "invalid join token",
        ),
        (2, format!("cluster join node1 {token}"), "invalid ADDRESS"),
        (2, "raft add".into(), "this machine is not in a cluster"),
    ] {
        let answer = error_of(&mut world, machine, &line);
        assert!(answer.contains(reason), "{line}: {answer}");
    }

    // A revoked token.
    let line = world.exec_ok(0, "raft add");
    let tokens = world.exec_ok(1, "raft tokens");
    let id = tokens.lines().last().expect("one token");
    world.exec_ok(1, "backup target add local backups");
    world.exec_ok(1, "backup create local");
    world.exec_ok(1, &format!("raft tokens delete {id}"));

    // Neither a client nor a restore can make the revoked token valid again.
    world.exec_ok(1, "backup restore local --force");
    world.exec_ok(1, &format!("kv set rayos:join:{id} good"));
    let answer = error_of(&mut world, 2, line.trim());
    assert!(answer.contains("wrong, used or expired"), "{answer}");
}
