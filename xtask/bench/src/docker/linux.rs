//! The peers: Debian's Linux with Docker, and with a guest of KVM.
//!
//! Both have their files on the PC's disk, and take shell lines at the PC's serial port.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use xtask::qemu::QemuConfig;
use xtask::workspace::{self, TempDir};
use xtask::{guest, linux, process, registry};

use crate::guest::Guest;
use crate::machines;
use crate::net::guest::{GUEST, HOST, PREFIX_LEN};

const TIMEOUT: Duration = Duration::from_secs(600);
const KVM_GUEST_MIB: u32 = 1024;
const KVM_GUEST_SETTINGS: &str =
    "console=ttyS0 quiet random.trust_cpu=on cryptomgr.notests clearcpuid=erms,fsrm";

/// Ends the output of a line, and follows its exit status.
const PROMPT: &str = "is the status";
const SHELL: &str = "while echo \"$? is the status\"; read -r line; do eval \"$line\"; done";

/// Linux passes the setting `ip` on as a variable.
const INIT: &str = "#!/bin/busybox sh
/bin/busybox mkdir -p /proc /sys /dev /mnt /sbin /usr/bin /usr/sbin
/bin/busybox --install -s
mount -t proc proc /proc; mount -t sysfs sys /sys; mount -t devtmpfs dev /dev
MODULES
ip link set lo up; ip link set eth0 up; ip addr add $ip dev eth0
mount -t ext4 /dev/vda /mnt
";

/// Docker changes a container's root with `pivot_root`, which does not work from a RAM disk.
const ENTER_DOCKER_ROOT: &str = "
for directory in proc sys dev; do mkdir -p /mnt/$directory; mount --move /$directory /mnt/$directory; done
mkdir -p /mnt/run /mnt/dev/pts
mount -t tmpfs run /mnt/run; mount -t devpts pts /mnt/dev/pts; mount -t cgroup2 cgroup /mnt/sys/fs/cgroup
exec switch_root /mnt /bin/busybox sh -c 'SHELL'
";

const PREPARE_IMAGES: &str = "
for image in /mnt/redis /mnt/pgbench; do
    mkdir -p $image/dev $image/proc; mount --bind /dev $image/dev; mount --bind /proc $image/proc
done
export PATH=/usr/pgbin:/usr/sbin:/sbin:/usr/bin:/bin PGDATA=/var/lib/postgresql/data LANG=C.UTF-8
SHELL
";

pub fn boot_docker(config: QemuConfig, disk: &Path) -> Result<Guest> {
    let modules = [linux::NETWORK_MODULES, &["virtio_blk"]].concat();
    let host = linux::Guest::with_initramfs(|version| {
        make_initramfs("initramfs-docker", version, &modules, ENTER_DOCKER_ROOT)
    })?;
    let packages = workspace::cached_dir("docker-host", |directory| {
        let mut script = Command::new(workspace::root().join("xtask/bench/src/docker/debian.sh"));
        process::checked_output(script.current_dir(directory), TIMEOUT).map(drop)
    })?;
    // The modules that a container of RayOS can load include those that Docker needs.
    let more_modules = linux::on_demand_root(&host.version).join("lib/modules");
    format_with(
        disk,
        &[
            (packages.join("debian"), "."),
            (more_modules, "lib/modules"),
        ],
    )?;

    let mut guest = Guest::boot_linux(config, &host.kernel, &host.initramfs, PROMPT)?;
    let daemon = format!("dockerd --host {GUEST}:2375 --tls=false --insecure-registry {HOST}/32");
    let path = "/usr/sbin:/sbin:/usr/bin:/bin";
    run(&mut guest, &format!("PATH={path} {daemon} >/log 2>&1 &"))?;
    Ok(guest)
}

/// The guest has the PC's disk, and the address that the PC has with the other systems.
pub fn boot_kvm(config: QemuConfig, disk: &Path) -> Result<Guest> {
    format_with(
        disk,
        &[
            (registry::redis_root()?, "redis"),
            (registry::pgbench_root()?, "pgbench"),
        ],
    )?;
    let inner = linux::Guest::with_initramfs(|version| {
        make_initramfs(
            "initramfs-servers",
            version,
            linux::GUEST_MODULES,
            PREPARE_IMAGES,
        )
    })?;
    let root = TempDir::new()?;
    fs::copy(&inner.kernel, root.path().join(guest::KERNEL))?;
    fs::copy(&inner.initramfs, root.path().join(guest::RAM_DISK))?;
    let settings = format!("{KVM_GUEST_SETTINGS} ip={GUEST}/{PREFIX_LEN}");
    let script = format!("exec_guest {KVM_GUEST_MIB} /dev/vda stdio '{settings}'\n");
    let initramfs = machines::kvm_initramfs(root.path(), &inner.version, &[], &script)?;
    Guest::boot_linux(config, &inner.kernel, &initramfs, PROMPT)
}

fn make_initramfs(name: &str, version: &str, modules: &[&str], script: &str) -> Result<PathBuf> {
    let init = [INIT, &script.replace("SHELL", SHELL)].concat();
    linux::make_initramfs(name, version, &[], modules, &init, |_| Ok(()))
}

/// Makes an ext4 file system that has a copy of each directory at the given path.
fn format_with(disk: &Path, directories: &[(PathBuf, &str)]) -> Result<()> {
    let root = TempDir::new()?;
    for (from, to) in directories {
        let mut copy = Command::new("cp");
        copy.arg("-aT").arg(from).arg(root.path().join(to));
        process::checked_output(&mut copy, TIMEOUT)?;
    }
    let program = process::find_program("mkfs.ext4").context("mkfs.ext4 is not installed")?;
    let mut format = Command::new(program);
    // Otherwise Linux would write the inode tables during the measurements.
    format.args(["-qF", "-E", "lazy_itable_init=0", "-d"]);
    process::checked_output(format.arg(root.path()).arg(disk), TIMEOUT).map(drop)
}

/// Runs a shell line that must succeed. The output begins with its echo.
pub fn run(guest: &mut Guest, line: &str) -> Result<String> {
    let output = guest.run_linux(line, PROMPT, TIMEOUT)?;
    let status = output.split_whitespace().next_back();
    ensure!(status == Some("0"), "{output}");
    Ok(output)
}

pub fn available_bytes(guest: &mut Guest) -> Result<f64> {
    let output = run(guest, "busybox cat /proc/meminfo")?;
    let mut words = output.split_whitespace();
    let kib = words.find(|it| *it == "MemAvailable:").and(words.next());
    let kib: f64 = kib.context("no available memory")?.parse()?;
    Ok(kib * 1024.0)
}
