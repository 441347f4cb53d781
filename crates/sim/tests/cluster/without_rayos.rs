//! `rayos-recover` on the disks and the backups that whole kernels have left.

use super::faults::{cluster_with, redis, wait};
use crate::{assert_contains, world_with_disks};
use rayos_base::time::Duration;
use rayos_fat::{
    CommitStage, DirectoryWalk, FatAbort, FatGeometry, FatReader, FatTimestamp, FatVolume, Sector,
    Sectors,
};
use rayos_kernel::registry::Lookup;
use rayos_kernel::storage::Storage;
use rayos_partition::{DiskLayout, log_setup};
use rayos_recover::Output;
use rayos_sim::{DiskSettings, Settings, World};
use rayos_testkit::scratch::ScratchDir;
use rayos_wal::LogArea;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

const BLOCK_BYTES: usize = 4096;
const SHARED: &str = "diststore start; storage create shared --type distributed --size 100G";

/// A directory in which the program runs.
struct Laptop(ScratchDir);

impl Laptop {
    /// Has the file `disk`, with what a power cut is certain to leave on a node's disk.
    fn with_disk(world: &mut World, node: usize, disk: usize) -> Self {
        let laptop = Self(ScratchDir::new().unwrap());
        let bytes = world.machine(node).disks[disk].durable_contents();
        let file = File::create(laptop.path("disk")).unwrap();
        file.set_len(bytes.len() as u64).unwrap();
        for (offset, block) in (0..).step_by(BLOCK_BYTES).zip(bytes.chunks(BLOCK_BYTES)) {
            if block != [0; BLOCK_BYTES] {
                file.write_all_at(block, offset).unwrap();
            }
        }
        laptop
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Returns the answer, which ends with the error if there is one. `./` stands for the directory.
    fn run(&self, line: &str) -> String {
        let line = format!("rayos-recover {line}");
        let words = line.split(' ').map(|word| match word.strip_prefix("./") {
            Some(name) => self.path(name).into(),
            None => word.into(),
        });
        let mut answer = Vec::new();
        let result = rayos_recover::run(words, &mut Output(&mut answer));
        let error = result.err().map(|it| format!("error: {}", it.text));
        String::from_utf8(answer).unwrap() + &error.unwrap_or_default()
    }

    /// The text at these offsets of a file, in KiB.
    fn texts(&self, name: &str, offsets_kib: &[u64]) -> Vec<String> {
        let file = File::open(self.path(name)).unwrap();
        let text_at = |kib: &u64| {
            let mut bytes = [0; 16];
            file.read_exact_at(&mut bytes, kib << 10).unwrap();
            String::from_utf8_lossy(&bytes).replace('\0', "")
        };
        offsets_kib.iter().map(text_at).collect()
    }

    /// `arguments` has the source and the volume. Returns the answer, and the texts of the image.
    #[track_caller]
    fn extract(&self, arguments: &str, offsets_kib: &[u64]) -> (String, Vec<String>) {
        let answer = self.run(&format!("extract {arguments} ./image"));
        assert!(!answer.contains("error: "), "{arguments}: {answer}");
        let texts = self.texts("image", offsets_kib);
        fs::remove_file(self.path("image")).unwrap();
        (answer, texts)
    }
}

/// Runs commands that are separated by semicolons.
fn run(world: &mut World, node: usize, lines: &str) {
    for line in lines.split(';') {
        world.exec_ok(node, line.trim());
    }
}

fn layout(world: &mut World) -> DiskLayout {
    let storage = world.kernel(0).cx().get::<Storage>();
    *storage.system_disk.layout().unwrap()
}

/// Adds the only node's first distributed volume.
fn fill_single(world: &mut World) {
    wait(world, 2);
    run(world, 0, &SHARED.replace("start", "start --replicas 1"));
    run(world, 0, "storage write shared 8K treasure");
}

#[test]
fn each_nodes_disk_has_its_volumes_and_snapshots_after_a_power_cut() {
    let world = &mut cluster_with(3, |_, it| it.disks = vec![DiskSettings::ssd(128)]);
    // The records of the other shard are in the same log.
    run(
        world,
        0,
        "shard resize 2; kv set bar lower; kv set foo upper",
    );
    run(world, 0, SHARED);
    run(
        world,
        0,
        "storage write shared 0 first; storage snapshot shared monday; \
        storage create unused --type distributed --size 1M; storage create things --type object --size 1M; \
        storage create ext4.own --type block --size 1G; storage write ext4.own 0 early; \
        storage snapshot ext4.own tuesday; storage write ext4.own 0 later; storage write ext4.own 900M far; \
        storage qos ext4.own --iops 1 --bandwidth none; storage attach ext4.own 2; \
        storage write shared 0 second; storage write shared 90G last",
    );
    (0..3).for_each(|node| world.crash(node));

    for node in 0..3 {
        let laptop = Laptop::with_disk(world, node, 0);
        let (answer, texts) = laptop.extract("./disk shared", &[0, 4, 90 << 20]);
        assert_eq!(texts, ["second", "", "last"]);
        assert_contains(
            &answer,
            "in sync as far as this disk knows, but it may be stale",
        );
        let (_, texts) = laptop.extract("./disk shared@monday", &[0, 90 << 20]);
        assert_eq!(texts, ["first", ""]);
        assert_eq!(laptop.extract("./disk unused", &[0]).1, [""]);
    }

    let laptop = Laptop::with_disk(world, 0, 0);
    assert_eq!(
        laptop.extract("./disk own", &[0, 900 << 10]).1,
        ["later", "far"]
    );
    assert_eq!(laptop.extract("./disk ext4.own@tuesday", &[0]).1, ["early"]);
    assert_contains(&laptop.run("extract ./disk things ./image"), "has no image");
    assert_contains(&laptop.run("list ./disk"), "distributed  100.0 GiB");
    assert_contains(&laptop.run("verify ./disk"), "verified shared (in sync)");
    let original = world.machine(0).disks[0].durable_contents();
    assert!(fs::read(laptop.path("disk")).unwrap() == original);
}

#[test]
fn a_replica_that_is_catching_up_gives_its_old_state_with_a_warning() {
    let world = &mut cluster_with(3, |_, _| {});
    run(world, 0, SHARED);
    let offsets_kib = Vec::from_iter((0..100).map(|it| it << 10));
    let write_all = |world: &mut World, text: &str| {
        for kib in &offsets_kib {
            run(world, 0, &format!("storage write shared {kib}K {text}"));
        }
    };
    write_all(world, "old");
    wait(world, 2);
    world.crash(2);
    wait(world, 3);
    write_all(world, "new");

    // Whenever the power fails during the resync, the disk has one of the two states.
    world.restart(2);
    let mut stale_count = 0;
    loop {
        let laptop = Laptop::with_disk(world, 2, 0);
        let (answer, mut texts) = laptop.extract("./disk shared", &offsets_kib);
        texts.dedup();
        if answer.contains("this replica is stale") {
            stale_count += 1;
        } else if texts == ["new"] {
            break;
        }
        assert_eq!(texts, ["old"], "{answer}");
        assert_contains(&answer, "stale");

        let goal = world.machine(2).disks[0].mutation_count() + 15;
        let has_written = |it: &mut World| it.machine(2).disks[0].mutation_count() >= goal;
        world.run_until(Duration::from_secs(5), has_written);
        assert!(world.now().as_nanos() < 300_000_000_000, "no resync");
    }
    assert!(stale_count > 1, "{stale_count}");
}

#[test]
fn an_encrypted_disk_opens_with_its_recovery_key_or_its_setting() {
    let setting = "disk-key=0123456789abcdef0123456789abcdef";
    let world = &mut World::single(Settings {
        command_line: format!("shell=framed {setting}"),
        disks: vec![DiskSettings::ssd(64)],
        ..Settings::default()
    });
    wait(world, 1);
    let recovery = world.encrypt_disk(0, "storage format disk0").unwrap();
    fill_single(world);
    world.crash(0);

    let laptop = Laptop::with_disk(world, 0, 0);
    assert_contains(&laptop.run("list ./disk"), "error: the disk is encrypted");
    let wrong = format!("recovery-disk-key={}", "0".repeat(32));
    fs::write(laptop.path("key"), wrong).unwrap();
    assert_contains(&laptop.run("list ./disk --key ./key"), "error: wrong key");
    for key in [&format!("storage unlock {recovery}\n"), setting] {
        fs::write(laptop.path("key"), key).unwrap();
        let (_, texts) = laptop.extract("--key ./key ./disk shared", &[8]);
        assert_eq!(texts, ["treasure"]);
    }
}

#[test]
fn either_disk_of_a_mirror_is_enough() {
    // The logs of the larger disk are at other sectors.
    let world = &mut world_with_disks(vec![DiskSettings::ssd(64), DiskSettings::ssd(96)]);
    wait(world, 1);
    world.format_disk(0, "disk0");
    fill_single(world);
    world.format_disk(0, "disk1");
    wait(world, 1);
    let spare = Laptop::with_disk(world, 0, 1);
    assert_contains(&spare.run("list ./disk"), "error: the disk has no pool");

    run(world, 0, "storage join disk1");
    wait(world, 10);
    run(world, 0, "storage write shared 0 mirrored");
    world.crash(0);
    for disk in 0..2 {
        let laptop = Laptop::with_disk(world, 0, disk);
        let (answer, texts) = laptop.extract("./disk shared", &[0, 8]);
        assert_eq!(texts, ["mirrored", "treasure"]);
        assert_contains(&answer, "one disk of a mirror");
    }
}

#[test]
fn names_come_from_a_snapshot_in_the_pool_and_data_outlives_them() {
    let world = &mut cluster_with(1, |_, it| it.memory_bytes = 2 << 30);
    fill_single(world);
    for key in 0..4 {
        redis(world, 0, &format!("SETRANGE key{key} 262140 data"));
    }
    for _ in 0..100 {
        let reply = redis(world, 0, &format!("SET churn {}", "x".repeat(15_000)));
        assert_eq!(reply, "+OK");
    }
    wait(world, 2);
    let laptop = Laptop::with_disk(world, 0, 0);
    assert_eq!(laptop.extract("./disk shared", &[8]).1, ["treasure"]);

    let layout = layout(world);
    let log = log_setup(&layout, &LogArea::STORE).region;
    let snapshots = sectors_with(world, b"key3").into_iter();
    let snapshots = Vec::from_iter(snapshots.filter(|it| *it >= layout.pool.first));
    let damages = [
        (snapshots, "the store's snapshot is damaged"),
        (Vec::from_iter(log.first..log.first + 16), "raft log"),
    ];
    for (sectors, reason) in damages {
        for sector in sectors {
            world.machine(0).disks[0].tamper(sector, |it| it.fill(0xa5));
        }
        let laptop = Laptop::with_disk(world, 0, 0);
        let listing = laptop.run("list ./disk");
        assert_contains(&listing, reason);
        let mut words = listing.split_whitespace();
        let image = words.find(|it| it.starts_with("diststore-")).unwrap();
        let (answer, texts) = laptop.extract(&format!("./disk {image}"), &[8]);
        assert_eq!(texts, ["treasure"]);
        assert_contains(&answer, "nothing is known about this image");
    }
}

/// The sectors of the first disk that contain `part`.
fn sectors_with(world: &mut World, part: &[u8]) -> Vec<u64> {
    let sectors = (0..).zip(world.machine(0).disks[0].durable_contents().chunks(512));
    let written = sectors.filter(|(_, bytes)| **bytes != [0; 512]);
    let found = written.filter(|(_, bytes)| bytes.windows(part.len()).any(|it| it == part));
    found.map(|(sector, _)| sector).collect()
}

#[test]
fn a_damaged_block_is_named_and_the_rest_is_extracted_on_request() {
    let world = &mut cluster_with(1, |_, _| {});
    fill_single(world);
    run(
        world,
        0,
        "storage write shared 4K before; storage write shared 12K after",
    );
    for sector in sectors_with(world, b"treasure") {
        world.machine(0).disks[0].tamper(sector, |it| it[100] ^= 1);
    }

    let laptop = Laptop::with_disk(world, 0, 0);
    let lost = "lost: bytes 8192 to 12287\n";
    assert_contains(&laptop.run("verify ./disk"), lost);
    let answer = laptop.run("extract ./disk shared ./a");
    assert_contains(&answer, "error: the data at byte 8192 is lost");
    let answer = laptop.run("extract ./disk shared ./b --skip-damage");
    assert_contains(&answer, lost);
    assert_contains(&answer, "error: ");
    assert_eq!(
        laptop.texts("b.damaged", &[4, 8, 12]),
        ["before", "", "after"]
    );
    assert!(!laptop.path("a").exists() && !laptop.path("b").exists());

    let disk = File::options().write(true).open(laptop.path("disk"));
    disk.unwrap().set_len(32 << 20).unwrap();
    assert_contains(&laptop.run("list ./disk"), "the image is cut short");
    fs::write(laptop.path("disk"), [0xa5; 1 << 16]).unwrap();
    assert_contains(&laptop.run("list ./disk"), "error: this is not the disk");
}

#[test]
fn no_damaged_sector_of_the_pool_gives_wrong_data_unnoticed() {
    const OFFSETS_KIB: [u64; 3] = [8, 2 << 10, 50 << 20];
    let world = &mut cluster_with(1, |_, _| {});
    fill_single(world);
    run(world, 0, "storage write shared 50G treasure");
    run(world, 0, "storage snapshot shared committed");
    // Only the log knows of this write, so the mount needs the block map to replay it.
    run(world, 0, "storage write shared 2M treasure");

    let laptop = Laptop::with_disk(world, 0, 0);
    let file = File::options()
        .write(true)
        .open(laptop.path("disk"))
        .unwrap();
    let pool_start = layout(world).pool.first * 512;
    let disk = world.machine(0).disks[0].durable_contents();
    let blocks = (0..).step_by(BLOCK_BYTES).zip(disk.chunks(BLOCK_BYTES));
    let mut loss_count = 0;
    for (offset, block) in blocks.filter(|it| it.0 >= pool_start && it.1 != [0; BLOCK_BYTES]) {
        file.write_all_at(&[0xa5; 512], offset).unwrap();
        let answer = laptop.run("extract ./disk shared ./image --skip-damage");
        file.write_all_at(block, offset).unwrap();

        let lost = Vec::from_iter(answer.lines().filter_map(|line| {
            let (first, last) = line.strip_prefix("lost: bytes ")?.split_once(" to ")?;
            Some(first.parse::<u64>().unwrap()..=last.parse().unwrap())
        }));
        let name = if lost.is_empty() {
            "image"
        } else {
            "image.damaged"
        };
        assert_contains(&answer, &format!("/{name} (100.0 GiB)"));
        for (kib, text) in OFFSETS_KIB.iter().zip(laptop.texts(name, &OFFSETS_KIB)) {
            let is_lost = lost.iter().any(|it| it.contains(&(kib << 10)));
            assert_eq!(text, if is_lost { "" } else { "treasure" }, "{answer}");
        }
        loss_count += usize::from(!lost.is_empty());
        fs::remove_file(laptop.path(name)).unwrap();
    }
    // Three blocks of data, and the pages above them.
    assert!(loss_count > 3, "{loss_count}");
}

/// The exchange partition, as another computer reads it.
struct Exchange<'a>(&'a [Sector]);

