//! The `Network` subsystem: its components and the order in which they run.
//!
//! In each tick the kernel calls `receive`, then `step`, and finally `transmit`.
//! Limits: `FRAMES_PER_TICK_MAX` frames per NIC and tick, read round-robin. The rest stay in the device, so a flood on
//! one NIC or for one tenant does not starve the others.

use super::directory::ServiceDirectory;
use super::mdns::Mdns;
use super::netio::Netio;
use super::netio::pool::FabricPool;
use super::quic_sockets::QuicSockets;
use super::services::TestServiceHost;
use super::tls::Tls;
use crate::cmdline::values::{TestService, TestServiceSet};
use crate::handlers::DeviceHandlers;
use alloc::boxed::Box;
use alloc::rc::Rc;
use core::cell::RefCell;
use core::net::Ipv4Addr;
use rayos_base::measurement::MeasurementVisitor;
use rayos_base::metric::Usage;
use rayos_base::time::Instant;
use rayos_drivers::limits::NETWORK_PORTS_MAX;
use rayos_fabric::Fabric;
use rayos_fabric::containers::ContainerRouter;
use rayos_ip::interface::{AddressConfig, AddressSource, NicLinks};
use rayos_ip::nics::Nics;
use rayos_ip::stack::Stack;
use rayos_ip::tx::Tx;
use rayos_ip::uplink::UplinkChoice;
use rayos_socket::address::Prefix;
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
    pub uplink: UplinkChoice,
    /// How the uplink gets its address.
    pub address: AddressSource,
    pub gateway: Option<Ipv4Addr>,
    /// The address of the second NIC, on the cluster network.
    pub lan: Option<Prefix>,
    /// The test services enabled at boot.
    pub services: TestServiceSet,
}

/// A DHCP lease that is kept across boots; see `saved_lease`.
#[derive(serde::Serialize, serde::Deserialize)]
pub(super) struct SavedLease {
    /// The result of `Lease::to_saved`.
    pub bytes: alloc::vec::Vec<u8>,
    pub obtained_unix_secs: u64,
}

pub struct Network {
    pub directory: ServiceDirectory,
    pub(super) stack: Stack,
    /// Virtual networks and queues; created on first use.
    pub(super) netio: Option<Box<Netio>>,
    pub container_router: Rc<RefCell<ContainerRouter>>,
    pub(super) tcp: Box<Tcp>,
    pub tls: Box<Tls>,
    pub quic: Box<QuicSockets>,
    pub mdns: Mdns,
    pub(super) test_host: Box<TestServiceHost>,
    pub links: NicLinks,
    /// This node's address and subnet on the link over which the floating addresses of replicas are routed.
    pub(super) floating_subnet: Option<Prefix>,
    /// The DHCP lease as it is, or is about to be, on disk.
    pub(super) saved_lease: Option<SavedLease>,
    /// Whether `saved_lease` comes from the disk, and the uplink has had no lease since the boot.
    pub(super) is_lease_restorable: bool,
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
            stack: Stack::new(
                u64::from_le_bytes([a, b, c, d, e, f, g, h]),
                config.flows,
                Box::new(FabricPool::default()),
            ),
            netio: None,
            container_router: Rc::new(RefCell::new(ContainerRouter::new(
                config.flows.total,
                secret,
            ))),
            tcp: Box::new(Tcp::new(secret, config.tcp_buffer_bytes)),
            tls: Box::new(Tls::new(config.tls_bytes)),
            quic: Box::new(QuicSockets::new(config.secret, config.memory_bytes)),
            mdns: Mdns::new(&config.secret),
            test_host: Box::new(TestServiceHost::new(config.services)),
            links: NicLinks::new(AddressConfig {
                uplink: config.uplink,
                address: config.address,
                gateway: config.gateway,
                lan: config.lan,
            }),
            floating_subnet: config.lan,
            saved_lease: None,
            is_lease_restorable: false,
            has_more: false,
        }
    }

    /// Checks the links and processes received frames.
    pub fn receive(&mut self, now: Instant, nics: &mut dyn Nics, handlers: &mut DeviceHandlers) {
        self.stack.expire_cluster_addresses(now);
        let mut rx = self.stack.rx(&mut self.tcp, now, nics, handlers);
        let has_link_changed = self.links.poll(&mut rx);
        rx.tx
            .stack
            .scatter_gather
            .update_pinned_chunks(rx.tx.nics, rx.tcp);
        let is_received = match &mut self.netio {
            Some(netio) => netio.receive(rx, has_link_changed),
            None => false,
        };
        let mut rx = self.stack.rx(&mut self.tcp, now, nics, handlers);
        self.has_more = if is_received {
            false
        } else {
            rx.receive_from_nics()
        };
        rx.receive_from_loopback();
    }

    /// Runs expired timers and steps the services.
    pub fn step(&mut self, now: Instant, nics: &mut dyn Nics, handlers: &mut DeviceHandlers) {
        let mut rx = self.stack.rx(&mut self.tcp, now, nics, handlers);
        rx.step();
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
        if let Some(netio) = &mut self.netio {
            netio.transmit(self.stack.rx(&mut self.tcp, now, nics, handlers));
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
        if self.has_more
            || self.test_host.has_pending_work()
            || self.container_router.borrow().is_due()
        {
            return Some(Instant::ZERO);
        }
        let stack = &self.stack;
        let own = [
            self.tcp.next_deadline(),
            self.tls.next_deadline(),
            self.quic.http3.quic.next_deadline(),
            self.mdns.responder().and_then(|it| it.next_deadline()),
            self.netio.as_ref().and_then(|it| it.next_deadline(stack)),
            self.container_router.borrow().resend_at(),
            stack.next_deadline(),
        ];
        own.into_iter().flatten().min()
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
        if let Some(netio) = &mut self.netio {
            netio.invalidate_verdicts();
        }
        &mut self.stack.firewall
    }

    pub fn fabric(&self) -> Option<&Fabric> {
        self.netio.as_ref().map(|it| &it.fabric)
    }

    pub fn fabric_mut(&mut self) -> Option<&mut Fabric> {
        self.netio.as_mut().map(|it| &mut it.fabric)
    }

    pub const fn stack(&self) -> &Stack {
        &self.stack
    }

    pub fn visit_measurements(&self, visit: &mut MeasurementVisitor<'_>) {
        self.stack.visit_measurements(visit);
        self.tcp.view().counters.visit(&[], visit);
        self.stack.firewall.visit_measurements(visit);
        for service in TestService::ALL {
            let counters = self.test_host.services.view(service).counters;
            counters.visit(&[("service", service.name())], visit);
        }
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        self.stack.visit_usages(visit);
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_network_fits_on_the_stack_that_builds_it() {
        // The value must stay small, because it passes through a few stack frames before it is boxed.
        assert!(
            size_of::<Network>() <= 12 * 1024,
            "{}",
            size_of::<Network>()
        );
    }
}
