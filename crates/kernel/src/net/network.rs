//! The `Network` subsystem: its components and the order in which they run.
//!
//! In each tick the kernel calls `receive`, then `step`, and finally `transmit`.
//! Limits: `FRAMES_A_TICK_MAX` frames per NIC and tick, read round-robin. The rest stay in the device, so a flood on
//! one NIC or for one tenant does not starve the others.

use super::counters::InterfaceCounters;
use super::directory::ServiceDirectory;
use super::fabric::Fabric;
use super::interface::{Interface, LOOPBACK, NicLinks};
use super::mdns::Mdns;
use super::quic_sockets::QuicSockets;
use super::routes::RouteEntry;
use super::services::TestServiceHost;
use super::slaac::Slaac;
use super::stack::Stack;
use super::tls::Tls;
use super::tx::Tx;
use crate::config::AddressSource;
use crate::config::values::TestService;
use crate::config::values::TestServiceSet;
use crate::handlers::DeviceHandlers;
use crate::net::limits::{INTERFACES_MAX, LOOPBACK_FRAMES_MAX, ROUTERS_MAX};
use alloc::boxed::Box;
use core::net::{IpAddr, Ipv4Addr};
use rayos_base::limits::FRAMES_A_TICK_MAX;
use rayos_base::measurement::{MeasurementVisitor, Value, emit};
use rayos_base::metric::Usage;
use rayos_base::network_port::NetworkPort;
use rayos_base::tenant::Tenant;
use rayos_base::time::Instant;
use rayos_drivers::limits::NETWORK_PORTS_MAX;
use rayos_socket::address::{Prefix, is_link_local};
use rayos_socket::packet_buffer::PacketBuffer;
use rayos_tcp::Tcp;

/// The boot-time configuration of the network.
#[derive(Clone, Debug)]
pub struct NetworkConfig {
    /// Secret random seed.
    pub secret: [u8; 32],
    /// The machine's memory size, which determines QUIC's memory.
    pub memory_bytes: u64,
    /// The total buffer budget of all TCP connections.
    pub tcp_buffer_bytes: usize,
    /// The memory budget of all TLS connections.
    pub tls_bytes: usize,
    pub flows: rayos_firewall::FlowLimits,
    /// How the first NIC gets its address.
    pub address: AddressSource,
    pub gateway: Option<Ipv4Addr>,
    /// The address of the second NIC, on the cluster network.
    pub lan: Option<Prefix>,
    /// The test services enabled at boot.
    pub services: TestServiceSet,
}

impl Stack {
    pub fn interfaces(&self) -> impl Iterator<Item = (usize, &Interface)> {
        self.interfaces.iter()
    }

    pub fn interface_name(&self, interface: usize) -> &str {
        let interface = self.interfaces.get(interface);
        interface.map_or("", |interface| interface.name.as_str())
    }

    /// The first non-loopback address, preferring IPv4.
    pub fn first_address(&self) -> Option<(IpAddr, u8)> {
        let external = || self.interfaces().filter(|(index, _)| *index != LOOPBACK);
        let ipv4 = external().find_map(|(_, interface)| interface.ipv4.first());
        let ipv4 = ipv4.map(|own| (own.address, own.length));
        ipv4.or_else(|| {
            let mut all = external().flat_map(|(_, interface)| interface.slaac.addresses());
            all.next()
                .map(|own| (IpAddr::V6(own.address), own.prefix_length))
        })
    }

    pub fn routes(&self) -> impl Iterator<Item = &RouteEntry> {
        self.routes.iter()
    }

    /// The counters summed over all interfaces except the loopback.
    pub fn external_totals(&self) -> InterfaceCounters {
        let mut sum = InterfaceCounters::default();
        for (index, interface) in self.interfaces() {
            if index != LOOPBACK {
                let counters = &interface.counters;
                sum.received_frames += counters.received_frames;
                sum.received_bytes += counters.received_bytes;
                sum.sent_frames += counters.sent_frames;
                sum.sent_bytes += counters.sent_bytes;
            }
        }
        sum
    }

    /// Returns `false` if sending to `target` should wait, because a source address is still being configured.
    ///
    /// Pass `None` for a name that is not resolved yet. It is treated as an IPv4 target.
    pub fn is_ready_for(&self, target: Option<IpAddr>) -> bool {
        let external = || {
            let interfaces = self.interfaces.iter();
            interfaces.filter(|(_, iface)| {
                iface.is_up && iface.port().is_some() && iface.tenant == Tenant::KERNEL
            })
        };
        match target {
            Some(target) if target.is_loopback() => true,
            Some(IpAddr::V6(target)) => {
                let wants_link_local = is_link_local(target);
                let mut addresses = external().flat_map(|(_, iface)| iface.slaac.addresses());
                addresses
                    .any(|own| own.is_usable() && is_link_local(own.address) == wants_link_local)
                    || !external().any(|(_, iface)| iface.slaac.is_configuring())
            }
            _ => {
                external().any(|(_, iface)| !iface.ipv4.is_empty())
                    || !external().any(|(index, _)| self.dhcp.is_active(index))
            }
        }
    }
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
    pub(super) test_host: Box<TestServiceHost>,
    pub links: NicLinks,
    /// Whether the last `receive` left frames in a device.
    has_more: bool,
}

