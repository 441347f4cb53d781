//! The table of required tools, and how to detect each.

use super::remedy::{HostSystem, InstallMethod};
use crate::{book, linux, process, qemu, support_file, toolchain, workspace};
use clap::ValueEnum;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// The default features add a self-updater, and with it a TLS library in C. Optimising would take most of the build's
/// time, for a program that mostly waits.
const NEXTEST_ARGUMENTS: &str = "cargo-nextest --no-default-features --features default-no-update --config profile.release.opt-level=0";
const WASI_TARGETS: &[&str] = &[toolchain::MODULE_TARGET, toolchain::COMPONENT_TARGET];
/// The same as `engines` in `tests/clients/browser/package.json`.
const NODE_MAJOR_MIN: u32 = 26;
const INSTALL_NODE: &str = "install Node.js 26 or newer, with npm, from https://nodejs.org";

/// An activity that requires tools.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Purpose {
    Build,
    Run,
    Window,
    Uefi,
    Tpm,
    Attest,
    Iso,
    Qcow2,
    Signing,
    Programs,
    C,
    Python,
    Javascript,
    Deploy,
    Migration,
    VmBios,
    LinuxGuests,
    LinuxContainers,
    Fuzz,
    Book,
    HostTests,
    Tests,
    Interop,
    LongTests,
    Lint,
    Benchmarks,
    Debugging,
}

impl Purpose {
    pub fn name(self) -> String {
        let value = self.to_possible_value();
        value.map_or_else(String::new, |it| it.get_name().into())
    }
}

/// A required tool.
pub struct RequiredTool {
    pub name: &'static str,
    pub purposes: &'static [Purpose],
    pub serves: &'static str,
    /// Returns the installed version, or a path or `present` if there is no version to query.
    probe: fn() -> Option<String>,
    remedy: fn(&HostSystem) -> InstallMethod,
}

impl RequiredTool {
    /// Whether the tool is mandatory; debugging tools are optional.
    pub fn is_mandatory(&self) -> bool {
        self.purposes != [Purpose::Debugging]
    }

    pub fn install_method(&self, system: &HostSystem) -> InstallMethod {
        (self.remedy)(system)
    }

    pub fn purpose_names(&self) -> Vec<String> {
        self.purposes.iter().map(|it| it.name()).collect()
    }
}

/// A required tool, and the version found, if it is installed.
pub struct ProbeResult {
    pub need: &'static RequiredTool,
    pub version: Option<String>,
}

impl ProbeResult {
    /// The command that installs the tool, if it is missing.
    pub fn install_command(&self, system: &HostSystem) -> Option<String> {
        let command = || self.need.install_method(system).command_line(system);
        self.version.is_none().then(command)
    }
}

/// Probes all tools needed for these purposes, in parallel.
pub fn probe_all(purposes: &[Purpose]) -> Vec<ProbeResult> {
    let wanted = |need: &&RequiredTool| {
        need.purposes
            .iter()
            .any(|purpose| purposes.contains(purpose))
    };
    let needs: Vec<&'static RequiredTool> = REQUIRED_TOOLS.iter().filter(wanted).collect();
    std::thread::scope(|scope| {
        let probes: Vec<_> = needs.iter().map(|need| scope.spawn(need.probe)).collect();
        // If a probe panics, treat its tool as missing.
        let versions = probes
            .into_iter()
            .map(|probe| probe.join().unwrap_or_default());
        needs
            .iter()
            .zip(versions)
            .map(|(need, version)| ProbeResult { need, version })
            .collect()
    })
}

/// Declares a required program that packages provide. Without a probe, only its presence is checked.
macro_rules! program {
    ($name:literal from $($package:literal)+, $($purpose:ident)|+: $serves:literal) => {
        program! { $name from $($package)+, $($purpose)|+: $serves, path($name) }
    };
    ($name:literal from $($package:literal)+, $($purpose:ident)|+: $serves:literal, $probe:expr) => {
        RequiredTool {
            name: $name,
            purposes: &[$(Purpose::$purpose),+],
            serves: $serves,
            probe: || $probe,
            remedy: |system| system.packages(&[$($package),+]),
        }
    };
}

fn path(program: &str) -> Option<String> {
    process::find_program(program).map(|path| path.display().to_string())
}

