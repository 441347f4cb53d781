//! Logs written before QEMU is killed are readable after the next boot.

use std::fs::File;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use rayos_tests::lab::guest::Guest;
use rayos_tests::poll;
use xtask::deadline::Deadline;
use xtask::qemu::devices::Device;
use xtask::qemu::{Boot, Display, Platform, Shape};
use xtask::workspace::Scratch;

const WITHIN: Duration = Duration::from_secs(60);
const BOOTS: u64 = 3;

fn disk(image: &Path) -> Device {
    Device::disk(image)
}

fn boot(image: &Path) -> anyhow::Result<Guest> {
    let shape = Shape::new(Boot::Pvh)
        .cores(1)
        .display(Display::Absent)
        .virtio(disk(image));
    Guest::boot_plain(&shape)
}

fn format_disk(guest: &mut Guest) -> anyhow::Result<()> {
    let command = "storage format disk0";
    let code = poll::until("a disk that was looked at", WITHIN, || {
        let (is_ok, output) = guest.attempt(command)?;
        let code = output.split(&format!("{command} ")).nth(1);
        let code = code.and_then(|code| Some(code.get(..8)?.to_string()));
        Ok(code.filter(|_| is_ok))
    })?;
    guest.ask(&format!("{command} {code}"))?;
    Ok(())
}

/// Waits until everything appended to the audit log is durable.
fn wait_until_durable(guest: &mut Guest) -> anyhow::Result<()> {
    let mut appended = None;
    poll::until("a trail that is safe", WITHIN, || {
        let report = guest.ask("storage logs")?;
        let columns = ["log", "next", "safe"].map(|name| report.column("logs", name));
        let [Ok(names), Ok(next), Ok(durable)] = columns else {
            return Ok(None);
        };
        let row = names.iter().position(|name| **name == "audit");
        let of_audit = |cells: &[&serde_json::Value]| cells.get(row?)?.as_u64();
        // The polling may append more entries.
        let numbers = of_audit(&next).zip(of_audit(&durable));
        let is_durable = numbers.is_some_and(|(next, durable)| {
            durable > 2 && durable + 1 >= *appended.get_or_insert(next)
        });
        Ok(is_durable.then_some(()))
    })
}

#[test]
fn the_audit_trail_survives_kills_and_verifies_across_boots() -> anyhow::Result<()> {
    let scratch = Scratch::new()?;
    let image = scratch.path().join("disk.img");
    File::create(&image)?.set_len(24 << 20)?;
    let mut guest = boot(&image)?;
    format_disk(&mut guest)?;
    for number in 1..=BOOTS {
        wait_until_durable(&mut guest)?;
        guest.ask(&format!("device quota set 2 network-out {number}MB"))?;
        guest.ask("echo between")?;
        wait_until_durable(&mut guest)?;
        // Kill QEMU to simulate a power cut.
        drop(guest);
        guest = boot(&image)?;
        wait_until_durable(&mut guest)?;
        let (is_ok, output) = guest.attempt("audit earlier 200")?;
        let wanted = format!("to {number}000000 bytes/s");
        ensure!(is_ok && output.contains(&wanted), "{output}");
        let (is_ok, output) = guest.attempt("audit verify")?;
        ensure!(is_ok && output.contains("on disk"), "{output}");
        let (is_ok, output) = guest.attempt("log-previous")?;
        ensure!(is_ok && output.contains("boot"), "{output}");
        guest.check_health()?;
    }
    Ok(())
}

#[test]
fn logging_resumes_when_the_disk_is_replugged() -> anyhow::Result<()> {
    let scratch = Scratch::new()?;
    let image = scratch.path().join("disk.img");
    File::create(&image)?.set_len(24 << 20)?;
    let mut guest = boot(&image)?;
    format_disk(&mut guest)?;
    guest.ask("storage create box object 1MB")?;
    guest.ask("storage put box key something")?;
    for number in 1..=2 {
        guest.ask(&format!("device quota set 2 network-out {number}MB"))?;
        wait_until_durable(&mut guest)?;
        let machine = guest.session.machine().context("a machine")?;
        machine.qmp().unplug("disk0", Deadline::after(WITHIN))?;
        poll::until("a disk that is gone", WITHIN, || {
            let (_, output) = guest.attempt("storage logs")?;
            Ok(output.contains("no disk is in use").then_some(()))
        })?;
        guest.ask("echo without a disk")?;
        let machine = guest.session.machine().context("a machine")?;
        let deadline = Deadline::after(WITHIN);
        machine.qmp().plug(&disk(&image), Platform::Q35, deadline)?;
        poll::until("a disk that is in use again", WITHIN, || {
            let (is_ok, output) = guest.attempt("storage get box key")?;
            Ok((is_ok && output.contains("something")).then_some(()))
        })?;
        wait_until_durable(&mut guest)?;
    }
    let (is_ok, output) = guest.attempt("audit verify")?;
    ensure!(is_ok && output.contains("on disk"), "{output}");
    drop(guest);
    let mut guest = boot(&image)?;
    let (is_ok, output) = guest.attempt("audit earlier 256")?;
    ensure!(is_ok, "{output}");
    for wanted in ["to 1000000 bytes", "to 2000000 bytes"] {
        ensure!(output.matches(wanted).count() == 1, "{wanted}: {output}");
    }
    guest.check_health()
}
