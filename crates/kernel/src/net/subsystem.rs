//! The network's `Subsystem` implementation and registry entry.

use super::network::{Network, NetworkConfig};
use crate::cmdline::capacity::Capacity;
use crate::subsystem::{ConfigDisk, KernelContext, SavedSettings, Subsystem, SubsystemEntry};
use alloc::boxed::Box;
use rayos_base::log::Level;
use rayos_base::measurement::MeasurementVisitor;
use rayos_base::membership::CLUSTER_PREFIX_LEN;
use rayos_base::metric::Usage;
use rayos_base::time::Instant;
use rayos_firewall::FlowLimits;
use rayos_socket::address::Prefix;
use rayos_tcp::BUFFER_BYTES_PER_CONNECTION;

pub const ENTRY: SubsystemEntry = SubsystemEntry {
    commands: super::commands::COMMANDS,
    // The firewall comes first, so that nothing is forwarded or served without it.
    controllers: &[
        super::resources::FIREWALL,
        super::resources::TEST_SERVICES,
        super::fabric::NETWORKS,
        super::fabric::NETIO,
    ],
    limits: &[
        rayos_ip::limits::LIMITS,
        super::services::LIMITS,
        rayos_tcp::limits::LIMITS,
        rayos_dhcp::limits::LIMITS,
        rayos_socket::ip::LIMITS,
        rayos_firewall::limits::LIMITS,
        rayos_fabric::LIMITS,
        rayos_ip::vm_nics::LIMITS,
        super::tls::LIMITS,
        rayos_http::quic::LIMITS,
        rayos_http::http3::LIMITS,
    ],
    ..SubsystemEntry::with_constructor(|cx| {
        let mut network = Box::new(Network::new(network_config(cx)));
        if let Some(name) = &cx.boot_view().config.name {
            network.links.host_name = name.clone();
        }
        network.container_router.borrow_mut().connections.capacity =
            cx.capacity(Capacity::RoutedConnections);
        network.tls.offload = cx.jobs.offload.clone();
        network.stack.firewall.set_loading(true);
        network
    })
};

/// Builds the network configuration from the boot settings, the memory size and a random seed.
fn network_config(cx: &mut KernelContext) -> NetworkConfig {
    let memory_bytes = cx.memory().total_bytes;
    let secret = cx.random_bytes();
    let config = &cx.boot_view().config;
    NetworkConfig {
        secret,
        memory_bytes,
        tcp_buffer_bytes: cx.capacity(Capacity::TcpConnections) * BUFFER_BYTES_PER_CONNECTION,
        tls_bytes: cx.capacity(Capacity::TlsBytes),
        flows: FlowLimits {
            total: cx.capacity(Capacity::Flows),
            per_tenant: cx.capacity(Capacity::TenantFlows),
        },
        uplink: config.uplink,
        address: config.ip,
        gateway: config.gateway,
        lan: config
            .cluster
            .address()
            .map(|own| Prefix::new(own.into(), CLUSTER_PREFIX_LEN)),
        services: config.services,
    }
}

impl Subsystem for Network {
    fn receive(&mut self, cx: &mut KernelContext) {
        if cx.config.disk != ConfigDisk::Loading {
            self.stack.firewall.set_loading(false);
        }
        Network::receive(self, cx.now(), &mut cx.machine, &mut cx.handlers);
    }

    fn step(&mut self, cx: &mut KernelContext) {
        let now = cx.now();
        self.tls.spare_bytes = cx.spare_heap_bytes();
        Network::step(self, now, &mut cx.machine, &mut cx.handlers);
        self.step_saved_lease(cx);
        self.step_container_router(cx);
        self.quic.step(&mut self.stack, &self.tls, cx);
        self.mdns.step(&mut self.stack, cx);
        if let Some(netio) = &mut self.netio {
            netio.step(&mut self.stack, &mut self.tcp, cx);
        }
        let is_accept_ready = self.tcp.take_accept_ready()
            | self.tls.take_accept_ready()
            | self.quic.http3.take_accept_ready();
        if is_accept_ready {
            cx.wake_listeners();
        }
        // The certificates must be loaded or renewed before `send` starts a handshake.
        if self.has_waiting_handshakes() {
            cx.wake_all();
        }
        let guard = &mut self.stack.firewall.guard;
        cx.evidence.take_from(&mut guard.evidence);
        if let Some(conflict) = self.stack.conflicts.take_unlogged_conflict() {
            cx.write_log(Level::Warn, "net", format_args!("{conflict}"));
        }
        if let Some(name) = self.stack.take_unlogged_uplink() {
            cx.write_log(Level::Info, "net", format_args!("the uplink is now {name}"));
        }
    }

    fn send(&mut self, cx: &mut KernelContext) {
        let now = cx.now();
        self.tls.start_handshake_jobs(&mut self.tcp, cx);
        self.quic.send(&mut self.stack, &self.tls, cx);
        self.transmit(now, &mut cx.machine, &mut cx.handlers);
    }

    fn next_deadline(&self, _: &KernelContext) -> Option<Instant> {
        Network::next_deadline(self)
    }

    fn stop_workloads(&mut self, _: &KernelContext) {
        self.container_router.borrow_mut().stop_relaying();
    }

    fn save(&self, saved: &mut SavedSettings) {
        self.save_lease(saved);
        if let Some(netio) = &self.netio {
            netio.save_leases(saved);
        }
    }

    fn restore(&mut self, cx: &mut KernelContext, saved: &SavedSettings) {
        self.restore_lease(saved);
        self.step_saved_lease(cx);
        if let Some(netio) = &mut self.netio {
            netio.restore_leases(cx.now(), saved);
        }
    }

    fn visit_warnings(&self, visit: &mut dyn FnMut(&str, core::fmt::Arguments<'_>)) {
        if let Some(uplink) = self.stack.uplink_interface()
            && let Some(client) = self.stack.dhcp.view(uplink)
            && client.is_lease_expired
        {
            let text = format_args!(
                "this node's DHCP lease has expired; it keeps its address until a server answers"
            );
            visit("dhcp status", text);
        }
    }

    fn visit_usages(&self, _: &KernelContext, visit: &mut dyn FnMut(&Usage)) {
        Network::visit_usages(self, visit);
        self.tls.visit_usages(visit);
        self.quic.http3.quic.visit_usages(visit);
        if let Some(netio) = &self.netio {
            netio.visit_usages(&self.stack, visit);
        }
        let router = self.container_router.borrow();
        if router.is_in_use() {
            let flows = Usage::of("CONTAINER_FLOWS_MAX", router.connections.capacity);
            let used = router.connections.entries.len() as u64;
            visit(&flows.used(used).refused(router.refused_count));
        }
    }

    fn visit_measurements(&self, _: &KernelContext, visit: &mut MeasurementVisitor<'_>) {
        Network::visit_measurements(self, visit);
        self.tls.counters.visit(&[], visit);
        self.quic.http3.counters.visit(&[], visit);
        self.quic.http3.quic.shared.counters.visit(&[], visit);
        if let Some(responder) = self.mdns.responder() {
            responder.counters.visit(&[], visit);
        }
        if let Some(netio) = &self.netio {
            netio.visit_measurements(visit);
        }
    }
}
