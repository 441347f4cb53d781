//! Backups and restores that take long, and meet outages, dead nodes and full pools.

use super::backup::{URL, assert_fails, ids, run};
use super::snapshots::fill_pool;
use crate::age::leap;
use crate::{assert_contains, lan_node};
use rayos_base::prng::Prng;
use rayos_base::seeds::short_or_long;
use rayos_base::time::Duration;
use rayos_sim::segment::Segment;
use rayos_sim::{DiskSettings, Settings, SimDisk, World};
use serde_json::Value;

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
const BYTES: u64 = 6 << 20;
const BYTES_PER_S: u64 = 512 << 10;

/// A cluster with the volume `photos`, and the target `far` on the last machine.
struct Site {
    world: World,
    lan: Segment,
    node_count: usize,
    keys: String,
}

impl Site {
    fn new(node_count: usize) -> Self {
        let lan = Segment::new(0);
        let mut machines = match node_count {
            1 => vec![lan_node(&lan, 1, DiskSettings::ssd(64), "")],
            _ => Settings::founding_nodes(&lan, node_count, ""),
        };
        machines.push(lan_node(&lan, 9, DiskSettings::ssd(64), ""));
        let mut world = World::with_formatted_disks(machines, Duration::from_secs(2));
        let start =
            "diststore start --replicas 1; diststore put vault/a b; diststore keys create backup";
        let mut keys = run(&mut world, node_count, start);

        let mut noise = vec![0; BYTES as usize];
        Prng::new(1).fill(&mut noise);
        world.put_file(0, "image", &noise).unwrap();
        world.put_file(0, "keys", keys.as_bytes()).unwrap();
        run(
            &mut world,
            0,
            &format!("diststore start --replicas {node_count}"),
        );
        run(
            &mut world,
            0,
            "storage create photos --type distributed --size 6M; vm import image photos; rm image; kv set a small",
        );
        // The catalog learns a volume's size some seconds after the last write.
        world.run_for(Duration::from_secs(6));
        keys += &world.exec_ok(
            0,
            &format!("backup target add far {URL} --credentials keys"),
        );
        Self {
            world,
            lan,
            node_count,
            keys,
        }
    }

    fn limit(&mut self, option: &str) {
        let line = format!("backup target add far {URL} {option} {BYTES_PER_S}");
        self.world.exec_ok(0, &line);
    }

    /// The row of the running operation.
    fn operation(&mut self, node: usize) -> Value {
        let status = self.world.exec_ok(node, "backup status --json");
        let answer: Value = serde_json::from_str(&status).unwrap();
        let tables = answer["report"].as_array().unwrap();
        let Some(table) = tables.iter().find(|it| it["title"] == "operation") else {
            return Value::Null;
        };
        let cells = |it: &Value| it.as_array().unwrap().clone();
        let columns = cells(&table["columns"]);
        let names = columns.iter().filter_map(Value::as_str);
        Value::from_iter(names.zip(cells(&table["rows"][0])))
    }

    /// Waits until one of `nodes` has begun to move data, and returns it and its progress.
    fn wait_for_runner(&mut self, nodes: &[usize]) -> (usize, Value) {
        for _ in 0..1200 {
            self.world.run_for(Duration::from_millis(100));
            for &node in nodes {
                let operation = self.operation(node);
                // Less is only the configuration, which comes before the volumes are measured.
                if operation["total_bytes"].as_u64() > Some(BYTES / 100) {
                    return (node, operation);
                }
            }
        }
        panic!("{}", self.world.exec_ok(nodes[0], "backup status; log"));
    }

    fn wait_for_answer(&mut self, node: usize) -> String {
        for _ in 0..600 {
            self.world.run_for(SECOND);
            if self.operation(node).is_null() {
                break;
            }
        }
        self.world.exec_ok(node, "backup status")
    }

    /// Types a command, and interrupts its session. The operation goes on.
    fn start(&mut self, line: &str) {
        self.world.feed(0, format!("{line}\n").as_bytes());
        self.world.run_for(SECOND);
        self.world.feed(0, b"\x03");
        self.world.read_answer(0, SECOND).unwrap();
    }

    /// The short form leaps over most of the hour. Each leap is too short for a lock on the repository to expire.
    fn pass_an_hour(&mut self) {
        let end = self.world.now() + Duration::from_secs(3600);
        for _ in 0..short_or_long(11, 0) {
            self.world.run_for(Duration::from_secs(20));
            leap(&mut self.world, Duration::from_secs(280));
        }
        let rest = end.since(self.world.now());
        self.world.run_for(rest);
    }

