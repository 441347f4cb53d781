//! The data path's part of the network tick.

use super::Netio;
use super::path::DataPath;
use crate::subsystem::KernelContext;
use rayos_base::metric::Usage;
use rayos_base::network_port::Offload;
use rayos_base::time::Instant;
use rayos_drivers::limits::FORWARDING_CORES_MAX;
use rayos_fabric::headers::{Mac, array_at};
use rayos_fabric::router::ipv4;
use rayos_fabric::switch::PortPeer;
use rayos_fabric::{
    CACHED_FLOWS_MAX, FabricDrop, OVERLAY_PEERS_MAX, PACKET_BUFFERS_MAX, PORT_ADDRESSES_MAX,
    PORT_FORWARDS_MAX, SWITCH_PORTS_MAX, VIRTUAL_NETWORKS_MAX, VLANS_MAX,
};
use rayos_ip::nics::NIC_COUNT;
use rayos_ip::rx::Rx;
use rayos_ip::stack::Stack;
use rayos_tcp::Tcp;

impl Netio {
    /// Runs `work` on the data path.
    pub(crate) fn with_data_path<'a, R>(
        &'a mut self,
        rx: Rx<'a>,
        work: impl FnOnce(&mut DataPath<'_>) -> R,
    ) -> R {
        let netio = self;
        let now = rx.tx.now;
        let mut path = DataPath { netio, rx, now };
        path.reconfigure();
        let result = work(&mut path);
        path.netio.sync_cores();
        result
    }

    fn is_active(&self, stack: &Stack) -> bool {
        self.is_in_use() || !stack.handoff.waiting.is_empty()
    }

    /// Receives from all NICs through the fabric; returns false if the fabric is not in use.
    pub(crate) fn receive<'a>(&'a mut self, rx: Rx<'a>, has_link_changed: bool) -> bool {
        self.fabric.is_changed |= has_link_changed;
        let is_active = self.is_active(rx.tx.stack);
        if is_active {
            self.with_data_path(rx, |path| path.receive());
        }
        is_active
    }

    pub(crate) fn step(&mut self, stack: &mut Stack, tcp: &mut Tcp, cx: &mut KernelContext) {
        if self.leases_changed {
            self.leases_changed = false;
            cx.is_unsaved = true;
        }
        if self.is_active(stack) && self.sweep_at <= cx.now() {
            let servers = stack.name_servers(&cx.boot_view().config.dns);
            let rx = stack.rx(tcp, cx.now(), &mut cx.machine, &mut *cx.handlers);
            self.with_data_path(rx, |path| {
                path.netio.fabric.name_servers = servers.iter().copied().filter_map(ipv4).collect();
                path.sweep();
            });
        }
    }

    pub(crate) fn transmit<'a>(&'a mut self, rx: Rx<'a>) {
        if self.is_active(rx.tx.stack) {
            self.with_data_path(rx, |path| {
                for index in 0..path.netio.fabric.switches.len() {
                    path.step_tree(index);
                }
                path.flush();
            });
        }
    }

    pub(crate) fn next_deadline(&self, stack: &Stack) -> Option<Instant> {
        if !self.is_active(stack) {
            return None;
        }
        if self.has_more || self.fabric.is_changed || !stack.handoff.waiting.is_empty() {
            return Some(Instant::ZERO);
        }
        let trees = self
            .fabric
            .switches
            .iter()
            .filter_map(|it| it.tree.as_ref()?.next_deadline());
        trees.chain(self.serve_at).chain([self.sweep_at]).min()
    }

    /// Forwards a frame that a VM has sent. `gateway` is the stack's port index for the VM's network. Returns `false`
    /// if no buffer is free.
    pub(crate) fn switch_from_workload<'a>(
        &'a mut self,
        rx: Rx<'a>,
        gateway: usize,
        bytes: &[u8],
        offload: Offload,
    ) -> bool {
        let taken = self.with_data_path(rx, |path| {
            let source = Mac::from_bytes(array_at(bytes, 6)?);
            let port = path.netio.fabric.owner_of(gateway - NIC_COUNT, source)?;
            let mut packet = path.packet_from_parts(bytes, &[])?;
            packet.frame.pending = offload;
            path.on_packet(PortPeer::at(port), packet);
            // Process replies now, so that their buffers are counted as lent before the next frame allocates more.
            path.drain_stack_frames();
            Some(())
        });
        taken.is_some()
    }

    pub(crate) fn visit_usages(&self, stack: &Stack, visit: &mut dyn FnMut(&Usage)) {
        let max_of = |count: &dyn Fn(usize) -> usize| {
            self.fabric
                .networks()
                .map(|(it, _)| count(it))
                .max()
                .unwrap_or(0)
        };
        let dropped = |reason: FabricDrop| self.drops[reason as usize];
        let tables = || self.fabric.switches.iter().map(|it| &it.addresses);
        let addresses = tables().flat_map(|it| it.counts).max();
        let refused = tables().map(|it| it.refused).sum::<u64>();
        let buffers = self.store.used().max(stack.handoff.pool.used_count());
        let peers = self.fabric.tunnels().map(|(_, it)| it.peers.len()).max();
        let connections = Usage::of("ROUTED_CONNECTIONS_MAX", self.fabric.connections.capacity);
        visit(&usage!(VIRTUAL_NETWORKS_MAX, used: self.fabric.networks().count()));
        visit(&usage!(SWITCH_PORTS_MAX, used: max_of(&|it| self.fabric.port_count(it))));
        visit(&usage!(VLANS_MAX, used: max_of(&|it| self.fabric.vlans_of(it).len())));
        visit(&usage!(PORT_ADDRESSES_MAX, used: addresses.unwrap_or(0), refused: refused));
        visit(&usage!(PACKET_BUFFERS_MAX, used: buffers, refused: dropped(FabricDrop::NoBuffer)));
        visit(&usage!(CACHED_FLOWS_MAX, used: self.fabric.flows.entries.len()).evicting());
        visit(
            &connections
                .used(self.fabric.connections.entries.len() as u64)
                .refused(dropped(FabricDrop::ConnectionsFull)),
        );
        visit(&usage!(FORWARDING_CORES_MAX, used: self.cores.len()));
        visit(&usage!(PORT_FORWARDS_MAX, used: self.fabric.forwards.len()));
        visit(&usage!(OVERLAY_PEERS_MAX, used: peers.unwrap_or(0)));
    }
}
