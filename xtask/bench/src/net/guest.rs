//! A guest on its own network with this host.

use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use xtask::linux;
use xtask::namespace::Namespace;
use xtask::qemu::devices::{Backend, Device, HARDWARE_ADDRESS};
use xtask::qemu::{Boot, Shape};

use super::linux_guest;
use super::load;
use crate::guest::{self, cell, table};

const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);

pub const HOST: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 1);
pub const GUEST: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 2);
pub const PREFIX: u8 = 24;
const TAP: &str = "tap0";

pub struct Guest {
    /// Dropped before the network that it is on.
    inner: guest::Guest,
    pub namespace: Namespace,
    is_limit: bool,
}

impl Guest {
    pub fn boot_rayos() -> anyhow::Result<Guest> {
        let namespace = network()?;
        let shape = shape(&namespace).setting(&format!(
            "ip={GUEST}/{PREFIX} services=discard,echo,chargen"
        ));
        Ok(Guest {
            inner: guest::Guest::boot_rayos(shape)?,
            namespace,
            is_limit: false,
        })
    }

    /// Boots a RayOS that recycles receive buffers unread and never replies.
    pub fn boot_limit() -> anyhow::Result<Guest> {
        let namespace = network()?;
        let mut inner = guest::Guest::boot_rayos(shape(&namespace).setting("ip=off"))?;
        inner.run_rayos(
            "network create ring --direct --uplink eth0",
            COMMAND_TIMEOUT,
        )?;
        inner.pause()?;
        namespace.ip(&format!(
            "neigh add {GUEST} lladdr {HARDWARE_ADDRESS} dev {TAP}"
        ))?;
        Ok(Guest {
            inner,
            namespace,
            is_limit: true,
        })
    }

    /// Boots Linux with nginx serving a page of `page_bytes` bytes.
    pub fn boot_linux(linux: &linux::Guest, page_bytes: usize) -> anyhow::Result<Guest> {
        let namespace = network()?;
        let shape = shape(&namespace).setting(&format!(
            "net.ifnames=0 address={GUEST}/{PREFIX} page_bytes={page_bytes}"
        ));
        let marker = linux_guest::MARKER;
        Ok(Guest {
            inner: guest::Guest::boot_linux(shape, &linux.kernel, &linux.initramfs, marker)?,
            namespace,
            is_limit: false,
        })
    }

    pub fn command_line(&self) -> &str {
        self.inner.command_line()
    }

    /// Resumes the guest for the duration of `work`.
    pub fn while_running<T>(
        &mut self,
        work: impl FnOnce(&mut Guest) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        self.inner.resume()?;
        let result = work(self);
        self.inner.pause()?;
        result
    }

    pub fn pause(&mut self) -> anyhow::Result<()> {
        self.inner.pause()
    }

    /// Runs `work` in the guest's network namespace.
    pub fn within<T: Send>(
        &self,
        work: impl FnOnce() -> anyhow::Result<T> + Send,
    ) -> anyhow::Result<T> {
        self.namespace.within(work)?
    }

    /// How many datagrams its discard service has taken.
    pub fn discarded_datagrams(&mut self) -> anyhow::Result<u64> {
        if !self.inner.is_rayos() {
            return self.namespace.within(|| load::query_discard_count(GUEST))?;
        }
        if self.is_limit {
            let document = self.inner.run_rayos("netio", COMMAND_TIMEOUT)?;
            let count =
                table(&document, "data path").and_then(|it| it["fields"]["frames"].as_u64());
            return count.with_context(|| format!("`netio` counts no frames: {document}"));
        }
        let document = self.inner.run_rayos("net services", COMMAND_TIMEOUT)?;
        let count = table(&document, "services")
            .and_then(|table| cell(table, ("service", "discard"), "datagrams")?.as_u64());
        count.with_context(|| format!("`net services` counts no datagrams: {document}"))
    }
}

/// A network with a tap that belongs to the host's side.
pub fn network() -> anyhow::Result<Namespace> {
    let namespace = Namespace::new()?;
    namespace.add_tap(TAP)?;
    namespace.ip(&format!("addr add {HOST}/{PREFIX} dev {TAP}"))?;
    Ok(namespace)
}

/// A machine on that network.
pub fn shape(namespace: &Namespace) -> Shape {
    Shape::new(Boot::Pvh)
        .cores(1)
        .memory_mib(256)
        .in_namespace(Path::new(namespace.file()))
        .virtio(Device::network(
            "net0",
            Backend::Tap(TAP.to_string()),
            HARDWARE_ADDRESS,
        ))
}
