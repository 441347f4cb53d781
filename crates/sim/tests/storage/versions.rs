//! Disks that another version of RayOS has formatted.

use rayos_base::disk::SECTOR_BYTES;
use rayos_base::fixed::Text;
use rayos_base::time::Duration;
use rayos_partition::gpt::{self, GptGeometry, GptHeader, PartitionTable};
use rayos_sim::{DiskSettings, Settings, World};

use crate::assert_contains;

const SECOND: Duration = Duration::from_secs(1);

/// Renames the log partition in the primary table, which takes precedence over its backup.
pub(super) fn rename_log_partition(world: &mut World, disk: usize, name: &str) {
    let disk = &mut world.machine(0).disks[disk];
    let bytes = disk.durable_contents();
    let geometry = GptGeometry::new((bytes.len() / SECTOR_BYTES) as u64, 1);
    let (header, entries) = bytes[SECTOR_BYTES..].split_first_chunk().unwrap();
    let header = GptHeader::parse(header, geometry, true).unwrap();
    let mut table = PartitionTable::parse(&header, entries).unwrap();
    assert_contains(&table.partitions[1].name, "RayOS log");
    table.partitions[1].name = Text::truncated(name);
    let mut primary = vec![0; 34 * SECTOR_BYTES];
    gpt::emit(&table, geometry, true, &mut primary);
    for (number, sector) in (0..).zip(primary.chunks(SECTOR_BYTES)) {
        disk.tamper(number, |it| it.copy_from_slice(sector));
    }
}

#[test]
fn a_disk_of_another_version_is_reported_and_untouched_until_it_is_formatted() {
    let machine = Settings {
        disks: vec![DiskSettings::ssd(24)],
        ..Settings::default()
    };
    let mut world = World::with_formatted_disks(vec![machine], SECOND);
    world.exec_ok(
        0,
        "storage create db --size 1M; storage read db 0 --count 5",
    );

    for (name, version) in [("RayOS log", 1), ("RayOS log v99", 99)] {
        world.crash(0);
        rename_log_partition(&mut world, 0, name);
        let before = world.machine(0).disks[0].sectors_mut().to_vec();
        world.restart(0);
        world.run_for(SECOND);

        let reason = format!("format version {version}, but this kernel reads only");
        for command in ["status", "storage status"] {
            assert_contains(&world.exec(0, command).text, &reason);
        }
        let refusal = world.exec(0, "disk bench write disk0 --force").text;
        assert_contains(&refusal, "formatted by another version");
        for command in ["storage read db 0 --count 5", "put file text", "kv set a 1"] {
            assert!(!world.exec(0, command).has_succeeded, "{command}");
        }

        world.run_for(SECOND);
        assert!(world.machine(0).disks[0].sectors_mut() == before);
    }

    world.format_disk(0, "disk0");
    world.exec_ok(0, "storage create db --size 1M");
}
