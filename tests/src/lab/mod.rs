//! A network laboratory: a namespace, a bridge, a tap for QEMU, and real servers and peers on it.
//!
//! The lab and each process in it are cleaned up on drop, even if the test panics. Labs are isolated from each other,
//! so tests run in parallel with the same addresses.

pub mod containers;
pub mod dhcp_server;
pub mod distribution;
pub mod guest;
pub mod host;
pub mod pcs;
pub mod server;
pub mod transient;
pub mod wire;

use std::fmt::Display;
use std::fs::File;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::Context;
use xtask::deadline::Deadline;
use xtask::namespace::Namespace;
use xtask::process::{self, CommandOutput};
use xtask::qemu::devices::{DEFAULT_MAC_ADDRESS, Device, NetBackend};
use xtask::qemu::{Boot, QemuConfig};
use xtask::workspace::TempDir;

use wire::{Impairments, Wire};

/// The host's IPv4 address.
pub const HOST: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 1);
pub const GUEST: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 2);
pub const PREFIX_LEN: u8 = 24;
pub const HOST_V6: Ipv6Addr = Ipv6Addr::new(0xfd77, 0, 0, 0, 0, 0, 0, 1);
pub const PREFIX_LEN_V6: u8 = 64;

/// The interface that servers listen on.
pub const BRIDGE: &str = "bridge0";
const TAP: &str = "tap0";
/// Time limit for running a host tool. It is longer than the tools' own timeouts.
const TOOL_WITHIN: Duration = Duration::from_secs(300);

#[derive(Debug)]
pub struct Lab {
    namespace: Namespace,
    scratch: TempDir,
}

impl Lab {
    /// Creates a lab with an MTU of 1500.
    pub fn new() -> anyhow::Result<Lab> {
        Lab::with_mtu(1500)
    }

    /// Creates a lab in which every interface has this MTU.
    pub fn with_mtu(mtu: u16) -> anyhow::Result<Lab> {
        let namespace = Namespace::new()?;
        // Disable the spanning tree and snooping, so that the bridge forwards from the first frame on.
        namespace.run_ip(&format!(
            "link add {BRIDGE} type bridge stp_state 0 forward_delay 0 mcast_snooping 0"
        ))?;
        namespace.add_tap(TAP)?;
        for interface in [TAP, BRIDGE] {
            namespace.run_ip(&format!("link set {interface} mtu {mtu}"))?;
        }
        namespace.run_ip(&format!("link set {TAP} master {BRIDGE}"))?;
        namespace.run_ip(&format!("addr add {HOST}/{PREFIX_LEN} dev {BRIDGE}"))?;
        namespace.run_ip(&format!(
            "addr add {HOST_V6}/{PREFIX_LEN_V6} dev {BRIDGE} nodad"
        ))?;
        namespace.run_ip(&format!("link set {BRIDGE} up"))?;
        let scratch = TempDir::new().context("cannot create a temporary directory")?;
        Ok(Lab { namespace, scratch })
    }

    pub fn namespace(&self) -> &Namespace {
        &self.namespace
    }

    pub fn scratch_dir(&self) -> &TempDir {
        &self.scratch
    }

    /// Returns the configuration of a machine attached directly to the tap. Checksums and segmentation are offloaded to
    /// the host.
    pub fn machine(&self) -> QemuConfig {
        self.machine_with_nic(self.network_device())
    }

    /// Returns the network device that `machine` uses, so that a test can change the device's features.
    pub fn network_device(&self) -> Device {
        Device::network(
            "net0",
            NetBackend::Tap(TAP.to_string()),
            DEFAULT_MAC_ADDRESS,
        )
    }

    pub fn machine_with_nic(&self, network: Device) -> QemuConfig {
        QemuConfig::new(Boot::Pvh)
            .in_namespace(self.namespace.proc_path())
            .with_device(network)
    }

    /// Creates a wire that injects faults, and the configuration of a machine attached to it.
    pub fn machine_behind_wire(
        &self,
        impairments: Impairments,
    ) -> anyhow::Result<(QemuConfig, Wire)> {
        let wire = Wire::new(self.scratch.path(), impairments)?;
        let mut config = self.machine_with_nic(wire.network_device());
        config.devices.extend(wire.tap_arguments(TAP));
        Ok((config, wire))
    }

    /// Gives the host another address on the bridge.
    pub fn add_address(&self, address: impl Display) -> anyhow::Result<()> {
        let line = format!("addr add {address}/{PREFIX_LEN} dev {BRIDGE}");
        self.namespace.run_ip(&line).map(drop)
    }

    /// Runs a host tool in the namespace and returns its output, even if it fails.
    pub fn try_run(&self, program: &str, arguments: &[&str]) -> anyhow::Result<CommandOutput> {
        let mut command: Command = self.namespace.command(program)?;
        command.args(arguments);
        process::output(&mut command, Deadline::after(TOOL_WITHIN))
            .with_context(|| format!("{program} {arguments:?}"))
    }

    /// Like `try_run`, but returns an error if the tool fails.
    pub fn run(&self, program: &str, arguments: &[&str]) -> anyhow::Result<String> {
        process::checked_output(
            self.namespace.command(program)?.args(arguments),
            TOOL_WITHIN,
        )
    }

    /// Runs `work` in the namespace; sockets that it creates stay there.
    pub fn in_namespace<T: Send>(
        &self,
        work: impl FnOnce() -> anyhow::Result<T> + Send,
    ) -> anyhow::Result<T> {
        self.namespace.run_inside(work)?
    }
}

/// Runs `line` with `sh` in the lab's namespace and scratch directory. `$clients` is set to `tests/clients`.
pub fn shell(lab: &Lab, line: &str) -> anyhow::Result<String> {
    let files = lab.scratch_dir().path().display();
    lab.run(
        "sh",
        &[
            "-ec",
            &format!("clients=$PWD/clients; cd '{files}'; export no_proxy='*'; exec 2>&1; {line}"),
        ],
    )
}

/// Creates a sparse disk image.
pub fn blank_image(scratch: &TempDir, mebibytes: u64) -> anyhow::Result<PathBuf> {
    let path = scratch.path().join("disk.img");
    File::create(&path)?.set_len(mebibytes << 20)?;
    Ok(path)
}
