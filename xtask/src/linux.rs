//! The Linux guest: the distribution's kernel, and busybox as its first process.
//!
//! The kernel's package is unpacked below the target directory; nothing of it is installed into the system.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, bail};
use object::Endianness;
use object::read::elf::{ElfFile64, ProgramHeader};

use crate::compile::{hex, sha256};
use crate::deadline::Deadline;
use crate::qemu::devices::HardwareModel;
use crate::{process, workspace};

/// Metapackages for the newest virtual machine kernel: Debian's, then Ubuntu's.
const KERNEL_PACKAGES: &[&str] = &["linux-image-cloud-amd64", "linux-image-virtual"];
const GENERIC_PACKAGES: &[&str] = &["linux-image-amd64"];
const REAL_TIME_PACKAGES: &[&str] = &["linux-image-rt-amd64"];
const KERNEL_PREFIX: &str = "vmlinuz-";
pub const BUSYBOX: &str = "/bin/busybox";
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
const FETCH_TIMEOUT: Duration = Duration::from_secs(15 * 60);

/// The modules needed for a virtio network device, in load order.
pub const NETWORK_MODULES: &[&str] = &[
    "virtio_ring",
    "virtio",
    "virtio_pci_legacy_dev",
    "virtio_pci_modern_dev",
    "virtio_pci",
    "failover",
    "net_failover",
    "virtio_net",
];

/// The drivers that Linux needs when it runs as a guest of RayOS, which provides MMIO devices.
pub const GUEST_MODULES: &[&str] = &[
    "virtio_ring",
    "virtio",
    "virtio_mmio",
    "virtio_blk",
    "failover",
    "net_failover",
    "virtio_net",
    "virtio_console",
    "virtio-rng",
    "virtio_balloon",
    "button",
    "evdev",
];

/// The drivers of a Linux container's machine.
pub const CONTAINER_MODULES: &[&str] = &[
    "virtio_ring",
    "virtio",
    "virtio_pci_legacy_dev",
    "virtio_pci_modern_dev",
    "virtio_pci",
    "virtio_blk",
    "virtio-rng",
    "virtio_balloon",
    "failover",
    "net_failover",
    "virtio_net",
    "ipvlan",
    "vsock",
    "vmw_vsock_virtio_transport_common",
    "vmw_vsock_virtio_transport",
    "button",
    "evdev",
];

/// What that machine loads when a container needs it: files and directories below `kernel` in the package's modules.
/// The modules that they depend on come with them. The ciphers are those of CIFS, which asks for them by name.
const ON_DEMAND_MODULES: &str = "net/netfilter net/ipv4/netfilter net/ipv6/netfilter net/bridge net/8021q \
    drivers/net/tun.ko drivers/net/veth.ko drivers/net/dummy.ko drivers/net/wireguard fs/fuse/fuse.ko fs/overlayfs \
    fs/nfs/nfsv3.ko fs/nfs/nfsv4.ko fs/nfsd fs/smb/client fs/nls/nls_utf8.ko crypto/ccm.ko crypto/cmac.ko crypto/ctr.ko \
    crypto/ecb.ko crypto/gcm.ko crypto/ghash-generic.ko crypto/sha512_generic.ko crypto/crc32c_generic.ko \
    arch/x86/crypto/aesni-intel.ko arch/x86/crypto/ghash-clmulni-intel.ko";

/// Drivers for a KVM host.
pub const KVM_MODULES: &[&str] = &[
    "irqbypass",
    "kvm",
    "kvm-amd",
    "tun",
    "tap",
    "vhost_iotlb",
    "vhost",
    "vhost_net",
    "llc",
    "stp",
    "bridge",
];

/// Drivers for a virtual machine's screen and keyboard. Only the generic kernel has them.
pub const GRAPHICS_MODULES: &[&str] = &[
    "drm",
    "drm_kms_helper",
    "drm_shmem_helper",
    "virtio_dma_buf",
    "virtio-gpu",
    "virtio_input",
];

