//! The interfaces of tenants, the NICs of VMs, and floating addresses.

use super::network::Network;
use crate::handlers::DeviceHandlers;
use crate::subsystem::KernelContext;
use alloc::vec::Vec;
use core::net::IpAddr;
use rayos_base::fixed::Full;
use rayos_base::network_port::Offload;
use rayos_base::tenant::Tenant;
use rayos_base::time::Instant;
use rayos_fabric::containers::{CARD_PORT, ContainerRouter, Decision, HandOverCounts};
use rayos_ip::floating::FloatingRoutes;
use rayos_ip::forwarding::RoutedPacket;
use rayos_ip::nics::Nics;
use rayos_socket::address::Prefix;
use rayos_socket::packet_buffer::VmFrame;

impl Network {
    /// Adds an interface for a tenant, unless it has one on this port. Returns its index.
    pub fn add_tenant_interface(
        &mut self,
        now: Instant,
        port: usize,
        tenant: Tenant,
        nics: &mut dyn Nics,
        handlers: &mut DeviceHandlers,
    ) -> Result<usize, Full> {
        let mut rx = self.stack.rx(&mut self.tcp, now, nics, handlers);
        self.links.add_tenant_interface(&mut rx, port, tenant)
    }

    /// Releases the address of a tenant's interface, and removes the interface.
    pub fn remove_tenant_interface(
        &mut self,
        now: Instant,
        index: usize,
        nics: &mut dyn Nics,
        handlers: &mut DeviceHandlers,
    ) {
        let mut rx = self.stack.rx(&mut self.tcp, now, nics, handlers);
        rx.remove_tenant_interface(index);
    }

