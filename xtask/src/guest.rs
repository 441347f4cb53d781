//! `guest`: creates the files of a virtual machine for RayOS to run.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, ensure};

use crate::deadline::Deadline;
use crate::doctor::{self, Purpose};
use crate::kernel::BuildProfile;
use crate::linux::{self, BUSYBOX, GRAPHICS_MODULES, GUEST_MODULES, Guest};
use crate::outcome::Outcome;
use crate::qemu::devices::Device;
use crate::qemu::{Boot, QemuConfig};
use crate::serve_once::serve_once;
use crate::session::Session;
use crate::workspace::{self, TempDir};
use crate::{cluster, progress, toolchain};

pub const KERNEL: &str = "vmlinuz";
pub const RAM_DISK: &str = "initrd";
const TIMEOUT: Duration = Duration::from_secs(600);
/// The size of the sparse disk image. The exchange partition takes an eighth of it.
pub const DISK_BYTES: u64 = 1 << 30;

/// The init script. It runs a shell on the serial line, and the machine stops when that shell exits. Its variables come
/// from the kernel command line.
const INIT: &str = r#"#!/bin/busybox sh
/bin/busybox mkdir -p /proc /sys /dev /mnt /sbin /usr/bin /usr/sbin
/bin/busybox --install -s
mount -t proc proc /proc
mount -t sysfs sys /sys
mount -t devtmpfs dev /dev
for module in MODULES; do insmod /modules/$module.ko; done
(dd if=/dev/input/event0 of=/dev/null bs=24 count=1 && poweroff -f) 2>/dev/null &
/connect
[ -z "$telnet" ] || { mkdir /dev/pts; mount -t devpts pts /dev/pts; telnetd -l /bin/sh; }
[ ! -e /dev/fb0 ] || openvt -c 1 sh
echo 'first process runs'
[ -z "$shell_to" ] || nc $shell_to ${shell_port:-2000} -e sh
setsid cttyhack sh
poweroff -f
"#;

/// Network setup script. A clone runs `/connect again` to reload the driver and so read its new MAC address.
const CONNECT: &str = r#"#!/bin/busybox sh
[ -z "$1" ] || { rmmod virtio_net; insmod /modules/virtio_net.ko; }
ip link set eth0 up 2>/dev/null || exit
if [ "$address" ]; then ip addr add $address dev eth0; else udhcpc -i eth0 -s /lease -n -q -t 20; fi
"#;

/// The script that udhcpc runs to apply a DHCP lease.
const LEASE: &str = "#!/bin/busybox sh
[ \"$1\" = bound ] || exit 0
ifconfig $interface $ip netmask $subnet
for gateway in $router; do route add default gw $gateway; done
mkdir -p /etc
for server in $dns; do echo nameserver $server; done > /etc/resolv.conf
";

/// A script that draws a colour band. It uses one write, because Linux 6.1 does not display single-line writes.
const PAINT: &str = r#"#!/bin/busybox sh
uname -a
size=$(cat /sys/class/graphics/fb0/virtual_size); width=${size%,*}
awk -v w=$width 'BEGIN {
    for (x = 0; x < w; x++) line = line sprintf("%c%c%c%c", 1 + int(254 * x / w), 64 + int(128 * x / w), 255 - int(254 * x / w), 1)
    for (y = 0; y < 128; y++) printf "%s", line
}' | dd of=/dev/fb0 bs=$((512 * width)) seek=2 iflag=fullblock status=none
"#;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum GuestOs {
    /// Debian's cloud kernel, and a RAM disk with busybox
    Debian,
    /// The same with Debian's generic kernel, which has drivers for screen and keyboard
    Graphical,
    /// The guest program of crates/test-guest, which runs in 8 MiB
    Small,
}

/// Make the files of a virtual machine
#[derive(clap::Args, Debug)]
pub struct Options {
    /// What the machine runs
    #[arg(value_enum, default_value = "debian")]
    system: GuestOs,

    /// Where to put vmlinuz and initrd
    #[arg(short, long, value_name = "DIR", default_value = "target/guest")]
    output: PathBuf,
}

