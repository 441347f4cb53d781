//! The first screen and `selftest hardware`, on machines that lack something.

use rayos_base::time::Duration;
use rayos_base::wall_time::WallTime;
use rayos_sim::boot::make_stick;
use rayos_sim::segment::Segment;
use rayos_sim::{DiskFaults, DiskSettings, Settings, World};

/// Longer than the first screen waits for the network.
const SETTLE: Duration = Duration::from_secs(15);

/// A PC with a screen, these disks and a stick.
fn pc(mut disks: Vec<DiskSettings>, settings: Settings) -> World {
    let stick = disks.len();
    disks.push(DiskSettings::ssd(1));
    let mut world = World::single(Settings {
        disks,
        screen_columns: Some(80),
        ..settings
    });
    make_stick(&mut world.machine(0).disks[stick]);
    world
}

fn screen(world: &mut World) -> String {
    let screen = world.machine(0).screen.as_ref().expect("a screen");
    String::from_utf8_lossy(screen.output()).into()
}

#[track_caller]
fn expect_on_screen(world: &mut World, texts: &[&str]) {
    let shown = screen(world);
    let words = Vec::from_iter(shown.split_whitespace()).join(" ");
    for text in texts {
        assert!(words.contains(text), "no {text:?} in:\n{shown}");
    }
}

#[test]
fn a_pc_without_a_disk_a_card_or_a_date_is_told_each_remedy() {
    let settings = Settings {
        rtc: Some(WallTime::from_secs(1_546_300_800)),
        earliest_time: WallTime::EARLIEST_PLAUSIBLE,
        segments: Vec::new(),
        ..Settings::default()
    };
    let mut world = pc(Vec::new(), settings);
    world.run_for(SETTLE);

    expect_on_screen(
        &mut world,
        &[
            "disk FAIL none found",
            "AHCI",
            "VMD",
            "link FAIL no network card found",
            "USB adapter",
            "date FAIL",
            "help date",
            "virtualization FAIL",
            "memory warn",
            "To open the firmware's setup",
            "cannot be installed",
        ],
    );
}

#[test]
fn the_network_gets_time_to_come_up_and_the_screen_follows_it() {
    let lan = Segment::new(0);
    let settings = Settings {
        segments: vec![lan.clone()],
        ..Settings::default()
    };
    let mut world = pc(vec![DiskSettings::ssd(148)], settings);
    lan.set_link(0, false);

    world.run_for(Duration::from_secs(5));
    expect_on_screen(&mut world, &["Checking this machine"]);
    assert!(!screen(&mut world).contains("cable"));

    world.run_for(SETTLE);
    let wanted = ["no link on eth0 Connect a cable", "install disk0"];
    expect_on_screen(&mut world, &wanted);
    assert!(!screen(&mut world).contains("DHCP"));

    // After a minute, the node has given itself a link-local address.
    lan.set_link(0, true);
    world.run_for(Duration::from_secs(120));
    expect_on_screen(&mut world, &["link ok eth0", "no DHCP server"]);
    let shown = screen(&mut world);
    assert!(!shown.contains("169.254"), "{shown}");
    assert_eq!(shown.matches("install disk0").count(), 1, "{shown}");
}

#[test]
fn the_self_test_finds_a_bad_sector_and_a_silent_port_and_writes_no_disk() {
    let bad = DiskSettings {
        faults: DiskFaults {
            bad_sectors: vec![16 * 2048 - 100],
            ..DiskFaults::default()
        },
        ..DiskSettings::ssd(16)
    };
    let settings = Settings {
        segments: vec![Segment::new(0)],
        ..Settings::default()
    };
    let mut world = pc(vec![DiskSettings::ssd(16), bad], settings);
    world.run_for(SETTLE);

    let answer = world.exec(0, "selftest hardware");
    let words = Vec::from_iter(answer.text.split_whitespace()).join(" ");
    for wanted in ["disk0 reads ok", "disk1 reads FAIL", "eth0 frames FAIL"] {
        assert!(words.contains(wanted), "{}", answer.text);
    }
    for disk in &world.machine(0).disks {
        assert_eq!(disk.mutation_count(), 0);
    }
}