    /// Connects the card of a sandbox to the container network.
    pub(crate) fn attach_sandbox(&mut self, mac: [u8; 6]) -> Result<(), &'static str> {
        self.stack.vm_nics.add(CARD_PORT, mac)
    }

    /// Ends obsolete flows. The stack offers its packets to the router only while there are Linux containers, or an
    /// address for applications.
    pub(crate) fn step_container_router(&mut self, cx: &mut KernelContext) {
        let mut router = self.container_router.borrow_mut();
        let mut rx = self
            .stack
            .rx(&mut self.tcp, cx.now(), &mut cx.machine, &mut *cx.handlers);
        router.step(&mut rx);
        if !router.is_in_use() && self.stack.cluster.application_address().is_none() {
            self.stack.hook = None;
        } else if self.stack.hook.is_none() {
            self.stack.hook = Some(self.container_router.clone());
        }
    }

    pub(crate) fn decide_flow(
        &mut self,
        cx: &mut KernelContext,
        packet: RoutedPacket<'_>,
        decision: Decision,
    ) {
        let mut rx = self
            .stack
            .rx(&mut self.tcp, cx.now(), &mut cx.machine, &mut *cx.handlers);
        self.container_router
            .borrow_mut()
            .decide(&mut rx, packet, decision);
    }

    /// Gives the flows of the containers in a sandbox to `node`, at the commit of the sandbox's migration.
    pub fn hand_over_sandbox(
        &mut self,
        cx: &mut KernelContext,
        mac: [u8; 6],
        node: u8,
    ) -> HandOverCounts {
        let mut rx = self
            .stack
            .rx(&mut self.tcp, cx.now(), &mut cx.machine, &mut *cx.handlers);
        let mut router = self.container_router.borrow_mut();
        router.hand_over_card(&mut rx, mac, node)
    }

    pub(crate) fn hand_over_cluster_flows(&mut self, cx: &mut KernelContext, holder: u8) {
        let mut rx = self
            .stack
            .rx(&mut self.tcp, cx.now(), &mut cx.machine, &mut *cx.handlers);
        let mut router = self.container_router.borrow_mut();
        router.hand_over_cluster_flows(&mut rx, holder);
    }

    pub fn detach_vm_nic(&mut self, mac: [u8; 6]) {
        if let Some(fabric) = self.fabric_mut() {
            fabric.detach_workload(mac);
        }
        self.stack.vm_nics.detach(mac);
    }

    /// Dequeues the oldest frame for a VM.
    pub fn take_vm_frame(&mut self, mac: [u8; 6]) -> Option<VmFrame> {
        self.stack.vm_nics.take_frame(mac)
    }

    /// The largest TSO frame that a VM may send; 0 if its port has no TSO.
    pub fn vm_tso_bytes_max(&self, mac: [u8; 6]) -> usize {
        self.stack.vm_nics.tso_bytes_max(&self.links, mac)
    }

    pub fn has_vm_frame(&self, mac: [u8; 6]) -> bool {
        self.stack.vm_nics.has_frame(mac)
    }

    /// Delivers a VM's frame. Returns false if its port has no free buffer.
    pub fn send_from_vm(
        &mut self,
        now: Instant,
        nics: &mut dyn Nics,
        handlers: &mut DeviceHandlers,
        bytes: &[u8],
        offload: Offload,
    ) -> bool {
        let router = &self.container_router;
        let netio = self.netio.as_deref_mut();
        let rx = self.stack.rx(&mut self.tcp, now, nics, handlers);
        rx.send_from_vm(bytes, offload, move |mut rx, gateway| match netio {
            _ if gateway == CARD_PORT => ContainerRouter::on_frame(router, &mut rx, bytes, offload),
            Some(netio) => netio.switch_from_workload(rx, gateway, bytes, offload),
            None => false,
        })
    }

    /// Bridges a tagged frame of the sandbox `card` to the LAN. Returns false if the port has no free buffer.
    pub(crate) fn send_to_lan(
        &mut self,
        cx: &mut KernelContext,
        card: [u8; 6],
        bytes: &[u8],
    ) -> bool {
        let directory = self.directory.entries();
        let is_of_other_node = |address| {
            [&directory.node_addresses, &directory.cluster_addresses]
                .iter()
                .any(|it| it.contains(&address))
        };
        let router = self.container_router.borrow();
        let Some((port, frame)) =
            router.check_lan_frame(cx.now(), &self.stack, card, bytes, &is_of_other_node)
        else {
            return true;
        };

        // The frame may be for a published port, which the router then serves.
        drop(router);
        let rx = self
            .stack
            .rx(&mut self.tcp, cx.now(), &mut cx.machine, &mut *cx.handlers);
        rx.bridge(port, &frame, Offload::None)
    }

    /// Returns the subnet in which floating addresses are routed from now on: the cluster network if this node has a
    /// NIC for it, and otherwise the subnet of `own`, the address to which the other nodes route them.
    pub(crate) fn choose_floating_subnet(&mut self, own: Option<IpAddr>) -> Option<Prefix> {
        let candidates = [self.stack.peer_network(), self.floating_subnet];
        let mut candidates = candidates.into_iter().flatten();
        let of_own = candidates.find(|it| Some(it.address) == own);
        self.floating_subnet = self.links.config.lan.or(of_own);

        if self.floating_subnet.is_none() {
            self.stack.clear_floating_routes(&mut self.tcp);
        }
        self.floating_subnet
    }

    /// Whether a node at this address has routes to the floating addresses on this node.
    pub(crate) fn is_in_floating_subnet(&self, address: IpAddr) -> bool {
        self.floating_subnet.is_some_and(|it| it.contains(address))
    }

    /// Updates the routes; does nothing on a machine without a subnet for them.
    pub fn update_floating_routes(&mut self, change: impl FnOnce(&mut FloatingRoutes)) {
        if let Some(own) = self.floating_subnet {
            self.stack
                .update_floating_routes(&mut self.tcp, own.address, change);
        }
    }

    pub(crate) fn set_cluster_addresses(
        &mut self,
        for_nodes: Vec<IpAddr>,
        for_applications: Option<core::net::Ipv4Addr>,
    ) {
        self.stack
            .set_cluster_addresses(for_nodes, for_applications);
    }

    pub fn is_floating(&self, address: IpAddr) -> bool {
        self.stack.floating.routes.contains_key(&address)
    }

    /// Buffers TCP segments for this address until `release_held_segments`.
    pub fn hold_segments(&mut self, address: IpAddr) {
        self.stack.hold_segments(address);
    }

    /// Delivers the buffered segments to the address's current node.
    pub fn release_held_segments(&mut self, cx: &mut KernelContext) {
        let mut rx = self
            .stack
            .rx(&mut self.tcp, cx.now(), &mut cx.machine, &mut *cx.handlers);
        rx.release_held_segments();
    }
}
