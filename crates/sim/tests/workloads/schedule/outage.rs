//! Nodes that return late, `schedule rebalance`, and `poweroff --cluster`.

use super::kernels::{containers, empty_cluster};
use crate::assert_contains;
use rayos_base::machine::PowerAction;
use rayos_base::time::Duration;
use rayos_sim::segment::Segment;
use rayos_sim::{World, programs};

fn wait(world: &mut World, seconds: u64) {
    world.run_for(Duration::from_secs(seconds));
}

/// Returns a cluster in which each node runs one replica of `web`.
fn cluster(lan: &Segment) -> World {
    let mut world = empty_cluster(lan);
    let program = programs::compile("sleep").unwrap();
    world.put_file(0, "sleep.wasm", &program).unwrap();
    world.exec_ok(0, "schedule run sleep.wasm -m 128K --name web --replicas 3");
    wait(&mut world, 4);
    assert_eq!(placement(&mut world).map(|it| it.len()), [1, 1, 1]);
    world
}

/// The names of the service's containers that run on a node.
fn running(world: &mut World, node: usize, service: &str) -> Vec<String> {
    let table = &containers(world, node).table;
    let names = (1..20).map(|id| format!("{service}-{id}"));
    let is_alive = |name: &String| {
        let container = table.find_scheduled(name);
        container.is_some_and(|it| it.is_alive())
    };
    names.filter(is_alive).collect()
}

fn placement(world: &mut World) -> [Vec<String>; 3] {
    [0, 1, 2].map(|node| running(world, node, "web"))
}

/// Cuts the power of each node as soon as it asks for that, and calls `check` after every event until then.
fn finish_power_off(world: &mut World, mut check: impl FnMut(&mut World)) {
    let mut on = vec![0, 1, 2];
    let is_off = world.run_until(Duration::from_secs(20), |world| {
        check(world);
        on.retain(|&node| {
            let has_asked = world.machine(node).power_actions == [PowerAction::PowerOff];
            if has_asked {
                world.crash(node);
            }
            !has_asked
        });
        on.is_empty()
    });
    assert!(is_off, "nodes {on:?} are still on");
}

#[test]
fn nothing_moves_when_the_last_port_of_a_switch_returns_30_s_late() {
    let lan = Segment::new(0);
    let mut world = cluster(&lan);
    let before = placement(&mut world);
    for outage_s in [1, 5] {
        (0..3).for_each(|port| lan.set_link(port, false));
        wait(&mut world, outage_s);
        (0..2).for_each(|port| lan.set_link(port, true));
        wait(&mut world, 30);
        assert_contains(&world.exec(0, "status problems").text, "node 3 is not back");

        lan.set_link(2, true);
        wait(&mut world, 8);
        assert_eq!(placement(&mut world), before);
    }
}

#[test]
fn a_rebalance_does_not_replace_containers_that_cannot_migrate() {
    let mut world = cluster(&Segment::new(0));
    world.crash(2);
    wait(&mut world, 5);
    world.restart(2);
    wait(&mut world, 5);
    let before = placement(&mut world);
    assert!(before[2].is_empty());

    assert_eq!(world.exec_ok(0, "schedule rebalance"), "none\n");
    wait(&mut world, 2);
    assert_eq!(placement(&mut world), before);
}

#[test]
fn a_cluster_powers_off_in_order_and_waits_for_its_last_node() {
    let mut world = cluster(&Segment::new(0));
    let before = placement(&mut world);
    for options in ["--name db --node 1", "--name app --node 2 --depends-on db"] {
        world.exec_ok(0, &format!("schedule run sleep.wasm -m 128K {options}"));
    }
    wait(&mut world, 3);

    world.feed(0, b"poweroff --cluster\n");
    let mut has_db_run_alone = false;
    finish_power_off(&mut world, |world| {
        let has_db = !running(world, 0, "db").is_empty();
        let has_app = !running(world, 1, "app").is_empty();
        assert!(has_db || !has_app, "the database has stopped first");
        has_db_run_alone |= has_db && !has_app;
    });
    assert!(has_db_run_alone);

    world.restart(0);
    wait(&mut world, 5);
    world.restart(1);
    wait(&mut world, 20);
    assert_eq!(running(&mut world, 1, "app").len(), 1);
    assert_contains(&world.exec(0, "status problems").text, "cluster drain 3");

    world.restart(2);
    wait(&mut world, 8);
    assert_eq!(placement(&mut world), before);
    assert!(
        !world
            .exec(0, "status problems")
            .text
            .contains("cluster drain 3")
    );
}

#[test]
fn the_containers_of_a_node_that_stays_off_after_a_power_off_start_after_5_minutes() {
    let mut world = cluster(&Segment::new(0));
    assert_contains(&world.exec_ok(1, "poweroff --cluster"), "powering off");
    finish_power_off(&mut world, |_| {});

    (0..2).for_each(|node| world.restart(node));
    let count = |world: &mut World| running(world, 0, "web").len() + running(world, 1, "web").len();
    wait(&mut world, 290);
    assert_eq!(count(&mut world), 2);
    wait(&mut world, 25);
    assert_eq!(count(&mut world), 3);

    // The node does not follow its old request when it returns at last.
    world.restart(2);
    wait(&mut world, 8);
    assert!(world.machine(2).power_actions.is_empty());
    assert_eq!(count(&mut world), 3);
    assert!(running(&mut world, 2, "web").is_empty());
}

#[test]
fn a_drain_starts_the_containers_of_a_node_that_never_returns_from_a_power_off() {
    let mut world = cluster(&Segment::new(0));
    assert_contains(&world.exec_ok(1, "poweroff --cluster"), "powering off");
    finish_power_off(&mut world, |_| {});

    (0..2).for_each(|node| world.restart(node));
    wait(&mut world, 8);
    let count = |world: &mut World| running(world, 0, "web").len() + running(world, 1, "web").len();
    assert_eq!(count(&mut world), 2);

    world.exec_ok(0, "cluster drain 3");
    wait(&mut world, 4);
    assert_eq!(count(&mut world), 3);
}
