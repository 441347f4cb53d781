//! Machines that were installed without cluster settings become a cluster.

use rayos_base::disk::SECTOR_BYTES;
use rayos_base::seeds::short_or_long;
use rayos_base::time::Duration;
use rayos_kernel::registry::Lookup;
use rayos_kernel::storage::Storage;
use rayos_sim::boot::make_stick;
use rayos_sim::segment::Segment;
use rayos_sim::{DiskSettings, Settings, SimDisk, World, programs};

const SETTLE: Duration = Duration::from_secs(3);
const ENDED: &str = "ledger has ended";

/// Boots machines that have one network card, a blank disk and a stick.
fn with_sticks(count: usize) -> World {
    with_sticks_on(&Segment::new(0), count, "")
}

pub(super) fn with_sticks_on(lan: &Segment, count: usize, settings: &str) -> World {
    with_disks(lan, &vec![148; count], settings)
}

fn with_disks(lan: &Segment, mebibytes: &[u64], settings: &str) -> World {
    in_subnet("10.77.0", lan, mebibytes, settings)
}

fn in_subnet(subnet: &str, lan: &Segment, mebibytes: &[u64], settings: &str) -> World {
    let machines = (1..).zip(mebibytes).map(|(seed, size)| Settings {
        seed,
        command_line: format!("shell=framed ip={subnet}.{seed}/24 {settings}"),
        disks: vec![DiskSettings::ssd(*size), DiskSettings::ssd(1)],
        segments: vec![lan.clone()],
        screen_columns: Some(100),
        ..Settings::default()
    });
    let mut world = World::new(machines.collect());
    for machine in 0..mebibytes.len() {
        make_stick(&mut world.machine(machine).disks[1]);
    }
    world.run_for(SETTLE);
    world
}

pub(super) fn install(world: &mut World, machine: usize) {
    let plan = world.exec_ok(machine, "install disk0");
    let (_, command) = plan.split_once("run: ").expect("a command");
    world.exec_ok(machine, command.trim());
}

fn installed(count: usize) -> World {
    let mut world = with_sticks(count);
    (0..count).for_each(|machine| install(&mut world, machine));
    world.run_for(SETTLE);
    world
}

pub(super) fn admit_line(world: &mut World, machine: usize) -> String {
    world.exec_ok(machine, "cluster code").trim().into()
}

#[track_caller]
fn expect(world: &mut World, machine: usize, line: &str, text: &str) {
    let answer = world.exec(machine, line).text;
    assert!(answer.contains(text), "{line}: {answer}");
}

#[track_caller]
fn expect_once_on_screen(world: &mut World, text: &str) {
    let screen = world.machine(0).screen.as_ref().expect("a screen");
    let shown = String::from_utf8_lossy(screen.output());
    assert_eq!(shown.matches(text).count(), 1, "{shown}");
}

#[test]
fn the_screen_shows_the_next_step_and_no_report_shows_the_code() {
    let mut world = with_sticks(1);
    expect_once_on_screen(&mut world, "ok    10.77.0.1");
    expect_once_on_screen(&mut world, "install disk0");
    expect(&mut world, 0, "status", "install disk0");
    install(&mut world, 0);
    world.run_for(SETTLE);
    expect_once_on_screen(&mut world, "Remove the stick");
    expect_once_on_screen(&mut world, "ok    10.77.0.1");
    world.power_cycle(0);
    world.run_for(SETTLE);
    let line = admit_line(&mut world, 0);
    expect_once_on_screen(&mut world, &line);
    expect(&mut world, 0, &line, "own code");
    let (_, code) = line.split_once('=').expect("a code");
    for report in ["status", "log", "audit tail", "cluster nodes"] {
        assert!(!world.exec(0, report).text.contains(code), "{report}");
    }
    expect(&mut world, 0, "cluster status", "cluster create");
    expect(
        &mut world,
        0,
        "schedule vm a kernel=k",
        "run cluster create",
    );
    world.exec_ok(0, "cluster create");
    world.run_for(SETTLE);
    expect_once_on_screen(&mut world, "is node 1");
    expect(&mut world, 0, "cluster status", "cluster admit");
}

