//! One survivor becomes a new cluster, and the old nodes stay out of it.

use super::admission::{admit_line, install, with_sticks_on};
use crate::assert_contains;
use rayos_base::time::Duration;
use rayos_sim::segment::Segment;
use rayos_sim::{DiskSettings, Settings, SimTpm, TpmSettings, World, programs};

const SECOND: Duration = Duration::from_secs(1);
/// Longer than it takes to notice that a node is gone.
const OUTAGE: Duration = Duration::from_secs(4);
const IN_PROGRESS: &str = "a rescue is in progress";

/// Boots the founders and fills them. The machines after them have the numbers in `spares` and the same key, and are off.
///
/// The keys `bar` and `b` are in shard 1, `foo` and `a` in shard 2.
fn cluster(founders: usize, spares: &[u8]) -> World {
    let lan = Segment::new(0);
    let mut machines = Settings::founding_nodes(&lan, founders, "");
    for (seed, number) in (100..).zip(spares) {
        let mut spare = Settings::cluster_node(&lan, seed, "");
        spare.command_line = machines[0]
            .command_line
            .replace("node=1", &format!("node={number}"));
        machines.push(spare);
    }
    for machine in &mut machines {
        // The log of a smaller disk has room for only one more shard.
        machine.disks = vec![DiskSettings::ssd(128)];
    }

    let mut world = World::new(machines);
    (founders..founders + spares.len()).for_each(|node| world.crash(node));
    world.run_for(SECOND);
    (0..founders).for_each(|node| world.format_disk(node, "disk0"));
    wait_for(&mut world, 0, "cluster keys", "node key", founders - 1);

    for line in [
        "shard resize 2",
        "kv set bar lower",
        "kv set foo upper",
        "firewall add deny in tcp port 4711",
        "diststore start",
        "diststore put notes/a object",
        "storage create shared --type distributed --size 256K",
        "storage write shared 0 blocks",
    ] {
        world.exec_ok(1, line);
    }

    wait_for(
        &mut world,
        0,
        "diststore status | match state",
        "healthy",
        1,
    );
    world
}

#[track_caller]
pub(super) fn wait_for(world: &mut World, node: usize, line: &str, part: &str, count: usize) {
    let is_shown = (0..60).any(|_| {
        world.run_for(SECOND);
        world.exec(node, line).text.matches(part).count() == count
    });
    assert!(is_shown, "{line}: {}", world.exec(node, line).text);
}

/// Turns off the `lost` nodes, and returns the command that confirms the rescue.
fn lose(world: &mut World, lost: &[usize], survivor: usize) -> String {
    lost.iter().for_each(|node| world.crash(*node));
    world.run_for(OUTAGE);
    let shown = world.exec_ok(survivor, "cluster rescue");
    assert_contains(&shown, "are lost, even acknowledged ones");
    shown.split_once("run: ").unwrap().1.trim().into()
}

pub(super) fn rescue(world: &mut World, lost: &[usize], survivor: usize) {
    let confirm = lose(world, lost, survivor);
    world.exec_ok(survivor, &confirm);
}

#[track_caller]
fn assert_has_everything(world: &mut World, node: usize) {
    for (line, expected) in [
        ("kv get bar", "lower"),
        ("kv get foo", "upper"),
        ("config export", "4711"),
        ("diststore get notes/a", "object"),
        ("storage read shared 0 --count 16", "blocks"),
    ] {
        wait_for(world, node, line, expected, 1);
    }
    world.exec_ok(node, "kv set b 1");
    world.exec_ok(node, "kv set a 1");
    world.exec_ok(node, "diststore put notes/b new");
}

