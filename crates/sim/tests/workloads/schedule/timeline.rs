//! Tests `cluster timeline` with services that change, move and fail.

use super::kernels::{containers, empty_cluster};
use crate::assert_contains;
use rayos_base::time::Duration;
use rayos_sim::segment::Segment;
use rayos_sim::{World, programs};

fn cluster() -> World {
    let mut world = empty_cluster(&Segment::new(0));
    for name in ["web", "hello"] {
        let program = programs::compile(name).unwrap();
        world
            .put_file(0, &format!("{name}.wasm"), &program)
            .unwrap();
    }
    world
}

fn node_of(world: &mut World, replica: &str) -> usize {
    let has_it = |node: &usize| {
        containers(world, node - 1)
            .table
            .find_scheduled(replica)
            .is_some()
    };
    (1..=3).find(has_it).unwrap()
}

#[track_caller]
fn assert_each_once(timeline: &str, texts: &[&str]) {
    for text in texts {
        assert_eq!(timeline.matches(text).count(), 1, "{text}:\n{timeline}");
    }
}

#[test]
fn an_exit_code_is_found_after_all_nodes_lost_power() {
    let mut world = cluster();
    // The program exits with the number of its arguments.
    world.exec(
        0,
        "schedule run hello.wasm --name app --node 1 --restart never -- a b",
    );
    world.run_for(Duration::from_secs(2));
    (0..3).for_each(|node| world.crash(node));
    // The node that ran it stays off, and there is no majority.
    world.restart(2);
    world.run_for(Duration::from_secs(2));
    let timeline = world.exec_ok(2, "cluster timeline --service app --since 1h");
    assert_each_once(
        &timeline,
        &[
            "deployed hello",
            "failed on node 1: exit code 2",
            "unanswered",
        ],
    );

    world.feed(2, b"poweroff --force\n");
    let is_off = |world: &mut World| !world.machine(2).power_actions.is_empty();
    assert!(world.run_until(Duration::from_secs(30), is_off));
    world.power_cycle(2);
    world.restart(1);
    world.run_for(Duration::from_secs(3));
    world.power_cycle(1);
    world.crash(2);
    world.run_for(Duration::from_secs(2));
    // Node 2 has lost power twice. Node 3 has told it only of the boot after its shutdown.
    let timeline = world.exec_ok(1, "cluster timeline");
    assert_eq!(
        timeline.matches("node 2 came back").count(),
        2,
        "{timeline}"
    );
    assert!(!timeline.contains("node 3 came back"), "{timeline}");
    assert_contains(
        &world.exec_ok(1, "cluster timeline --since 6s"),
        "node 3 booted",
    );
}

#[test]
fn each_change_and_move_is_shown_once_with_its_reason() {
    let mut world = cluster();
    world.exec_ok(
        0,
        "schedule run web.wasm --name app --expose 80 --exclusive",
    );
    world.run_for(Duration::from_secs(2));

    let first = node_of(&mut world, "app-1");
    world.crash(first - 1);
    world.run_for(Duration::from_secs(6));
    world.restart(first - 1);
    world.run_for(Duration::from_secs(3));

    let second = node_of(&mut world, "app-2");
    for line in [
        format!("drain {second}").as_str(),
        "set app --env KEY=hidden",
        "set app --image hello.wasm -- a",
        "rollback app",
        "restart app",
        "scale app 2",
        "scale app 0",
        "scale app 1",
        "delete app",
    ] {
        let answer = world.exec(0, &format!("schedule {line}"));
        assert!(
            answer.has_succeeded || line.contains("hello"),
            "{line}: {}",
            answer.text
        );
        world.run_for(Duration::from_secs(1));
    }

    // Replaying the log must record nothing again.
    world.power_cycle(2);
    world.run_for(Duration::from_secs(3));

    let timeline = world.exec_ok(2, "cluster timeline");
    assert_each_once(
        &timeline,
        &[
            "deployed web",
            &format!("node {first} stopped answering"),
            &format!("from node {first} to node {second} because node {first} was lost"),
            &format!("node {first} answers again"),
            &format!("because node {second} was drained"),
            &format!("drained node {second}"),
            "changed env of app",
            "updated app to hello",
            "rolled back app because its update failed: exit code 1",
            "rolled back app to web",
            "restarted app",
            "scaled app from 1 to 2",
            "stopped app",
            " started app",
            "deleted app",
        ],
    );
    assert_contains(&timeline, "node 3 booted");
    assert!(!timeline.contains("hidden"), "{timeline}");

    let moves = world.exec_ok(1, &format!("cluster timeline --kind moved --node {second}"));
    assert!(
        moves.contains("drained") && !moves.contains("deleted"),
        "{moves}"
    );
}
