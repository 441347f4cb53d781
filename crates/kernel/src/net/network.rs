//! The `Network` subsystem: its components and the order in which they run.
//!
//! In each tick the kernel calls `receive`, then `step`, and finally `transmit`.
//! Limits: `FRAMES_A_TICK_MAX` frames per NIC and tick, read round-robin. The rest stay in the device, so a flood on
//! one NIC or for one tenant does not starve the others.

use super::conflict::AddressConflict;
use super::directory::ServiceDirectory;
use super::fabric::Fabric;
use super::interface::Medium;
use super::mdns::Mdns;
use super::nics::Nics;
use super::ping::{PingId, PingRequest, PingView};
use super::quic_sockets::QuicSockets;
use super::rx::Rx;
use super::services::ServiceHost;
use super::stack::Stack;
use super::tls::Tls;
use super::tx::Tx;
use crate::config::service::TestServiceSet;
use crate::config::{AddressSource, HostName};
use crate::handlers::DeviceHandlers;
use alloc::boxed::Box;
use core::net::Ipv4Addr;
use rayos_base::fixed::{Full, Vec};
use rayos_base::limits::{FRAMES_A_TICK_MAX, LOOPBACK_FRAMES_MAX, NETWORK_PORTS_MAX, PINGS_MAX};
use rayos_base::network_port::NicInfo;
use rayos_base::oneshot::Sender;
use rayos_base::time::Instant;
use rayos_socket::address::Prefix;
use rayos_socket::packet_buffer::PacketBuffer;
use rayos_tcp::Tcp;

/// The boot-time configuration of the network.
#[derive(Clone, Debug)]
pub struct NetworkConfig {
    /// Secret random seed.
    pub secret: [u8; 32],
    /// The machine's memory size, which determines the size of the flow table.
    pub memory_bytes: u64,
    /// The total buffer budget of all TCP connections.
    pub tcp_buffer_bytes: usize,
    /// How the first NIC gets its address.
    pub address: AddressSource,
    pub gateway: Option<Ipv4Addr>,
    /// The address of the second NIC, on the cluster network.
    pub lan: Option<Prefix>,
    /// The test services enabled at boot.
    pub services: TestServiceSet,
}

pub struct Network {
    pub directory: ServiceDirectory,
    pub host_name: HostName,
    pub(super) stack: Stack,
    /// Virtual networks and queues; created on first use.
    pub(super) fabric: Option<Box<Fabric>>,
    pub(super) tcp: Box<Tcp>,
    pub tls: Box<Tls>,
    pub quic: Box<QuicSockets>,
    pub mdns: Mdns,
    pub(super) dhcp: rayos_dhcp::DhcpClients,
    services: Box<ServiceHost>,
    pub(super) dhcp_outputs: Box<rayos_dhcp::DhcpOutputs>,
    pub(super) config: NetworkConfig,
    /// The last observed state of each NIC.
    pub(super) nic_states: [Option<NicInfo>; NETWORK_PORTS_MAX],
    /// Whether the last `receive` left frames in a device.
    has_more: bool,
    /// Pings whose result a caller awaits.
    pub(super) awaited_pings: Vec<(Sender<PingView>, PingId), PINGS_MAX>,
}

impl Network {
    /// Preallocates all memory.
    pub fn new(config: NetworkConfig) -> Self {
        let [a, b, c, d, e, f, g, h, rest @ ..] = config.secret;
        let mut secret = [0; 16];
        for (slot, byte) in secret.iter_mut().zip(rest) {
            *slot = byte;
        }
        Self {
            directory: ServiceDirectory::default(),
            host_name: HostName::truncated("rayos"),
            stack: Stack::new(
                u64::from_le_bytes([a, b, c, d, e, f, g, h]),
                config.memory_bytes,
            ),
            fabric: None,
            tcp: Box::new(Tcp::new(secret, config.tcp_buffer_bytes)),
            tls: Box::new(Tls::new(config.tcp_buffer_bytes)),
            quic: Box::new(QuicSockets::new(config.secret, config.memory_bytes)),
            mdns: Mdns::default(),
            dhcp: rayos_dhcp::DhcpClients::new(),
            services: Box::new(ServiceHost::new(config.services)),
            dhcp_outputs: Box::new(rayos_dhcp::DhcpOutputs::new()),
            config,
            nic_states: [None; NETWORK_PORTS_MAX],
            has_more: false,
            awaited_pings: Vec::new(),
        }
    }

