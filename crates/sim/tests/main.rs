//! Tests on simulated machines. Each module is an area for `cargo xtask test AREA`.

mod age;
mod api;
mod chaos;
mod cluster;
mod config;
mod foresight;
mod memory;
mod mesh;
mod net;
mod observe;
mod persist;
mod security;
mod shell;
mod storage;
mod workloads;
mod worlds;

use rayos_base::disk::{BLOCK_BYTES, SECTOR_BYTES};
use rayos_sim::segment::Segment;
use rayos_sim::{DiskSettings, Settings, World};

/// The settings of a machine at 10.77.0.`number` on `lan`. `settings` is added to its command line.
fn lan_node(lan: &Segment, number: u64, disk: DiskSettings, settings: &str) -> Settings {
    Settings {
        seed: number,
        command_line: format!("shell=framed ip=10.77.0.{number}/24 {settings}"),
        segments: vec![lan.clone()],
        disks: vec![disk],
        ..Settings::default()
    }
}

fn world_with_disks(disks: Vec<DiskSettings>) -> World {
    World::single(Settings {
        disks,
        ..Settings::default()
    })
}

/// Damages the chosen pages of the block maps in a node's pool. The node should be off, or it has them in its cache.
///
/// Returns the damaged sectors. Flipping the lowest bit of a sector's first byte repairs it.
fn damage_map_pages(world: &mut World, node: usize, is_chosen: fn(&[u8]) -> bool) -> Vec<u64> {
    let disk = &mut world.machine(node).disks[0];
    let blocks = disk.durable_contents().chunks(BLOCK_BYTES).enumerate();
    let pages = blocks.filter(|(_, bytes)| bytes.starts_with(b"RMAP") && is_chosen(bytes));
    let sectors =
        Vec::from_iter(pages.map(|(block, _)| (block * BLOCK_BYTES / SECTOR_BYTES) as u64));
    for sector in &sectors {
        disk.tamper(*sector, |bytes| bytes[0] ^= 1);
    }
    sectors
}

#[track_caller]
fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "no {part:?} in {text}");
}