#[test]
fn a_single_node_grows_with_its_data_and_the_cluster_survives_a_power_cut() {
    let mut world = installed(3);
    world.exec_ok(0, "cluster create");
    world.exec_ok(0, "kv set greeting hello");
    world.power_cycle(0);
    world.run_for(SETTLE);
    expect(&mut world, 0, "cluster nodes", "10.77.0.3");
    for machine in [1, 2] {
        let line = admit_line(&mut world, machine);
        let admitted = format!("admitted node {}", machine + 1);
        expect(&mut world, machine - 1, &line, &admitted);
        world.run_for(SETTLE);
    }
    assert!(!world.exec_ok(0, "cluster nodes").contains("blank"));
    // This needs the registered keys of all three.
    world.exec_ok(2, "cluster rotate-key");
    world.run_for(SETTLE);
    world.crash(0);
    world.power_cycle(1);
    world.power_cycle(2);
    world.run_for(SETTLE);
    assert_eq!(world.exec_ok(2, "kv get greeting"), "hello\n");
}

fn admit(world: &mut World, machine: usize) {
    let line = admit_line(world, machine);
    world.exec_ok(0, &line);
    world.run_for(SETTLE);
}

/// Two nodes on an ordinary LAN. The first runs the program `visits` as `one-1`.
fn lan_with_container() -> World {
    let mut world = in_subnet("192.168.1", &Segment::new(0), &[148; 2], "");
    (0..2).for_each(|machine| install(&mut world, machine));
    world.run_for(SETTLE);
    world.exec_ok(0, "cluster create");
    let program = programs::compile("visits").unwrap();
    world.put_file(0, "one.wasm", &program).unwrap();
    world.exec_ok(0, "schedule run one.wasm --expose 80");
    world.run_for(SETTLE);
    admit(&mut world, 1);
    world
}

#[test]
fn a_connection_migrates_on_a_lan_that_has_the_clusters_address() {
    let mut world = lan_with_container();
    world.exec_ok(0, "cluster address add 192.168.1.50");
    world.run_for(SETTLE);
    // The second count is that of the requests on the mesh's connection.
    for (count, node) in [(1, 2), (2, 1), (3, 2)] {
        let page = format!("visits {count} {count} {count}");
        expect(&mut world, 0, "net fetch http://one.mesh:8000/", &page);
        world.exec_ok(0, &format!("schedule migrate one {node}"));
    }
}

#[test]
fn a_container_migrates_on_an_ordinary_lan() {
    let mut world = lan_with_container();
    let fetch = "net fetch http://one.mesh:8000/";
    expect(&mut world, 0, fetch, "visits 1 ");
    world.exec_ok(0, "schedule migrate one 2");
    world.run_for(SETTLE);
    expect(&mut world, 1, "containers", "one-1");
    expect(&mut world, 0, fetch, "visits 2 ");
}

#[test]
fn a_volume_of_the_first_node_outlives_it_once_two_more_have_joined() {
    let mut world = installed(3);
    world.exec_ok(0, "cluster create");
    let program = programs::compile("web").unwrap();
    let file = b"services: {db: {image: web.wasm, expose: [80], volumes: ['data:/data']}}\nvolumes: {data: {}}";
    world.put_file(0, "web.wasm", &program).unwrap();
    world.put_file(0, "shop.yml", file).unwrap();
    expect(
        &mut world,
        0,
        "schedule apply shop.yml",
        "started shop-db-1",
    );
    expect(&mut world, 0, "status problems", "has one copy");
    world.exec_ok(0, "mkdir seed; put seed/note hello");
    world.exec_ok(0, "containers volumes import shop-data seed");
    (1..3).for_each(|machine| admit(&mut world, machine));
    world.run_for(Duration::from_secs(10));
    expect(&mut world, 1, "diststore volumes", "healthy");
    world.crash(0);
    world.run_for(Duration::from_secs(15));
    expect(&mut world, 1, "schedule status", "running");
    let files = [1, 2].map(|it| world.exec(it, "containers volumes show shop-data").text);
    assert!(files.concat().contains("note"), "{files:?}");
}

#[test]
fn admitted_nodes_take_replicas_by_the_size_of_their_pools() {
    let mut world = with_disks(&Segment::new(0), &[148, 148, 240, 280], "");
    (0..4).for_each(|machine| install(&mut world, machine));
    world.run_for(SETTLE);
    world.exec_ok(0, "cluster create");
    world.exec_ok(0, "diststore start");
    world.exec_ok(0, "diststore put photos/note hello");
    (1..4).for_each(|machine| admit(&mut world, machine));
    world.run_for(SETTLE);
    let status = world.exec_ok(3, "status");
    assert!(!status.contains("distributed storage is"), "{status}");
    let nodes = world.exec_ok(3, "diststore nodes");
    let shards = |line: &str| line.split_whitespace().nth(2)?.parse().ok();
    let shards: Vec<u32> = nodes.lines().filter_map(shards).collect();
    assert!(
        matches!(shards[..], [100..156, 100..156, 256, 256]),
        "{nodes}"
    );
    world.crash(0);
    world.run_for(SETTLE);
    expect(&mut world, 3, "diststore get photos/note", "hello");
}