    fn cut_all_power(&mut self) {
        (0..self.node_count).for_each(|node| self.world.power_cycle(node));
    }

    fn samples(&mut self, volume: &str) -> Vec<String> {
        let read = |kib| {
            run(
                &mut self.world,
                0,
                &format!("storage read {volume} {kib}K --count 16"),
            )
        };
        let samples = (0..BYTES >> 10).step_by(128).map(read);
        samples.map(|it| it.replace(volume, "")).collect()
    }

    fn replace_disks(&mut self) {
        let world = &mut self.world;
        (0..self.node_count).for_each(|node| world.crash(node));
        for node in 0..self.node_count {
            world.machine(node).disks[0] = SimDisk::new(0, DiskSettings::ssd(64), 7);
            world.restart(node);
        }
        world.run_for(SECOND);
        for node in 0..self.node_count {
            world.format_disk(node, "disk0");
            world.run_for(SECOND);
        }
        world.put_file(0, "keys", self.keys.as_bytes()).unwrap();
    }
}

#[test]
fn a_backup_keeps_to_its_limit_and_shows_its_rate_and_the_time_left() {
    let site = &mut Site::new(1);
    site.limit("--limit-upload");
    let began = site.world.now();
    site.start("backup create far");
    site.world.run_for(Duration::from_secs(5));
    let status = site.world.exec_ok(0, "backup status");
    assert_contains(&status, " of 6.0 MiB, ");
    assert_contains(&status, " s left");

    assert_contains(&site.wait_for_answer(0), "created backup 1");
    let secs = site.world.now().since(began).as_millis() / 1000;
    assert!(
        (BYTES / BYTES_PER_S..2 * BYTES / BYTES_PER_S).contains(&secs),
        "{secs}"
    );
}

#[test]
fn a_backup_waits_for_a_store_that_is_away_for_an_hour() {
    let site = &mut Site::new(1);
    site.limit("--limit-upload");
    site.start("backup create far");
    site.world.run_for(Duration::from_secs(8));
    site.world.crash(1);
    site.pass_an_hour();
    assert_contains(
        &site.world.exec(0, "status problems").text,
        "the backup to far is waiting",
    );

    site.world.restart(1);
    assert_contains(&site.wait_for_answer(0), "created backup 1");
    assert_eq!(
        ids(
            &mut site.world,
            &format!("far | where added_bytes<{}", BYTES * 2 / 3)
        ),
        [1]
    );
    site.world.run_for(Duration::from_secs(6));
    assert!(
        !site
            .world
            .exec(0, "status problems")
            .text
            .contains("backup")
    );
    run(
        &mut site.world,
        0,
        "backup restore far --volume photos --as copy",
    );
    assert_eq!(site.samples("copy"), site.samples("photos"));
}

#[test]
fn a_backup_and_a_restore_go_on_after_a_dead_node_and_a_power_cut() {
    let site = &mut Site::new(3);
    let samples = site.samples("photos");
    site.limit("--limit-upload");
    site.start("backup create far");
    site.world.run_for(Duration::from_secs(4));

    site.world.crash(0);
    let (_, progress) = site.wait_for_runner(&[1, 2]);
    let left_bytes = progress["total_bytes"].as_u64().unwrap();
    assert!(left_bytes <= BYTES - 2 * BYTES_PER_S, "{progress}");
    assert_contains(&site.world.exec_ok(1, "backup list far"), "unfinished");
    site.world.restart(0);
    site.world.run_for(Duration::from_secs(4));

    site.cut_all_power();
    let (runner, progress) = site.wait_for_runner(&[0, 1, 2]);
    assert!(
        progress["total_bytes"].as_u64() <= Some(left_bytes - 2 * BYTES_PER_S),
        "{progress}"
    );
    assert_contains(&site.wait_for_answer(runner), "created backup 1");
    assert_eq!(ids(&mut site.world, "far"), [1]);

    site.replace_disks();
    site.start(&format!(
        "backup restore {URL} --key keys --limit-download {BYTES_PER_S}"
    ));
    site.world.run_for(Duration::from_secs(4));

    site.world.crash(0);
    let (_, progress) = site.wait_for_runner(&[1, 2]);
    let done_bytes = progress["done_bytes"].as_u64().unwrap();
    assert!(done_bytes >= BYTES_PER_S, "{progress}");
    site.world.restart(0);
    site.world.run_for(Duration::from_secs(4));

    site.cut_all_power();
    let (runner, progress) = site.wait_for_runner(&[0, 1, 2]);
    assert!(
        progress["done_bytes"].as_u64() >= Some(done_bytes + BYTES_PER_S),
        "{progress}"
    );
    assert_contains(&site.wait_for_answer(runner), "restored backup 1");
    assert_eq!(site.samples("photos"), samples);
    assert_eq!(run(&mut site.world, 0, "kv get a"), "small\n");
    assert!(!run(&mut site.world, 0, "diststore volumes").contains("restore:"));
}

