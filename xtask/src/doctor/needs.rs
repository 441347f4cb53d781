//! The table of required tools, and how to detect each.

use super::probe::{bare_metal_clippy, cargo_component, version};
use super::remedy::{Remedy, System};
use crate::image;
use crate::linux;
use crate::process;
use crate::qemu;
use crate::toolchain::{self, CoreOrigin, Search};

/// An activity that requires tools.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Purpose {
    Build,
    Run,
    Images,
    Programs,
    HostTests,
    Tests,
    Interop,
    Lint,
    Benchmarks,
    Debugging,
}

impl Purpose {
    pub const ALL: &[Purpose] = &[
        Purpose::Build,
        Purpose::Run,
        Purpose::Images,
        Purpose::Programs,
        Purpose::HostTests,
        Purpose::Tests,
        Purpose::Interop,
        Purpose::Lint,
        Purpose::Benchmarks,
        Purpose::Debugging,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Purpose::Build => "build",
            Purpose::Run => "run",
            Purpose::Images => "images",
            Purpose::Programs => "programs",
            Purpose::HostTests => "host-tests",
            Purpose::Tests => "tests",
            Purpose::Interop => "interop",
            Purpose::Lint => "lint",
            Purpose::Benchmarks => "benchmarks",
            Purpose::Debugging => "debugging",
        }
    }
}

/// A required tool.
pub struct Need {
    pub name: &'static str,
    pub purposes: &'static [Purpose],
    pub serves: &'static str,
    /// Returns the installed version, or a path or `present` if there is no version to query.
    probe: fn() -> Option<String>,
    remedy: fn(&System) -> Remedy,
}

impl Need {
    /// Whether the tool is mandatory; debugging tools are optional.
    pub fn is_required(&self) -> bool {
        self.purposes != [Purpose::Debugging]
    }

    pub fn remedy(&self, system: &System) -> Remedy {
        (self.remedy)(system)
    }

    pub fn purpose_names(&self) -> String {
        self.purposes
            .iter()
            .map(|purpose| purpose.name())
            .collect::<Vec<_>>()
            .join(", ")
    }
}

/// A need and what was found for it.
pub struct Finding {
    pub need: &'static Need,
    pub version: Option<String>,
}

/// Probes all tools needed for these purposes, in parallel.
pub fn probe_all(purposes: &[Purpose]) -> Vec<Finding> {
    let wanted = |need: &&Need| {
        need.purposes
            .iter()
            .any(|purpose| purposes.contains(purpose))
    };
    let needs: Vec<&'static Need> = NEEDS.iter().filter(wanted).collect();
    std::thread::scope(|scope| {
        let probes: Vec<_> = needs.iter().map(|need| scope.spawn(need.probe)).collect();
        // A probe that panicked found nothing.
        let versions = probes
            .into_iter()
            .map(|probe| probe.join().unwrap_or_default());
        needs
            .iter()
            .zip(versions)
            .map(|(need, version)| Finding { need, version })
            .collect()
    })
}

/// A program that is checked for presence only.
macro_rules! program {
    ($name:literal from $package:literal, $purpose:ident: $serves:literal) => {
        Need {
            name: $name,
            purposes: &[Purpose::$purpose],
            serves: $serves,
            probe: || process::find_program($name).map(|path| path.display().to_string()),
            remedy: |system| system.packages(&[$package]),
        }
    };
}

/// A module of the system's Python that tests need.
macro_rules! python {
    ($name:literal from $package:literal: $serves:literal) => {
        Need {
            probe: || {
                let script = concat!("-cimport ", $name, " as it; print('is', it.__version__)");
                version("/usr/bin/python3", script, "is ")
            },
            ..program! { $name from $package, Interop: $serves }
        }
    };
}