#[test]
fn the_survivor_serves_all_that_it_had_and_two_blank_nodes_make_it_whole() {
    let mut world = cluster(3, &[2, 4]);
    let program = programs::compile("web").unwrap();
    world.put_file(1, "web.wasm", &program).unwrap();
    world.exec_ok(
        1,
        "schedule run web.wasm --expose 80 --replicas 3 --memory 512K",
    );
    wait_for(&mut world, 0, "ps | where state=ready", "ready", 3);
    let confirm = lose(&mut world, &[1, 2], 0);
    assert_contains(&world.exec(0, "status").text, "cluster rescue");
    world.exec_ok(0, &confirm);
    assert_has_everything(&mut world, 0);
    world.exec_ok(0, "storage write shared 128K more");
    let ready_there = "ps | where node=1 | where state=ready";
    wait_for(&mut world, 0, ready_there, "ready", 3);

    for spare in [3, 4] {
        world.restart(spare);
        world.run_for(SECOND);
        world.format_disk(spare, "disk0");
        let join = world.exec_ok(0, "cluster add");
        world.exec_ok(spare, join.trim());
    }
    wait_for(&mut world, 0, "raft nodes", "voter", 3);
    wait_for(
        &mut world,
        0,
        "diststore status | match state",
        "healthy",
        1,
    );
    world.run_for(OUTAGE);

    // The new nodes have everything, and keep an old one out by themselves.
    world.crash(0);
    world.restart(2);
    wait_for(&mut world, 2, "status problems", "from before a rescue", 1);
    wait_for(
        &mut world,
        3,
        "status problems",
        "node 3 at 10.77.0.3 is from before",
        1,
    );
    assert_has_everything(&mut world, 3);
    wait_for(&mut world, 3, "raft nodes", "voter", 3);
}

#[test]
fn power_cuts_and_an_old_quorum_do_not_spoil_a_rescue() {
    let mut world = cluster(3, &[]);
    let confirm = lose(&mut world, &[1, 2], 0);
    // The command listens for ten seconds before it begins.
    assert!(
        world
            .try_exec(0, &confirm, Duration::from_millis(10_020))
            .is_none()
    );
    world.crash(0);
    (1..3).for_each(|node| world.restart(node));
    wait_for(&mut world, 1, "kv set foo stale", "OK", 1);

    world.restart(0);
    let mut cuts = 0;
    let mut micros = 1000;
    while world.exec(0, "status problems").text.contains(IN_PROGRESS) {
        assert!(micros < 20_000_000, "the rescue does not end");
        world.run_for(Duration::from_micros(micros));
        world.power_cycle(0);
        micros += micros / 2;
        cuts += 1;
    }
    assert!(cuts > 5, "{cuts}");

    wait_for(
        &mut world,
        0,
        "status problems",
        "from before the rescue",
        2,
    );
    for old in 1..3 {
        wait_for(
            &mut world,
            old,
            "status problems",
            "from before a rescue",
            1,
        );
        assert!(!world.exec(old, "kv set foo split").has_succeeded);
        assert_contains(&world.exec(old, "cluster rescue").text, "already rescued");
    }
    assert_has_everything(&mut world, 0);
    wait_for(&mut world, 0, "raft nodes", "voter", 1);
    world.exec_ok(0, "bft append rescued");
}

#[test]
fn a_rescue_is_refused_while_a_quorum_exists() {
    let mut world = cluster(3, &[]);
    assert_contains(&world.exec(0, "cluster rescue").text, "has a quorum");
    let confirm = lose(&mut world, &[1, 2], 0);
    assert_contains(&world.exec(0, "cluster rescue 00000000").text, "wrong code");
    // A node comes back just after the confirmation.
    world.feed(0, format!("{confirm}\n").as_bytes());
    world.run_for(SECOND);
    world.restart(1);
    assert!(!world.read_answer(0, OUTAGE).unwrap().has_succeeded);
    wait_for(&mut world, 1, "kv set foo again", "OK", 1);
    wait_for(&mut world, 0, "raft nodes", "voter", 3);
}

