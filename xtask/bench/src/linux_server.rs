//! The Linux guest with one server program, a network, and its data on an ext4 disk.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::Context;

use xtask::linux;
use xtask::process;

const FORMAT_TIMEOUT: Duration = Duration::from_secs(60);

/// Printed by the guest just before its server starts.
pub const START_MARKER: &str = "server starts";

/// The guest's init script. It reads addresses and other settings from variables set on the kernel command line.
const INIT: &str = r#"#!/bin/busybox sh
/bin/busybox mkdir -p /proc /dev /sys /tmp /data
/bin/busybox mount -t proc none /proc
/bin/busybox mount -t sysfs none /sys
/bin/busybox mount -t devtmpfs none /dev
MODULES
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

/// A callback that prepares a directory or file.
pub type PrepareFn<'a> = &'a dyn Fn(&Path) -> anyhow::Result<()>;

/// Builds the archive `name`. `command` starts `program` in the guest, and `add` adds files below the guest's root.
pub fn prepare(
    name: &str,
    program: &str,
    command: &str,
    add: PrepareFn<'_>,
) -> anyhow::Result<linux::Guest> {
    // ext4 is built into the kernel, so it needs no module.
    let modules = [linux::NETWORK_MODULES, &["virtio_blk"]].concat();
    let name = format!("initramfs-{name}");
    let init = INIT.replace("COMMAND", command);
    linux::Guest::with_initramfs(|version| {
        linux::make_initramfs(&name, version, &[program], &modules, &init, add)
    })
}

/// Makes the file system that the guest mounts.
pub fn format_ext4(image: &Path) -> anyhow::Result<()> {
    let program = process::find_program("mkfs.ext4").context("mkfs.ext4 is not installed")?;
    let mut command = Command::new(program);
    // Discarding would leave holes in the image, which the guest would have to fill.
    command.args(["-q", "-F", "-E", "nodiscard"]).arg(image);
    process::checked_output(&mut command, FORMAT_TIMEOUT).map(drop)
}