impl Sectors for Exchange<'_> {
    fn timestamp(&self) -> FatTimestamp {
        FatTimestamp { date: 0, time: 0 }
    }

    fn read(&mut self, sector: u64) -> Result<&Sector, FatAbort> {
        Ok(&self.0[sector as usize])
    }

    fn modify(&mut self, sector: u64, _: CommitStage) -> Result<&mut Sector, FatAbort> {
        panic!("reading changed sector {sector}")
    }

    fn replace(&mut self, sector: u64, stage: CommitStage) -> Result<&mut Sector, FatAbort> {
        self.modify(sector, stage)
    }
}

fn copy_directory(fat: &mut FatVolume<'_>, cluster: u32, to: &Path) {
    fs::create_dir_all(to).unwrap();
    let mut walk = DirectoryWalk::new(cluster);
    while let Some(entry) = walk.next_entry(fat).unwrap() {
        let path = to.join(entry.name.to_string());
        if entry.is_directory {
            copy_directory(fat, entry.first, &path);
            continue;
        }
        let mut reader = FatReader::new(entry.first, entry.size);
        let mut bytes = Vec::new();
        while !reader.is_done() {
            let mut add = |part: &[u8]| bytes.extend_from_slice(part);
            reader.read_chunk(fat, &mut add).unwrap();
        }
        fs::write(path, bytes).unwrap();
    }
}

