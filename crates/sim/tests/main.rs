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

#[track_caller]
fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "no {part:?} in {text}");
}
