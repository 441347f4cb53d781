//! A cluster that goes through the same work every day does not grow.
//!
//! No node reboots, because that would hide what its heap has lost. A node fails by being paused instead.

use super::{DAY, SECOND, leap};
use rayos_base::seeds::short_or_long;
use rayos_base::time::Duration;
use rayos_kernel::registry::Lookup;
use rayos_kernel::storage::Storage;
use rayos_sim::segment::Segment;
use rayos_sim::{Settings, World, programs};
use std::collections::BTreeMap;

const NODES: usize = 3;
const SHOP: &str = "services:
  db: {image: 'app:1', restart: always, expose: [80], volumes: ['data:/data']}
volumes: {data: {}}
";
/// The time in which nodes regain their leases after a pause.
const RECOVERY: Duration = Duration::from_secs(4);
/// It is long enough for an election and for a lease to expire.
const OUTAGE: Duration = Duration::from_secs(8);
/// The number of rounds at the end in which a level must once be as low as it was early on.
const LATE_ROUNDS: u64 = 3;

/// How much is in use, by the node and the name of the table.
type Levels = BTreeMap<(usize, &'static str), u64>;

/// Makes `app:1` the name of a program that the cluster has never seen.
fn pull(world: &mut World, version: u64) {
    let mut program = programs::compile("web").unwrap();
    // A custom section of 10 bytes, whose name is `v`.
    program.extend([0, 10, 1, b'v']);
    program.extend(version.to_le_bytes());
    world.put_file(0, "app.wasm", &program).unwrap();
    world.exec_ok(0, "containers pull app.wasm app:1");
}

/// Waits until the project's container runs on a node other than `except`, and returns that node.
fn wait_for_host(world: &mut World, except: Option<usize>) -> usize {
    for _ in 0..30 {
        for node in (0..NODES).filter(|it| Some(*it) != except) {
            if world.exec_ok(node, "containers list").contains("running") {
                return node;
            }
        }
        world.run_for(SECOND);
    }
    panic!("{}", world.exec_ok(0, "schedule containers"));
}

fn run_round(world: &mut World, round: u64) {
    pull(world, 2 * round);
    world.exec_ok(0, "schedule apply shop.yml");
    world.exec_ok(0, &format!("storage snapshot project:shop s{round}"));
    if round > 1 {
        world.exec_ok(0, &format!("storage delete project:shop@s{}", round - 1));
    }

    pull(world, 2 * round + 1);
    world.exec_ok(0, "schedule apply shop.yml");
    world.exec_ok(0, "backup create local");

    let host = wait_for_host(world, None);
    world.pause(host, OUTAGE);
    world.run_for(OUTAGE);
    world.run_for(RECOVERY);
    wait_for_host(world, Some(host));

    world.exec_ok(0, "project delete shop");
    leap(world, DAY);
    world.run_for(RECOVERY);
    // Unused programs expire only while a node has a leader, which it may not have right after a leap.
    for node in 0..NODES {
        world.exec_ok(node, "containers images prune");
    }
}

fn measure(world: &mut World) -> Levels {
    let mut levels = Levels::new();
    for node in 0..NODES {
        let files = world.exec_ok(node, "ls images");
        levels.insert((node, "programs"), files.matches(".wasm").count() as u64);
        levels.insert((node, "heap"), world.machine(node).heap.used_bytes() as u64);

        let cx = world.kernel(node).cx();
        let pool = cx.get::<Storage>().volumes.view();
        levels.insert((node, "pool"), pool.used_bytes);
        for usage in cx.usages() {
            // A ring drops its oldest entries when it is full, and the index of a log drops every second one.
            if !usage.is_ring && usage.name != "LOG_INDEX_MAX" {
                levels.insert((node, usage.name), usage.used.unwrap_or(0));
            }
        }
    }
    levels
}

/// A number of entries must not grow at all. A number of bytes may grow a little, because counters get more digits, and
/// because rings and histories are still filling.
fn growth_max(name: &str) -> u64 {
    match name {
        "heap" | "pool" => 1 << 20,
        "CONFIG_BYTES_MAX" => 256,
        _ if name.contains("BYTES") => 128 << 10,
        _ => 0,
    }
}

#[test]
fn rounds_of_update_snapshot_backup_failover_and_down_leave_nothing_behind() {
    let early_rounds = short_or_long(3, 100);
    let rounds = short_or_long(7, 1000);
    let nodes = Settings::founding_nodes(&Segment::new(0), NODES, "");
    let world = &mut World::with_formatted_disks(nodes, SECOND);
    world.exec_ok(0, "diststore start");
    world.run_for(SECOND);
    world.exec_ok(0, "backup target add local backups --keep 2");
    world.put_file(0, "shop.yml", SHOP.as_bytes()).unwrap();

    // Buffers and logs fill and empty. So compare the highest early level with the lowest late one.
    let mut early = Levels::new();
    let mut late = Levels::new();
    for round in 1..=rounds {
        println!("round {round}");
        run_round(world, round);
        for (table, level) in measure(world) {
            if round <= early_rounds {
                let highest = early.entry(table).or_insert(level);
                *highest = level.max(*highest);
            } else if round > rounds - LATE_ROUNDS {
                let lowest = late.entry(table).or_insert(level);
                *lowest = level.min(*lowest);
            }
        }
    }

    let mut grown = Vec::new();
    for ((node, name), after) in late {
        let before = early.get(&(node, name)).copied().unwrap_or(0);
        if after > before + growth_max(name) {
            grown.push(format!("node {node}: {name} from {before} to {after}"));
        }
    }
    assert!(grown.is_empty(), "{grown:#?}");
}