#[test]
fn a_node_keeps_its_identity_on_a_mirror_and_never_votes_from_a_stale_disk() {
    // With two nodes, every write needs the mirrored one.
    let mut world = installed(2);
    admit(&mut world, 1);
    let mirror = SimDisk::new(2, DiskSettings::ssd(96), 1);
    world.machine(1).disks.push(mirror);
    world.wake(1);
    world.run_for(SETTLE);
    world.format_disk(1, "disk2");
    world.exec_ok(1, "storage join disk2");
    world.run_for(SETTLE);
    let swap_disk = |world: &mut World, index: usize, other: &mut SimDisk| {
        world.crash(1);
        std::mem::swap(&mut world.machine(1).disks[index], other);
        world.restart(1);
        world.run_for(SETTLE);
    };

    let mut boot_disk = SimDisk::new(0, DiskSettings::ssd(148), 2);
    swap_disk(&mut world, 0, &mut boot_disk);
    expect(&mut world, 1, "status", "1 of 2 disks are missing");
    world.exec_ok(1, "storage degraded");
    world.run_for(SETTLE);
    world.exec_ok(1, "kv set greeting hello");

    swap_disk(&mut world, 2, &mut boot_disk);
    assert!(!world.exec(0, "kv set other value").has_succeeded);
    assert!(!world.exec(1, "cluster code").has_succeeded);
    swap_disk(&mut world, 2, &mut boot_disk);

    // A new boot disk takes over from the mirror.
    let plan = world.exec_ok(1, "install disk0");
    let (_, command) = plan.split_once("run: ").expect("a command");
    expect(&mut world, 1, command.trim(), "disk2 has a pool");
    world.exec_ok(1, "storage join disk0");
    world.run_for(SETTLE);
    let storage: &Storage = world.kernel(1).cx().get();
    assert!(storage.system_disk.layout().unwrap().boot.is_some());
    world.machine(1).disks.pop();
    world.wake(1);
    world.exec_ok(1, "kv set other value");
    world.power_cycle(1);
    world.run_for(SETTLE);
    expect(&mut world, 1, "kv get greeting", "hello");
}

pub(super) fn damage_records(world: &mut World, machine: usize, text: &[u8]) {
    world.run_for(SETTLE);
    let disk = &mut world.machine(machine).disks[0];
    let mut places = Vec::new();
    for (sector, bytes) in disk.durable_contents().chunks(SECTOR_BYTES).enumerate() {
        if bytes != [0; SECTOR_BYTES]
            && let Some(at) = bytes.windows(text.len()).position(|it| it == text)
        {
            places.push((sector as u64, at));
        }
    }
    for (sector, at) in places {
        disk.tamper(sector, |bytes| bytes[at] ^= 1);
    }
}

/// Damages the records that contain `text`, reboots, and accepts the loss in `log`.
pub(super) fn lose_records(world: &mut World, machine: usize, log: &str, text: &[u8]) {
    damage_records(world, machine, text);
    world.power_cycle(machine);
    world.run_for(SETTLE);
    let shown = world.exec_ok(machine, &format!("storage accept-loss {log}"));
    let (_, command) = shown.split_once("use the log again: ").expect("a command");
    world.exec_ok(machine, command.trim());
    world.run_for(SETTLE);
}

#[test]
fn a_damaged_log_is_kept_only_by_a_node_that_is_still_alone() {
    for has_grown in [false, true] {
        let mut world = installed(2);
        world.exec_ok(0, "cluster create");
        world.exec_ok(0, "cluster add");
        world.run_for(SETTLE);
        world.exec_ok(0, "kv set greeting hello");
        world.exec_ok(0, "kv set second doomed-value");
        world.exec_ok(0, "kv set third later");
        if has_grown {
            let line = admit_line(&mut world, 1);
            world.exec_ok(0, &line);
        }
        lose_records(&mut world, 0, "raft", b"doomed-value");
        if has_grown {
            expect(&mut world, 0, "log warn", "will resynchronise");
            // There is no quorum until it has.
            assert!(!world.exec(0, "lb create web 7000").has_succeeded);
        } else {
            expect(&mut world, 0, "kv get greeting", "hello");
        }
    }
}

