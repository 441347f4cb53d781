//! Backups of whole clusters: to another RayOS over S3, and to a directory.

use crate::{assert_contains, lan_node};
use rayos_base::digest::Hex;
use rayos_base::oneshot::channel;
use rayos_base::prng::Prng;
use rayos_base::time::Duration;
use rayos_kernel::cluster::kv::Database;
use rayos_kernel::registry::Lookup;
use rayos_kernel::storage::Storage;
use rayos_kernel::subsystem::ConfigChange;
use rayos_redis::resp::encode_request;
use rayos_sim::segment::Segment;
use rayos_sim::{DiskSettings, Settings, SimDisk, World, programs};
use rayos_volumes::{VolumeChange, VolumeName, VolumeOwner};

const SECOND: Duration = Duration::from_secs(1);
pub(super) const URL: &str = "http://10.77.0.9:9000/vault/prod";

/// Runs commands that are separated by semicolons, and returns their answers.
pub(super) fn run(world: &mut World, node: usize, lines: &str) -> String {
    lines
        .split(';')
        .map(|it| world.exec_ok(node, it.trim()))
        .collect()
}

#[track_caller]
pub(super) fn assert_fails(world: &mut World, line: &str, reason: &str) {
    let answer = world.exec(0, line);
    assert!(!answer.has_succeeded, "{line}: {}", answer.text);
    assert_contains(&answer.text, reason);
}

pub(super) fn ids(world: &mut World, arguments: &str) -> Vec<u64> {
    let table = run(world, 0, &format!("backup list {arguments}"));
    table
        .lines()
        .filter_map(|it| it.split_whitespace().next()?.parse().ok())
        .collect()
}

fn redis(world: &mut World, words: &[&[u8]]) -> Vec<u8> {
    let (reply, receiver) = channel();
    let database = world.kernel(0).cx().get_mut::<Database>();
    database
        .execute(encode_request(words), None, reply)
        .unwrap();
    world.wake(0);
    world.run_until(Duration::from_secs(10), |_| receiver.is_ready());
    receiver.try_recv().unwrap().unwrap()
}

/// One machine with the target `local`.
fn single() -> World {
    let node = lan_node(&Segment::new(0), 1, DiskSettings::ssd(64), "");
    let mut world = World::with_formatted_disks(vec![node], SECOND);
    world.exec_ok(0, "backup target add local backups --keep 2");
    world
}

/// Three nodes with the target `far` on a fourth machine, and the target's keys.
fn cluster_with_vault() -> (World, String) {
    let lan = Segment::new(0);
    let mut machines = Settings::founding_nodes(&lan, 3, "");
    machines.push(lan_node(&lan, 9, DiskSettings::ssd(64), ""));
    let mut world = World::with_formatted_disks(machines, SECOND);
    let mut keys = run(
        &mut world,
        3,
        "diststore start --replicas 1; diststore put vault/a b; diststore keys create backup",
    );
    world.put_file(0, "keys", keys.as_bytes()).unwrap();
    keys += &world.exec_ok(
        0,
        &format!("backup target add far {URL} --credentials keys"),
    );
    (world, keys)
}

fn sectors(world: &mut World, node: usize) -> impl Iterator<Item = (usize, &[u8])> {
    let disk = world.machine(node).disks[0].durable_contents();
    disk.chunks(512).enumerate().filter(|it| it.1 != [0; 512])
}