pub static NEEDS: &[Need] = &[
    Need {
        name: "Rust for bare metal",
        purposes: &[
            Purpose::Build,
            Purpose::Tests,
            Purpose::Lint,
            Purpose::Benchmarks,
        ],
        serves: "compiles the kernel",
        probe: || match toolchain::search() {
            Search::Found(toolchain) => Some(toolchain.description()),
            Search::LinkerMissing(_) | Search::CoreMissing => None,
        },
        remedy: |system| match toolchain::search() {
            Search::LinkerMissing(_) => system.packages(&[system.lld()]),
            _ => system.bare_metal_toolchain(),
        },
    },
    Need {
        name: "cargo-nextest",
        purposes: &[Purpose::HostTests, Purpose::Tests],
        serves: "runs the tests",
        probe: || cargo_component("nextest", "cargo-nextest "),
        remedy: |_| Remedy::Crate("cargo-nextest"),
    },
    Need {
        name: "Rust for WASI",
        purposes: &[Purpose::Programs],
        serves: "compiles the demo's shop and the nodes' compiler",
        probe: toolchain::wasi::available,
        remedy: System::wasi_toolchain,
    },
    Need {
        name: "QEMU",
        purposes: &[Purpose::Run, Purpose::Tests, Purpose::Benchmarks],
        serves: "runs the kernel",
        probe: || version(qemu::PROGRAM, "--version", "version "),
        remedy: |system| system.packages(&["qemu-system-x86"]),
    },
    Need {
        name: "UEFI firmware",
        purposes: &[Purpose::Images, Purpose::Interop],
        serves: "boots the UEFI image",
        probe: || qemu::firmware().map(|(code, _)| code.display().to_string()),
        remedy: |system| system.packages(&["ovmf"]),
    },
    Need {
        name: "boot loader's compiler",
        purposes: &[Purpose::Images, Purpose::Interop],
        serves: "compiles the boot loader of the images",
        probe: image::boot_loader_compiler,
        remedy: System::boot_loader_compiler,
    },
    Need {
        name: "mtools",
        purposes: &[Purpose::Images, Purpose::Interop],
        serves: "looks into images",
        probe: || version("mtools", "--version", "(GNU mtools) "),
        remedy: |system| system.packages(&["mtools"]),
    },
    Need {
        name: "dosfstools",
        purposes: &[Purpose::Interop],
        serves: "makes and checks FAT file systems",
        probe: || process::find_program("fsck.fat").map(|path| path.display().to_string()),
        remedy: |system| system.packages(&["dosfstools"]),
    },
    Need {
        name: "sfdisk",
        purposes: &[Purpose::Interop],
        serves: "checks partition tables",
        probe: || version("sfdisk", "--version", "util-linux "),
        remedy: |system| system.packages(&["fdisk"]),
    },
    Need {
        name: "sgdisk",
        purposes: &[Purpose::Interop],
        serves: "checks partition tables, independently of sfdisk",
        probe: || version("sgdisk", "--version", "version "),
        remedy: |system| system.packages(&["gdisk"]),
    },
    Need {
        name: "rustfmt",
        purposes: &[Purpose::Lint, Purpose::Tests],
        serves: "checks the formatting",
        probe: || cargo_component("fmt", "rustfmt "),
        remedy: |system| system.component("rustfmt"),
    },
    Need {
        name: "clippy",
        purposes: &[Purpose::Lint],
        serves: "checks the code",
        probe: || cargo_component("clippy", "clippy "),
        remedy: |system| system.component("clippy"),
    },
    Need {
        name: "clippy for bare metal",
        purposes: &[Purpose::Lint],
        serves: "checks the kernel as the machine runs it",
        probe: bare_metal_clippy,
        remedy: |system| match toolchain::search() {
            Search::Found(toolchain) if toolchain.origin == CoreOrigin::DebianSource => {
                system.packages(&["rust-web-clippy"])
            }
            _ => system.component("clippy"),
        },
    },
    Need {
        name: "iproute2",
        purposes: &[Purpose::Tests, Purpose::Benchmarks],
        serves: "makes networks of their own for tests",
        probe: || version("ip", "-V", "iproute2-"),
        remedy: |system| system.packages(&["iproute2"]),
    },
    Need {
        name: "util-linux",
        purposes: &[Purpose::Tests, Purpose::Benchmarks],
        serves: "runs programs in those networks",
        probe: || version("nsenter", "--version", "util-linux "),
        remedy: |system| system.packages(&["util-linux"]),
    },
    Need {
        name: "dnsmasq",
        purposes: &[Purpose::Tests],
        serves: "gives addresses and names to the kernel",
        probe: || version("dnsmasq", "--version", "Dnsmasq version "),
        remedy: |system| system.packages(&["dnsmasq-base"]),
    },
    Need {
        remedy: |system| system.packages(&["bochs", "bochsbios", "vgabios"]),
        ..program! { "bochs-bin" from "bochs", Interop: "emulates processors more strictly than QEMU" }
    },
    program! { "time" from "time", Interop: "runs a command of the documentation" },
    program! { "iperf3" from "iperf3", Interop: "sends streams through virtual networks" },
    program! { "nmap" from "nmap", Interop: "scans the kernel's ports" },
    program! { "qemu-img" from "qemu-utils", Interop: "makes qcow2 disks" },
    program! { "cloud-localds" from "cloud-image-utils", Interop: "makes NoCloud disks" },
    program! { "virsh" from "libvirt-clients", Interop: "runs a node under libvirt" },
    program! { "libvirtd" from "libvirt-daemon", Interop: "brings libvirt's driver for QEMU" },
    program! { "tshark" from "tshark", Interop: "checks the frames of virtual networks" },
    program! { "nft" from "nftables", Benchmarks: "sets up the Linux guest's flowtable" },
    program! { "llvm-mc" from "llvm", Benchmarks: "assembles the Linux guest's XDP program" },
    program! { "udhcpd" from "udhcpd", Interop: "gives addresses, independently of dnsmasq" },
    Need {
        name: "chronyd",
        purposes: &[Purpose::Interop],
        serves: "tells the kernel the time",
        probe: || version("chronyd", "--version", "version "),
        remedy: |system| system.packages(&["chrony"]),
    },
    program! { "gtlsclient" from "ngtcp2-client", Interop: "is an independent client of HTTP/3" },
    program! { "gtlsserver" from "ngtcp2-server", Interop: "is an independent server of HTTP/3" },
    program! { "unbound" from "unbound", Interop: "answers DNS over TLS" },
    program! { "docker-registry" from "docker-registry", Interop: "holds images that the kernel pulls" },
    Need {
        name: "curl",
        purposes: &[Purpose::Tests],
        serves: "asks the kernel's web server",
        probe: || version("curl", "--version", "curl "),
        remedy: |system| system.packages(&["curl"]),
    },
    Need {
        name: "OpenSSL",
        purposes: &[Purpose::Interop, Purpose::Benchmarks],
        serves: "makes certificates, and is a TLS client",
        probe: || version("openssl", "version", "OpenSSL "),
        remedy: |system| system.packages(&["openssl"]),
    },
    program! { "ssh" from "openssh-client", Interop: "logs in to a node, and copies files" },
    program! { "certutil" from "libnss3-tools", Interop: "makes Chromium trust a node's authority" },
    Need {
        name: "Redis",
        purposes: &[Purpose::Interop, Purpose::Benchmarks],
        serves: "is asked the same as the store",
        probe: || version("redis-server", "--version", "v="),
        remedy: |system| system.packages(&["redis-server"]),
    },
    Need {
        name: "Prometheus",
        purposes: &[Purpose::Interop],
        serves: "collects and checks what the kernel measures",
        probe: || version("prometheus", "--version", "version "),
        remedy: |system| system.packages(&["prometheus"]),
    },
    Need {
        name: "Chromium",
        purposes: &[Purpose::Interop],
        serves: "opens the dashboard",
        probe: || version("chromium", "--version", "Chromium "),
        remedy: |system| system.packages(&["chromium"]),
    },
    Need {
        name: "npm",
        purposes: &[Purpose::Interop],
        serves: "installs what drives Chromium",
        probe: || version("npm", "--version", ""),
        remedy: |system| system.packages(&["npm"]),
    },
    Need {
        name: "swtpm",
        purposes: &[Purpose::Tests],
        serves: "is the TPM of a machine",
        probe: || version("swtpm", "--version", "version "),
        remedy: |system| system.packages(&["swtpm", "swtpm-tools"]),
    },
    Need {
        name: "tpm2-tools",
        purposes: &[Purpose::Interop],
        serves: "checks quotes and event logs, independently of the kernel",
        probe: || version("tpm2_checkquote", "--version", "version=\""),
        remedy: |system| system.packages(&["tpm2-tools"]),
    },
    Need {
        name: "nginx",
        purposes: &[Purpose::Interop, Purpose::Benchmarks],
        serves: "is a server behind the mesh, and the Linux guest's web server",
        probe: || process::find_program("nginx").map(|path| path.display().to_string()),
        remedy: |system| system.packages(&["nginx"]),
    },
    program! { "haproxy" from "haproxy", Benchmarks: "is what the load balancer is compared with" },
    Need {
        name: "h2load",
        purposes: &[Purpose::Interop, Purpose::Benchmarks],
        serves: "sends HTTP/2 requests through the mesh",
        probe: || version("h2load", "--version", "nghttp2/"),
        remedy: |system| system.packages(&["nghttp2-client"]),
    },
    Need {
        name: "Python gRPC",
        purposes: &[Purpose::Interop],
        serves: "speaks gRPC and WebSocket through the mesh",
        probe: || {
            version(
                "/usr/bin/python3",
                "-cimport grpc, websockets; print('grpc', grpc.__version__)",
                "grpc ",
            )
        },
        remedy: |system| system.packages(&["python3-grpcio", "python3-websockets"]),
    },
    python! { "zeroconf" from "python3-zeroconf": "is an independent peer in multicast DNS" },
    Need {
        name: "pip",
        purposes: &[Purpose::Interop, Purpose::Benchmarks],
        serves: "fetches aioquic for a test, and Zig and Wasmtime for a benchmark",
        probe: || version("pip", "--version", "pip "),
        remedy: |system| system.packages(&["python3-pip"]),
    },
    Need {
        name: "wrk",
        purposes: &[Purpose::Interop, Purpose::Benchmarks],
        serves: "asks web servers as fast as they answer",
        probe: || process::find_program("wrk").map(|path| path.display().to_string()),
        remedy: |system| system.packages(&["wrk"]),
    },
    program! { "wasm-opt" from "binaryen", Interop: "prepares programs for live migration" },
    Need {
        name: "fio",
        purposes: &[Purpose::Interop, Purpose::Benchmarks],
        serves: "reads and writes the Linux guest's disk",
        probe: || version("fio", "--version", "fio-"),
        remedy: |system| system.packages(&["fio"]),
    },
    program! { "s3cmd" from "s3cmd", Interop: "is a client of distributed storage" },
    python! { "boto3" from "python3-boto3": "is a client of distributed storage" },
    program! { "cyclictest" from "rt-tests", Benchmarks: "measures the Linux guest's wake-up latency" },
    Need {
        name: "etcd",
        purposes: &[Purpose::Benchmarks],
        serves: "is what a cluster is compared with",
        probe: || version("etcd", "--version", "Version: "),
        remedy: |system| system.packages(&["etcd-server"]),
    },
    Need {
        name: "PostgreSQL",
        purposes: &[Purpose::Benchmarks],
        serves: "is what transactions are compared with",
        probe: || super::postgres_home().map(|path| path.display().to_string()),
        remedy: |system| system.packages(&["postgresql"]),
    },
    Need {
        name: "mkfs.ext4",
        purposes: &[Purpose::Benchmarks],
        serves: "formats the disks of Linux guests",
        probe: || process::find_program("mkfs.ext4").map(|path| path.display().to_string()),
        remedy: |system| system.packages(&["e2fsprogs"]),
    },
    Need {
        name: "busybox",
        purposes: &[Purpose::Interop, Purpose::Benchmarks],
        serves: "is the Linux guest's first process, and pings the kernel",
        probe: linux::busybox_version,
        remedy: |system| system.packages(&["busybox-static"]),
    },
    Need {
        name: "Linux kernel",
        purposes: &[Purpose::Interop, Purpose::Benchmarks],
        serves: "runs in virtual machines, and is what RayOS is compared with",
        probe: linux::kernel_version,
        remedy: |_| Remedy::LinuxKernel,
    },
    Need {
        name: "gdb",
        purposes: &[Purpose::Debugging],
        serves: "looks into a running kernel (run --gdb)",
        probe: || version("gdb", "--version", "GNU gdb "),
        remedy: |system| system.packages(&["gdb"]),
    },
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_purpose_has_a_need_and_every_need_a_name_of_its_own() {
        for purpose in Purpose::ALL {
            assert!(
                NEEDS.iter().any(|need| need.purposes.contains(purpose)),
                "{purpose:?}"
            );
        }
        let mut names: Vec<&str> = NEEDS.iter().map(|need| need.name).collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), NEEDS.len());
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
}
