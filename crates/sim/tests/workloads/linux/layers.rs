//! Layers and unpacked images on a disk with bad sectors.

use super::{Home, TOKEN, WITHIN};
use crate::api::docker_client::DockerClient;
use crate::{assert_contains, damage_map_pages};
use rayos_base::time::Duration;
use rayos_kernel::cluster::Cluster;
use rayos_kernel::registry::Lookup;
use rayos_kernel::storage::Storage;
use rayos_sim::guest::Action;
use rayos_sim::segment::Segment;
use rayos_sim::{Settings, World};
use rayos_volumes::{
    BLOCK_BYTES, BLOCK_SECTORS, VolumeChange, VolumeKind, VolumeName, VolumeOwner, Volumes,
};
use serde_json::json;

const REPAIRED_WITHIN: Duration = Duration::from_secs(15);

fn pool(world: &mut World) -> &mut Volumes {
    &mut world.kernel(0).cx().get_mut::<Storage>().volumes
}

fn intact_layer_count(world: &mut World) -> usize {
    let mut count = 0;
    pool(world).visit_volumes(VolumeOwner::Layers, &mut |it| {
        count += usize::from(!it.is_damaged)
    });
    count
}

/// Whether a map page is of level 1, and has only its first entry. An unpacked image has such a page, because it uses
/// only block 0. A root disk shares that page until its container writes a file.
fn is_page_of_unpacked_image(page: &[u8]) -> bool {
    const LEVEL_OFFSET: usize = 4;
    const SECOND_ENTRY_OFFSET: usize = 80;
    page[LEVEL_OFFSET] == 1 && page[SECOND_ENTRY_OFFSET..].iter().all(|it| *it == 0)
}

impl Home {
    /// Damages every page of a node's block maps while that node is off.
    fn damage_maps(&mut self, node: usize) {
        let world = &mut self.site.world;
        world.crash(node);
        damage_map_pages(world, node, |_| true);
        world.restart(node);
    }

    /// Reboots the first node with damaged map pages, and waits until its pool has met one of them. Returns the
    /// damaged sectors.
    fn boot_with_lost_pages(&mut self, is_chosen: fn(&[u8]) -> bool) -> Vec<u64> {
        // A change of the pool commits all maps.
        let world = &mut self.site.world;
        world.exec_ok(0, "storage create empty --size 1M");
        let region = pool(world).members().next().unwrap().region.unwrap();
        world.crash(0);
        let sectors = damage_map_pages(world, 0, is_chosen);

        // Without the root of its space map, which is in one of these blocks, the pool walks all block maps.
        for block in [1, 2] {
            let sector = region.first + block * BLOCK_SECTORS;
            world.machine(0).disks[0].tamper(sector, |bytes| bytes[0] ^= 1);
        }
        world.restart(0);
        assert!(world.run_until(WITHIN, |it| pool(it).view().lost_pages > 0));
        sectors
    }

    /// Makes reads of the layer fail without marking the layer as damaged.
    ///
    /// On a real disk, that happens if reading a sector resets the disk. The simulated disk has no such fault, so this
    /// inverts a block's checksum, which the pool treats as a *poisoned* block.
    fn poison_layer(&mut self) {
        /// Writing these bytes over the four zeros at the end of a block inverts the block's CRC-32C.
        const POISON: [u8; 4] = [0x54, 0x64, 0x1f, 0x64];
        let disk = &mut self.site.world.machine(0).disks[0];
        let mut blocks = disk.durable_contents().chunks(BLOCK_BYTES);
        let block = blocks.position(|it| it.starts_with(b"the files of version 1"));
        let last_sector = (block.unwrap() as u64 + 1) * BLOCK_SECTORS - 1;
        disk.tamper(last_sector, |bytes| {
            *bytes.last_chunk_mut().unwrap() = POISON;
        });
    }

    #[track_caller]
    fn change_pool(&mut self, change: VolumeChange) {
        let world = &mut self.site.world;
        let id = pool(world)
            .submit_change(VolumeOwner::Containers, change)
            .unwrap();
        world.wake(0);
        assert!(world.run_until(WITHIN, |it| pool(it).poll_change(id) == Some(Ok(()))));
    }