#[test]
fn a_backup_on_s3_brings_back_a_cluster_that_lost_all_disks() {
    const VIEW: &str = "kv get greeting; storage read disk 900G --count 16; storage keys get things a; storage keys get tree dir/b; \
        storage read shared 200K --count 16; diststore list; diststore get notes/a; \
        containers images; containers secrets; sum data/deep/noise";
    let (mut world, keys) = cluster_with_vault();
    let world = &mut world;
    world
        .put_file(0, "hello.wasm", &programs::compile("hello").unwrap())
        .unwrap();
    run(
        world,
        0,
        "kv set greeting MARKER1; storage create disk --type block --size 1000G; storage write disk 900G MARKER2; \
        storage create things --type object --size 1M; storage keys put things a MARKER3; storage create tree --type file --size 1M; \
        storage keys put tree dir/b MARKER4; storage create lent --type block --size 1M; storage qos lent --iops 50 --bandwidth none; storage attach lent 2; \
        diststore start; diststore put notes/a MARKER5; storage create shared --type distributed --size 256K; \
        storage write shared 200K MARKER6; diststore consistency shared causal; put password MARKER7; \
        containers secrets create password password; mkdir data; mkdir data/deep; \
        containers create hello.wasm --memory 128K -v data:/data",
    );
    run(
        world,
        1,
        "diststore attach shared; storage create own --type object --size 1M; storage keys put own a MARKER8",
    );
    let mut noise = vec![0; 1 << 20];
    Prng::new(1).fill(&mut noise);
    world.put_file(0, "data/deep/noise", &noise).unwrap();
    redis(
        world,
        &[b"SET", b"long", &noise[..70_000], b"EXAT", b"2000000000"],
    );
    let before = run(world, 0, VIEW);

    run(world, 1, "backup create far");
    assert_contains(
        &run(world, 0, "backup create far"),
        "left out: any volumes pinned to nodes other than 1",
    );
    run(world, 0, "backup create far");
    assert_eq!(ids(world, "far | where added_bytes>600000"), [2]);
    for (node, has_marker) in [(0, true), (3, false)] {
        assert_eq!(
            sectors(world, node).any(|(_, bytes)| bytes.windows(6).any(|it| it == b"MARKER")),
            has_marker
        );
    }

    (0..3).for_each(|node| world.crash(node));
    for node in 0..3 {
        world.machine(node).disks[0] = SimDisk::new(0, DiskSettings::ssd(64), 7);
        world.restart(node);
    }
    world.run_for(SECOND);
    for node in 0..3 {
        world.format_disk(node, "disk0");
        world.run_for(SECOND);
        world.put_file(node, "keys", keys.as_bytes()).unwrap();
    }
    assert_fails(world, "kv get greeting", "no such key");
    let restore = format!("backup restore {URL} --key keys");
    assert_contains(
        &run(world, 1, &format!("{restore} --local-volumes")),
        "contents: 1 local volume\n",
    );
    assert_contains(&run(world, 0, &restore), "restored backup 3");
    (0..3).for_each(|node| world.power_cycle(node));
    world.run_for(Duration::from_secs(3));
    assert_eq!(run(world, 0, VIEW), before);
    let causal = "diststore volumes | where consistency=causal | where size_bytes=262144";
    assert_contains(&run(world, 0, causal), "shared");
    let limited = "storage volumes | where tenant=2 | where requests_limit_per_s=50";
    assert_contains(&run(world, 0, limited), "attached");
    assert_contains(&run(world, 1, "storage keys get own a"), "MARKER8");
    assert_eq!(redis(world, &[b"EXPIRETIME", b"long"]), b":2000000000\r\n");
    assert_eq!(redis(world, &[b"GET", b"long"])[8..70_008], noise[..70_000]);

    assert_fails(world, &restore, "add --force");
    run(world, 1, "backup create far");
    assert_fails(
        world,
        "backup restore far --volume own",
        "has the local volumes of node 2",
    );
    assert_fails(
        world,
        "backup restore far --force",
        "shared is attached to another node",
    );
    let answer = run(
        world,
        0,
        "diststore put notes/a other; storage keys put things a other; diststore attach shared; backup restore far --force",
    );
    assert_contains(&answer, "restored backup 4 (node 2");
    assert_contains(&answer, "local volumes are from backup 3 (node 1");
    assert_eq!(run(world, 0, VIEW), before);
    assert!(!world.exec(0, "storage keys get own a").has_succeeded);
}