/// Drivers for a virtio disk.
pub const DISK_MODULES: &[&str] = &[
    "virtio_ring",
    "virtio",
    "virtio_pci_legacy_dev",
    "virtio_pci_modern_dev",
    "virtio_pci",
    "virtio_blk",
];

/// Modules for swapping to compressed memory.
pub const ZRAM_MODULES: &[&str] = &["lz4_compress", "lz4", "zsmalloc", "zram"];

/// Modules for a replicated disk.
pub const DRBD_MODULES: &[&str] = &["libcrc32c", "lru_cache", "drbd"];

/// The drivers of the hardware in `HardwareModel`, which only the generic kernel has.
const HARDWARE_MODULES: &str = "crc64 crc64_rocksoft_generic crc64-rocksoft crct10dif_common crct10dif_generic \
    crc-t10dif t10-pi nvme-core nvme scsi_common scsi_mod sd_mod libata libahci ahci virtio_scsi \
    usb-common usbcore xhci-hcd xhci-pci usb-storage e1000 e1000e dca i2c-algo-bit igb mii 8139cp vmxnet3 \
    usbnet cdc_ether";

fn has_hardware() -> bool {
    HardwareModel::disk_from_env()
        .or(HardwareModel::nic_from_env())
        .is_some()
}

/// Returns the `virtio` modules, plus the hardware drivers if `RAYOS_DISK` or `RAYOS_CARD` is set.
pub fn with_hardware_drivers(virtio: &[&'static str]) -> Vec<&'static str> {
    let others = HARDWARE_MODULES.split(' ').filter(|_| has_hardware());
    virtio.iter().copied().chain(others).collect()
}

/// Modules for bridges and VLANs.
pub const SWITCH_MODULES: &[&str] = &["llc", "stp", "bridge", "garp", "mrp", "8021q"];

/// Modules for nftables with a flowtable.
pub const FLOWTABLE_MODULES: &[&str] = &[
    "libcrc32c",
    "nfnetlink",
    "nf_tables",
    "nf_defrag_ipv4",
    "nf_defrag_ipv6",
    "nf_conntrack",
    "nf_flow_table",
    "nf_flow_table_inet",
    "nft_flow_offload",
];

/// Printed on the serial line by the guest's init.
pub const INIT_MARKER: &str = "first process runs";

/// Init script: prints the marker and sleeps.
const INIT: &str =
    "#!/bin/busybox sh\necho 'first process runs'\nexec /bin/busybox sleep 1000000\n";

/// The files needed to boot Linux.
#[derive(Clone, Debug)]
pub struct Guest {
    pub version: String,
    pub kernel: PathBuf,
    pub initramfs: PathBuf,
}

impl Guest {
    pub fn prepare() -> anyhow::Result<Guest> {
        Guest::with_initramfs(|version| {
            make_initramfs("initramfs", version, &[], &[], INIT, |_| Ok(()))
        })
    }

    /// Creates a guest whose initramfs is built by `make`, which receives the kernel version.
    pub fn with_initramfs(
        make: impl FnOnce(&str) -> anyhow::Result<PathBuf>,
    ) -> anyhow::Result<Guest> {
        let missing = "the Linux guest is missing; `cargo xtask doctor --install` fetches it";
        let (kernel, version) = if has_hardware() {
            generic_kernel()?
        } else {
            kernel_path().zip(kernel_version()).context(missing)?
        };
        Ok(Guest {
            initramfs: make(&version)?,
            version,
            kernel,
        })
    }
}

/// Builds an uncompressed initramfs from busybox, host programs, kernel modules and any files added by `fill`.
///
/// `init` is the init script. Its `MODULES` line is replaced by commands that load the modules.
pub fn make_initramfs(
    name: &str,
    version: &str,
    programs: &[&str],
    modules: &[&str],
    init: &str,
    fill: impl FnOnce(&Path) -> anyhow::Result<()>,
) -> anyhow::Result<PathBuf> {
    let scratch = workspace::TempDir::new().context("cannot create a temporary directory")?;
    let root = scratch.path();
    copy_file(root, Path::new(BUSYBOX))?;
    for program in programs {
        copy_with_libraries(root, Path::new(program))?;
    }
    copy_modules(root, version, modules)?;
    fill(root)?;
    let init = init.replace("MODULES", &insmod_script(modules));
    write_executable(&root.join("init"), &init)?;
    pack_initramfs(root, name)
}

/// Writes a script that can be run.
pub fn write_executable(path: &Path, text: &str) -> anyhow::Result<()> {
    fs::write(path, text)?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o755))?;
    Ok(())
}

