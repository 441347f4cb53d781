//! The Linux guest with a disk: the driver from its own package, and fio.

use std::path::{Path, PathBuf};

use anyhow::Context;

use xtask::linux;
use xtask::workspace::Scratch;

pub const FIO: &str = "/usr/bin/fio";

/// Printed by the guest when it is ready, and after each result.
pub const MARKER: &str = "disk is there";
pub const END: &str = "load is over";

/// Init script: loads the drivers, then runs fio with each input line as arguments.
const INIT: &str = r#"#!/bin/busybox sh
/bin/busybox mkdir -p /proc /dev /sys /tmp
/bin/busybox mount -t proc none /proc
/bin/busybox mount -t sysfs none /sys
/bin/busybox mount -t devtmpfs none /dev
for module in MODULES; do /bin/busybox insmod /modules/$module.ko; done
until disk=$(/bin/busybox ls /dev | /bin/busybox grep -xE '[sv]da|nvme0n1'); do /bin/busybox sleep 1; done
/bin/busybox stty -echo
echo 'disk is there'
while read line; do
  /usr/bin/fio --name=load --filename=/dev/$disk --offset=1M --size=256M --direct=1 --ioengine=libaio --time_based --randrepeat=0 --norandommap --output-format=terse --terse-version=3 $line
  echo 'load is over'
done
"#;

pub fn prepare() -> anyhow::Result<linux::Guest> {
    linux::Guest::with(make_initramfs)
}

fn make_initramfs(version: &str) -> anyhow::Result<PathBuf> {
    let scratch = Scratch::new().context("cannot create a temporary directory")?;
    let root = scratch.path();
    linux::copy_file(root, Path::new(linux::BUSYBOX))?;
    linux::copy_with_libraries(root, Path::new(FIO))?;
    let modules = linux::with_hardware(linux::DISK_MODULES);
    linux::copy_modules(root, version, &modules)?;
    let init = INIT.replace("MODULES", &modules.join(" "));
    linux::write_program(&root.join("init"), &init)?;
    linux::pack(root, "initramfs-disk")
}