#[test]
fn a_wrong_key_or_a_flipped_bit_is_detected_before_data_is_replaced() {
    let world = &mut single();
    run(
        world,
        0,
        "kv set a old; storage create disk --type block --size 1M; backup create local; kv set a new",
    );

    run(
        world,
        0,
        &format!("put wrong backup_key = {}", "0".repeat(64)),
    );
    assert_fails(
        world,
        "backup restore backups --key wrong --force",
        "wrong key",
    );
    assert_fails(world, "backup target add second backups", "wrong key");

    // The longest encrypted file of the exchange partition is a pack. It begins with its version.
    let files = sectors(world, 0).filter(|it| (2048..18432).contains(&it.0) && it.1[0] == 7);
    let sector = files
        .filter(|it| !it.1[..8].contains(&0))
        .max_by_key(|file| file.1.iter().rposition(|it| *it != 0));
    let sector = sector.unwrap().0 as u64;
    world.machine(0).disks[0].tamper(sector, |it| it[50] ^= 1);
    world.power_cycle(0);
    world.run_for(SECOND);

    assert_fails(world, "backup verify local", "is damaged");
    assert_fails(world, "backup restore local --force", "is damaged");
    assert_eq!(run(world, 0, "kv get a"), "new\n");
}

#[test]
fn a_power_cut_during_a_backup_or_a_restore_loses_no_backup() {
    let world = &mut single();
    run(
        world,
        0,
        "kv set a b; storage create things --type object --size 1M; storage keys put things a saved",
    );

    for line in ["backup create local", "backup restore local --force"] {
        let start = world.machine(0).disks[0].mutation_count();
        run(world, 0, line);
        let writes = world.machine(0).disks[0].mutation_count() - start;

        for step in 1..6 {
            let at = world.machine(0).disks[0].mutation_count() + writes * step / 8;
            world.feed(0, format!("{line}\n").as_bytes());
            assert!(world.run_until(SECOND, |it| it.machine(0).disks[0].mutation_count() >= at));
            world.power_cycle(0);
            world.run_for(SECOND);
            assert_contains(
                &run(
                    world,
                    0,
                    "backup restore local --force; storage keys get things a",
                ),
                "saved",
            );
        }
    }

    assert!(
        !run(
            world,
            0,
            "backup create local; storage volumes; storage snapshots"
        )
        .contains("rayos.backup")
    );
}

#[test]
fn a_schedule_keeps_the_newest_backups_and_warns_when_it_fails() {
    let world = &mut single();
    run(
        world,
        0,
        "backup target add local backups --every 1m; backup target add absent other --every 1m --node 2; \
        backup target add broken blocked --every 1m; put blocked",
    );
    world.run_for(Duration::from_secs(220));
    assert_eq!(ids(world, "local"), [3, 2]);
    let status = run(world, 0, "status all");
    assert_contains(&status, "the backup to absent runs on the leader");
    assert_contains(&status, "the backup to broken failed");
    run(world, 0, "rm blocked; backup target remove absent");
    world.run_for(Duration::from_secs(70));
    assert!(!run(world, 0, "status all").contains("the backup to"));
}

#[test]
fn only_a_good_backup_ends_the_alert_of_a_failed_one() {
    let world = &mut single();
    run(world, 0, "backup target add broken blocked; put blocked");
    assert!(!world.exec(0, "backup create broken").has_succeeded);
    let fires_after_reboot = |world: &mut World| {
        world.run_for(Duration::from_secs(1));
        world.power_cycle(0);
        world.run_for(Duration::from_secs(75));
        run(world, 0, "monitor alerts").contains("the backup to broken failed")
    };
    assert!(fires_after_reboot(world));
    run(world, 0, "rm blocked; backup create broken");
    assert!(!fires_after_reboot(world));
}

#[test]
fn another_node_takes_over_a_schedule_and_all_warn_when_it_is_overdue() {
    let machines = Settings::founding_nodes(&Segment::new(0), 3, "");
    let world = &mut World::with_formatted_disks(machines, Duration::from_secs(2));
    run(world, 0, "backup target add far other --every 1m --node 2");
    run(
        world,
        0,
        "backup target add broken blocked --every 1m --node 3",
    );
    run(world, 2, "put blocked");
    world.crash(1);
    world.run_for(Duration::from_secs(150));
    let verified = [0, 2].map(|node| world.exec(node, "backup verify far").has_succeeded);
    assert_ne!(verified[0], verified[1]);
    let status = run(world, 0, "status all");
    assert_contains(&status, "the backup to broken is overdue");
    assert!(!status.contains("the backup to far"), "{status}");
}

