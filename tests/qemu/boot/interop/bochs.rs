//! Boots the BIOS image with two cores in Bochs, and uses its devices.

use std::fs::{self, File};

use anyhow::{Result, ensure};
use rayos_tests::bochs::{Bochs, OPTION_ROM, WITHIN, with_bochs};
use rayos_tests::exchange::ExchangePartition;
use rayos_tests::lab::guest::Guest;
use rayos_tests::report::Report;
use xtask::serve_once::serve_once;
use xtask::session::Session;
use xtask::workspace::TempDir;

use super::kvm::skewing_rom;
use crate::boot::clock::missing;
use crate::sched::selftest;

fn run_self_tests(session: &mut Session, vendor: &str) -> Result<()> {
    let cpu = Report::query(session, "cpu")?;
    ensure!(cpu.fields("processor")?["vendor"] == vendor, "{cpu:?}");
    ensure!(cpu.number("processor", "cores_online")? == 2, "{cpu:?}");
    for test in [
        "exceptions",
        "wakeups --count 200",
        "preemption --seconds 1",
    ] {
        selftest::check_passed(&selftest::run(session, test, WITHIN)?)?;
    }
    Ok(())
}

/// Runs `selftest hardware`, and checks its rows for both cores.
fn test_cores(guest: &mut Guest) -> Result<()> {
    let (_, output) = guest.try_run("selftest hardware")?;
    for (text, count) in [("a guest ran", 2), ("in step", 2)] {
        ensure!(output.matches(text).count() == count, "{output}");
    }
    Ok(())
}

/// Fetches a file over the network onto the USB disk, where the host must find it.
fn use_devices(guest: &mut Guest, bochs: &Bochs) -> Result<()> {
    guest.wait_for_output("dhcp status", "10.0.2.15")?;
    guest.format_first_disk()?;
    let contents: Vec<u8> = (0..50_000_u32).flat_map(u32::to_le_bytes).collect();
    let (port, _) = bochs
        .namespace
        .run_inside(|| serve_once(contents.clone()))??;
    guest.run(&format!("net fetch http://10.0.2.2:{port}/ -o fetched"))?;
    let partition = ExchangePartition::in_image(&bochs.scratch.path().join("usb.img"))?;
    ensure!(
        partition.copy_out("fetched")? == contents,
        "the file differs"
    );
    guest.check_health()
}

fn works_on(model: &str, vendor: &str, has_skewed_tsc: bool) -> Result<()> {
    let scratch = TempDir::new()?;
    if has_skewed_tsc {
        fs::write(scratch.path().join(OPTION_ROM), skewing_rom())?;
    }
    File::create(scratch.path().join("usb.img"))?.set_len(256 << 20)?;
    with_bochs(
        &format!("model={model}, count=2, ips=50000000"),
        scratch,
        |mut guest, bochs| {
            let missing = missing(&mut guest.session)?;
            let is_corrected = missing.contains(&"synchronized TSC".into());
            ensure!(is_corrected || !has_skewed_tsc, "{missing:?}");
            run_self_tests(&mut guest.session, vendor)?;
            use_devices(&mut guest, bochs)?;
            test_cores(&mut guest)
        },
    )
}

#[test]
#[ignore = "the guest on the VT-x of Bochs is the short form"]
fn two_intel_cores_use_a_usb_disk_and_the_network() -> Result<()> {
    works_on("corei7_haswell_4770", "GenuineIntel", false)
}

#[test]
#[ignore = "the guest on the VT-x of Bochs is the short form"]
fn two_amd_cores_whose_counters_disagree_use_a_usb_disk_and_the_network() -> Result<()> {
    works_on("ryzen", "AuthenticAMD", true)
}
