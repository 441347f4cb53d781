//! Builds a Linux guest with a disk driver and fio.

use xtask::linux;

pub const FIO: &str = "/usr/bin/fio";

/// The text that the guest prints when it is ready.
pub const READY_MARKER: &str = "disk is there";
pub const END_MARKER: &str = "load is over";

/// Init script: loads the drivers, then runs fio with each input line as arguments.
const INIT: &str = r#"#!/bin/busybox sh
/bin/busybox mkdir -p /proc /dev /sys /tmp
/bin/busybox mount -t proc none /proc
/bin/busybox mount -t sysfs none /sys
/bin/busybox mount -t devtmpfs none /dev
MODULES
until disk=$(/bin/busybox ls /dev | /bin/busybox grep -xE '[sv]da|nvme0n1'); do /bin/busybox sleep 1; done
/bin/busybox stty -echo
echo 'disk is there'
while read line; do
  /usr/bin/fio --name=load --filename=/dev/$disk --offset=1M --size=256M --direct=1 --ioengine=libaio --time_based --randrepeat=0 --norandommap --output-format=terse --terse-version=3 $line
  echo 'load is over'
done
"#;

pub fn prepare() -> anyhow::Result<linux::Guest> {
    let modules = linux::with_hardware_drivers(linux::DISK_MODULES);
    linux::Guest::with_initramfs(|version| {
        linux::make_initramfs(
            "initramfs-disk",
            version,
            &[FIO],
            &modules,
            INIT,
            |_| Ok(()),
        )
    })
}