fn cut_power_in_a_backup(world: &mut World) {
    world.run_for(Duration::from_secs(2));
    world.feed(1, b"backup create far\n");
    let has_locked = (0..1000).any(|_| {
        world.run_for(Duration::from_millis(1));
        let files = run(world, 3, "diststore list");
        // The marker follows the lock.
        files.contains("locks/node2") && files.contains("repository")
    });
    assert!(has_locked);
    world.power_cycle(1);
}

#[test]
fn a_lock_in_an_unreachable_repository_delays_no_other_backup() {
    let world = &mut cluster_with_vault().0;
    run(world, 0, "backup target add near backups");
    cut_power_in_a_backup(world);
    world.crash(3);
    // The interrupted backup resumes, and gives way once a request has failed.
    world.run_for(Duration::from_secs(30));
    assert_contains(&run(world, 1, "backup create near"), "created backup");
}

#[test]
fn a_node_that_lost_power_in_a_backup_does_not_lock_the_others_out() {
    let world = &mut cluster_with_vault().0;
    cut_power_in_a_backup(world);
    world.run_for(Duration::from_secs(8));
    assert_contains(&run(world, 0, "backup create far"), "created backup");
}

#[test]
fn only_a_directory_target_needs_a_person_when_its_node_is_removed() {
    let world = &mut cluster_with_vault().0;
    for (name, location) in [("far", URL), ("near", "backups")] {
        let add = format!("backup target add {name} {location} --every 1h --node 3");
        run(world, 0, &add);
    }
    world.run_for(Duration::from_secs(2));
    world.crash(2);
    world.run_for(Duration::from_secs(2));
    run(world, 0, "cluster remove 3");
    world.run_for(Duration::from_secs(6));
    let status = run(world, 0, "status problems");
    assert_contains(&status, "the backup to near runs on the leader");
    assert!(!status.contains("the backup to far"), "{status}");
    assert!(!status.contains("node 3 is down"), "{status}");
}

/// Counts the snapshots of backups in the catalog's record of a volume.
fn snapshot_count(world: &mut World, volume: &str) -> usize {
    let database = world.kernel(0).cx().get::<Database>();
    let catalog = database.table("diststore").unwrap().1.unwrap();
    let record = catalog.get(format!("v/{volume}").as_bytes()).unwrap();
    record.windows(7).filter(|it| *it == b"backup:").count()
}

#[test]
fn a_volume_is_saved_by_its_changes_and_restored_alone() {
    let world = &mut single();
    run(
        world,
        0,
        "diststore start --replicas 1; storage create db --type distributed --size 100G",
    );
    let mut prng = Prng::new(1);
    for page in 0..100 {
        let mut noise = [0; 100];
        prng.fill(&mut noise);
        run(
            world,
            0,
            &format!("storage write db {}K {}", 8 * page, Hex(&noise)),
        );
    }
    run(
        world,
        0,
        "backup create local; storage write db 400K second; backup create local",
    );
    assert_eq!(ids(world, "local | where added_bytes>20000"), [1]);
    assert_eq!(ids(world, "local | where added_bytes>1000"), [1]);
    let view = |world: &mut World, name: &str| {
        [8, 400].map(|kib| {
            run(world, 0, &format!("storage read {name} {kib}K --count 16")).replacen(name, "", 1)
        })
    };
    let saved = view(world, "db");
    run(
        world,
        0,
        "backup create local; storage write db 400K third; kv set a kept",
    );
    assert_eq!(snapshot_count(world, "db"), 1);

    assert_fails(
        world,
        "backup restore local --volume db",
        "would replace volume db",
    );
    assert_fails(
        world,
        "backup restore local --volume other",
        "no such project or volume",
    );
    assert_fails(
        world,
        "backup restore local --as copy --force",
        "--as needs",
    );
    run(world, 0, "backup restore local --volume db --as copy");
    world.power_cycle(0);
    world.run_for(Duration::from_secs(3));
    assert_eq!(view(world, "copy"), saved);
    assert_ne!(view(world, "db"), saved);
    run(world, 0, "backup restore local --volume db --force");
    assert_eq!(view(world, "db"), saved);
    assert_eq!(run(world, 0, "kv get a"), "kept\n");

    run(world, 0, "backup create local; backup target remove local");
    assert!(world.run_until(SECOND, |it| snapshot_count(it, "db") == 0));
}