    #[track_caller]
    fn wait_for_writable_pool(&mut self) {
        let world = &mut self.site.world;
        let is_writable = world.run_until(REPAIRED_WITHIN, |it| pool(it).view().state == "ready");
        assert!(is_writable, "{}", world.exec(0, "status problems").text);
    }

    #[track_caller]
    fn wait_for_action(&mut self, action: &Action, count: usize) {
        let deadline = self.now() + WITHIN;
        while self.count(action) < count {
            assert!(self.now() < deadline, "no {action:?}");
            self.site.wait(100);
        }
    }

    fn unpacked_count(&mut self) -> usize {
        let mut count = 0;
        pool(&mut self.site.world).visit_snapshots(VolumeOwner::Containers, &mut |_| count += 1);
        count
    }

    fn failed_layer_reads(&mut self) -> u64 {
        let mut count = 0;
        pool(&mut self.site.world)
            .visit_volumes(VolumeOwner::Layers, &mut |it| count += it.counters.failed);
        count
    }

    #[track_caller]
    fn call_docker(&mut self, line: &str, body: &str, status: u16) {
        let world = &mut self.site.world;
        DockerClient::connect(world, 0).expect(world, line, body, status);
    }
}

#[test]
fn a_layer_that_keeps_the_pool_read_only_is_deleted_once_another_node_has_its_image() {
    let lan = Segment::new(0);
    let nodes = Settings::founding_nodes(&lan, 3, &format!("token={TOKEN} observe=off"));
    let mut home = Home::new(nodes, lan);
    // The other nodes copy the image, and the pools commit their maps.
    home.site.wait(8000);

    // The node that has taken the upload has also unpacked the image, into a snapshot with a map of its own.
    let [node, others @ ..] = [1, 2, 3].map(|it| (home.site.holder() + it) % 3);
    others.iter().for_each(|it| home.site.world.crash(*it));
    home.damage_maps(node);
    home.site.wait(2000);

    // No other node has the history. Its deletion makes the pool count its blocks, and so meet the layer's map.
    let line = "storage system delete history rayos.history --force";
    home.site.world.exec_ok(node, line);
    home.wait_on_node(node, "storage status", "read-only");
    home.site.wait(5000);
    assert_contains(
        &home.site.world.exec_ok(node, "storage status"),
        "read-only",
    );

    others.iter().for_each(|it| home.site.world.restart(*it));
    home.wait_on_node(node, "status", "health     ok");
    let line = "containers run busybox:1 --name box -- 'repeat; sleep 1'";
    home.site.world.exec_ok(node, line);
    home.site.wait(1000);
    assert_eq!(home.count(&Action::Started), 1);
}

#[test]
fn an_unpacked_image_with_a_damaged_map_is_unpacked_again_and_its_container_keeps_its_files() {
    let mut home = Home::with_one_node();
    let body = json!({ "Image": "busybox:1", "Cmd": ["open /var/1; append; sync"] });
    home.call_docker("POST /containers/create?name=box", &body.to_string(), 201);
    home.call_docker("POST /containers/box/start", "", 204);
    home.wait_for_action(&Action::Synced { file: 1 }, 1);
    home.site.wait(2000);

    home.boot_with_lost_pages(is_page_of_unpacked_image);
    home.wait_for_writable_pool();
    home.site.wait(3000);
    let log = home.site.world.exec_ok(0, "log");
    assert_contains(&log, "repaired");
    assert!(!log.contains("volume is lost"), "{log}");

    home.call_docker("POST /containers/box/start", "", 204);
    home.wait_for_action(&Action::Synced { file: 1 }, 2);
    let found_count = home.actions().rev().find_map(|action| match action {
        Action::Opened { records, .. } => Some(records.len()),
        _ => None,
    });
    assert_eq!(found_count, Some(1));
    assert_eq!(home.unpacked_count(), 1);
}

