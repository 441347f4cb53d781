//! Forwards host ports to a machine on QEMU's user network.
//!
//! Forwards are added while QEMU runs. QEMU reports whether a port was free, so there is no race between checking and
//! binding.

use std::fmt;
use std::net::{Ipv4Addr, TcpListener};
use std::ops::Range;

use anyhow::{Context, bail, ensure};

use super::Machine;
use super::config::QemuConfig;
use super::devices::{DeviceKind, NetBackend};

/// Default (host, guest) ports: the dashboard, without and with TLS.
pub const DEFAULT_PORTS: &[(u16, u16)] = &[(8080, 80), (4443, 443)];

pub const DOCKER_PORT: u16 = 2376;
/// The first ports that containers get if they ask for none in particular.
const PUBLISHED_PORTS: Range<u16> = 16_000..16_016;

/// Guest ports that are forwarded for UDP as well as TCP.
const HTTP3_PORTS: [u16; 2] = [443, 8443];

/// How many free ports are tried when the usual one is taken.
const ATTEMPTS_MAX: usize = 8;

/// A host loopback port forwarded to a guest port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PortForward {
    pub host_port: u16,
    pub guest_port: u16,
}

impl fmt::Display for PortForward {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "127.0.0.1:{} -> {}", self.host_port, self.guest_port)
    }
}

/// Forwards the default ports, or free ones if those are taken. Forwards nothing if the machine is not on QEMU's user
/// network.
pub fn open(machine: &mut Machine, config: &QemuConfig) -> anyhow::Result<Vec<PortForward>> {
    if user_network_backend(config).is_none() {
        return Ok(Vec::new());
    }
    DEFAULT_PORTS
        .iter()
        .map(|&(host, guest)| open_preferred(machine, config, host, guest))
        .collect()
}

/// Forwards `host_port` to `guest_port`. If `host_port` is in use, a free host port is chosen instead.
pub fn open_preferred(
    machine: &mut Machine,
    config: &QemuConfig,
    mut host_port: u16,
    guest_port: u16,
) -> anyhow::Result<PortForward> {
    let backend = user_network_backend(config)
        .context("the machine is not connected to QEMU's user network")?;
    let mut maybe_add = |protocol: &str, host_port: u16| {
        let line = format!("hostfwd_add {backend} {protocol}:127.0.0.1:{host_port}-:{guest_port}");
        // QEMU's text monitor prints nothing on success.
        anyhow::Ok(machine.qmp().run_monitor_command(&line)?.trim().is_empty())
    };
    for _ in 0..ATTEMPTS_MAX {
        if maybe_add("tcp", host_port)? {
            // Clients fall back to TCP if the UDP port is already in use.
            if HTTP3_PORTS.contains(&guest_port) {
                maybe_add("udp", host_port)?;
            }
            return Ok(PortForward {
                host_port,
                guest_port,
            });
        }
        host_port = free_port()?;
    }
    bail!("cannot forward a host port to the machine's port {guest_port}")
}

/// Forwards a free host port to `guest_port`.
pub fn open_free(
    machine: &mut Machine,
    config: &QemuConfig,
    guest_port: u16,
) -> anyhow::Result<PortForward> {
    open_preferred(machine, config, free_port()?, guest_port)
}

/// Forwards those of `PUBLISHED_PORTS` that are free. Another number would not help: clients use what Docker reports.
pub fn open_published(machine: &mut Machine, config: &QemuConfig) -> anyhow::Result<()> {
    let backend = user_network_backend(config)
        .context("the machine is not connected to QEMU's user network")?;
    for port in PUBLISHED_PORTS {
        let line = format!("hostfwd_add {backend} tcp:127.0.0.1:{port}-:{port}");
        machine.qmp().run_monitor_command(&line)?;
    }
    Ok(())
}

/// Forwards `host_port` to the SSH port of a virtual machine that shares the node's network card.
pub fn open_vm_ssh(
    machine: &mut Machine,
    config: &QemuConfig,
    host_port: u16,
    address: &str,
) -> anyhow::Result<()> {
    let backend = user_network_backend(config)
        .context("the machine is not connected to QEMU's user network")?;
    let line = format!("hostfwd_add {backend} tcp:127.0.0.1:{host_port}-{address}:22");
    let error = machine.qmp().run_monitor_command(&line)?;
    ensure!(
        error.trim().is_empty(),
        "cannot forward port {host_port}: {error}"
    );
    Ok(())
}

/// The backend name of the device on QEMU's user network.
pub fn user_network_backend(config: &QemuConfig) -> Option<String> {
    let mut devices = config.virtio.iter();
    let network = devices.find(|device| {
        matches!(
            device.role,
            DeviceKind::Network {
                backend: NetBackend::User,
                ..
            }
        )
    });
    network.map(|device| device.backend_name())
}

pub fn free_port() -> anyhow::Result<u16> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).context("no free port")?;
    Ok(listener.local_addr()?.port())
}