    /// Checks the links and processes received frames.
    pub fn receive(&mut self, now: Instant, nics: &mut dyn Nics, handlers: &mut DeviceHandlers) {
        self.poll_links(now, nics, handlers);
        self.stack.scatter_gather.sync_pins(nics, &mut self.tcp);
        let is_received = self.receive_switched(now, nics, handlers);
        let mut is_empty = [is_received; NETWORK_PORTS_MAX];
        let mut rx = self.rx(now, nics, handlers);
        for frames in 0..FRAMES_A_TICK_MAX {
            if !is_empty.contains(&false) || rx.tx.stack.udp.needs_reading(frames) {
                break;
            }
            for (index, is_empty) in is_empty.iter_mut().enumerate() {
                if *is_empty {
                    continue;
                }
                let port = rx.tx.nics.port(index);
                let Some((port, frame)) = port.and_then(|port| {
                    let frame = port.receive()?;
                    Some((port, frame))
                }) else {
                    *is_empty = true;
                    continue;
                };
                let vm_nics = &mut rx.tx.stack.vm_nics;
                if !vm_nics.is_empty() && vm_nics.deliver(index, frame.bytes(), frame.pending) {
                    port.recycle(frame);
                    continue;
                }
                rx.on_buffer(index, PacketBuffer::from_nic(index, frame));
            }
        }
        for _ in 0..LOOPBACK_FRAMES_MAX {
            match rx.tx.stack.loopback.pop_front() {
                Some((tenant, buffer)) => rx.on_loopback(tenant, buffer),
                None => break,
            }
        }
        self.has_more = is_empty.contains(&false);
    }

    /// Runs expired timers and steps the services.
    pub fn step(&mut self, now: Instant, nics: &mut dyn Nics, handlers: &mut DeviceHandlers) {
        let mut rx = self.rx(now, nics, handlers);
        rx.step_neighbours();
        rx.step_interfaces();
        rx.step_reassembly();
        rx.step_pings();
        for interface in &rx.dhcp.due(now) {
            rx.step_dhcp(*interface, rayos_dhcp::DhcpInput::Timer);
        }
        self.stack.firewall.step(now);
        let tx = &mut Tx {
            stack: &mut self.stack,
            nics,
            handlers,
            now,
        };
        self.services.step(&mut self.tcp, tx);
        self.tls.step(now, &mut self.tcp);
        self.complete_pings();
    }