/// Declares a Python module that the tests require.
macro_rules! python {
    ($name:literal from $package:literal: $serves:literal) => {
        RequiredTool {
            probe: || {
                let script = concat!("-cimport ", $name, " as it; print('is', it.__version__)");
                version("/usr/bin/python3", script, "is ")
            },
            ..program! { $name from $package, Interop: $serves }
        }
    };
}

pub static REQUIRED_TOOLS: &[RequiredTool] = &[
    RequiredTool {
        name: "Rust for bare metal",
        purposes: &[
            Purpose::Build,
            Purpose::Tests,
            Purpose::Lint,
            Purpose::Benchmarks,
        ],
        serves: "compiles the kernel",
        probe: || rust_version(&[toolchain::TARGET]),
        remedy: |system| system.targets(&[toolchain::TARGET]),
    },
    RequiredTool {
        name: "cargo-nextest",
        purposes: &[Purpose::HostTests, Purpose::Tests],
        serves: "runs the tests",
        probe: || component_version("nextest", "cargo-nextest "),
        remedy: |_| InstallMethod::Crate(NEXTEST_ARGUMENTS),
    },
    RequiredTool {
        name: "Rust for WASI",
        purposes: &[Purpose::Programs, Purpose::Interop, Purpose::Benchmarks],
        serves: "compiles the examples and the nodes' compiler",
        probe: || rust_version(WASI_TARGETS),
        remedy: |system| system.targets(WASI_TARGETS),
    },
    RequiredTool {
        name: "mdBook",
        purposes: &[Purpose::Book, Purpose::Interop],
        serves: "builds the documentation",
        probe: || book::find_mdbook().map(|path| path.display().to_string()),
        // Debian 12 has no package, and cargo takes minutes.
        remedy: |_| match process::find_program("micromamba") {
            Some(_) => InstallMethod::Conda("mdbook"),
            None => InstallMethod::Crate("mdbook"),
        },
    },
    RequiredTool {
        name: "docker",
        purposes: &[Purpose::Interop, Purpose::Benchmarks],
        serves: "is a client of the Docker API",
        probe: || find_docker().map(|path| path.display().to_string()),
        remedy: |_| InstallMethod::Conda("docker-cli=29.5.2"),
    },
    RequiredTool {
        name: "docker compose",
        purposes: &[Purpose::Interop, Purpose::Benchmarks],
        serves: "deploys projects through the Docker API",
        probe: || find_compose().map(|path| path.display().to_string()),
        remedy: |_| InstallMethod::Conda("docker-compose=5.5.1"),
    },
    program! {
        "QEMU" from "qemu-system-x86", Run | Tests | Benchmarks: "runs the kernel",
        version(qemu::PROGRAM, "--version", "version ")
    },
    program! {
        "QEMU's windows" from "qemu-system-gui", Window: "shows the screen (run --display)",
        qemu_window_backend()
    },
    program! {
        "SeaBIOS" from "seabios", VmBios | Interop: "boots virtual machines from their disks",
        support_file::find_bios().map(|path| path.display().to_string())
    },
    program! {
        "C++ compiler" from "g++", Fuzz: "compiles libFuzzer",
        std::env::var("CXX").ok().or_else(|| path("c++"))
    },
    program! { "git" from "git", Lint | HostTests | Tests: "lists the source files" },
    program! { "script" from "bsdutils", HostTests | Tests: "gives xtask a terminal in its tests" },
    program! {
        "UEFI firmware" from "ovmf", Uefi | Interop: "boots the UEFI image",
        qemu::ovmf_paths().map(|(code, _)| code.display().to_string())
    },
    program! { "xorriso" from "xorriso", Iso | Interop: "makes the CD image" },
    program! { "sbsign" from "sbsigntool", Signing | Interop: "signs the loader for Secure Boot" },
    program! {
        "mtools" from "mtools", Interop: "looks into images",
        version("mtools", "--version", "(GNU mtools) ")
    },
    program! {
        "dosfstools" from "dosfstools", Interop: "makes and checks FAT file systems",
        path("fsck.fat")
    },
    program! {
        "sfdisk" from "fdisk", Interop: "checks partition tables",
        version("sfdisk", "--version", "util-linux ")
    },
    program! {
        "sgdisk" from "gdisk", Interop: "checks partition tables, independently of sfdisk",
        version("sgdisk", "--version", "version ")
    },
    RequiredTool {
        name: "rustfmt",
        purposes: &[Purpose::Lint, Purpose::HostTests, Purpose::Tests],
        serves: "checks the formatting",
        probe: || component_version("fmt", "rustfmt "),
        remedy: |system| system.component("rustfmt"),
    },
    RequiredTool {
        name: "clippy",
        purposes: &[Purpose::Lint],
        serves: "checks the code",
        probe: || component_version("clippy", "clippy "),
        remedy: |system| system.component("clippy"),
    },
    program! {
        "iproute2" from "iproute2", Tests | Benchmarks: "makes networks of their own for tests",
        version("ip", "-V", "iproute2-")
    },
    program! {
        "util-linux" from "util-linux", Tests | Benchmarks: "runs programs in those networks",
        version("nsenter", "--version", "util-linux ")
    },
    program! {
        "dnsmasq" from "dnsmasq-base", Tests: "gives addresses and names to the kernel",
        version("dnsmasq", "--version", "Dnsmasq version ")
    },
    program! { "bochs-bin" from "bochs" "bochsbios" "vgabios", Interop: "emulates processors more strictly than QEMU" },
    program! { "time" from "time", Interop: "runs a command of the documentation" },
    program! { "iperf3" from "iperf3", Interop: "sends streams through virtual networks" },
    program! { "nmap" from "nmap", Interop: "scans the kernel's ports" },
    program! { "qemu-img" from "qemu-utils", Qcow2 | Interop: "makes qcow2 disks" },
    program! { "cloud-localds" from "cloud-image-utils", Interop: "makes NoCloud disks" },
    program! { "virsh" from "libvirt-clients", Interop: "runs a node under libvirt" },
    program! { "libvirtd" from "libvirt-daemon", Interop: "brings libvirt's driver for QEMU" },
    program! { "tshark" from "tshark", Interop: "checks the frames of virtual networks" },
    program! { "nft" from "nftables", Benchmarks: "sets up the Linux guest's flowtable" },
    program! { "llvm-mc" from "llvm", Benchmarks: "assembles the Linux guest's XDP program" },
    program! { "udhcpd" from "udhcpd", Interop: "gives addresses, independently of dnsmasq" },
    program! {
        "chronyd" from "chrony", Interop: "tells the kernel the time",
        version("chronyd", "--version", "version ")
    },
    program! { "gtlsclient" from "ngtcp2-client", Interop: "is an independent client of HTTP/3" },
    program! { "gtlsserver" from "ngtcp2-server", Interop: "is an independent server of HTTP/3" },
    program! { "pebble" from "pebble", Interop: "issues certificates by ACME" },
    program! { "unbound" from "unbound", Interop: "answers DNS over TLS" },
    program! { "docker-registry" from "docker-registry", Interop | Benchmarks: "holds images that the kernel pulls" },
    program! {
        "curl" from "curl", Deploy | Tests | Benchmarks: "asks the kernel's web server",
        version("curl", "--version", "curl ")
    },
    program! {
        "OpenSSL" from "openssl", Signing | Interop | Benchmarks: "makes certificates, and is a TLS client",
        version("openssl", "version", "OpenSSL ")
    },
    program! { "ssh" from "openssh-client", Interop: "logs in to a node, and copies files" },
    program! { "rsync" from "rsync", Interop: "moves a project's data to a cluster and back" },
    program! { "certutil" from "libnss3-tools", Interop: "makes Chromium trust a node's authority" },
    program! {
        "Redis" from "redis-server", Interop | Benchmarks: "is asked the same as the store",
        version("redis-server", "--version", "v=")
    },
    program! { "sidekiq" from "ruby-sidekiq", Interop: "runs a job queue on the store" },
    program! {
        "Prometheus" from "prometheus", Interop: "collects and checks what the kernel measures",
        version("prometheus", "--version", "version ")
    },
    program! {
        "Chromium" from "chromium", Interop: "opens the dashboard",
        version("chromium", "--version", "Chromium ")
    },
    RequiredTool {
        name: "Node.js",
        purposes: &[Purpose::Javascript, Purpose::Interop],
        serves: "runs jco, what drives Chromium, and clients for tests",
        probe: node_version,
        // The distributions' packages are too old.
        remedy: |_| InstallMethod::Advice(INSTALL_NODE),
    },
    program! {
        "swtpm" from "swtpm" "swtpm-tools", Tpm | Attest | Tests: "is the TPM of a machine",
        version("swtpm", "--version", "version ")
    },
    program! {
        "tpm2-tools" from "tpm2-tools", Attest | Interop: "checks quotes and event logs, independently of the kernel",
        version("tpm2_checkquote", "--version", "version=\"")
    },
    program! { "nginx" from "nginx", Interop | Benchmarks: "is a server behind the mesh, and the Linux guest's web server" },
    program! { "haproxy" from "haproxy", Benchmarks: "is what the load balancer is compared with" },
    program! {
        "h2load" from "nghttp2-client", Interop | Benchmarks: "sends HTTP/2 requests through the mesh",
        version("h2load", "--version", "nghttp2/")
    },
    program! {
        "Python gRPC" from "python3-grpcio" "python3-websockets", Interop: "speaks gRPC and WebSocket through the mesh",
        version("/usr/bin/python3", "-cimport grpc, websockets; print('grpc', grpc.__version__)", "grpc ")
    },
    python! { "zeroconf" from "python3-zeroconf": "is an independent peer in multicast DNS" },
    program! {
        "pip" from "python3-pip", C | Python | Interop | Benchmarks: "fetches componentize-py, Zig, clients for tests, and Wasmtime",
        version("pip", "--version", "pip ")
    },
    program! { "wrk" from "wrk", Interop | Benchmarks: "asks web servers as fast as they answer" },
    program! { "wasm-opt" from "binaryen", Migration | Interop: "prepares programs for live migration" },
    program! {
        "fio" from "fio", Interop | Benchmarks: "reads and writes the Linux guest's disk",
        version("fio", "--version", "fio-")
    },
    program! { "s3cmd" from "s3cmd", Interop: "is a client of distributed storage" },
    program! { "restic" from "restic", Interop | Benchmarks: "is a client of distributed storage, and what backups are compared with" },
    program! { "rclone" from "rclone", Interop: "is a client of distributed storage" },
    python! { "boto3" from "python3-boto3": "is a client of distributed storage" },
    program! { "cyclictest" from "rt-tests", Benchmarks: "measures the Linux guest's wake-up latency" },
    program! {
        "etcd" from "etcd-server", Benchmarks: "is what a cluster is compared with",
        version("etcd", "--version", "Version: ")
    },
    program! {
        "PostgreSQL" from "postgresql", LongTests | Benchmarks: "opens recovered databases, and is what transactions are compared with",
        super::postgres_home().map(|path| path.display().to_string())
    },
    program! { "drbdmeta" from "drbd-utils", Benchmarks: "sets up DRBD, which distributed volumes are compared with" },
    program! { "mmdebstrap" from "mmdebstrap", LongTests | Benchmarks: "builds stand-ins for public images" },
    program! { "umoci" from "umoci", LongTests | Benchmarks: "makes container images" },
    program! { "skopeo" from "skopeo", LongTests | Benchmarks: "pushes container images to a registry" },
    program! { "tclsh" from "tcl", LongTests: "runs the test suite of Redis" },
    program! { "named" from "bind9", LongTests: "accepts dynamic DNS updates" },
    program! { "dig" from "bind9-dnsutils", LongTests: "reads the records that a node has published" },
    program! { "nsupdate" from "bind9-dnsutils", LongTests: "adds records to a DNS server in a container" },
    program! { "testssl" from "testssl.sh", LongTests: "scans a node for weak TLS" },
    program! { "mkfs.ext4" from "e2fsprogs", LinuxContainers | Interop | Benchmarks: "formats the disks of Linux guests" },
    program! { "xz" from "xz-utils", LinuxGuests | LinuxContainers | Interop | Benchmarks: "compresses the modules of Linux guests" },
    program! {
        "busybox" from "busybox-static", LinuxGuests | LinuxContainers | Interop | Benchmarks:
        "is the Linux guest's first process, and pings the kernel", linux::busybox_version()
    },
    RequiredTool {
        name: "Linux kernel",
        purposes: &[
            Purpose::LinuxGuests,
            Purpose::LinuxContainers,
            Purpose::Interop,
            Purpose::Benchmarks,
        ],
        serves: "runs in virtual machines, and is what RayOS is compared with",
        probe: linux::kernel_version,
        remedy: |_| InstallMethod::LinuxKernel,
    },
    program! {
        "gdb" from "gdb", Debugging: "looks into a running kernel (run --gdb)",
        version("gdb", "--version", "GNU gdb ")
    },
];