/// Copies a host file to the same path below `root`.
pub fn copy_file(root: &Path, from: &Path) -> anyhow::Result<()> {
    let to = root.join(from.trim_prefix("/"));
    to.parent().map_or(Ok(()), fs::create_dir_all)?;
    fs::copy(from, &to).with_context(|| format!("cannot copy {}", from.display()))?;
    Ok(())
}

/// Copies a host program and its shared libraries below `root`.
pub fn copy_with_libraries(root: &Path, program: &Path) -> anyhow::Result<()> {
    if !program.is_file() {
        bail!(
            "{} is not installed; `cargo xtask doctor --install --for benchmarks` installs it",
            program.display()
        );
    }
    copy_file(root, program)?;
    // For a static program, `ldd` fails and lists nothing.
    let output = process::output(
        Command::new("ldd").arg(program),
        Deadline::after(RESPONSE_TIMEOUT),
    )?;
    let words = output.stdout.split_whitespace();
    let mut libraries = words.filter(|word| word.starts_with('/'));
    libraries.try_for_each(|library| copy_file(root, Path::new(library)))
}

/// Copies kernel modules to `/modules/NAME.ko`.
pub fn copy_modules(root: &Path, version: &str, names: &[&str]) -> anyhow::Result<()> {
    fs::create_dir_all(root.join("modules"))?;
    for name in names {
        let from = module_file(version, name);
        fs::copy(&from, root.join(format!("modules/{name}.ko")))
            .with_context(|| format!("cannot copy {}", from.display()))?;
    }
    Ok(())
}

/// A shell line that loads the modules.
pub fn insmod_script(names: &[&str]) -> String {
    format!(
        "for module in {}; do {BUSYBOX} insmod /modules/$module.ko; done",
        names.join(" ")
    )
}

/// Packs a directory and its contents into an archive called `name`, without dates, owners or inode numbers.
pub fn pack_initramfs(root: &Path, name: &str) -> anyhow::Result<PathBuf> {
    let archive = directory().join(name);
    let mut pack = Command::new("sh");
    let script = format!(
        "find . -exec touch -hd @0 {{}} + && find . | LC_ALL=C sort | \
         {BUSYBOX} cpio -o -H newc -R 0:0 --ignore-devno --renumber-inodes > \"$1\""
    );
    pack.current_dir(root)
        .args(["-c", &script, "sh"])
        .arg(&archive);
    process::checked_output(&mut pack, RESPONSE_TIMEOUT)?;
    Ok(archive)
}

fn directory() -> PathBuf {
    workspace::cache_root().join("linux")
}

/// Returns the path of the Linux kernel, if it has been unpacked.
pub fn kernel_path() -> Option<PathBuf> {
    find(&directory(), |name| name.starts_with(KERNEL_PREFIX))
}

/// The version of the unpacked kernel, or `None` if the kernel or its drivers are missing.
pub fn kernel_version() -> Option<String> {
    let version = version_of(&kernel_path()?)?;
    let mut modules = all_modules();
    let has_all = modules.all(|name| module_file(&version, name).is_file());
    let has_on_demand = on_demand_root(&version).is_dir();
    (has_all && has_on_demand).then_some(version)
}