    /// Enables exactly these test services.
    pub fn offer_services(
        &mut self,
        now: Instant,
        nics: &mut dyn Nics,
        handlers: &mut DeviceHandlers,
        wanted: TestServiceSet,
    ) -> Result<(), &'static str> {
        let tx = &mut Tx {
            stack: &mut self.stack,
            nics,
            handlers,
            now,
        };
        self.services.offer(wanted, &mut self.tcp, tx)
    }

    pub const fn services(&self) -> &ServiceHost {
        &self.services
    }

    /// Sends pending segments and notifies the devices.
    pub fn transmit(&mut self, now: Instant, nics: &mut dyn Nics, handlers: &mut DeviceHandlers) {
        let mut tx = Tx {
            stack: &mut self.stack,
            nics,
            handlers,
            now,
        };
        self.tcp.transmit(now, &mut tx);
        self.stack.scatter_gather.sync_pins(nics, &mut self.tcp);
        self.transmit_switched(now, nics, handlers);
        for index in 0..NETWORK_PORTS_MAX {
            if let Some(port) = nics.port(index) {
                port.flush();
            }
        }
    }

    /// When the next tick is needed if nothing arrives; a time in the past means at once.
    pub fn next_deadline(&self) -> Option<Instant> {
        if self.has_more || self.services.has_more() || !self.stack.loopback.is_empty() {
            return Some(Instant::ZERO);
        }
        let stack = &self.stack;
        let interfaces = stack.interfaces.iter();
        let interfaces = interfaces.filter(|(_, iface)| iface.is_up);
        let addresses = interfaces.filter_map(|(_, iface)| iface.slaac.next_deadline());
        let own = [
            self.tcp.next_deadline(),
            self.tls.next_deadline(),
            self.quic.http3.quic.next_deadline(),
            self.mdns.responder().and_then(|it| it.next_deadline()),
            self.fabric_deadline(),
            self.dhcp.next_deadline(),
            stack.neighbours.next_deadline(),
            stack.reassembly.next_deadline(),
            stack.pings.next_deadline(),
            stack.firewall.next_deadline(),
        ];
        own.into_iter().flatten().chain(addresses).min()
    }

    /// Borrows the transmit path, for use between `receive` and `transmit`.
    pub fn tx<'a>(
        &'a mut self,
        now: Instant,
        nics: &'a mut dyn Nics,
        handlers: &'a mut DeviceHandlers,
    ) -> Tx<'a> {
        Tx {
            stack: &mut self.stack,
            nics,
            handlers,
            now,
        }
    }

    pub(super) fn rx<'a>(
        &'a mut self,
        now: Instant,
        nics: &'a mut dyn Nics,
        handlers: &'a mut DeviceHandlers,
    ) -> Rx<'a> {
        Rx {
            tx: Tx {
                stack: &mut self.stack,
                nics,
                handlers,
                now,
            },
            tcp: &mut self.tcp,
            dhcp: &mut self.dhcp,
            dhcp_outputs: &mut self.dhcp_outputs,
        }
    }

    pub const fn tcp(&self) -> &Tcp {
        &self.tcp
    }

    pub const fn tcp_mut(&mut self) -> &mut Tcp {
        &mut self.tcp
    }

    pub const fn dhcp(&self) -> &rayos_dhcp::DhcpClients {
        &self.dhcp
    }

    pub const fn firewall(&self) -> &rayos_firewall::Firewall {
        &self.stack.firewall
    }

    /// Takes an address conflict that has not been logged yet.
    pub const fn take_conflict(&mut self) -> Option<AddressConflict> {
        self.stack.conflicts.take_unlogged()
    }

    pub fn firewall_mut(&mut self) -> &mut rayos_firewall::Firewall {
        if let Some(fabric) = &mut self.fabric {
            fabric.invalidate_verdicts();
        }
        &mut self.stack.firewall
    }

    /// Starts a ping; `stop_ping` releases it.
    pub fn start_ping(&mut self, now: Instant, request: PingRequest) -> Result<PingId, Full> {
        self.stack.pings.start(now, request)
    }

    pub fn ping(&self, id: PingId) -> Option<PingView> {
        self.stack.pings.view(id)
    }

    pub fn stop_ping(&mut self, id: PingId) {
        self.stack.pings.stop(id);
    }

    /// Sends a command to one interface's DHCP client, or to all clients.
    pub fn command_dhcp(
        &mut self,
        now: Instant,
        nics: &mut dyn Nics,
        handlers: &mut DeviceHandlers,
        interface: Option<usize>,
        command: rayos_dhcp::DhcpCommand,
    ) -> Result<(), &'static str> {
        let mut result = Err("no DHCP client runs; it needs a network port and ip=dhcp");
        for index in 0..self.stack.interfaces.len() {
            let is_selected = match interface {
                Some(chosen) => chosen == index,
                None => self.dhcp.views().any(|client| client.interface == index),
            };
            if is_selected {
                let mut rx = self.rx(now, nics, handlers);
                let outcome = rx.command_dhcp(index, command);
                // Succeeds if any client accepts the command.
                result = result.or(outcome);
            }
        }
        result
    }

    /// The interface with that name.
    pub fn find_interface(&self, name: &str) -> Option<usize> {
        let mut interfaces = self.stack.interfaces.iter();
        let found = interfaces.find(|(_, iface)| iface.name == *name);
        found.map(|(index, _)| index)
    }

    /// All interfaces on a port, including the primary one.
    pub(super) fn interfaces_of(&self, port: usize) -> impl Iterator<Item = usize> {
        let interfaces = self.stack.interfaces.iter();
        let is_on_port = move |medium: Medium| medium == Medium::Port(port);
        interfaces.filter_map(move |(index, iface)| is_on_port(iface.medium).then_some(index))
    }
}