/// Runs `program` and returns its version, which is the first number that follows the text `before` in the first line
/// of output.
pub fn version(program: &str, argument: &str, before: &str) -> Option<String> {
    let program = process::find_program(program)?;
    first_line_after(Command::new(program).arg(argument), before)
}

fn qemu_window_backend() -> Option<String> {
    let mut qemu = Command::new(process::find_program(qemu::PROGRAM)?);
    qemu.args(["-display", "help"]);
    let backends = process::checked_output(&mut qemu, RESPONSE_TIMEOUT).ok()?;
    let gtk = backends.lines().find(|line| line.trim() == "gtk");
    gtk.map(String::from)
}

pub fn component_version(subcommand: &str, before: &str) -> Option<String> {
    let mut command = workspace::cargo();
    command.args([subcommand, "--version"]);
    first_line_after(&mut command, before)
}

/// The compiler's version, if it has all these targets.
fn rust_version(targets: &[&str]) -> Option<String> {
    if !toolchain::has_targets(targets) {
        return None;
    }
    first_line_after(toolchain::rustc().arg("--version"), "rustc ")
}

/// The version of Node.js, if it is new enough and has npm.
fn node_version() -> Option<String> {
    process::find_program("npm")?;
    let version = version("node", "--version", "v")?;
    let major: u32 = version.split('.').next()?.parse().ok()?;
    (major >= NODE_MAJOR_MIN).then_some(version)
}