#[test]
fn a_shard_that_the_survivor_lacks_is_reported_and_starts_empty() {
    let mut world = cluster(4, &[]);
    (0..2).for_each(|node| world.crash(node));
    world.run_for(OUTAGE);
    assert_contains(
        &world.exec(3, "cluster rescue").text,
        "node 3 still answers",
    );
    let confirm = lose(&mut world, &[2], 3);
    let shown = world.exec_ok(3, "cluster rescue");
    let missing = shown
        .lines()
        .find(|it| it.starts_with("missing store shards"));
    assert!(missing.is_some_and(|it| it.ends_with(" 1")), "{shown}");
    // After a boot without a quorum, the node has applied nothing of its log.
    world.power_cycle(3);
    let confirm_again = lose(&mut world, &[], 3);
    assert_eq!(confirm, confirm_again);
    world.exec_ok(3, &confirm);
    let log = world.exec_ok(3, "log warn | where source=rescue");
    assert_contains(&log, "shard 1 of the store is lost");
    assert_contains(&log, "shards of distributed storage are lost");
    assert_eq!(world.exec_ok(3, "kv get foo"), "upper\n");
    assert!(!world.exec(3, "kv get bar").text.contains("lower"));
    world.exec_ok(3, "kv set bar again");
    world.exec_ok(3, "diststore put notes/b new");
}

/// Creates the volume `wide` on the first three nodes. Each attempt gets another placement.
fn create_away_from_node_4(world: &mut World) {
    world.exec_ok(0, "diststore attach shared; storage delete shared");
    for _ in 0..20 {
        world.exec_ok(0, "storage create wide --type distributed --size 16M");
        if world.exec_ok(0, "diststore volumes").contains("1,2,3") {
            world.exec_ok(0, "storage write wide 0 precious");
            world.run_for(SECOND);
            return;
        }
        world.exec_ok(0, "storage delete wide");
    }
    panic!("node 4 gets a replica of every volume");
}

#[test]
fn a_volume_that_the_survivor_lacks_is_reported_and_fails_to_read() {
    let mut world = cluster(4, &[]);
    create_away_from_node_4(&mut world);
    let confirm = lose(&mut world, &[0, 1, 2], 3);
    assert_contains(&world.exec_ok(3, "cluster rescue"), "wide");
    world.exec_ok(3, &confirm);
    world.power_cycle(3);
    wait_for(&mut world, 3, "status problems", "wide was lost", 1);
    world.run_for(OUTAGE);
    let read = "storage read wide 0 --count 16";
    assert_contains(&world.exec(3, read).text, "lost in a rescue");

    world.exec_ok(3, "storage delete wide");
    world.exec_ok(3, "storage create wide --type distributed --size 16M");
    world.exec_ok(3, read);
    wait_for(&mut world, 3, "status problems", "wide was lost", 0);
}

#[test]
fn a_survivor_keeps_a_log_that_is_damaged_before_the_rescue_and_is_rescued_again() {
    let mut world = cluster(3, &[]);

    // Fill the log until it is compacted, so that no snapshot behind the damage replaces the records before it.
    let snapshot = |world: &mut World| world.exec_ok(0, "raft status | where key=last_index");
    let before = snapshot(&mut world);
    // Each growth rewrites the map.
    let mut sizes = 1..200;
    while snapshot(&mut world) == before {
        let size = sizes.next().expect("a snapshot");
        world.exec_ok(0, &format!("storage resize shared --size {size}M"));
    }
    world.run_for(SECOND);

    world.exec_ok(0, "kv set b doomed-value");
    rescue(&mut world, &[1, 2], 0);

    // The catalog forgets this volume, but the pool keeps its image.
    let create = "storage create late --type distributed --size 1M";
    world.exec_ok(0, create);
    world.exec_ok(0, "storage write late 0 secret");
    world.exec_ok(0, "storage write shared 128K first");

    super::admission::lose_records(&mut world, 0, "raft", b"doomed-value");
    wait_for(&mut world, 0, "status problems", "cluster rescue", 1);
    rescue(&mut world, &[], 0);
    assert_has_everything(&mut world, 0);

    world.exec_ok(0, "storage write shared 128K second");
    let block = world.exec_ok(0, "storage read shared 128K --count 16");
    assert_contains(&block, "second");

    world.exec_ok(0, create);
    assert!(
        !world
            .exec_ok(0, "storage read late 0 --count 6")
            .contains("secret")
    );

    world.restart(1);
    wait_for(&mut world, 1, "status problems", "from before a rescue", 1);
}

