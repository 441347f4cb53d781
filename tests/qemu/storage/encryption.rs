//! A disk whose key is sealed to swtpm.

use std::fs;
use std::time::Duration;

use anyhow::{Context, ensure};
use rayos_tests::lab::blank_image;
use rayos_tests::lab::guest::Guest;
use xtask::deadline::Deadline;
use xtask::qemu::devices::Device;
use xtask::qemu::{Boot, BootSource, Machine, QemuConfig, TpmInterface};
use xtask::session::{SerialLine, Session};
use xtask::workspace::TempDir;

const WITHIN: Duration = Duration::from_secs(120);
const MARKER: &str = "marker-that-no-thief-finds";

#[test]
fn the_tpm_opens_the_disk_for_the_same_kernel_and_the_recovery_key_for_another()
-> anyhow::Result<()> {
    let scratch = TempDir::new()?;
    let tpm = TempDir::new()?;
    let image = blank_image(&scratch, 24)?;
    let config = QemuConfig::new(Boot::Pvh)
        .tpm(TpmInterface::Crb, tpm.path())
        .with_device(Device::disk(image.clone()));
    let mut guest = Guest::boot_plain(&config)?;
    let key = guest.format_encrypted("disk0")?;
    guest.wait_for_output("storage status", "\"ready\"")?;
    guest.run("storage create data --type object --size 1M")?;
    guest.run(&format!("storage keys put data name {MARKER}"))?;
    drop(guest);
    Guest::boot_plain(&config)?.wait_for_output("storage keys get data name", MARKER)?;
    ensure!(!String::from_utf8_lossy(&fs::read(&image)?).contains(MARKER));

    let mut kernel = fs::read(xtask::kernel::ensure_built(config.build)?)?;
    let help = b"update the kernel of an installed node";
    let at = kernel.windows(help.len()).position(|it| it == help);
    kernel[at.context("no help text")?] = b'U';
    let changed = scratch.path().join("kernel");
    fs::write(&changed, kernel)?;
    let config = config.setting("shell=framed-json");
    let machine = Machine::start(
        &config,
        &BootSource::Kernel(changed),
        Deadline::after(WITHIN),
    )?;
    let mut session = Session::from_line(SerialLine::from_machine(machine)?);
    session.wait_until_ready(WITHIN)?;
    let mut guest = Guest { session };
    guest.wait_for_output("log error", "disk0 is locked: Unseal")?;
    guest.run(&format!("storage unlock {key}"))?;
    guest.wait_for_output("storage keys get data name", MARKER)?;
    guest.expect_output("storage seal", "sealed to the TPM")
}
