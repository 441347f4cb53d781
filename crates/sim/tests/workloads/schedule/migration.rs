//! Live migration between whole kernels, with nodes that fail at each stage of it.

use super::kernels::{containers, empty_cluster};
use rayos_base::time::Duration;
use rayos_kernel::cluster::Cluster;
use rayos_kernel::registry::Lookup;
use rayos_sim::segment::{Faults, Segment};
use rayos_sim::{World, programs};
use std::collections::{BTreeMap, BTreeSet};

/// Creates a cluster in which `program` runs on the first machine as `one-1`.
fn cluster_with(lan: &Segment, program: &[u8], options: &str) -> World {
    let mut world = empty_cluster(lan);
    world.put_file(2, "one.wasm", program).unwrap();
    world.exec_ok(2, &format!("schedule run one.wasm {options}"));
    world.run_for(Duration::from_secs(3));
    world
}

/// Records which instances of the `pulse` program have produced output, and in what order.
#[derive(Default)]
struct History {
    output_bytes: BTreeMap<(usize, &'static str), u64>,
    sequence: Vec<(usize, &'static str)>,
}

impl History {
    fn observe(&mut self, world: &mut World) {
        for instance @ (node, name) in
            (0..3).flat_map(|node| [(node, "one-1"), (node, "one-2"), (node, "one-3")])
        {
            let container = containers(world, node).table.find_scheduled(name);
            let output_bytes = container.map_or(0, |it| it.stdout.total);
            if output_bytes
                > self
                    .output_bytes
                    .insert(instance, output_bytes)
                    .unwrap_or(0)
                && self.sequence.last() != Some(&instance)
            {
                assert!(
                    !self.sequence.contains(&instance),
                    "{instance:?} runs again after {:?}",
                    self.sequence
                );
                self.sequence.push(instance);
            }
        }
    }

    fn record(&mut self, world: &mut World, seconds: u64) {
        world.run_until(Duration::from_secs(seconds), |world| {
            self.observe(world);
            false
        });
    }
}

#[derive(Clone, Copy, Debug)]
enum Failure {
    Crash(usize),
    Reboot(usize),
    CutOff(usize),
    /// Cuts only the link between source and destination.
    Cut,
}

/// Returns the number of messages that the source and the destination have exchanged.
fn messages(world: &mut World) -> u64 {
    let sent = [(0, 2), (1, 1)].map(|(machine, peer)| {
        let mut peers = world.kernel(machine).cx().get::<Cluster>().peers();
        peers.find(|it| it.node == peer).unwrap().counters.sent
    });
    sent.iter().sum()
}

/// Injects `failure` at the given tick, counting only ticks in which the source or the destination sends. Returns the
/// machine on which the container survived, if any. If the migration ends first, returns `Err` with the tick count.
fn fail_at(failure: Failure, tick: usize) -> Result<Option<usize>, usize> {
    println!("{failure:?} at {tick}");
    let lan = Segment::new(0);
    let mut history = History::default();
    let mut world = cluster_with(&lan, &programs::compile("pulse").unwrap(), "--exclusive");

    // With node 3 as leader, the other two exchange only migration messages.
    world.exec(2, "raft transfer 3");
    history.record(&mut world, 1);

    world.feed(2, b"schedule migrate one 2\n");
    let mut ticks = BTreeSet::new();
    world.run_until(Duration::from_secs(1), |world| {
        history.observe(world);
        ticks.insert(messages(world));
        ticks.len() > tick
    });
    if ticks.len() <= tick {
        return Err(ticks.len());
    }

    let cut = |one, other| {
        lan.cut(one, other);
        lan.cut(other, one);
    };
    match failure {
        Failure::Crash(node) | Failure::Reboot(node) => world.crash(node),
        Failure::CutOff(node) => [1 - node, 2].into_iter().for_each(|other| cut(node, other)),
        Failure::Cut => cut(0, 1),
    }
    if !matches!(failure, Failure::Reboot(_)) {
        history.record(&mut world, 7);
    }

    match failure {
        Failure::Crash(node) | Failure::Reboot(node) => world.restart(node),
        _ => lan.heal(),
    }
    history.record(&mut world, 5);

    let before = history.output_bytes.clone();
    let last = *history.sequence.last().unwrap();
    history.record(&mut world, 1);
    let status = world.exec_ok(2, "schedule; schedule containers; schedule migration");
    assert!(
        status.contains("running") && history.output_bytes[&last] > before[&last],
        "{status}"
    );

    for node in (0..3).filter(|it| *it != last.0) {
        assert_eq!(world.exec_ok(node, "containers"), "none\n");
    }
    Ok((last.1 == "one-1").then_some(last.0))
}

fn migration_ticks() -> Vec<usize> {
    (0..fail_at(Failure::Cut, usize::MAX).unwrap_err()).collect()
}

/// Finds the first tick at which a cut link no longer leaves the container on its source.
fn hand_over_tick(ticks: &[usize]) -> usize {
    ticks.partition_point(|tick| fail_at(Failure::Cut, *tick).unwrap() == Some(0))
}

#[test]
fn a_container_never_runs_twice_if_the_link_is_cut_in_its_migration() {
    let ticks = migration_ticks();
    // If the link is cut before the hand-over, the container stays on the source. If it is cut during the hand-over,
    // the container is lost. Otherwise the container runs on the destination.
    let handed = hand_over_tick(&ticks);
    assert!(handed > 0);
    let has_moved = |tick: &usize| fail_at(Failure::Cut, *tick).unwrap() == Some(1);
    assert!(ticks[handed..].iter().any(has_moved));
}

#[test]
#[ignore = "it simulates a cluster for each kind and time of failure"]
fn a_container_never_runs_twice_whenever_a_node_fails_in_its_migration() {
    let ticks = migration_ticks();
    let handed = hand_over_tick(&ticks);
    let host = |failure, tick: &usize| fail_at(failure, *tick).unwrap();
    for kind in [Failure::CutOff, Failure::Reboot, Failure::Crash] {
        for failure in [0, 1].map(kind) {
            let ticks = ticks
                .iter()
                .filter(|it| it.abs_diff(handed) <= 4 || *it % 4 == 0);
            let hosts: Vec<_> = ticks.map(|it| host(failure, it)).collect();
            println!("{failure:?}: {hosts:?}");
        }
    }
}

#[test]
fn an_outgoing_connection_migrates_with_its_container() {
    // Patch `pulse` to write to the third node's echo service instead of stdout.
    let imports = r#"(import "wasi_snapshot_preview1" "sock_open" (func $open (param i32 i32 i32) (result i32)))
        (import "wasi_snapshot_preview1" "sock_connect" (func $connect (param i32 i32 i32) (result i32)))
        (data (i32.const 16) "\18\00\00\00\04\00\00\00\0a\4d\00\03") (memory "#;
    let dial = "(drop (call $open (i32.const 1) (i32.const 2) (i32.const 32)))
        (drop (call $connect (i32.const 4) (i32.const 16) (i32.const 7))) (memory.fill";
    let text = include_str!("../../../programs/pulse.wat")
        .replace("(memory ", imports)
        .replace("(memory.fill", dial)
        .replace("$write (i32.const 1)", "$write (i32.const 4)");
    let mut world = cluster_with(
        &Segment::new(0),
        &wat::parse_str(text).unwrap(),
        "--connect 10.77.0.3:7 --replicas 0",
    );
    world.exec_ok(2, "net serve echo; schedule scale one 1");
    world.run_for(Duration::from_secs(3));
    for node in [1, 2, 0] {
        world.exec_ok(2, &format!("schedule migrate one {}", node + 1));
        world.run_for(Duration::from_secs(2));
        let container = containers(&mut world, node).table.find_scheduled("one-1");
        let bytes = container.unwrap().network.meter.bytes;
        assert!(bytes > 60, "{bytes} bytes went there and back");
    }
}

#[test]
fn a_large_memory_takes_tcp_unless_a_firewall_blocks_it() {
    let text = include_str!("../../../programs/pulse.wat")
        .replace(r#""memory") 2"#, r#""memory") 16"#)
        .replace("80000", "1000000");
    let mut world = cluster_with(&Segment::new(0), &wat::parse_str(text).unwrap(), "");
    for (source, destination, is_blocked) in [(0, 2, false), (1, 1, true)] {
        if is_blocked {
            world.exec_ok(source, "firewall add deny in tcp port 7077");
        }
        world.exec_ok(2, &format!("schedule migrate one {destination}"));
        world.run_for(Duration::from_secs(2));
        let mut peers = world.kernel(source).cx().get::<Cluster>().peers();
        let datagrams = peers.find(|it| it.node == destination).unwrap().counters;
        assert_eq!(datagrams.sent_bytes > 1_000_000, is_blocked);
    }
}

#[test]
fn memory_files_and_a_connection_migrate_over_a_bad_network() {
    let lan = Segment::new(0);
    let mut world = cluster_with(&lan, &programs::compile("visits").unwrap(), "--expose 80");
    lan.set_faults(Faults {
        loss_one_in: 20,
        duplicate_one_in: 20,
        reorder_one_in: 10,
        ..Faults::default()
    });
    // The client's node takes each role in turn: the source of a migration, a bystander, and the destination.
    for count in 1..10 {
        let page = world.exec_ok(0, "net fetch http://one.mesh:8000/");
        assert!(
            page.contains(&format!("visits {count} {count} {count}")),
            "{count}: {page}"
        );
        world.exec_ok(2, &format!("schedule migrate one {}", count % 3 + 1));
    }
}

#[test]
fn a_program_that_only_claims_to_be_prepared_harms_nothing_else() {
    let pulse = include_str!("../../../programs/pulse.wat");
    let returns = "(if (global.get $state) (then return))";
    for lie in [
        "",
        "(if (global.get $state) (then (i32.store (global.get 1) (i32.const -1)) return))",
        "(if (global.get $state) (then (drop (memory.grow (i32.const 1))) unreachable))",
    ] {
        let program = wat::parse_str(pulse.replace(returns, lie)).unwrap();
        let mut world = cluster_with(&Segment::new(0), &program, "--restart always");
        let answer = world.exec(2, "schedule migrate one 2").text;
        assert!(answer.contains("the container has stopped"), "{answer}");
        world.run_for(Duration::from_secs(3));
        assert!(world.exec_ok(0, "containers").contains("running"));
        assert_eq!(world.exec_ok(1, "containers"), "none\n");
    }
}

#[test]
fn a_program_that_traps_as_it_resumes_has_failed_on_the_destination() {
    let pulse = include_str!("../../../programs/pulse.wat");
    let entry = r#"(func (export "_start")"#;
    let trap = format!("{entry} (if (global.get $state) (then unreachable))");
    let program = wat::parse_str(pulse.replace(entry, &trap)).unwrap();
    let mut world = cluster_with(&Segment::new(0), &program, "--restart always");

    world.exec(2, "schedule migrate one 2");
    world.run_for(Duration::from_secs(1));
    let warnings = world.exec_ok(1, "log warn");
    assert!(warnings.contains("one-1: "), "{warnings}");
}

#[test]
fn poweroff_drains_its_node_if_the_others_have_capacity() {
    let mut world = cluster_with(&Segment::new(0), &programs::compile("pulse").unwrap(), "");
    world.exec_ok(0, "schedule drain 2; schedule drain 3");
    let error = world.exec(0, "poweroff --drain").text;
    assert!(
        error.contains("no other node has room for one-1"),
        "{error}"
    );
    let answer = world.exec_ok(0, "schedule undrain 3; poweroff --drain");
    assert!(answer.ends_with("powering off\n"), "{answer}");
    assert!(world.run_until(Duration::from_secs(2), |it| {
        !it.machine(0).power_actions.is_empty()
    }));
    world.crash(0);
    assert!(world.exec_ok(2, "containers").contains("one-1"));
}