impl Network {
    /// Creates the network stack and allocates its tables and pools.
    pub fn new(config: NetworkConfig) -> Self {
        let [a, b, c, d, e, f, g, h, rest @ ..] = config.secret;
        let secret = core::array::from_fn(|index| rest[index]);
        Self {
            directory: ServiceDirectory::default(),
            stack: Stack::new(u64::from_le_bytes([a, b, c, d, e, f, g, h]), config.flows),
            fabric: None,
            tcp: Box::new(Tcp::new(secret, config.tcp_buffer_bytes)),
            tls: Box::new(Tls::new(config.tls_bytes)),
            quic: Box::new(QuicSockets::new(config.secret, config.memory_bytes)),
            mdns: Mdns::new(&config.secret),
            test_host: Box::new(TestServiceHost::new(config.services)),
            links: NicLinks::new(config),
            has_more: false,
        }
    }

    /// Checks the links and processes received frames.
    pub fn receive(&mut self, now: Instant, nics: &mut dyn Nics, handlers: &mut DeviceHandlers) {
        let mut rx = self.stack.rx(&mut self.tcp, now, nics, handlers);
        let has_link_changed = self.links.poll(&mut rx);
        rx.tx
            .stack
            .scatter_gather
            .update_pinned_chunks(rx.tx.nics, rx.tcp);
        let fabric = self.fabric.as_mut();
        let is_received = fabric.is_some_and(|it| it.receive(rx, has_link_changed));
        let mut is_empty = [is_received; NETWORK_PORTS_MAX];
        let mut rx = self.stack.rx(&mut self.tcp, now, nics, handlers);
        for frames in 0..FRAMES_A_TICK_MAX {
            if !is_empty.contains(&false) || rx.tx.stack.udp.should_pause_receive(frames) {
                break;
            }
            for (index, is_empty) in is_empty.iter_mut().enumerate() {
                if *is_empty {
                    continue;
                }
                let port = rx.tx.nics.port(index);
                let Some((frame, port)) = port.and_then(|it| Some((it.receive()?, it))) else {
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
        for interface in rx.tx.stack.dhcp.due_interfaces(now).iter().flatten() {
            rx.step_dhcp(*interface, rayos_dhcp::DhcpInput::Timer);
        }
        rx.tx.stack.firewall.step(now);
        self.test_host.step(rx.tcp, &mut rx.tx);
        self.tls.step(now, &mut self.tcp);
        self.stack.pings.report_finished();
    }

    /// Sends pending segments and notifies the devices.
    pub fn transmit(&mut self, now: Instant, nics: &mut dyn Nics, handlers: &mut DeviceHandlers) {
        let mut tx = self.stack.tx(now, nics, handlers);
        self.tcp.transmit(now, &mut tx);
        self.stack
            .scatter_gather
            .update_pinned_chunks(nics, &mut self.tcp);
        if let Some(fabric) = &mut self.fabric {
            fabric.transmit(self.stack.rx(&mut self.tcp, now, nics, handlers));
        }
        for index in 0..NETWORK_PORTS_MAX {
            if let Some(port) = nics.port(index) {
                port.flush();
            }
        }
    }

    /// Returns the time of the next tick, assuming that no frame arrives. A time in the past means that a tick is
    /// needed immediately.
    pub fn next_deadline(&self) -> Option<Instant> {
        if self.has_more || self.test_host.has_pending_work() || !self.stack.loopback.is_empty() {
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

    pub const fn stack(&self) -> &Stack {
        &self.stack
    }

    pub fn visit_measurements(&self, visit: &mut MeasurementVisitor<'_>) {
        for (_, interface) in self.stack.interfaces.iter() {
            let (labels, counters) = (&[("interface", &*interface.name)], &interface.counters);
            counters.visit(labels, visit);
            let dropped = counters.received_drops.total() + counters.sent_drops.total();
            let overflows =
                counters.received_drops.overflow_count() + counters.sent_drops.overflow_count();
            let measured = [
                (
                    "interface_dropped",
                    "Frames and packets that an interface has dropped.",
                    Value::Counter(dropped),
                ),
                (
                    "interface_overruns",
                    "Those of them that found a queue or a table full.",
                    Value::Counter(overflows),
                ),
            ];
            emit(labels, visit, &measured);
        }
        for (name, counters) in self.stack.protocols.by_protocol() {
            counters.visit(&[("protocol", name)], visit);
        }
        self.tcp.view().counters.visit(&[], visit);
        self.stack.firewall.visit_measurements(visit);
        for service in TestService::ALL {
            let counters = self.test_host.services.view(service).counters;
            counters.visit(&[("service", service.name())], visit);
        }
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        let stack = &self.stack;
        let interfaces = &stack.interfaces;
        visit(&usage!(INTERFACES_MAX, used: interfaces.len(), refused: interfaces.refused_count()));
        let slaac = || interfaces.iter().map(|(_, iface)| &iface.slaac);
        let routers = slaac().map(|slaac| slaac.routers().count()).max();
        let refused = slaac().map(Slaac::refused_count).sum::<u64>();
        visit(&usage!(ROUTERS_MAX, used: routers.unwrap_or(0), refused: refused));
        visit(&stack.routes.usage());
        stack.neighbours.visit_usages(visit);
        visit(&stack.path_mtus.usage());
        visit(&stack.reassembly.usage());
        stack.udp.visit_usages(visit);
        visit(&stack.pings.usage());
        visit(&stack.pools.short.usage("LOOPBACK_FRAMES_MAX"));
        stack.firewall.visit_usages(visit);
        stack.vm_nics.visit_usages(visit);
        self.stack.dhcp.visit_usages(visit);
        visit(&self.test_host.services.usage());
        let tcp = self.tcp.view();
        for usage in [
            tcp.connections,
            tcp.half_open,
            tcp.time_wait,
            tcp.listeners,
            tcp.chunks,
        ] {
            visit(&usage);
        }
    }
}

/// Access to the NICs by index. An unplugged NIC is `None`.
pub trait Nics {
    fn port(&mut self, index: usize) -> Option<&mut dyn NetworkPort>;
}
