//! Audit entries and log messages survive a restart, and tampering is detected.

use crate::persist::persistent_log::rig::Rig;
use crate::{assert_contains, world_with_disks};
use rayos_base::disk::SECTOR_BYTES;
use rayos_base::time::Duration;
use rayos_sim::{DiskMode, Settings, World};

#[test]
fn the_audit_chain_continues_across_power_cuts() {
    let mut rig = Rig::new();
    for round in 1..=3 {
        rig.run(&format!("device quota set 64 network-out {round}MB"));
        rig.quiesce();
        rig.crash();
        let earlier = rig.run("audit earlier --count 200").text;
        assert_contains(&earlier, &format!("to {round}000000 bytes/s"));
        assert_eq!(
            rig.field("audit status", "earlier boots"),
            format!("{round}")
        );
        let verified = rig.run("audit verify");
        assert!(verified.has_succeeded, "{}", verified.text);
        assert!(verified.text.contains("on disk"), "{}", verified.text);
        let boots = format!("boots    {}", round + 1);
        assert!(verified.text.contains(&boots), "{}", verified.text);
    }
    let earlier = rig.run("audit earlier --count 200").text;
    assert!(earlier.contains("join"), "{earlier}");
    assert!(earlier.contains("behind"), "{earlier}");
}

#[test]
fn entries_from_before_the_format_are_persisted() {
    let mut rig = Rig::new();
    rig.crash();
    let earlier = rig.run("audit earlier --count 200").text;
    // The format command ran before the disk was in use.
    assert!(earlier.contains("storage format"), "{earlier}");
    assert_eq!(rig.field("audit status", "entries missed"), "0");
}

#[test]
fn messages_of_the_boot_before_are_shown() {
    let mut rig = Rig::new();
    rig.log("said before the cut");
    rig.crash();
    assert_contains(&rig.run("log previous").text, "said before the cut");
    assert!(!rig.run("log").text.contains("said before"));
    rig.log("said after it");
    rig.crash();
    let answer = rig.run("log previous").text;
    assert!(answer.contains("said after it"), "{answer}");
    assert!(!answer.contains("said before the cut"), "{answer}");
}

#[test]
fn the_last_command_is_persisted_at_poweroff() {
    let mut rig = Rig::new();
    rig.run("poweroff");
    rig.quiesce();
    rig.0.restart(0);
    rig.quiesce();
    assert_contains(&rig.run("audit earlier --count 5").text, "poweroff");
}

#[test]
fn tampered_sectors_are_detected() {
    let mut rig = Rig::new();
    rig.run("device quota set 64 network-out 7MB");
    rig.quiesce();
    let copies = rig.tamper(b"to 7000000 bytes", |text| text[3] = b'9');
    assert_eq!(copies, 2);
    let answer = rig.run("audit verify");
    assert!(
        !answer.has_succeeded && answer.text.contains("damaged"),
        "{}",
        answer.text
    );
    rig.crash();
    assert_contains(&rig.run("audit status").text, "damaged");
    let answer = rig.run("audit verify");
    assert!(!answer.has_succeeded, "{}", answer.text);
    assert_contains(&rig.run("audit earlier").text, "damaged");
    // The log stays damaged until the loss is accepted.
    assert!(rig.run("storage logs").text.contains("are lost"));
    rig.accept_loss("audit");
    let answer = rig.run("audit verify");
    assert!(
        answer.has_succeeded && answer.text.contains("on disk"),
        "{}",
        answer.text
    );
    assert!(!rig.run("storage accept-loss audit").has_succeeded);
}

#[test]
fn without_a_disk_queries_report_that_nothing_is_persisted() {
    let mut rig = Rig(World::single(Settings::default()));
    rig.quiesce();
    assert_contains(&rig.run("audit earlier").text, "no disk is in use");
    assert_contains(&rig.run("log previous").text, "no disk is in use");
    assert!(rig.run("audit verify").has_succeeded);
}