#[test]
fn a_nodes_backup_gives_its_distributed_and_local_volumes() {
    let world = &mut cluster_with(1, |_, _| {});
    fill_single(world);
    let keys = world.exec_ok(0, "backup target add near backups");
    run(
        world,
        0,
        "storage create own --type block --size 1G; storage write own 900M local; backup create near; \
        storage write shared 8K replaced; backup create near",
    );
    wait(world, 1);

    let laptop = Laptop(ScratchDir::new().unwrap());
    fs::write(laptop.path("key"), keys).unwrap();
    let region = layout(world).exchange;
    let (sectors, _) = world.machine(0).disks[0].durable_contents().as_chunks();
    let sectors = &mut Exchange(&sectors[region.first as usize..]);
    let geometry = &FatGeometry::parse(&sectors.0[0], region.sectors).unwrap();
    let fat = &mut FatVolume { sectors, geometry };
    copy_directory(fat, geometry.root_cluster(), laptop.0.path());

    let source = "--key ./key ./backups";
    assert_contains(&laptop.run(&format!("list {source}")), "distributed");
    assert_contains(&laptop.run(&format!("verify {source}")), "verified");
    for (volume, kib, text) in [
        ("shared", 8, "replaced"),
        ("shared --id 1", 8, "treasure"),
        ("own", 900 << 10, "local"),
    ] {
        let (_, texts) = laptop.extract(&format!("{source} {volume}"), &[kib]);
        assert_eq!(texts, [text]);
    }
}