/// The directory that has `lib/modules/VERSION` with `ON_DEMAND_MODULES`, ready for modprobe.
pub fn on_demand_root(version: &str) -> PathBuf {
    let list = hex(&sha256(ON_DEMAND_MODULES.as_bytes())[..4]);
    directory().join(format!("on-demand-{version}-{list}"))
}

fn cache_on_demand_modules(unpacked: &Path, version: &str) -> anyhow::Result<()> {
    let files = workspace::files_below(&unpacked.join("kernel"));
    let is_listed = |file: &&PathBuf| {
        let mut listed = ON_DEMAND_MODULES.split_whitespace();
        listed.any(|it| file.starts_with(unpacked.join("kernel").join(it)))
    };
    let mut pending = Vec::from_iter(files.iter().filter(is_listed));

    let root = on_demand_root(version);
    let partial = directory().join("on-demand-partial");
    let modules = partial.join("lib/modules").join(version);
    if partial.exists() {
        fs::remove_dir_all(&partial)?;
    }
    fs::create_dir_all(&modules)?;

    let mut copied = Vec::new();
    while let Some(file) = pending.pop() {
        let copy = modules.join(file.file_name().context("a module without a name")?);
        if copied.contains(&copy) {
            continue;
        }
        let bytes = fs::read(file)?;
        for name in dependencies_of(&bytes) {
            pending.extend(files.iter().find(|it| it.ends_with(format!("{name}.ko"))));
        }
        fs::write(&copy, bytes)?;
        copied.push(copy);
    }

    // BusyBox's xz knows only this kind of checksum.
    let mut compress = Command::new("xz");
    compress
        .args(["--check=crc32", "--lzma2=dict=1MiB"])
        .args(&copied);
    process::checked_output(&mut compress, FETCH_TIMEOUT)?;
    fs::copy(
        unpacked.join("modules.builtin"),
        modules.join("modules.builtin"),
    )?;
    let mut index = Command::new(BUSYBOX);
    index.args(["depmod", "-b"]).arg(&partial).arg(version);
    process::checked_output(&mut index, FETCH_TIMEOUT)?;

    if root.exists() {
        fs::remove_dir_all(&root)?;
    }
    Ok(fs::rename(partial, root)?)
}

/// Reads the entry `depends` of a module's `.modinfo`.
fn dependencies_of(module: &[u8]) -> Vec<String> {
    let mut entries = module.split(|byte| *byte == 0);
    let list = entries.find_map(|it| it.strip_prefix(b"depends="));
    let list = String::from_utf8_lossy(list.unwrap_or_default());
    list.split_terminator(',').map(String::from).collect()
}

/// The path of a cached kernel module.
pub fn module_file(version: &str, name: &str) -> PathBuf {
    directory().join(format!("modules-{version}/{name}.ko"))
}

fn version_of(kernel: &Path) -> Option<String> {
    kernel
        .file_name()?
        .to_str()?
        .strip_prefix(KERNEL_PREFIX)
        .map(str::to_string)
}

/// The version of busybox, if it is statically linked.
pub fn busybox_version() -> Option<String> {
    let path = Path::new(BUSYBOX);
    let is_static = path.exists() && !needs_a_loader(&fs::read(path).ok()?);
    let output =
        process::output(&mut Command::new(path), Deadline::after(RESPONSE_TIMEOUT)).ok()?;
    let first = output.stdout.lines().next()?;
    is_static.then(|| first.split_whitespace().nth(1).map(str::to_string))?
}

/// Whether an ELF executable names a dynamic loader (a program header of type PT_INTERP).
fn needs_a_loader(elf: &[u8]) -> bool {
    let Ok(file) = ElfFile64::<Endianness>::parse(elf) else {
        return true;
    };
    let mut headers = file.elf_program_headers().iter();
    headers.any(|it| it.p_type(file.endian()) == object::elf::PT_INTERP)
}

