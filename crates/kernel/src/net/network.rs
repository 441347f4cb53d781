//! The `Network` subsystem: its components and the order in which they run.
//!
//! In each tick the kernel calls `receive`, then `step`, and finally `transmit`.
//! Limits: `FRAMES_A_TICK_MAX` frames per NIC and tick, read round-robin. The rest stay in the device, so a flood on
//! one NIC or for one tenant does not starve the others.

use super::directory::ServiceDirectory;
use super::fabric::Fabric;
use super::links::Links;
use super::mdns::Mdns;
use super::nics::Nics;
use super::quic_sockets::QuicSockets;
use super::services::ServiceHost;
use super::stack::Stack;
use super::tls::Tls;
use super::tx::Tx;
use crate::config::AddressSource;
use crate::config::service::TestServiceSet;
use crate::handlers::DeviceHandlers;
use crate::net::limits::LOOPBACK_FRAMES_MAX;
use alloc::boxed::Box;
use core::net::Ipv4Addr;
use rayos_base::limits::FRAMES_A_TICK_MAX;
use rayos_base::time::Instant;
use rayos_drivers::limits::NETWORK_PORTS_MAX;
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
    pub(super) stack: Stack,
    /// Virtual networks and queues; created on first use.
    pub(super) fabric: Option<Box<Fabric>>,
    pub(super) tcp: Box<Tcp>,
    pub tls: Box<Tls>,
    pub quic: Box<QuicSockets>,
    pub mdns: Mdns,
    pub(super) services: Box<ServiceHost>,
    pub links: Links,
    /// Whether the last `receive` left frames in a device.
    has_more: bool,
}

impl Network {
    /// Preallocates all memory.
    pub fn new(config: NetworkConfig) -> Self {
        let [a, b, c, d, e, f, g, h, rest @ ..] = config.secret;
        let secret = core::array::from_fn(|index| rest[index]);
        Self {
            directory: ServiceDirectory::default(),
            stack: Stack::new(
                u64::from_le_bytes([a, b, c, d, e, f, g, h]),
                config.memory_bytes,
            ),
            fabric: None,
            tcp: Box::new(Tcp::new(secret, config.tcp_buffer_bytes)),
            tls: Box::new(Tls::new(config.tcp_buffer_bytes)),
            quic: Box::new(QuicSockets::new(config.secret, config.memory_bytes)),
            mdns: Mdns::new(&config.secret),
            services: Box::new(ServiceHost::new(config.services)),
            links: Links::new(config),
            has_more: false,
        }
    }

    /// Checks the links and processes received frames.
    pub fn receive(&mut self, now: Instant, nics: &mut dyn Nics, handlers: &mut DeviceHandlers) {
        let mut rx = self.stack.rx(&mut self.tcp, now, nics, handlers);
        let has_link_changed = self.links.poll(&mut rx);
        rx.tx.stack.scatter_gather.sync_pins(rx.tx.nics, rx.tcp);
        let fabric = self.fabric.as_mut();
        let is_received = fabric.is_some_and(|it| it.receive(rx, has_link_changed));
        let mut is_empty = [is_received; NETWORK_PORTS_MAX];
        let mut rx = self.stack.rx(&mut self.tcp, now, nics, handlers);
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
        let mut rx = self.stack.rx(&mut self.tcp, now, nics, handlers);
        rx.step_neighbours();
        rx.step_interfaces();
        rx.step_reassembly();
        rx.step_pings();
        for interface in &rx.tx.stack.dhcp.due(now) {
            rx.step_dhcp(*interface, rayos_dhcp::DhcpInput::Timer);
        }
        rx.tx.stack.firewall.step(now);
        self.services.step(rx.tcp, &mut rx.tx);
        self.tls.step(now, &mut self.tcp);
        self.stack.pings.complete();
    }

    /// Sends pending segments and notifies the devices.
    pub fn transmit(&mut self, now: Instant, nics: &mut dyn Nics, handlers: &mut DeviceHandlers) {
        let mut tx = self.stack.tx(now, nics, handlers);
        self.tcp.transmit(now, &mut tx);
        self.stack.scatter_gather.sync_pins(nics, &mut self.tcp);
        if let Some(fabric) = &mut self.fabric {
            fabric.transmit(self.stack.rx(&mut self.tcp, now, nics, handlers));
        }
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
            self.fabric().and_then(|it| it.next_deadline(stack)),
            stack.dhcp.next_deadline(),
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
        self.stack.tx(now, nics, handlers)
    }

    pub const fn tcp(&self) -> &Tcp {
        &self.tcp
    }

    pub const fn tcp_mut(&mut self) -> &mut Tcp {
        &mut self.tcp
    }

    pub const fn firewall(&self) -> &rayos_firewall::Firewall {
        &self.stack.firewall
    }

    pub fn firewall_mut(&mut self) -> &mut rayos_firewall::Firewall {
        if let Some(fabric) = &mut self.fabric {
            fabric.invalidate_verdicts();
        }
        &mut self.stack.firewall
    }
}
