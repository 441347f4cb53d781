//! Keys are random on every machine that boots.

use rayos_base::entropy::SeedSource;
use rayos_base::time::Duration;
use rayos_sim::{DiskSettings, Settings, World};
use std::collections::BTreeSet;

#[test]
fn keys_never_repeat_with_jitter_as_the_only_source() {
    let mut keys = BTreeSet::from([[0; 32]]);
    for seed in [1, 2] {
        let entropy = Some(SeedSource::Jitter);
        let mut world = World::single(Settings {
            seed,
            entropy,
            ..Settings::default()
        });
        assert!((0..100).all(|_| keys.insert(world.kernel(0).cx().random_bytes())));
    }
}

#[test]
#[should_panic(expected = "no entropy source works")]
fn a_machine_without_any_source_does_not_boot() {
    World::single(Settings {
        entropy: None,
        ..Settings::default()
    });
}

#[test]
fn the_tpm_and_the_seed_of_the_last_boot_contribute() {
    let mut world = World::single(Settings {
        tpm: Some(Default::default()),
        disks: vec![DiskSettings::ssd(64)],
        ..Settings::default()
    });
    let sources = |world: &mut World| {
        world.run_for(Duration::from_secs(2));
        let status = world.exec_ok(0, "status all");
        let line = status
            .lines()
            .find(|line| line.starts_with("entropy"))
            .unwrap();
        ["rdrand", "tpm", "disk"].map(|source| line.contains(source))
    };
    world.format_disk(0, "disk0");
    assert_eq!(sources(&mut world), [true, true, false]);
    world.power_cycle(0);
    assert_eq!(sources(&mut world), [true; 3]);
}
