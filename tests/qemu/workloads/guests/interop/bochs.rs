//! Runs guests in Bochs, which has VT-x, and a stricter AMD-V than QEMU.

use std::time::Duration;

use anyhow::{Result, ensure};
use rayos_tests::bochs::{WITHIN, with_bochs};
use rayos_tests::poll;
use xtask::guest::{self, GuestOs};
use xtask::kernel::BuildProfile;
use xtask::linux::INIT_MARKER;
use xtask::workspace::TempDir;

use super::super::{Node, config, devices, registers};

/// Cannon Lake has AVX-512 and protection keys. Without its SHA instructions, guests would wait long for the kernel's hash.
const INTEL: &str = "corei3_cnl";
const AMD: &str = "ryzen";
/// Devices take over two seconds to start. With two cores, Bochs needs minutes for each second, even an idle one.
const START_WITHIN: Duration = Duration::from_secs(1200);

fn in_bochs(
    processor: &str,
    system: GuestOs,
    test: impl FnOnce(&mut Node) -> Result<()>,
) -> Result<()> {
    let scratch = TempDir::new()?;
    let files = scratch.path();
    let disk = scratch.path().join("usb.img");
    guest::write_files(system, files)?;
    guest::make_disk(&disk, 512 << 20, files, BuildProfile::Release, &[])?;
    with_bochs(processor, scratch, |mut shell, _| {
        poll::until("the file system", START_WITHIN, || {
            let answer = shell.session.run_within("ls", START_WITHIN)?;
            Ok(answer.ok.then_some(()))
        })?;
        test(&mut Node {
            shell,
            config: config(),
            scratch: TempDir::new()?,
        })
    })
}

#[test]
fn a_guest_runs_and_takes_interrupts_on_vt_x() -> Result<()> {
    let processor = format!("model={INTEL}, count=1, ips=20000000");
    in_bochs(&processor, GuestOs::Small, |node| {
        node.start("one", "kernel=vmlinuz mem=8")?;
        node.expect_log("one", "guest program runs")?;
        registers::swap(node, "one", 0, 5)?;
        assert_eq!(node.run_in_guest("one", "nmi")?, "2 handled");
        registers::swap(node, "one", 5, 6)
    })
}

#[test]
#[ignore = "it takes minutes in Bochs"]
fn guests_share_no_registers_on_one_core_with_vt_x() -> Result<()> {
    let processor = format!("model={INTEL}, count=1, ips=20000000");
    in_bochs(&processor, GuestOs::Small, registers::share_one_core)
}

#[test]
#[ignore = "it takes minutes in Bochs"]
fn guests_share_no_registers_on_two_cores_with_vt_x() -> Result<()> {
    let processor = format!("model={INTEL}, count=2, ips=20000000");
    in_bochs(&processor, GuestOs::Small, registers::keep_registers_apart)
}

#[test]
#[ignore = "it takes minutes in Bochs"]
fn devices_serve_honest_drivers_and_outlast_hostile_ones_on_vt_x() -> Result<()> {
    let processor = format!("model={INTEL}, count=1, ips=300000000");
    in_bochs(
        &processor,
        GuestOs::Small,
        devices::serve_honest_and_hostile_drivers,
    )
}

fn linux_reaches_its_init(model: &str) -> Result<()> {
    // Bochs is several times faster with one core.
    let processor = format!("model={model}, count=1, ips=500000000");
    in_bochs(&processor, GuestOs::Debian, |node| {
        node.run("vm create linux kernel=vmlinuz initrd=initrd 'cmdline=console=ttyS0 cryptomgr.notests'")?;
        let started = node.session.run_within("vm start linux", WITHIN)?;
        ensure!(started.ok, "{}", started.output);
        poll::until("Linux's first process", 3 * WITHIN, || {
            node.expect_output("vm list", "running")?;
            let (_, log) = node.try_run("vm logs linux --tail 20")?;
            Ok(log.contains(INIT_MARKER).then_some(()))
        })
    })
}

#[test]
#[ignore = "it takes minutes in Bochs"]
fn linux_reaches_its_init_on_vt_x() -> Result<()> {
    linux_reaches_its_init(INTEL)
}

#[test]
#[ignore = "it takes minutes in Bochs"]
fn linux_reaches_its_init_on_amd_v() -> Result<()> {
    linux_reaches_its_init(AMD)
}
