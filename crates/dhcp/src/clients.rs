//! All DHCP clients of the machine, one per interface.

use crate::client::{DhcpClient, DhcpClientView};
use crate::limits::DHCP_CLIENTS_MAX;
use crate::{DhcpIdentity, DhcpInput, DhcpOutputs};
use core::net::Ipv4Addr;
use rayos_base::fixed::{self, Full, Text};
use rayos_base::metric::Usage;
use rayos_base::tenant::Tenant;
use rayos_base::time::Instant;

/// The name of an interface, as tables show it.
pub type InterfaceName = Text<16>;

/// A user command for a client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DhcpCommand {
    Renew,
    Release,
    Inform,
}

/// Up to `DHCP_CLIENTS_MAX` clients, allocated up front.
#[derive(Default)]
pub struct DhcpClients {
    entries: fixed::Table<Entry, DHCP_CLIENTS_MAX>,
    refused: u64,
}

struct Entry {
    interface: usize,
    name: InterfaceName,
    tenant: Tenant,
    client: DhcpClient,
}

/// A client with its interface and tenant.
#[derive(Clone, Copy, Debug)]
pub struct DhcpInterfaceView<'a> {
    /// Index into the interface table.
    pub interface: usize,
    pub name: &'a str,
    pub tenant: Tenant,
    pub client: DhcpClientView<'a>,
}

impl DhcpClients {
    /// Adds or replaces the interface's client. It stays idle until `Start` and `LinkUp`.
    pub fn add(
        &mut self,
        interface: usize,
        name: &str,
        tenant: Tenant,
        identity: DhcpIdentity,
        seed: u64,
    ) -> Result<(), Full> {
        self.remove(interface);
        let pushed = self.entries.push(Entry {
            interface,
            name: Text::truncated(name),
            tenant,
            client: DhcpClient::new(identity, seed),
        });
        pushed.inspect_err(|Full| self.refused += 1)
    }

    pub fn remove(&mut self, interface: usize) {
        self.entries.retain(|entry| entry.interface != interface);
    }

    /// Passes an input to the interface's client. Returns false if the interface has no client.
    pub fn step(
        &mut self,
        interface: usize,
        now: Instant,
        input: DhcpInput<'_>,
        out: &mut DhcpOutputs,
    ) -> bool {
        let mut entries = self.entries.iter_mut();
        let entry = entries.find(|entry| entry.interface == interface);
        entry.map(|it| it.client.step(now, input, out)).is_some()
    }

    /// Runs a user command on the interface's client, or returns why the command cannot run.
    ///
    /// `static_address` is the interface's IPv4 address, if any. It is used only if there is no lease.
    pub fn run_command(
        &mut self,
        interface: usize,
        command: DhcpCommand,
        static_address: Option<Ipv4Addr>,
        now: Instant,
        out: &mut DhcpOutputs,
    ) -> Result<(), &'static str> {
        let mut entries = self.entries.iter_mut();
        let entry = entries.find(|entry| entry.interface == interface);
        let entry = entry.ok_or("the interface has no DHCP client; see dhcp status")?;
        entry.client.check_command(command, static_address)?;
        let input = match command {
            DhcpCommand::Renew => DhcpInput::Renew,
            DhcpCommand::Release => DhcpInput::Release,
            DhcpCommand::Inform => DhcpInput::Inform {
                address: static_address,
            },
        };
        entry.client.step(now, input, out);
        Ok(())
    }

    pub fn has_client(&self, interface: usize) -> bool {
        self.entries
            .iter()
            .any(|entry| entry.interface == interface)
    }

    /// Whether the interface has a client with a pending timer.
    pub fn is_active(&self, interface: usize) -> bool {
        let mut entries = self.entries.iter();
        let entry = entries.find(|entry| entry.interface == interface);
        entry.is_some_and(|entry| entry.client.next_deadline().is_some())
    }

    /// The interfaces whose clients are due for `DhcpInput::Timer`.
    pub fn due_interfaces(&self, now: Instant) -> [Option<usize>; DHCP_CLIENTS_MAX] {
        let is_due = |entry: &&Entry| entry.client.next_deadline().is_some_and(|at| at <= now);
        let mut due = self.entries.iter().filter(is_due);
        core::array::from_fn(|_| Some(due.next()?.interface))
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        let entries = self.entries.iter();
        entries
            .filter_map(|entry| entry.client.next_deadline())
            .min()
    }

    pub fn view(&self, interface: usize) -> Option<DhcpClientView<'_>> {
        let mut entries = self.entries.iter();
        let entry = entries.find(|entry| entry.interface == interface)?;
        Some(entry.client.view())
    }

    pub fn views(&self) -> impl Iterator<Item = DhcpInterfaceView<'_>> {
        self.entries.iter().map(|entry| DhcpInterfaceView {
            interface: entry.interface,
            name: &entry.name,
            tenant: entry.tenant,
            client: entry.client.view(),
        })
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        visit(&usage!(DHCP_CLIENTS_MAX, used: self.entries.len(), refused: self.refused));
        for entry in self.entries.iter() {
            visit(&entry.client.view().history.usage());
        }
    }
}
