//! A guest connected to the host by a private network.

use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use xtask::namespace::Namespace;
use xtask::qemu::devices::{DEFAULT_MAC_ADDRESS, Device, NetBackend};
use xtask::qemu::{Boot, QemuConfig};

use super::load;
use crate::disk::image::Image;
use crate::guest::{Guest, cell, table};

const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);

pub const HOST: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 1);
pub const GUEST: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 2);
pub const PREFIX_LEN: u8 = 24;
const TAP: &str = "tap0";

/// A guest with its network and disk, both of which outlive the guest.
pub struct TapGuest {
    pub guest: Guest,
    pub namespace: Namespace,
    _image: Option<Image>,
}

impl AsMut<Guest> for TapGuest {
    fn as_mut(&mut self) -> &mut Guest {
        &mut self.guest
    }
}

impl TapGuest {
    /// Creates a network, calls `boot` to start a machine on it, and pauses the machine.
    pub fn boot(
        image: Option<Image>,
        boot: impl FnOnce(QemuConfig, &Namespace) -> anyhow::Result<Guest>,
    ) -> anyhow::Result<TapGuest> {
        let namespace = create_network()?;
        let disk = image.iter().map(|it| Device::disk(it.path()));
        let mut guest = boot(
            disk.fold(machine_config(&namespace), QemuConfig::with_device),
            &namespace,
        )?;
        guest.pause()?;
        Ok(TapGuest {
            guest,
            namespace,
            _image: image,
        })
    }

    /// Boots RayOS in a mode that discards every received frame without reading it.
    pub fn boot_baseline() -> anyhow::Result<TapGuest> {
        TapGuest::boot(None, |config, namespace| {
            let mut guest = Guest::boot_rayos(config.setting("ip=off"))?;
            guest.run_rayos(
                "network create ring --direct --uplink eth0",
                COMMAND_TIMEOUT,
            )?;
            namespace.run_ip(&format!(
                "neigh add {GUEST} lladdr {DEFAULT_MAC_ADDRESS} dev {TAP}"
            ))?;
            Ok(guest)
        })
    }

    /// Runs `work` in the guest's network namespace.
    pub fn in_namespace<T: Send>(
        &self,
        work: impl FnOnce() -> anyhow::Result<T> + Send,
    ) -> anyhow::Result<T> {
        self.namespace.run_inside(work)?
    }

    /// Returns the number of frames that RayOS has received.
    pub fn received_frames(&mut self) -> anyhow::Result<u64> {
        let document = self.guest.run_rayos("netio", COMMAND_TIMEOUT)?;
        let count = table(&document, "data path").and_then(|it| it["fields"]["frames"].as_u64());
        count.with_context(|| format!("`netio` counts no frames: {document}"))
    }

    /// The number of datagrams that the guest's discard service has received.
    pub fn discarded_datagrams(&mut self) -> anyhow::Result<u64> {
        if !self.guest.is_rayos() {
            return self
                .namespace
                .run_inside(|| load::query_discard_count(GUEST))?;
        }
        let document = self.guest.run_rayos("net services", COMMAND_TIMEOUT)?;
        let count = table(&document, "services")
            .and_then(|table| cell(table, ("service", "discard"), "datagrams")?.as_u64());
        count.with_context(|| format!("`net services` counts no datagrams: {document}"))
    }
}

/// Creates a network namespace with a tap that has the host's address.
pub fn create_network() -> anyhow::Result<Namespace> {
    let namespace = Namespace::new()?;
    namespace.add_tap(TAP)?;
    namespace.run_ip(&format!("addr add {HOST}/{PREFIX_LEN} dev {TAP}"))?;
    Ok(namespace)
}

/// The configuration of a machine on the network of `namespace`.
pub fn machine_config(namespace: &Namespace) -> QemuConfig {
    QemuConfig::new(Boot::Pvh)
        .cores(1)
        .in_namespace(Path::new(namespace.proc_path()))
        .with_device(Device::network(
            "net0",
            NetBackend::Tap(TAP.to_string()),
            DEFAULT_MAC_ADDRESS,
        ))
}