#[test]
fn a_project_is_saved_at_one_instant_and_restored_alone() {
    let machines = Settings::founding_nodes(&Segment::new(0), 3, "");
    let world = &mut World::with_formatted_disks(machines, Duration::from_secs(2));
    let program = programs::compile("hello").unwrap();
    world.put_file(0, "hello.wasm", &program).unwrap();
    run(world, 0, "diststore start; backup target add local backups");
    for (node, project, short) in [(1, "shop", "db"), (2, "shop", "log"), (1, "blog", "db")] {
        let name = format!("{project}-{short}");
        let options = format!("--name {name} --project {project} --volume {name}:/data");
        run(
            world,
            0,
            &format!("schedule run hello.wasm -d --replicas 0 {options}"),
        );
        run(
            world,
            node,
            &format!("storage create fs.{name} --type distributed --size 1M"),
        );
        run(world, node, &format!("storage write fs.{name} 0 old"));
    }
    // No service mounts the directory.
    run(
        world,
        1,
        "storage create ext4.shop-_dir --type distributed --size 1M",
    );
    run(world, 1, "storage write ext4.shop-_dir 0 old");
    let counts = |world: &mut World| {
        ["fs.shop-db", "fs.shop-log", "ext4.shop-_dir"].map(|it| snapshot_count(world, it))
    };
    world.feed(0, b"backup create local\n");
    assert!(world.run_until(Duration::from_secs(5), |it| counts(it) != [0; 3]));
    assert_eq!(counts(world), [1; 3]);
    run(
        world,
        1,
        "storage write fs.shop-db 0 new; storage write fs.blog-db 0 new",
    );
    world.run_for(Duration::from_secs(2));

    let read = |world: &mut World, name: &str| {
        run(world, 0, &format!("storage read fs.{name} 0 --count 3"))
    };
    let restore = "backup restore local --project shop";
    assert_fails(world, restore, "volume fs.shop-db");
    let answer = run(world, 0, &format!("{restore} --as test"));
    assert_contains(&answer, "contents: 3 distributed volumes, 1 resource\n");
    assert_contains(
        &run(world, 0, "storage read ext4.test-_dir 0 --count 3"),
        "old",
    );
    assert_contains(&read(world, "test-db"), "old");
    assert_contains(&read(world, "shop-db"), "new");
    run(world, 0, "schedule delete shop-db; schedule delete blog-db");
    let answer = run(world, 0, &format!("{restore} --force"));
    assert_contains(&answer, "start by themselves");
    assert_contains(&read(world, "shop-db"), "old");
    assert_contains(&read(world, "blog-db"), "new");
    run(world, 0, "schedule delete shop-db");
    assert!(!world.exec(0, "schedule delete blog-db").has_succeeded);
}