#[test]
fn commands_during_boot_wait_for_the_disk() {
    let mut rig = Rig::new();
    for line in [
        "storage create box --type object --size 1MB",
        "storage keys put box key something",
        "put note.txt something",
    ] {
        rig.run_ok(line);
    }
    rig.log("said long ago");

    for (line, wanted) in [
        ("audit earlier --count 200", "storage keys put"),
        ("log previous", "said long ago"),
        ("audit verify", "on disk"),
        ("storage keys get box key", "something"),
        ("cat note.txt", "something"),
    ] {
        rig.0.crash(0);
        rig.0.run_for(Duration::from_secs(1));
        rig.0.restart(0);
        let answer = rig.run(line);
        let is_shown = answer.has_succeeded && answer.text.contains(wanted);
        assert!(is_shown, "{line}: {}", answer.text);
    }

    // The last command of a short boot is persisted.
    rig.0.power_cycle(0);
    rig.run("poweroff");
    rig.quiesce();
    rig.0.restart(0);
    assert_contains(&rig.run("audit earlier --count 10").text, "poweroff");
}

/// The sectors of the log partition, as they are on the disk.
fn log_sectors(disk: &rayos_sim::SimDisk) -> (u64, Vec<u8>) {
    // The first sector of the log partition on a disk of this size.
    let first: usize = 2048 + (4 << 11);
    let bytes = first * SECTOR_BYTES..(first + (4 << 11)) * SECTOR_BYTES;
    (first as u64, disk.durable_contents()[bytes].to_vec())
}

#[test]
fn a_full_rollback_verifies_but_a_misplaced_sector_does_not() {
    let mut rig = Rig::new();
    rig.run("device quota set 64 network-out 1MB");
    rig.quiesce();
    let (first, old) = log_sectors(&rig.0.machine(0).disks[0]);
    rig.run("device quota set 64 network-out 2MB");
    rig.quiesce();

    rig.0.crash(0);
    for (index, sector) in old.chunks(SECTOR_BYTES).enumerate() {
        let disk = &mut rig.0.machine(0).disks[0];
        disk.tamper(first + index as u64, |bytes| bytes.copy_from_slice(sector));
    }
    rig.0.restart(0);
    rig.quiesce();

    // As documented, only an external anchor reveals a rollback.
    rig.run_ok("audit verify");
    let earlier = rig.run("audit earlier --count 200").text;
    assert!(earlier.contains("to 1000000") && !earlier.contains("to 2000000"));

    // A misplaced sector is detected.
    let (_, now) = log_sectors(&rig.0.machine(0).disks[0]);
    let mut sectors = now.chunks(SECTOR_BYTES);
    let other = sectors.find(|sector| sector.starts_with(b"rayosbat"));
    let other = other.expect("there is a batch").to_vec();
    let disk = &mut rig.0.machine(0).disks[0];
    for (index, sector) in now.chunks(SECTOR_BYTES).enumerate() {
        if sector.windows(10).any(|window| window == b"to 1000000") {
            disk.tamper(first + index as u64, |bytes| bytes.copy_from_slice(&other));
        }
    }

    let verified = rig.run("audit verify");
    assert!(!verified.has_succeeded, "{}", verified.text);
}

#[test]
fn without_a_disk_poweroff_is_immediate() {
    let mut rig = Rig(world_with_disks(Vec::new()));
    rig.quiesce();
    rig.run("poweroff");
    rig.0.run_for(Duration::from_millis(5));
    assert!(!rig.0.machine(0).power_actions.is_empty());
}

#[test]
fn a_boot_that_fills_the_log_keeps_its_number_and_is_followed_by_the_next() {
    let mut rig = Rig::new();
    rig.crash();
    assert_eq!(rig.field("audit status", "boot "), "2");
    for _ in 0..1000 {
        (0..10).for_each(|line| drop(rig.run(&format!("echo line {line}"))));
        rig.0.run_for(Duration::from_millis(20));
    }
    rig.quiesce();
    assert_eq!(rig.field("audit status", "entries missed"), "0");
    assert_ne!(rig.field("audit status", "records dropped"), "0");
    let assert_intact = |rig: &mut Rig, boot: &str, earlier: &str| {
        rig.run_ok("audit verify");
        assert_eq!(rig.field("audit status", "boot "), boot);
        assert_eq!(rig.field("audit status", "earlier boots"), earlier);
    };
    rig.0.machine(0).disks[0].set_mode(DiskMode::Failing);
    rig.run("echo its disk fails");
    rig.0.run_for(Duration::from_secs(3));
    rig.0.machine(0).disks[0].set_mode(DiskMode::Healthy);
    rig.0.run_for(Duration::from_secs(70));
    assert_intact(&mut rig, "2", "0");
    assert!(!rig.run("audit earlier").has_succeeded);
    rig.crash();
    assert_intact(&mut rig, "3", "1");
    assert!(rig.run("audit earlier").text.contains("echo line 9"));
}
