//! The Linux guest with one server program, a network, and its data on an ext4 disk.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::Context;

use xtask::linux;
use xtask::process;
use xtask::workspace::Scratch;

const FORMAT_TIMEOUT: Duration = Duration::from_secs(60);

/// Printed by the guest just before its server starts.
pub const MARKER: &str = "server starts";

/// The first process. Addresses and other settings come on the kernel's command line, as variables.
const INIT: &str = r#"#!/bin/busybox sh
/bin/busybox mkdir -p /proc /dev /sys /tmp /data
/bin/busybox mount -t proc none /proc
/bin/busybox mount -t sysfs none /sys
/bin/busybox mount -t devtmpfs none /dev
for module in MODULES; do /bin/busybox insmod /modules/$module.ko; done
/bin/busybox mount -t ext4 /dev/vda /data
/bin/busybox ip link set lo up
for device in eth0 eth1; do
  eval address=\$$device
  [ -n "$address" ] || continue
  /bin/busybox ip addr add $address dev $device
  /bin/busybox ip link set $device up
done
echo 'server starts'
COMMAND >/data/log 2>&1
echo "the server ended with $?"
/bin/busybox tail /data/log
/bin/busybox sleep 1000000
"#;

/// `name` is the archive's name; `command` is a shell command to run in the guest.
pub fn prepare(name: &str, program: &Path, command: &str) -> anyhow::Result<linux::Guest> {
    prepare_with(name, program, command, &|_| Ok(()))
}

/// A callback that prepares a directory or file.
pub type Step<'a> = &'a dyn Fn(&Path) -> anyhow::Result<()>;

/// `add` puts more files below the guest's root.
pub fn prepare_with(
    name: &str,
    program: &Path,
    command: &str,
    add: Step<'_>,
) -> anyhow::Result<linux::Guest> {
    linux::Guest::with(|version| make_initramfs(version, name, program, command, add))
}

fn make_initramfs(
    version: &str,
    name: &str,
    program: &Path,
    command: &str,
    add: Step<'_>,
) -> anyhow::Result<PathBuf> {
    let scratch = Scratch::new().context("cannot create a temporary directory")?;
    let root = scratch.path();
    linux::copy_file(root, Path::new(linux::BUSYBOX))?;
    linux::copy_with_libraries(root, program)?;
    add(root)?;
    // The kernel itself has ext4.
    let modules = [linux::NETWORK_MODULES, &["virtio_blk"]].concat();
    linux::copy_modules(root, version, &modules)?;
    let init = INIT
        .replace("MODULES", &modules.join(" "))
        .replace("COMMAND", command);
    linux::write_program(&root.join("init"), &init)?;
    linux::pack(root, &format!("initramfs-{name}"))
}

/// Makes the file system that the guest mounts.
pub fn format(image: &Path) -> anyhow::Result<()> {
    let program = process::find_program("mkfs.ext4").context("mkfs.ext4 is not installed")?;
    let mut command = Command::new(program);
    // Discarding would leave holes in the image, which the guest would have to fill.
    command.args(["-q", "-F", "-E", "nodiscard"]).arg(image);
    process::checked_output(&mut command, FORMAT_TIMEOUT).map(drop)
}