#[test]
fn a_node_that_was_cut_off_leaves_its_backup_to_the_one_that_has_taken_over() {
    let site = &mut Site::new(3);
    let line = format!("backup target add far {URL} --limit-upload 128K");
    site.world.exec_ok(0, &line);
    site.start("backup create far");
    for other in 1..=3 {
        site.lan.cut(0, other);
        site.lan.cut(other, 0);
    }

    let (runner, _) = site.wait_for_runner(&[1, 2]);
    site.lan.heal();
    assert_contains(&site.wait_for_answer(0), "has taken it over");
    assert_contains(&site.wait_for_answer(runner), "created backup 1");
    assert_eq!(ids(&mut site.world, "far"), [1]);
}

#[test]
fn a_backup_that_waits_gives_way_to_another_schedule_and_resumes() {
    let site = &mut Site::new(1);
    site.world.crash(1);
    site.start("backup create far");
    run(
        &mut site.world,
        0,
        "backup target add near backups --every 1m --keep 1",
    );
    site.world.run_for(Duration::from_secs(100));
    assert_eq!(ids(&mut site.world, "near"), [1]);

    run(&mut site.world, 0, "backup target remove near");
    site.world.restart(1);
    site.world.run_for(MINUTE);
    assert_eq!(ids(&mut site.world, "far"), [1]);
}

#[test]
fn a_backup_that_has_waited_for_long_leaves_its_snapshots_to_a_full_pool() {
    let site = &mut Site::new(1);
    run(&mut site.world, 0, "backup create far");
    let world = &mut site.world;
    world.put_file(0, "filler", &vec![1; 2 << 20]).unwrap();
    run(world, 0, "vm import filler photos");
    world.put_file(0, "filler", &vec![1; 512 << 10]).unwrap();
    world.crash(1);
    site.start("backup create far");

    let world = &mut site.world;
    fill_pool(world, 0);
    world.run_for(MINUTE);
    assert_contains(&run(world, 0, "storage snapshots"), "backup:");
    world.run_for(Duration::from_secs(16 * 60));
    assert!(!run(world, 0, "storage snapshots").contains("backup:"));
}

#[test]
fn no_backup_expires_while_it_is_being_restored() {
    let site = &mut Site::new(3);
    run(&mut site.world, 1, "backup create far");
    let line = format!("backup target add far {URL} --keep 1 --limit-download 128K");
    site.world.exec_ok(0, &line);
    site.start("backup restore far --id 1 --volume photos --as copy");
    run(&mut site.world, 1, "backup create far");
    assert_eq!(ids(&mut site.world, "far").len(), 2);

    assert_contains(&site.wait_for_answer(0), "restored backup 1");
    run(&mut site.world, 1, "backup prune far");
    assert_eq!(ids(&mut site.world, "far"), [2]);
}

#[test]
fn a_cancelled_backup_or_restore_stays_cancelled() {
    let site = &mut Site::new(1);
    run(
        &mut site.world,
        0,
        "backup create far; storage write photos 0 new",
    );
    site.limit("--limit-download");
    site.start("backup restore far --volume photos --force");
    assert_contains(&run(&mut site.world, 0, "diststore volumes"), "restore:");
    assert_eq!(
        run(&mut site.world, 0, "backup cancel"),
        "cancelled the restore\n"
    );
    assert!(!run(&mut site.world, 0, "diststore volumes").contains("restore:"));

    site.world.crash(1);
    site.start("backup create far");
    run(&mut site.world, 0, "backup cancel");
    site.world.restart(1);
    site.cut_all_power();
    site.world.run_for(MINUTE);
    assert_eq!(ids(&mut site.world, "far"), [1]);
    assert_contains(
        &run(&mut site.world, 0, "storage read photos 0 --count 3"),
        "new",
    );
}