/// Downloads the distribution's kernel package, and extracts the kernel and the network and disk drivers.
pub fn fetch_kernel() -> anyhow::Result<()> {
    fetch(
        KERNEL_PACKAGES,
        &directory(),
        &all_modules().copied().collect::<Vec<_>>(),
    )
}

/// Like `fetch_kernel`, but first deletes all cached kernels.
pub(crate) fn replace_kernel() -> anyhow::Result<()> {
    if directory().exists() {
        fs::remove_dir_all(directory())?;
    }
    fetch_kernel()
}

/// The distribution's generic kernel and its version; downloaded on first use.
pub fn generic_kernel() -> anyhow::Result<(PathBuf, String)> {
    let mut modules = [GUEST_MODULES, GRAPHICS_MODULES, DISK_MODULES].concat();
    modules.extend(HARDWARE_MODULES.split(' '));
    other_kernel("generic", GENERIC_PACKAGES, &modules)
}

/// Like `generic_kernel`, for the PREEMPT_RT kernel.
pub fn real_time_kernel(modules: &[&str]) -> anyhow::Result<(PathBuf, String)> {
    other_kernel("real-time", REAL_TIME_PACKAGES, modules)
}

/// Like `generic_kernel`, for the virtual machine kernel with `ZRAM_MODULES`.
pub fn zram_kernel() -> anyhow::Result<(PathBuf, String)> {
    other_kernel("zram", KERNEL_PACKAGES, ZRAM_MODULES)
}

/// Like `generic_kernel`, for a KVM host with `DRBD_MODULES`.
pub fn drbd_kernel() -> anyhow::Result<(PathBuf, String)> {
    let modules = [NETWORK_MODULES, DISK_MODULES, KVM_MODULES, DRBD_MODULES].concat();
    other_kernel("drbd", KERNEL_PACKAGES, &modules)
}

fn other_kernel(
    name: &str,
    packages: &[&str],
    modules: &[&str],
) -> anyhow::Result<(PathBuf, String)> {
    let _lock = workspace::lock(&format!("linux-{name}"))?;
    let destination = directory().join(name);
    let cached = || find(&destination, |name| name.starts_with(KERNEL_PREFIX));
    let version = || cached().and_then(|kernel| version_of(&kernel));
    if !version().is_some_and(|it| modules.iter().all(|name| module_file(&it, name).is_file())) {
        cached().map_or(Ok(()), fs::remove_file)?;
        fetch(packages, &destination, modules)?;
    }
    cached()
        .zip(version())
        .with_context(|| format!("the {name} kernel is missing"))
}

fn fetch(packages: &[&str], destination: &Path, modules: &[&str]) -> anyhow::Result<()> {
    let package = newest_package(packages)?;

    let scratch = workspace::TempDir::new().context("cannot create a temporary directory")?;
    eprintln!("+ apt-get download {package}");
    let mut download = Command::new("apt-get");
    download
        .current_dir(scratch.path())
        .args(["download", "-q", &package]);
    // In an unprivileged user namespace, apt cannot switch to its sandbox user (see user_namespaces(7)).
    if fs::read_to_string("/proc/self/setgroups").is_ok_and(|it| it.trim() == "deny") {
        download.args(["-o", "APT::Sandbox::User=root"]);
    }
    let output = process::output(&mut download, Deadline::after(FETCH_TIMEOUT))?;
    let archive = find(scratch.path(), |name| name.ends_with(".deb"));
    let Some(archive) = archive.filter(|_| output.success) else {
        bail!(
            "apt-get download {package} failed: {}",
            output.stderr.trim()
        );
    };

    let unpacked = scratch.path().join("unpacked");
    let mut unpack = Command::new("dpkg-deb");
    unpack.arg("-x").arg(archive).arg(&unpacked);
    let output = process::output(&mut unpack, Deadline::after(FETCH_TIMEOUT))?;
    let kernel = find(&unpacked.join("boot"), |name| {
        name.starts_with(KERNEL_PREFIX)
    });
    let Some(kernel) = kernel.filter(|_| output.success) else {
        bail!("{package} has no kernel in it: {}", output.stderr.trim());
    };

    let name = kernel.file_name().context("a kernel without a name")?;
    let version = version_of(&kernel).context("a kernel without a version")?;
    cache_modules(
        &unpacked.join("lib/modules").join(&version),
        &version,
        modules,
    )?;
    if destination == directory() {
        cache_on_demand_modules(&unpacked.join("lib/modules").join(&version), &version)?;
    }
    fs::create_dir_all(destination)?;
    fs::copy(&kernel, destination.join(name)).context("cannot store the kernel")?;
    Ok(())
}