/// Rescues the first of three nodes, and lets the others hear of it.
fn with_fenced_nodes() -> World {
    let mut world = cluster(3, &[]);
    rescue(&mut world, &[1, 2], 0);
    for old in 1..3 {
        world.restart(old);
        wait_for(
            &mut world,
            old,
            "status problems",
            "from before a rescue",
            1,
        );
    }
    world.run_for(SECOND);
    world
}

#[test]
fn old_nodes_stay_fenced_without_the_new_cluster_until_their_own_rescue() {
    let mut world = with_fenced_nodes();
    world.crash(0);
    (1..3).for_each(|old| world.power_cycle(old));
    world.run_for(Duration::from_secs(40));
    assert!(!world.exec(1, "kv set foo split").has_succeeded);
    let confirm = lose(&mut world, &[2], 1);
    assert_contains(&world.exec_ok(1, "cluster rescue"), "already rescued");
    world.exec_ok(1, &confirm);
    wait_for(&mut world, 1, "kv get bar", "lower", 1);
    wait_for(&mut world, 1, "status problems", "from before a rescue", 0);
}

#[test]
fn a_formatted_node_with_the_old_key_joins_by_a_token() {
    let mut world = with_fenced_nodes();
    world.format_disk(1, "disk0");
    world.power_cycle(1);
    wait_for(&mut world, 1, "status problems", "from before a rescue", 1);
    let join = world.exec_ok(0, "cluster add");
    world.exec_ok(1, join.trim());
    world.run_for(OUTAGE);
    world.power_cycle(1);
    wait_for(&mut world, 1, "kv set foo again", "OK", 1);
}

#[test]
fn status_names_a_backup_whose_node_is_lost() {
    let mut world = cluster(3, &[]);
    world.exec_ok(0, "backup target add daily backups --every 60m --node 2");
    rescue(&mut world, &[1, 2], 0);
    wait_for(&mut world, 0, "status problems", "daily runs on", 1);
    world.exec_ok(0, "backup target add daily backups --node 1");
    wait_for(&mut world, 0, "status problems", "daily runs on", 0);
}

#[test]
fn a_backup_leaves_out_what_a_rescue_has_lost() {
    let mut world = cluster(4, &[]);
    create_away_from_node_4(&mut world);
    // Sixteen objects share a shard.
    for number in 0..100 {
        world.exec_ok(3, &format!("diststore put notes/{number} object"));
    }
    let confirm = lose(&mut world, &[0, 1, 2], 3);
    world.exec_ok(3, &confirm);
    world.exec_ok(3, "backup target add daily backups --node 4");
    let created = world.exec(3, "backup create daily").text;
    assert_contains(&created, "error: backup 1 is incomplete");
    assert_contains(&created, "left out: volume wide");
    assert_contains(&created, "left out: objects that were lost");
}

#[test]
fn a_rescue_keeps_a_ledger_whose_key_is_locked() {
    let mut world = with_sticks_on(&Segment::new(0), 2, "");
    let boot_with = |world: &mut World, tpm: Option<SimTpm>| {
        let machine = world.machine(0);
        machine.settings.tpm = tpm.is_some().then(TpmSettings::default);
        machine.tpm = tpm;
        world.power_cycle(0);
        world.run_for(OUTAGE);
    };
    boot_with(&mut world, Some(SimTpm::new(TpmSettings::default(), 9)));
    (0..2).for_each(|machine| install(&mut world, machine));
    world.run_for(OUTAGE);
    let admit = admit_line(&mut world, 1);
    world.exec_ok(0, &admit);
    world.run_for(OUTAGE);
    world.exec_ok(0, "bft append precious");

    let tpm = world.machine(0).tpm.take();
    boot_with(&mut world, None);
    assert_contains(&world.exec(0, "bft append more").text, "cannot sign");
    let confirm = lose(&mut world, &[1], 0);
    world.exec_ok(0, &confirm);
    boot_with(&mut world, tpm);
    assert_contains(&world.exec_ok(0, "bft entries"), "precious");
}