#[test]
fn a_volume_that_is_unavailable_keeps_its_last_state_and_stops_no_other() {
    let machines = Settings::founding_nodes(&Segment::new(0), 3, "");
    let world = &mut World::with_formatted_disks(machines, Duration::from_secs(2));
    run(
        world,
        0,
        "diststore start --replicas 1; backup target add local backups --keep 1",
    );
    for (node, name) in [(1, "away"), (0, "here")] {
        run(
            world,
            node,
            &format!("storage create {name} --type distributed --size 1M"),
        );
        run(world, node, &format!("storage write {name} 0 old"));
    }
    run(world, 0, "backup create local; storage write here 0 new");

    world.crash(1);
    world.run_for(Duration::from_secs(5));
    let answer = world.try_exec(0, "backup create local", Duration::from_secs(300));
    let answer = answer.unwrap();
    assert!(!answer.has_succeeded);
    assert_contains(&answer.text, "left out: volume away");
    assert_contains(
        &run(world, 0, "status all"),
        "backup 2 is incomplete, because it lacks volume away",
    );
    assert_eq!(ids(world, "local | where state=incomplete"), [2]);

    for (name, text) in [("away", "old"), ("here", "new")] {
        run(
            world,
            0,
            &format!("backup restore local --volume {name} --as {name}2"),
        );
        assert_contains(
            &run(world, 0, &format!("storage read {name}2 0 --count 3")),
            text,
        );
    }
}

#[test]
fn a_backup_has_the_keys_of_all_shards() {
    let machines = Settings::founding_nodes(&Segment::new(0), 3, "");
    let world = &mut World::with_formatted_disks(machines, Duration::from_secs(2));
    run(world, 0, "backup target add local backups");
    run(
        world,
        0,
        "kv set a 1; kv set b 2; kv set c 3; shard split 0",
    );
    assert_contains(
        &run(world, 0, "backup create local"),
        "the layout of shards",
    );
    run(
        world,
        0,
        "shard resize 1; kv delete a; kv delete b; kv delete c; backup restore local",
    );
    assert_eq!(run(world, 0, "kv get a; kv get b; kv get c"), "1\n2\n3\n");
}

#[test]
fn an_rdb_file_is_restored_unless_a_key_is_unsupported() {
    let world = &mut single();
    let good = b"REDIS0004\0\x01a\x01b\xfd\0\0\0\0\0\x03old\0\xff";
    let bad = b"REDIS0010\0\x01a\x01c\x07\x01m";
    world.put_file(0, "good.rdb", good).unwrap();
    world.put_file(0, "bad.rdb", bad).unwrap();
    assert_eq!(
        run(world, 0, "kv restore good.rdb"),
        "restored 1 key\nskipped expired or empty keys: 1\n"
    );
    let reason = "key \"m\" in database 0: values of modules are not supported";
    assert_fails(world, "kv restore bad.rdb --force", reason);
    assert_eq!(run(world, 0, "kv get a"), "b\n");
}

#[test]
fn a_restore_names_what_is_tied_to_a_missing_node() {
    let world = &mut single();
    run(world, 0, "backup target add old old --every 6h --node 4");
    run(world, 0, "backup create local");
    assert_contains(
        &run(world, 0, "backup restore local"),
        "node 4 is not a member, but is named by: backup target old",
    );
}

