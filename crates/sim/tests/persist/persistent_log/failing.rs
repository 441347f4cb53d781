//! Disks that fail or hang: no record is duplicated, and nothing waits for ever.

use crate::assert_contains;
use crate::persist::persistent_log::rig::Rig;
use rayos_base::log::Level;
use rayos_base::time::Duration;
use rayos_kernel::subsystem::Machine as _;
use rayos_sim::{DiskMode, World};

fn count(text: &str, what: &str) -> usize {
    text.matches(what).count()
}

#[test]
fn a_temporary_disk_failure_loses_nothing_acknowledged() {
    let mut rig = Rig::new();
    for line in [
        "storage create box --type object --size 1MB",
        "storage keys put box before acknowledged",
        // Its event creates the volume of the history, whose writes then fail too.
        "monitor remove threat",
        "device quota set 64 network-out 1MB",
    ] {
        rig.run_ok(line);
    }
    rig.log("said once");

    for (round, seconds) in [(2, 5), (3, 200)] {
        // A commit that fails stops the pool, so let it commit the logged writes first.
        rig.0.run_for(Duration::from_secs(6));
        rig.0.machine(0).disks[0].set_mode(DiskMode::Failing);
        rig.run(&format!("device quota set 64 network-out {round}MB"));
        rig.0.run_for(Duration::from_secs(seconds));
        assert_contains(&rig.run("storage logs").text, "disk failed");

        rig.0.machine(0).disks[0].set_mode(DiskMode::Healthy);
        rig.0.run_for(Duration::from_secs(70));
        let logs = rig.run("storage logs").text;
        // Count the rows, excluding the heading.
        let all = logs.trim_end().lines().count() - 1;
        assert_eq!(count(&logs, " open "), all, "{logs}");

        assert_contains(&rig.run("storage keys get box before").text, "acknowledged");
        rig.run_ok(&format!("storage keys put box round-{round} goes-on"));

        assert_eq!(rig.field("audit status", "earlier boots"), "0");
        assert_eq!(rig.field("audit status", "entries missed"), "0");
        let verified = rig.run("audit verify");
        assert!(
            verified.has_succeeded && verified.text.contains("boots    1"),
            "{}",
            verified.text
        );
    }

    rig.log("said behind");
    rig.crash();

    let earlier = rig.run("audit earlier --count 256").text;
    for round in 1..=3 {
        let wanted = format!("to {round}000000 bytes/s");
        assert_eq!(count(&earlier, &wanted), 1, "{earlier}");
    }
    assert_eq!(rig.field("audit status", "earlier boots"), "1");
    assert_contains(&rig.run("storage keys get box round-3").text, "goes-on");

    let previous = rig.run("log previous").text;
    assert_eq!(count(&previous, "said once"), 1, "{previous}");
    assert_eq!(count(&previous, "said behind"), 1, "{previous}");
}

#[test]
fn a_disk_that_fails_at_boot_is_used_once_it_recovers() {
    let mut rig = Rig::new();
    rig.run("device quota set 64 network-out 4MB");
    rig.quiesce();
    rig.0.crash(0);
    rig.0.machine(0).disks[0].set_mode(DiskMode::Failing);
    rig.0.restart(0);
    rig.0.run_for(Duration::from_secs(30));
    assert_contains(&rig.run("storage status").text, "unreadable");
    rig.0.machine(0).disks[0].set_mode(DiskMode::Healthy);
    rig.0.run_for(Duration::from_secs(70));
    assert_contains(
        &rig.run("audit earlier --count 200").text,
        "to 4000000 bytes/s",
    );
}

#[test]
fn waiting_for_a_hung_disk_times_out() {
    let mut rig = Rig::new();
    rig.0.crash(0);
    rig.0.machine(0).disks[0].set_mode(DiskMode::Silent);
    rig.0.restart(0);
    assert_contains(&rig.run("audit earlier").text, "no disk is in use");
    let answer = rig.run("ls");
    assert!(!answer.has_succeeded, "{}", answer.text);
}

/// A machine that is recovering its logs from a stalled disk.
fn recovering() -> Rig {
    let mut rig = Rig::new();
    rig.log("said before");
    rig.crash();
    let disk = &mut rig.0.machine(0).disks[0];
    disk.set_mode(DiskMode::Failing);
    rig.run("device quota set 64 network-out 1MB");
    rig.log("said to nobody");
    let disk = &mut rig.0.machine(0).disks[0];
    disk.set_mode(DiskMode::Silent);
    rig.0.run_for(Duration::from_secs(2));
    let logs = rig.run("storage logs").text;
    assert_eq!(count(&logs, " recovering "), 2, "{logs}");
    rig
}

#[test]
fn queries_during_log_recovery_wait_and_are_answered_in_full() {
    for (line, wanted) in [
        ("audit verify", "boots    2"),
        ("audit earlier --count 200", "storage format"),
        ("log previous", "said before"),
    ] {
        let mut rig = recovering();
        rig.0.feed(0, format!("{line}\n").as_bytes());
        // Slightly longer than the timeout.
        let ticks = rig.0.kernel(0).cx().tick.ticks;
        let is_over = |world: &mut World| world.kernel(0).cx().tick.ticks > ticks + 10_000;
        let spins = rig.0.run_until(Duration::from_secs(12), is_over);
        assert!(!spins, "{line}: the loop turns and turns");
        rig.0.machine(0).disks[0].set_mode(DiskMode::Healthy);
        let answer = rig.0.read_answer(0, Duration::from_secs(40));
        let answer = answer.unwrap_or_else(|| panic!("no answer to {line}"));
        assert!(answer.has_succeeded, "{line}: {}", answer.text);
        assert!(answer.text.contains(wanted), "{line}: {}", answer.text);
    }
}

#[test]
fn a_hung_disk_does_not_block_poweroff() {
    let mut rig = Rig::new();
    rig.0.machine(0).disks[0].set_mode(DiskMode::Silent);
    rig.run("poweroff");
    // Repeating the command does not extend the wait.
    for _ in 0..2 {
        rig.0.run_for(Duration::from_millis(400));
        rig.0.feed(0, b"poweroff\n");
    }
    rig.0.run_for(Duration::from_millis(300));
    assert!(!rig.0.machine(0).power_actions.is_empty());
}

#[test]
fn a_boot_that_logs_heavily_during_a_disk_failure_is_not_mistaken_for_an_earlier_one() {
    let mut rig = Rig::new();
    rig.log("said early");
    rig.0.machine(0).disks[0].set_mode(DiskMode::Failing);
    // Overflow the in-memory ring, but stay within the rate limit of one source.
    for hundred in 0..6 {
        let now = rig.0.now();
        let log = rig.0.machine(0).log();
        for number in 0..100 {
            let text = format_args!("said {}", 100 * hundred + number);
            log.write(now, Level::Warn, "test", text);
        }
        rig.0.wake(0);
        rig.0.run_for(Duration::from_secs(10));
    }
    rig.0.machine(0).disks[0].set_mode(DiskMode::Healthy);
    rig.0.run_for(Duration::from_secs(70));
    let previous = rig.run("log previous").text;
    assert_contains(&previous, "no records of an earlier boot");
    rig.crash();
    assert_contains(&rig.run("log previous").text, "said 599");
}