pub fn command(options: &Options) -> anyhow::Result<ExitCode> {
    let purpose = match options.system {
        GuestOs::Debian | GuestOs::Graphical => Purpose::LinuxGuests,
        GuestOs::Small => Purpose::Build,
    };
    doctor::ensure_installed(&[purpose])?;
    write_files(options.system, &options.output)?;
    for name in [KERNEL, RAM_DISK] {
        println!("{}", options.output.join(name).display());
    }
    Ok(Outcome::Success.into())
}

pub fn write_files(system: GuestOs, directory: &Path) -> anyhow::Result<()> {
    // Tests share the archive in the cache.
    let _lock = workspace::lock("guest")?;
    let (kernel, ram_disk) = match system {
        GuestOs::Debian => {
            let guest = Guest::with_initramfs(|version| make_ram_disk(version, GUEST_MODULES))?;
            (guest.kernel, fs::read(guest.initramfs)?)
        }
        GuestOs::Graphical => {
            let (kernel, version) = linux::generic_kernel()?;
            (
                kernel,
                fs::read(make_ram_disk(
                    &version,
                    &[GUEST_MODULES, GRAPHICS_MODULES].concat(),
                )?)?,
            )
        }
        GuestOs::Small => (build_small_guest()?, Vec::new()),
    };
    fs::create_dir_all(directory)
        .and_then(|()| fs::copy(kernel, directory.join(KERNEL)))
        .and_then(|_| fs::write(directory.join(RAM_DISK), ram_disk))
        .with_context(|| format!("cannot write to {}", directory.display()))
}

fn make_ram_disk(version: &str, modules: &[&str]) -> anyhow::Result<PathBuf> {
    let scratch = TempDir::new().context("cannot create a temporary directory")?;
    linux::copy_file(scratch.path(), Path::new(BUSYBOX))?;
    linux::copy_modules(scratch.path(), version, modules)?;
    let init = INIT.replace("MODULES", &modules.join(" "));
    for (name, text) in [
        ("init", &*init),
        ("connect", CONNECT),
        ("lease", LEASE),
        ("bin/paint", PAINT),
    ] {
        linux::write_executable(&scratch.path().join(name), text)?;
    }
    linux::pack_initramfs(scratch.path(), "initramfs-guest")
}

/// Builds the small guest, if its sources have changed.
pub fn build_small_guest() -> anyhow::Result<PathBuf> {
    let mut cargo = toolchain::cargo("build");
    cargo
        .current_dir(workspace::root().join("crates/test-guest"))
        .args(["--locked", "--profile", "guest"]);
    progress::run(
        "building the small guest",
        &mut cargo,
        Deadline::after(TIMEOUT),
    )?;
    Ok(workspace::target_dir()
        .join(toolchain::TARGET)
        .join("guest/rayos-test-guest"))
}

/// Creates a disk for a node and copies the guest files from `directory` to it. Then runs `commands` on the node.
pub fn make_disk(
    image: &Path,
    bytes: u64,
    directory: &Path,
    build: BuildProfile,
    commands: &[&str],
) -> anyhow::Result<()> {
    File::create(image)?.set_len(bytes)?;
    let mut config = QemuConfig::new(Boot::Pvh)
        .cores(1)
        // Boot as a cluster node, because a standalone machine would bootstrap its own store on the disk.
        .setting("node=1 cluster-key=only-for-formatting-0123456789abcdef0123 ip=10.0.2.15/24")
        .with_device(Device::user_network())
        .with_device(Device::disk(image));
    config.build = build;

    let mut session = Session::boot(&config)?;
    cluster::format_disk(&mut session)?;

    let mut run = |command: &str| {
        let answer = session.run_within(command, TIMEOUT)?;
        ensure!(answer.ok, "{command}: {}", answer.output);
        Ok(())
    };
    run("ls")?;

    for name in [KERNEL, RAM_DISK] {
        let path = directory.join(name);
        let bytes = fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
        let (port, _) = serve_once(bytes)?;
        run(&format!("net fetch http://10.0.2.2:{port}/ -o {name}"))?;
    }

    commands
        .iter()
        .copied()
        .chain(["poweroff"])
        .try_for_each(run)?;
    session.wait_for_exit(TIMEOUT)?;
    Ok(())
}