#[test]
fn a_resource_that_cannot_be_put_in_force_is_restored_and_reported() {
    let world = &mut single();
    let cx = world.kernel(0).cx();
    let mut key = cx
        .config
        .current()
        .iter()
        .find(|it| it.0.kind == "backup")
        .unwrap()
        .0
        .clone();
    key.name = "future".into();
    ConfigChange::by_kernel("test").record(cx, |it| {
        drop(it.set_raw(key, Some(r#"{"keep":"weekly"}"#.into())))
    });
    run(world, 0, "backup create local; backup target remove future");
    assert_contains(
        &run(world, 0, "backup restore local"),
        "not in force: backup.future",
    );
}

#[test]
fn a_target_that_a_container_mounts_is_not_backed_up() {
    let world = &mut single();
    world
        .put_file(0, "hello.wasm", &programs::compile("hello").unwrap())
        .unwrap();
    run(
        world,
        0,
        "backup create local; mkdir data; put data/a 1; put data/b 2; \
        containers create hello.wasm --memory 128K -v backups:/x -v data:/y",
    );
    assert_contains(&run(world, 0, "backup create local"), " 2 container files");
}

#[test]
fn a_restore_does_not_bring_back_revoked_credentials() {
    let world = &mut single();
    run(
        world,
        0,
        "diststore start --replicas 1; user create al; user token create al --expires never; diststore keys create leaked; \
        backup create local; user delete al; diststore keys delete leaked",
    );
    let answer = run(world, 0, "backup restore local --force");
    assert_contains(&answer, "still revoked: S3 key leaked, token");
    assert_contains(&run(world, 0, "user list"), "al");
    let credentials = run(world, 0, "user token list; diststore keys");
    assert!(
        !credentials.contains("never") && !credentials.contains("leaked"),
        "{credentials}"
    );

    run(
        world,
        0,
        "diststore keys create leaked; backup restore local --force",
    );
    assert_contains(&run(world, 0, "diststore keys"), "leaked");
}

#[test]
fn the_span_of_a_backup_follows_from_its_command() {
    let world = &mut single();
    run(world, 0, "trace sampling 100; backup create local");
    let spans = &world.kernel(0).cx().spans;
    let latest = |name| spans.ended_spans().1.rfind(|it| it.name == name).unwrap();
    let command = latest("backup").context;
    let operation = latest("backup operation");
    assert_eq!(operation.follows, Some((command.trace, command.span)));
    let trace = operation.context.trace;
    let shown = run(world, 0, &format!("trace show {trace} --json"));
    assert_contains(&shown, &format!("follows={}", command.trace));
}

#[test]
fn a_project_with_too_many_volumes_for_one_snapshot_is_backed_up() {
    let machines = Settings::founding_nodes(&Segment::new(0), 3, "");
    let world = &mut World::with_formatted_disks(machines, Duration::from_secs(2));
    let program = programs::compile("hello").unwrap();
    world.put_file(0, "hello.wasm", &program).unwrap();
    run(
        world,
        0,
        "diststore start --replicas 1; backup target add local backups",
    );

    for service in 0..11 {
        let mut line =
            format!("schedule run hello.wasm -d --replicas 0 --name shop-{service} --project shop");
        for mount in ["a", "b", "c"] {
            let name = format!("shop-{service}{mount}");
            run(
                world,
                0,
                &format!("storage create fs.{name} --type distributed --size 1M"),
            );
            line += &format!(" --volume {name}:/{mount}");
        }
        run(world, 0, &line);
    }

    assert_fails(
        world,
        "storage snapshot project:shop monday",
        "at most 32 volumes",
    );

    let answer = run(world, 0, "backup create local");
    assert_contains(&answer, "33 distributed volumes");
    assert_contains(
        &answer,
        "project shop, whose volumes were not taken at one instant",
    );
}

/// Starts S3 on the machine `server`, whose address ends with `server + 1`, and makes it the target `far` of `client`.
fn add_s3_target(world: &mut World, client: usize, server: usize) {
    let keys = run(
        world,
        server,
        "diststore start --replicas 1; diststore put vault/a b; diststore keys create backup",
    );
    world.put_file(client, "keys", keys.as_bytes()).unwrap();
    let url = format!("http://10.77.0.{}:9000/vault/prod", server + 1);
    run(
        world,
        client,
        &format!("backup target add far {url} --credentials keys"),
    );
}

fn bytes_read_by_backup(world: &mut World, node: usize) -> u64 {
    let before = world.machine(node).disks[0].read_bytes();
    run(world, node, "backup create far");
    world.machine(node).disks[0].read_bytes() - before
}

#[test]
fn a_second_backup_reads_from_the_disk_only_what_has_changed() {
    const BYTES: u64 = 2 << 20;
    let lan = Segment::new(0);
    let machines = [1, 2].map(|it| lan_node(&lan, it, DiskSettings::ssd(64), ""));
    let world = &mut World::with_formatted_disks(machines.into(), SECOND);
    add_s3_target(world, 0, 1);
    add_s3_target(world, 1, 0);
    let mut noise = vec![0; BYTES as usize];
    Prng::new(1).fill(&mut noise);
    world.put_file(0, "image", &noise).unwrap();
    run(
        world,
        0,
        "storage create db --type distributed --size 2M; vm import image db; vm import image disk",
    );
    assert!(bytes_read_by_backup(world, 0) >= 2 * BYTES);
    // One block in a hundred.
    for kib in (200..2048).step_by(400) {
        run(
            world,
            0,
            &format!("storage write db {kib}K new; storage write disk {kib}K new"),
        );
    }
    let read = bytes_read_by_backup(world, 0);
    assert!(read <= 2 * BYTES / 20, "{read}");
    assert_eq!(ids(world, "far | where added_bytes>100000"), [1]);

    // The files of those backups are the other machine's objects, small and large.
    assert!(bytes_read_by_backup(world, 1) >= BYTES);
    let read = bytes_read_by_backup(world, 1);
    assert!(read <= BYTES / 20, "{read}");
    run(world, 1, "diststore put vault/a c; backup create far");
    let listed = run(world, 1, "diststore list");
    let changed = run(world, 1, "diststore get vault/a");
    for path in listed
        .split_whitespace()
        .filter(|it| it.starts_with("vault/"))
    {
        run(world, 1, &format!("diststore delete {path}"));
    }
    run(world, 1, "backup restore far");
    assert_eq!(run(world, 1, "diststore get vault/a"), changed);
    run(world, 0, "backup verify far");
}

#[test]
fn the_changes_of_a_local_volume_include_deletions_and_rollbacks() {
    let world = &mut single();
    run(
        world,
        0,
        "storage create things --type object --size 1M; storage keys put things a first; storage snapshot things monday; \
        backup create local; storage keys delete things a; storage keys put things b second; \
        backup create local; backup restore local --volume things --as changed",
    );
    assert_contains(&run(world, 0, "storage keys get changed b"), "second");
    assert!(!world.exec(0, "storage keys get changed a").has_succeeded);
    run(
        world,
        0,
        "storage restore things monday; backup create local; backup restore local --volume things --as old",
    );
    assert_contains(&run(world, 0, "storage keys get old a"), "first");
    assert!(!world.exec(0, "storage keys get old b").has_succeeded);
}

#[test]
fn a_local_volume_that_grows_during_a_backup_is_saved_with_its_new_size() {
    let world = &mut single();
    run(
        world,
        0,
        "storage create first --size 1M; storage write first 0 data; storage create second --size 1M; \
        storage write second 0 more; storage write second 4K data",
    );
    world.feed(0, b"backup create local\n");
    assert!(world.run_until(Duration::from_secs(5), |it| {
        let volumes = &it.kernel(0).cx().get::<Storage>().volumes;
        volumes
            .volume_named(VolumeOwner::Backup, "rayos.backup.clone")
            .is_ok()
    }));
    let grow = VolumeChange::Grow {
        volume: VolumeName::truncated("second"),
        bytes: 2 << 20,
        user: None,
    };
    let volumes = &mut world.kernel(0).cx().get_mut::<Storage>().volumes;
    volumes.submit_change(VolumeOwner::Users, grow).unwrap();
    world.run_for(Duration::from_secs(5));
    run(
        world,
        0,
        "backup restore local --volume second --as grown; storage write grown 1500K far",
    );
}

#[test]
fn the_lock_of_a_dead_node_delays_only_pruning() {
    let lan = Segment::new(0);
    let mut machines = Settings::founding_nodes(&lan, 3, "");
    machines.push(lan_node(&lan, 4, DiskSettings::ssd(64), ""));
    let world = &mut World::with_formatted_disks(machines, Duration::from_secs(2));
    add_s3_target(world, 0, 3);
    run(
        world,
        0,
        "diststore start; storage create db --type distributed --size 1M",
    );
    world.feed(1, b"backup create far\n");
    assert!(world.run_until(Duration::from_secs(5), |it| snapshot_count(it, "db") == 1));
    world.crash(1);
    world.run_for(Duration::from_secs(20));
    let answer = world.try_exec(0, "backup create far", Duration::from_secs(60));
    assert_contains(&answer.unwrap().text, "created backup 1");
    assert_fails(world, "backup prune far", "another node has locked");
}