fn first_line_after(command: &mut Command, before: &str) -> Option<String> {
    let output = process::checked_output(command, RESPONSE_TIMEOUT).ok()?;
    let line = output.lines().next()?;
    let output = line.split_once(before).map_or(line, |(_, output)| output);
    let version = output
        .split_whitespace()
        .find(|word| word.starts_with(|c: char| c.is_ascii_digit()));
    Some(
        version
            .unwrap_or(output)
            .trim_end_matches([')', ',', '"'])
            .to_string(),
    )
}

pub fn find_docker() -> Option<PathBuf> {
    let pinned = workspace::cache_root().join("docker-cli/bin/docker");
    if pinned.exists() {
        return Some(pinned);
    }
    process::find_program("docker")
}

/// The `docker-compose` on the `PATH` may be version 1, which is no plugin.
pub fn find_compose() -> Option<PathBuf> {
    let pinned = workspace::cache_root().join("docker-compose/bin/docker-compose");
    let packaged = PathBuf::from("/usr/libexec/docker/cli-plugins/docker-compose");
    [pinned, packaged].into_iter().find(|path| path.exists())
}

/// PostgreSQL's installation directory on Debian.
pub fn postgres_home() -> Option<PathBuf> {
    let versions = std::fs::read_dir("/usr/lib/postgresql").ok()?;
    versions
        .flatten()
        .map(|it| it.path())
        .filter(|it| it.join("bin/postgres").exists())
        .max()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_purpose_has_a_need_and_every_need_a_name_of_its_own() {
        for purpose in Purpose::value_variants() {
            assert!(
                REQUIRED_TOOLS
                    .iter()
                    .any(|need| need.purposes.contains(purpose)),
                "{purpose:?}"
            );
        }
        let mut names: Vec<&str> = REQUIRED_TOOLS.iter().map(|need| need.name).collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), REQUIRED_TOOLS.len());
    }

    #[test]
    fn only_what_serves_the_purpose_is_looked_for() {
        let findings = probe_all(&[Purpose::Debugging]);
        assert_eq!(
            findings
                .iter()
                .map(|finding| finding.need.name)
                .collect::<Vec<_>>(),
            ["gdb"]
        );
    }

    #[test]
    fn a_version_is_the_first_number_after_its_mark() {
        let version = first_line_after(
            Command::new("echo").arg("GNU 2 tool (Debian 1.2-3) 1.2\nmore"),
            "tool ",
        );
        assert_eq!(version.as_deref(), Some("1.2-3"));
        assert_eq!(first_line_after(&mut Command::new("false"), ""), None);
    }
}