#[test]
fn a_member_that_loses_its_settings_does_not_run_as_node_1() {
    let mut world = installed(2);
    let line = admit_line(&mut world, 1);
    world.exec_ok(0, &line);
    lose_records(&mut world, 1, "settings", b"enrollment");
    expect(&mut world, 1, "status", "lost its number");
    expect(&mut world, 1, "kv get greeting", "lost its number");
}

#[test]
fn a_code_that_was_written_down_works_after_the_pc_has_been_moved() {
    let mut world = installed(2);
    let line = admit_line(&mut world, 1);
    world.power_cycle(1);
    world.run_for(SETTLE);
    expect(&mut world, 0, &line, "admitted node 2");
}

#[test]
fn a_mistyped_or_outdated_code_leaves_a_node_blank() {
    let mut world = installed(2);
    let line = admit_line(&mut world, 1);
    let mut mistyped = line.clone();
    let wrong = if mistyped.pop() == Some('2') {
        '3'
    } else {
        '2'
    };
    mistyped.push(wrong);
    expect(&mut world, 0, &mistyped, "invalid CODE");
    world.exec_ok(1, "cluster code --new");
    world.run_for(SETTLE);
    world.power_cycle(1);
    world.run_for(SETTLE);
    expect(&mut world, 0, &line, "has that code");
    let line = admit_line(&mut world, 0);
    expect(&mut world, 1, &line, "admitted node 2");
}

#[test]
fn only_the_right_code_admits_a_node_and_only_once() {
    let mut world = installed(3);
    expect(
        &mut world,
        0,
        "cluster admit token=0000-0000-0000-0000",
        "has that code",
    );
    let line = admit_line(&mut world, 1);
    expect(&mut world, 0, &line, "admitted node 2");
    let unused = admit_line(&mut world, 2);
    world.exec_ok(2, "cluster create");
    // A foreign cluster captures neither a member nor a single node, even with its old code.
    expect(&mut world, 0, &unused, "has that code");
    expect(&mut world, 2, &line, "has that code");
}

#[test]
fn a_removed_node_is_blank_after_a_new_installation_and_gets_a_new_number() {
    let mut world = installed(2);
    let line = admit_line(&mut world, 1);
    world.exec_ok(0, &line);
    world.run_for(SETTLE);
    world.exec_ok(0, "cluster remove 2");
    install(&mut world, 1);
    world.run_for(SETTLE);
    world.power_cycle(1);
    world.run_for(SETTLE);
    let line = admit_line(&mut world, 1);
    expect(&mut world, 0, &line, "admitted node 3");
}

fn ledger_name(world: &mut World, machine: usize) -> String {
    let entry = world.exec_ok(machine, "bft append entry");
    let name = entry.lines().find_map(|it| it.strip_prefix("ledger"));
    name.expect("a name").trim().into()
}

fn join_ledger(world: &mut World, member: usize, newcomer: usize) {
    let name = ledger_name(world, member);
    let shown = world.exec_ok(newcomer, &format!("bft join {name}"));
    world.exec_ok(member, shown.lines().last().expect("a command"));
    world.run_for(SETTLE);
    assert_eq!(ledger_name(world, newcomer), name);
}

#[test]
fn the_end_of_the_ledger_is_reported_and_takes_force_if_it_was_used() {
    // The next test also ends an empty ledger.
    let cases = [(false, false), (true, false), (true, true)];
    for (is_used, is_shared) in cases.into_iter().skip(short_or_long(2, 0)) {
        let mut world = installed(3);
        (1..3).for_each(|machine| admit(&mut world, machine));
        if is_shared {
            join_ledger(&mut world, 0, 1);
        } else if is_used {
            world.exec_ok(0, "bft append entry");
        }
        world.run_for(SETTLE);
        for machine in [1, 2] {
            assert!(!world.exec_ok(machine, "bft status").contains(ENDED));
        }
        if is_used {
            expect(&mut world, 2, "cluster remove 1", "ledger ends without it");
            let answer = world.exec_ok(1, "cluster remove 1 --force");
            assert!(answer.contains("forced: the notary's ledger"), "{answer}");
        } else {
            world.exec_ok(1, "cluster remove 1");
        }
        world.run_for(SETTLE);
        for machine in [1, 2] {
            expect(&mut world, machine, "bft status", ENDED);
            expect(&mut world, machine, "bft append entry", ENDED);
            let status = world.exec(machine, "status problems").text;
            assert_eq!(status.contains(ENDED), is_used, "{status}");
        }
    }
}

