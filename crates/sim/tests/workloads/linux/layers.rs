//! Layers of images on a disk with bad sectors.

use super::{Home, TOKEN};
use crate::assert_contains;
use rayos_base::disk::{BLOCK_BYTES, SECTOR_BYTES};
use rayos_sim::Settings;
use rayos_sim::guest::Action;
use rayos_sim::segment::Segment;

impl Home {
    /// Damages every page of a node's block maps while that node is off.
    fn damage_maps(&mut self, node: usize) {
        let world = &mut self.site.world;
        world.crash(node);

        let disk = &mut world.machine(node).disks[0];
        let blocks = disk.durable_contents().chunks(BLOCK_BYTES).enumerate();
        let pages = blocks.filter(|(_, bytes)| bytes.starts_with(b"RMAP"));
        for block in Vec::from_iter(pages.map(|(block, _)| block)) {
            let sector = block * BLOCK_BYTES / SECTOR_BYTES;
            disk.tamper(sector as u64, |bytes| bytes[0] ^= 1);
        }
        world.restart(node);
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
