//! Logs written before QEMU is killed are readable after the next boot.

use std::path::Path;
use std::time::Duration;

use anyhow::ensure;
use rayos_tests::lab::blank_image;
use rayos_tests::lab::guest::Guest;
use rayos_tests::poll;
use xtask::qemu::devices::Device;
use xtask::qemu::{Boot, QemuConfig};
use xtask::workspace::TempDir;

const WITHIN: Duration = Duration::from_secs(60);
const BOOTS: u64 = 3;

fn boot(image: &Path) -> anyhow::Result<Guest> {
    let config = QemuConfig::new(Boot::Pvh)
        .cores(1)
        .with_device(Device::disk(image));
    Guest::boot_plain(&config)
}

/// Waits until everything appended to the audit log is durable.
fn wait_until_durable(guest: &mut Guest) -> anyhow::Result<()> {
    let mut appended = None;
    poll::until("a trail that is safe", WITHIN, || {
        let report = guest.run("storage logs")?;
        let columns = ["log", "next", "durable"].map(|name| report.column("logs", name));
        let [Ok(names), Ok(next), Ok(durable)] = columns else {
            return Ok(None);
        };
        let row = names.iter().position(|name| **name == "audit");
        let of_audit = |cells: &[&serde_json::Value]| cells.get(row?)?.as_u64();
        // Polling may itself append entries, so wait only for those seen the first time.
        let numbers = of_audit(&next).zip(of_audit(&durable));
        let is_durable = numbers.is_some_and(|(next, durable)| {
            durable > 2 && durable + 1 >= *appended.get_or_insert(next)
        });
        Ok(is_durable.then_some(()))
    })
}

#[test]
fn the_audit_trail_survives_kills_and_verifies_across_boots() -> anyhow::Result<()> {
    let scratch = TempDir::new()?;
    let image = blank_image(&scratch, 24)?;
    let mut guest = boot(&image)?;
    guest.format("disk0")?;
    for number in 1..=BOOTS {
        wait_until_durable(&mut guest)?;
        guest.run(&format!("device quota set 2 network-out {number}MB"))?;
        guest.run("echo between")?;
        wait_until_durable(&mut guest)?;
        // Kill QEMU to simulate a power cut.
        drop(guest);
        guest = boot(&image)?;
        wait_until_durable(&mut guest)?;
        let (is_ok, output) = guest.try_run("audit earlier --count 200")?;
        let wanted = format!("to {number}000000 bytes/s");
        ensure!(is_ok && output.contains(&wanted), "{output}");
        guest.expect_output("audit verify", "on disk")?;
        guest.expect_output("log previous", "boot")?;
        guest.check_health()?;
    }
    Ok(())
}

#[test]
fn logging_resumes_when_the_disk_is_replugged() -> anyhow::Result<()> {
    let scratch = TempDir::new()?;
    let image = blank_image(&scratch, 24)?;
    let mut guest = boot(&image)?;
    guest.format("disk0")?;
    guest.run("storage create box --type object --size 1MB")?;
    guest.run("storage keys put box key something")?;
    for number in 1..=2 {
        guest.run(&format!("device quota set 64 network-out {number}MB"))?;
        wait_until_durable(&mut guest)?;
        guest.unplug("disk0")?;
        guest.wait_for_output("storage logs", "no disk is in use")?;
        guest.run("echo without a disk")?;
        guest.plug(&Device::disk(&image))?;
        guest.wait_for_output("storage keys get box key", "something")?;
        wait_until_durable(&mut guest)?;
    }
    guest.expect_output("audit verify", "on disk")?;
    drop(guest);
    let mut guest = boot(&image)?;
    let (is_ok, output) = guest.try_run("audit earlier --count 256")?;
    ensure!(is_ok, "{output}");
    for wanted in ["to 1000000 bytes", "to 2000000 bytes"] {
        ensure!(output.matches(wanted).count() == 1, "{wanted}: {output}");
    }
    guest.check_health()
}