#[test]
fn the_end_of_an_empty_ledger_is_not_in_the_status_although_the_one_before_a_rescue_was_used() {
    let mut world = installed(4);
    admit(&mut world, 1);
    world.exec_ok(0, "bft append entry");
    world.run_for(SETTLE);
    super::rescue::rescue(&mut world, &[0], 1);
    world.power_cycle(1);
    world.run_for(SETTLE);
    for machine in [2, 3] {
        let line = admit_line(&mut world, machine);
        world.exec_ok(1, &line);
        world.run_for(SETTLE);
    }
    world.exec_ok(2, "cluster remove 2");
    world.run_for(SETTLE);
    expect(&mut world, 2, "bft status", ENDED);
    let status = world.exec(2, "status problems").text;
    assert!(!status.contains(ENDED), "{status}");
}

#[test]
fn a_rescue_founds_a_new_ledger_unless_the_survivor_was_its_only_member() {
    let cases = [(0, false, true), (0, true, false), (1, false, false)];
    for (survivor, is_shared, is_kept) in cases.into_iter().take(short_or_long(2, 3)) {
        let mut world = installed(3);
        let line = admit_line(&mut world, 1);
        world.exec_ok(0, &line);
        world.run_for(SETTLE);
        let old = ledger_name(&mut world, 0);
        if is_shared {
            join_ledger(&mut world, 0, 1);
        }
        super::rescue::rescue(&mut world, &[1 - survivor], survivor);
        world.power_cycle(survivor);
        world.run_for(SETTLE);
        assert_eq!(ledger_name(&mut world, survivor) == old, is_kept);
        let line = admit_line(&mut world, 2);
        world.exec_ok(survivor, &line);
        join_ledger(&mut world, survivor, 2);
        world.exec_ok(survivor, "bft verify");
    }
}

#[test]
fn a_rescued_node_admits_an_old_one_after_a_new_installation() {
    let mut world = installed(3);
    for machine in [1, 2] {
        let line = admit_line(&mut world, machine);
        world.exec_ok(0, &line);
        world.run_for(SETTLE);
    }
    world.exec_ok(0, "kv set greeting hello");
    (1..3).for_each(|machine| world.crash(machine));
    world.run_for(Duration::from_secs(5));
    let plan = world.exec_ok(0, "cluster rescue");
    let (_, confirm) = plan.split_once("run: ").expect("a command");
    expect(&mut world, 0, confirm.trim(), "cluster admit");
    world.restart(1);
    world.run_for(SETTLE);
    expect(
        &mut world,
        1,
        "status problems",
        "a reboot and cluster admit",
    );
    install(&mut world, 1);
    world.run_for(SETTLE);
    world.power_cycle(1);
    world.run_for(SETTLE);
    let line = admit_line(&mut world, 1);
    expect(&mut world, 0, &line, "admitted node 4");
    world.run_for(SETTLE);
    assert_eq!(world.exec_ok(1, "kv get greeting"), "hello\n");
}

#[test]
fn the_mdns_name_follows_an_admission() {
    let mut world = installed(2);
    expect(&mut world, 1, "net mdns", "rayos.local");
    let line = admit_line(&mut world, 1);
    world.exec_ok(0, &line);
    expect(&mut world, 1, "net mdns", "node2.local");
}

#[test]
fn an_overlay_leases_from_the_block_of_the_node_before_and_after_an_admission() {
    let mut world = installed(2);
    let program = programs::compile("web").unwrap();
    let expect_lease = |world: &mut World, machine: usize, block: &str| {
        world.put_file(machine, "web.wasm", &program).unwrap();
        world.exec_ok(
            machine,
            "containers run web.wasm --memory 512K --network all --expose 80",
        );
        expect(world, machine, "network leases", block);
    };
    for machine in 0..2 {
        world.exec_ok(machine, "network create all --overlay 7 --nat");
    }
    expect_lease(&mut world, 0, "10.135.1.");
    let line = admit_line(&mut world, 1);
    world.exec_ok(0, &line);
    world.run_for(SETTLE);
    expect_lease(&mut world, 1, "10.135.2.");
}