#[test]
fn a_root_disk_that_a_power_cut_has_left_behind_does_not_delay_the_repair_of_its_image() {
    let mut home = Home::with_one_node();
    let run = |name| format!("containers run busybox:1 --name {name} --restart no -- 'sleep 99'");
    home.site.world.exec_ok(0, &run("first"));
    home.wait_for_action(&Action::Started, 1);

    home.boot_with_lost_pages(is_page_of_unpacked_image);
    home.wait_for_writable_pool();
    home.site.wait(3000);

    let started_count = home.count(&Action::Started);
    home.site.world.exec_ok(0, &run("second"));
    home.wait_for_action(&Action::Started, started_count + 1);
}

#[test]
fn an_unpacked_image_with_a_damaged_map_is_kept_if_no_node_can_read_its_layers() {
    let mut home = Home::with_one_node();
    home.boot_with_lost_pages(|_| true);
    home.site.wait(5000);

    assert_eq!(home.unpacked_count(), 1);
    let problems = home.site.world.exec(0, "status problems").text;
    let (_, remedy) = problems.split_once("to give it up, run ").expect(&problems);
    let line = format!("{} --force", remedy.lines().next().unwrap());
    home.site.world.exec_ok(0, &line);
    assert_eq!(home.unpacked_count(), 0);
}

#[test]
fn a_read_only_pool_does_not_walk_its_maps_once_for_each_leftover() {
    const LEFTOVERS_PER_KIND: u64 = 8;
    let mut home = Home::with_one_node();
    for index in 0..LEFTOVERS_PER_KIND {
        let root_disk = VolumeName::format(format_args!("sandbox.{index}"));
        home.change_pool(VolumeChange::Create {
            name: root_disk.clone(),
            kind: VolumeKind::Block,
            bytes: 1 << 20,
            user: None,
        });
        home.change_pool(VolumeChange::Snapshot {
            volume: root_disk,
            name: VolumeName::format(format_args!("image.{index}")),
            user: None,
        });
    }

    home.boot_with_lost_pages(is_page_of_unpacked_image);
    home.wait_for_writable_pool();

    assert_eq!(home.unpacked_count(), 0);
    let rebuilds = pool(&mut home.site.world).view().rebuilds;
    assert!(rebuilds < LEFTOVERS_PER_KIND, "{rebuilds}");
}

#[test]
fn a_layer_that_has_failed_to_read_is_left_alone_for_an_hour() {
    const HOUR: Duration = Duration::from_secs(3600);
    let mut home = Home::with_one_node();
    home.poison_layer();
    home.boot_with_lost_pages(is_page_of_unpacked_image);

    // A round that has failed is repeated after 10 seconds.
    home.site.wait(25_000);
    assert_eq!(home.failed_layer_reads(), 1);

    home.site.world.pause(0, HOUR);
    home.site.world.run_for(HOUR);
    home.site.wait(1000);
    assert_eq!(home.failed_layer_reads(), 2);
}

#[test]
fn a_layer_that_heals_while_its_node_asks_in_vain_for_another_copy_is_kept() {
    let lan = Segment::new(0);
    let nodes = Settings::founding_nodes(&lan, 2, &format!("token={TOKEN} observe=off"));
    let mut home = Home::new(nodes, lan);
    home.site.wait(3000);
    let damaged_sectors = home.boot_with_lost_pages(|_| true);

    // The other node dies before it can answer, so the query lasts until its timeout of 2 seconds.
    let world = &mut home.site.world;
    let is_asking = |world: &mut World| {
        let is_read_only = pool(world).view().state == "read-only";
        let streams = world.kernel(0).cx().get_mut::<Cluster>().bulk_streams();
        is_read_only && streams.is_some_and(|it| it.usage().used > Some(0))
    };
    assert!(world.run_until(WITHIN, is_asking));
    world.crash(1);
    assert_eq!(intact_layer_count(world), 0);

    for sector in damaged_sectors {
        world.machine(0).disks[0].tamper(sector, |bytes| bytes[0] ^= 1);
    }
    pool(world).start_repair();
    world.wake(0);
    assert!(world.run_until(Duration::from_secs(1), |it| intact_layer_count(it) == 1));

    world.run_for(Duration::from_secs(5));
    assert_eq!(intact_layer_count(world), 1);
}