fn all_modules() -> impl Iterator<Item = &'static &'static str> {
    let lists = [
        NETWORK_MODULES,
        DISK_MODULES,
        GUEST_MODULES,
        CONTAINER_MODULES,
        KVM_MODULES,
        SWITCH_MODULES,
        FLOWTABLE_MODULES,
    ];
    lists.into_iter().flatten()
}

fn cache_modules(unpacked: &Path, version: &str, names: &[&str]) -> anyhow::Result<()> {
    let files = workspace::files_below(unpacked);
    for name in names {
        let file = format!("{name}.ko");
        let Some(found) = files.iter().find(|it| it.ends_with(&file)) else {
            bail!("the kernel's package has no {file} in it");
        };
        let cached = module_file(version, name);
        cached.parent().map_or(Ok(()), fs::create_dir_all)?;
        fs::copy(found, &cached).context("cannot store a driver")?;
    }
    Ok(())
}

/// Resolves a kernel metapackage to the package containing the kernel.
fn newest_package(packages: &[&str]) -> anyhow::Result<String> {
    for name in packages {
        let mut command = Command::new("apt-cache");
        command.args(["depends", "--no-recommends", "--no-suggests", name]);
        let output = process::output(&mut command, Deadline::after(RESPONSE_TIMEOUT))?;
        let depends = output
            .stdout
            .lines()
            .filter_map(|line| line.trim().strip_prefix("Depends: "));
        if let Some(package) = depends
            .into_iter()
            .find(|package| package.starts_with("linux-image-"))
        {
            return Ok(package.to_string());
        }
    }
    bail!(
        "apt has no package {}; run `apt-get update` as root",
        packages.join(", ")
    )
}

/// Returns the file in `directory` whose name sorts last among the `wanted` ones.
fn find(directory: &Path, wanted: impl Fn(&str) -> bool) -> Option<PathBuf> {
    let files = fs::read_dir(directory).ok()?.flatten();
    let files = files.filter(|it| wanted(&it.file_name().to_string_lossy()));
    files.map(|it| it.path()).max()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds an ELF file with a single program header of type `kind`.
    fn elf(kind: u8) -> Vec<u8> {
        let mut bytes = vec![0; 64 + 56];
        bytes[..7].copy_from_slice(b"\x7fELF\x02\x01\x01");
        bytes[32] = 64;
        bytes[54] = 56;
        bytes[56] = 1;
        bytes[64] = kind;
        bytes
    }

    #[test]
    fn a_busybox_that_needs_libraries_is_not_taken() {
        assert!(needs_a_loader(&elf(3)));
        assert!(!needs_a_loader(&elf(1)));
        assert!(needs_a_loader(b"short"));
    }

    #[test]
    fn init_prints_the_marker() {
        assert!(INIT.contains(INIT_MARKER));
    }

    #[test]
    fn a_kernels_version_is_in_its_name() {
        assert_eq!(
            version_of(Path::new("/x/vmlinuz-6.1.0-1-cloud-amd64")).as_deref(),
            Some("6.1.0-1-cloud-amd64")
        );
        assert_eq!(version_of(Path::new("/x/initramfs")), None);
    }
}
