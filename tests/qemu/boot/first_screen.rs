//! The first screen of the default stick on PCs that lack something.
//!
//! Pictures are saved in `target/xtask/screens`.

use std::fs::File;
use std::time::Duration;

use anyhow::{Context, Result};
use rayos_tests::screen;
use xtask::deadline::Deadline;
use xtask::qemu::devices::{Device, HardwareModel, NetBackend};
use xtask::qemu::{Boot, BootMedium, BootSource, Machine, QemuConfig};
use xtask::workspace::TempDir;

const WITHIN: Duration = Duration::from_secs(300);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Missing {
    Nothing,
    Disk,
    Link,
    DhcpServer,
    Virtualization,
}

fn start(scratch: &TempDir, missing: Missing) -> Result<Machine> {
    let backend = match missing {
        Missing::DhcpServer => NetBackend::Stream(scratch.path().join("cable")),
        _ => NetBackend::User,
    };
    let card = Device::network("net0", backend, "52:54:00:00:01:01");
    let mut pc = QemuConfig::new(Boot::Uefi)
        .medium(BootMedium::UsbStorage)
        .memory_mib(2048)
        .with_device(card.with_model(HardwareModel::E1000E));
    if missing != Missing::Disk {
        let disk = scratch.path().join("disk");
        File::create(&disk)?.set_len(238 << 30)?;
        pc = pc.with_device(Device::disk(disk).with_model(HardwareModel::NVME));
    }
    if missing == Missing::Virtualization {
        pc = pc.processor("max,-svm");
    }

    let source = BootSource::prepare(&pc, &xtask::kernel::ensure_built(pc.build)?)?;
    let mut machine = Machine::start(&pc, &source, Deadline::after(WITHIN))?;
    if missing == Missing::Link {
        machine.qmp().set_link("net0", false)?;
    }

    // The firmware stalls if nobody reads the serial line.
    let mut serial = machine.take_serial().context("no serial line")?;
    std::thread::spawn(move || std::io::copy(&mut serial, &mut std::io::sink()));
    Ok(machine)
}

#[test]
#[ignore = "it boots five times; the simulator checks the texts"]
fn the_first_screen_says_what_is_missing_and_what_to_do() -> Result<()> {
    for (missing, picture, wanted) in [
        (Missing::Nothing, "faults", ["AMD-V", "install disk0"]),
        (Missing::Disk, "disk", ["AHCI", "cannot be installed"]),
        (Missing::Link, "link", ["Connect a cable", "install disk0"]),
        (
            Missing::DhcpServer,
            "dhcp",
            ["no DHCP server", "install disk0"],
        ),
        (
            Missing::Virtualization,
            "svm",
            ["SVM Mode", "install disk0"],
        ),
    ] {
        let scratch = TempDir::new()?;
        let mut machine = start(&scratch, missing)?;
        let name = format!("first-screen-without-{picture}");
        screen::wait_for_text(&mut machine, &wanted, &name, WITHIN)?;
    }
    Ok(())
}