#[test]
fn a_restore_takes_no_space_that_others_need() {
    let site = &mut Site::new(1);
    run(&mut site.world, 0, "backup create far");
    let restore = |number| format!("backup restore far --volume photos --as copy{number}");
    let mut answers = (0..9).map(|it| (it, site.world.exec(0, &restore(it))));
    let (count, refusal) = answers.find(|it| !it.1.has_succeeded).unwrap();
    assert_contains(
        &refusal.text,
        "the restore needs 6.0 MiB more on node 1, which can spare",
    );
    assert!(!run(&mut site.world, 0, "diststore volumes").contains("restore:"));

    // Now it fits at first, but another writer comes for a while.
    run(&mut site.world, 0, "storage delete copy0");
    site.limit("--limit-download");
    let data = vec![1; BYTES as usize];
    site.world.put_file(0, "image", &data).unwrap();
    let crowd_out = |site: &mut Site| {
        site.world.run_for(Duration::from_secs(30));
        site.start(&restore(count));
        site.world.run_for(Duration::from_secs(3));
        run(&mut site.world, 0, "vm import image other");
        site.world.run_for(MINUTE);
        let status = site.world.exec_ok(0, "backup status");
        assert_contains(&status, "waiting: the restore needs");
    };
    crowd_out(site);
    for line in [
        "storage snapshot restore:1:0 kept",
        "diststore attach restore:1:0",
    ] {
        assert!(!site.world.exec(0, line).has_succeeded, "{line}");
    }
    run(&mut site.world, 0, "storage delete other");
    assert_contains(&site.wait_for_answer(0), "restored backup 1");

    // This writer stays.
    run(&mut site.world, 0, &format!("storage delete copy{count}"));
    crowd_out(site);
    site.pass_an_hour();
    assert_contains(&site.wait_for_answer(0), "failed: volume");
    assert!(!run(&mut site.world, 0, "diststore volumes").contains("restore:"));
}

#[test]
fn a_restore_that_has_stopped_goes_on_when_it_is_repeated() {
    let site = &mut Site::new(1);
    run(&mut site.world, 0, "backup create far");
    site.limit("--limit-download");
    let restore = "backup restore far --volume photos --as copy";
    site.start(restore);
    site.world.run_for(Duration::from_secs(5));
    run(&mut site.world, 1, "diststore keys delete backup");
    assert_contains(&site.wait_for_answer(0), "repeat the command to go on");
    site.world.run_for(Duration::from_secs(6));
    assert_contains(
        &site.world.exec(0, "status problems").text,
        "a restore on node 1 has stopped",
    );

    let keys = run(&mut site.world, 1, "diststore keys create again");
    site.world.put_file(0, "keys", keys.as_bytes()).unwrap();
    site.start(&format!("{restore} --credentials keys"));
    assert!(site.operation(0)["done_bytes"].as_u64() >= Some(BYTES / 3));
    assert_contains(&site.wait_for_answer(0), "restored backup 1");
    assert_eq!(site.samples("copy"), site.samples("photos"));
}

#[test]
fn a_pack_that_the_server_has_lost_is_sent_again_and_reported() {
    let site = &mut Site::new(1);
    run(&mut site.world, 0, "backup create far");
    let listed = run(
        &mut site.world,
        1,
        "diststore list | where size_bytes>200000",
    );
    let pack = listed
        .split_whitespace()
        .find(|it| it.contains("/packs/"))
        .unwrap();
    run(&mut site.world, 1, &format!("diststore delete {pack}"));
    assert_fails(&mut site.world, "backup verify far", "is missing");

    assert_contains(
        &run(&mut site.world, 0, "backup create far"),
        "backups before 2 may be damaged",
    );
    assert_contains(
        &site.world.exec(0, "status problems").text,
        "missing or damaged files",
    );
    run(&mut site.world, 0, "backup verify far");
}

#[test]
fn a_schedule_names_its_hour_and_a_week_later_the_backup_is_read_back() {
    let node = lan_node(&Segment::new(0), 1, DiskSettings::ssd(64), "");
    let world = &mut World::with_formatted_disks(vec![node], SECOND);
    let add = "backup target add local backups";
    assert_fails(world, &format!("{add} --every 6h --at 03:30"), "whole days");
    assert_fails(
        world,
        &format!("{add} --every 24h --at 25:00"),
        "invalid at",
    );
    run(world, 0, "date set 2030-07-01T01:28:00Z");
    run(
        world,
        0,
        &format!("{add} --every 24h --at 03:30 --time-zone Europe/Berlin"),
    );
    world.run_for(MINUTE);
    assert_eq!(ids(world, "local"), [0; 0]);
    world.run_for(Duration::from_secs(90));
    assert_eq!(ids(world, "local"), [1]);
    assert_contains(&run(world, 0, "backup status"), "2030-07-02T01:30:00Z");

    run(world, 0, "date set 2030-07-08T01:30:00Z");
    world.run_for(MINUTE);
    assert_contains(&run(world, 0, "backup status"), "read back: ");
}
