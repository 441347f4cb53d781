//! No stored format changes unless its version does.

use std::process::Command;
use std::time::Duration;

use rayos_tests::lab::guest::Guest;
use xtask::process;
use xtask::qemu::devices::Device;
use xtask::qemu::{Boot, QemuConfig};
use xtask::workspace::{self, TempDir};

/// A disk that the first kernel with this format has written. Replace it only when a version changes.
const IMAGE: &str = "tests/disks/version-5.tar.gz";

#[test]
fn an_old_disk_keeps_its_keys_files_volumes_rules_and_audit_trail() -> anyhow::Result<()> {
    let scratch = TempDir::new()?;
    let mut tar = Command::new("tar");
    tar.current_dir(scratch.path()).arg("-xzf");
    process::checked_output(
        tar.arg(workspace::root().join(IMAGE)),
        Duration::from_secs(60),
    )?;
    let disk = Device::disk(scratch.path().join("disk.img"));
    let mut guest = Guest::boot_plain(&QemuConfig::new(Boot::Pvh).with_device(disk))?;
    for (command, expected) in [
        ("kv get a", "\"old\""),
        ("cat f.txt", "oldfile"),
        ("storage read db 5000 --count 5", "hello"),
        ("storage snapshots", "\"mon\""),
        ("storage keys get bag k", "v1"),
        ("firewall list", "port 23"),
    ] {
        guest.wait_for_output(command, expected)?;
    }
    guest.expect_output("audit verify", "on disk")?;
    guest.check_health()
}
