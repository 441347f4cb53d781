//! The health and the shutdown of disks, and the disks that are hard to find.

use super::disk_models::{
    CELSIUS, REFUSED, SmartAhci, StuckUsb, WARNINGS, WEAR_PERCENT, WatchedNvme,
};
use super::*;
use crate::devices::health::{DiskFailure, DiskHealth};
use crate::devices::tests::usb_model::SKIPS_DATA;

const GOOD: DiskHealth = DiskHealth {
    wear_percent: Some(WEAR_PERCENT),
    temperature_celsius: Some(40),
    has_temperature_warning: false,
    failure: None,
};
const HOT: DiskHealth = DiskHealth {
    temperature_celsius: Some(85),
    has_temperature_warning: true,
    ..GOOD
};

fn watched_nvme() -> Pc {
    Pc::new(function(1, 1, 0x01_0802, 0), WatchedNvme::default())
}

/// Returns the health that the disk reports after a few minutes under load.
fn health_after(pc: &mut Pc, warnings: u32, celsius: u32) -> Option<DiskHealth> {
    pc.board.lock().0.set(WARNINGS, warnings);
    pc.board.lock().0.set(CELSIUS, celsius);
    for _ in 0..400 {
        pc.load();
        pc.tick();
        pc.now = pc.now + Duration::from_secs(1);
    }
    assert!(pc.results.iter().all(Result::is_ok), "{:?}", pc.results);
    assert_eq!(pc.view().devices[0].errors, 0);
    pc.view().disk_health().next().map(|(_, health)| health)
}

#[test]
fn each_critical_warning_of_nvme_has_its_own_meaning() {
    let mut pc = watched_nvme();
    assert_eq!(health_after(&mut pc, 1 << 1, 85), Some(HOT));
    for (warnings, failure) in [
        (1 << 0, Some(DiskFailure::LowSpare)),
        (1 << 2, Some(DiskFailure::Unreliable)),
        (1 << 3 | 1, Some(DiskFailure::ReadOnly)),
        (1 << 4, Some(DiskFailure::NoPowerLossProtection)),
        (1 << 5, None),
        (0, None),
    ] {
        let expected = DiskHealth { failure, ..GOOD };
        assert_eq!(health_after(&mut pc, warnings, 40), Some(expected));
    }
}

#[test]
fn nvme_finishes_its_writes_and_is_flushed_before_its_shutdown() {
    let mut pc = watched_nvme();
    pc.board.lock().0.log.clear();
    pc.submit(Write, 0, &[1]);
    pc.devices.shut_down(&mut || {
        let (bus, model) = &mut *pc.board.lock();
        model.step(bus);
        pc.now = pc.now + Duration::from_millis(1);
        pc.now
    });
    // There are two namespaces.
    let log = pc.board.lock().0.log.clone();
    assert_eq!(log, ["write", "flush", "flush", "shutdown"]);
}

#[test]
fn a_busy_sata_disk_reports_its_health() {
    let mut pc = Pc::new(function(1, 1, 0x01_0601, 5), SmartAhci::default());
    assert_eq!(health_after(&mut pc, 0, 40), Some(GOOD));
    assert_eq!(health_after(&mut pc, 0, 85), Some(HOT));
    let failure = Some(DiskFailure::SmartThreshold);
    let failing = DiskHealth { failure, ..GOOD };
    assert_eq!(health_after(&mut pc, 1, 40), Some(failing));

    // A reading that fails neither clears the failure nor ends the readings.
    pc.board.lock().0.set(REFUSED, 0xb0);
    assert_eq!(health_after(&mut pc, 1, 40), Some(failing));
    pc.board.lock().0.set(REFUSED, 0);
    assert_eq!(health_after(&mut pc, 0, 40), Some(GOOD));
}

#[test]
fn a_sata_disk_that_refuses_one_health_command_fails_no_request_and_answers_the_other() {
    let status_only = DiskHealth {
        failure: Some(DiskFailure::SmartThreshold),
        ..DiskHealth::default()
    };
    for (code, expected) in [(0xb0, GOOD), (0x2f, status_only)] {
        let model = SmartAhci {
            registers: vec![(REFUSED, code)],
        };
        let mut pc = Pc::new(function(1, 1, 0x01_0601, 5), model);
        assert_eq!(health_after(&mut pc, 1, 40), Some(expected));
        pc.assert_works();
    }
}

#[test]
fn a_sata_controller_in_raid_mode_is_driven_and_says_when_it_may_hide_a_disk() {
    let remapped = vec![(0xa4, 1), (0x800, 2), (0x900, 0x01_0802)];
    let empty_slot = vec![(0xa4, 1), (0x800, 2), (0x880, 0x01_0802)];
    for (registers, has_disk, has_remedy) in [
        (vec![], true, false),
        (empty_slot, true, false),
        (remapped, true, true),
        (vec![(0x128, 0)], false, true),
    ] {
        let model = SmartAhci { registers };
        let mut pc = Pc::new(function(0x8086, 0x2822, 0x01_0400, 5), model);
        assert_eq!(pc.devices.disk(0).is_some(), has_disk);
        let device = &pc.view().devices[0];
        assert_eq!(device.needs_driver, has_remedy);
        assert_eq!(device.reason.ends_with("SATA mode to AHCI"), has_remedy);
    }
}

#[test]
fn a_missing_disk_has_a_remedy() {
    let view = |vendor, device, class| {
        let model = SmartAhci {
            registers: vec![(0x128, 0)],
        };
        Pc::new(function(vendor, device, class, 5), model).view()
    };
    for (vendor, device, class, text) in [
        (0x8086, 0x282a, 0x01_0400, "SATA mode to AHCI"),
        (0x8086, 0x467f, 0x01_0400, "disable VMD"),
        (0x8086, 0x54c4, 0x08_0501, "eMMC"),
        (0x1000, 0x0097, 0x01_0700, "no driver"),
    ] {
        let remedy = view(vendor, device, class).missing_disk_remedy().unwrap();
        assert!(remedy.contains(text), "{remedy}");
    }
    assert_eq!(view(1, 1, 0x01_0601).missing_disk_remedy(), None);
    // A card reader is no fault of a machine that has a disk.
    assert!(!view(0x8086, 0x54c4, 0x08_0501).devices[0].needs_driver);
}

#[test]
fn a_usb_3_port_that_is_stuck_gets_a_warm_reset() {
    // Inactive, Compliance, and attached while the controller was off.
    for status in [6 << 5, 10 << 5, 1 << 24] {
        let model = StuckUsb(Usb::with(vec![DISK.into()]), Some(status));
        let mut pc = Pc::new(function(1, 1, 0x0c_0330, 0), model);
        assert!(pc.devices.disk(0).is_some());
        pc.assert_works();
    }
}

#[test]
fn a_stick_that_sends_its_status_in_place_of_data_fails_only_that_request() {
    let mut pc = usb(vec![DISK.into()]);
    pc.board.lock().0.set(SKIPS_DATA, 1);
    pc.board.lock().0.bad_sector = Some(5);
    pc.submit(Read, 5, &[1]);
    pc.submit(Read, 6, &[1]);
    pc.run_until_idle();
    assert_eq!(pc.results, [Err(DiskError::Device { sector: 5 }), Ok(())]);
}
