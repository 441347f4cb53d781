//! The fabric's part of the network tick, and its API for other subsystems.

use super::drop_reason::FabricDrop;
use super::headers::{Mac, array_at};
use super::path::DataPath;
use super::port::{PortKind, PortPeer};
use super::router::ipv4;
use super::setup::NO_NETWORK;
use super::switch::NetworkState;
use super::*;
use crate::handlers::DeviceHandlers;
use crate::net::network::Network;
use crate::net::nics::Nics;
use crate::subsystem::KernelContext;
use rayos_base::limits::FORWARDING_CORES_MAX;
use rayos_base::metric::Usage;
use rayos_base::network_port::Offload;
use rayos_base::wall_clock::WallClock;

type Devices<'a> = (&'a mut dyn Nics, &'a mut DeviceHandlers);

impl Network {
    /// Runs `work` on the data path; `None` if there is no fabric.
    pub(super) fn with_data_path<R>(
        &mut self,
        now: Instant,
        (nics, handlers): Devices<'_>,
        work: impl FnOnce(&mut DataPath<'_>) -> R,
    ) -> Option<R> {
        let mut fabric = self.fabric.take()?;
        let mut path = DataPath {
            fabric: &mut fabric,
            rx: self.rx(now, nics, handlers),
            now,
        };
        path.reconfigure();
        let result = work(&mut path);
        path.fabric.sync_cores();
        self.fabric = Some(fabric);
        Some(result)
    }

    pub fn fabric(&self) -> Option<&Fabric> {
        self.fabric.as_deref()
    }

    pub fn fabric_mut(&mut self) -> Option<&mut Fabric> {
        self.fabric.as_deref_mut()
    }

    fn active_fabric(&self) -> Option<&Fabric> {
        self.fabric()
            .filter(|it| it.is_in_use() || !self.stack.handoff.waiting.is_empty())
    }

    pub(in crate::net) fn on_nic_changed(&mut self) {
        if let Some(fabric) = &mut self.fabric {
            fabric.is_changed = true;
        }
    }

    /// Receives from all NICs through the fabric; returns false if the fabric is not in use.
    pub(in crate::net) fn receive_switched(
        &mut self,
        now: Instant,
        nics: &mut dyn Nics,
        handlers: &mut DeviceHandlers,
    ) -> bool {
        self.active_fabric().is_some()
            && self
                .with_data_path(now, (nics, handlers), |path| path.receive())
                .is_some()
    }

    pub(in crate::net) fn step_fabric(&mut self, cx: &mut KernelContext) {
        cx.is_unsaved |= self
            .fabric_mut()
            .is_some_and(|it| core::mem::take(&mut it.leases_changed));
        if self
            .active_fabric()
            .is_some_and(|it| it.sweep_at <= cx.now())
        {
            let servers = self.name_servers(&cx.boot().config.dns);
            self.with_data_path(cx.now(), (&mut cx.machine, &mut cx.handlers), |path| {
                path.fabric.name_server = servers.iter().copied().find_map(ipv4);
                path.sweep();
            });
        }
    }

    pub(in crate::net) fn transmit_switched(
        &mut self,
        now: Instant,
        nics: &mut dyn Nics,
        handlers: &mut DeviceHandlers,
    ) {
        if self.active_fabric().is_some() {
            self.with_data_path(now, (nics, handlers), |path| {
                (0..path.fabric.switches.len()).for_each(|it| path.step_tree(it));
                path.flush();
            });
        }
    }

    pub(in crate::net) fn fabric_deadline(&self) -> Option<Instant> {
        let fabric = self.active_fabric()?;
        if fabric.has_more || fabric.is_changed || !self.stack.handoff.waiting.is_empty() {
            return Some(Instant::ZERO);
        }
        let trees = fabric
            .switches
            .iter()
            .filter_map(|it| it.tree.as_ref()?.next_deadline());
        trees.chain(fabric.serve_at).chain([fabric.sweep_at]).min()
    }

    /// Connects a workload to the virtual network or NIC named `to`.
    pub fn attach_workload(
        &mut self,
        name: &str,
        to: &str,
        mac: [u8; 6],
    ) -> Result<(), &'static str> {
        let found = self.fabric.as_deref_mut().and_then(|fabric| {
            let network = fabric
                .find(to)
                .ok()
                .or_else(|| fabric.ports[fabric.nic(to)?].network)?;
            Some((fabric, network))
        });
        let Some((fabric, network)) = found else {
            return self.attach_vm_nic(to, mac);
        };
        if fabric.switches[network].admin_state == NetworkState::Deactivating {
            return Err("that network is being deleted");
        }
        let index = match fabric.port_named(network, name) {
            Some(index)
                if fabric.ports[index].kind == PortKind::Workload && !fabric.ports[index].is_up =>
            {
                index
            }
            Some(_) => {
                return Err("the network has a port of that name already; see network ports");
            }
            None => fabric.add_port(network, PortKind::Workload, name)?,
        };
        let port = &mut fabric.ports[index];
        (port.mac, port.is_up) = (Some(Mac::of(mac)), true);
        fabric.is_changed = true;
        self.add_vm_nic(NICS + network, mac)
            .inspect_err(|_| self.detach_workload(mac))
    }

    pub(in crate::net) fn detach_workload(&mut self, mac: [u8; 6]) {
        if let Some(fabric) = self.fabric_mut()
            && let Some(port) = fabric
                .ports
                .iter_mut()
                .find(|it| it.kind == PortKind::Workload && it.mac == Some(Mac::of(mac)))
        {
            (port.mac, port.is_up) = (None, false);
            fabric.is_changed = true;
        }
    }

    /// Switches a frame from a VM in the network of the stack's port `gateway`; false if no buffer is free.
    pub(in crate::net) fn switch_from_workload(
        &mut self,
        now: Instant,
        devices: Devices<'_>,
        gateway: usize,
        (bytes, offload): (&[u8], Offload),
    ) -> bool {
        let taken = self.with_data_path(now, devices, |path| {
            let port = path
                .fabric
                .owner_of(gateway - NICS, Mac::of(array_at(bytes, 6)?))?;
            let mut packet = path.packet_of(bytes, &[])?;
            packet.frame.pending = offload;
            path.on_packet(PortPeer::at(port), packet);
            // Process replies now, so that their buffers are counted as lent before the next frame allocates more.
            path.drain_stack_frames();
            Some(())
        });
        taken.flatten().is_some()
    }

    /// The frames at the mirror port of a network, as a pcap file.
    pub fn capture(&self, name: &str, clock: &WallClock) -> Result<Vec<u8>, &'static str> {
        let fabric = self.fabric().ok_or(NO_NETWORK)?;
        let mirror = fabric.switches[fabric.find(name)?].mirror.as_ref();
        Ok(mirror
            .ok_or("its mirror port is off; use network mirror NAME on")?
            .pcap(clock))
    }

    pub(in crate::net) fn visit_fabric_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        let Some(fabric) = self.fabric() else {
            return;
        };
        let max_of = |count: &dyn Fn(usize) -> usize| {
            fabric
                .networks()
                .map(|(it, _)| count(it))
                .max()
                .unwrap_or(0)
        };
        let dropped = |reason: FabricDrop| fabric.drops[reason as usize];
        let tables = || fabric.switches.iter().map(|it| &it.addresses);
        let (addresses, refused) = (
            tables().flat_map(|it| it.counts).max(),
            tables().map(|it| it.refused).sum::<u64>(),
        );
        let buffers = fabric.store.used().max(self.stack.handoff.pool.used());
        let peers = fabric.tunnels().map(|(_, it)| it.peers.len()).max();
        let connections = Usage::of("ROUTED_CONNECTIONS_MAX", fabric.connections.capacity);
        visit(&usage!(VIRTUAL_NETWORKS_MAX, used: fabric.networks().count()));
        visit(&usage!(SWITCH_PORTS_MAX, used: max_of(&|it| fabric.port_count(it))));
        visit(&usage!(VLANS_MAX, used: max_of(&|it| fabric.vlans_of(it).len())));
        visit(&usage!(PORT_ADDRESSES_MAX, used: addresses.unwrap_or(0), refused: refused));
        visit(&usage!(PACKET_BUFFERS_MAX, used: buffers, refused: dropped(FabricDrop::NoBuffer)));
        visit(&usage!(CACHED_FLOWS_MAX, used: fabric.flows.entries.len()).ring());
        visit(
            &connections
                .used(fabric.connections.entries.len() as u64)
                .refused(dropped(FabricDrop::ConnectionsFull)),
        );
        visit(&usage!(FORWARDING_CORES_MAX, used: fabric.cores.len()));
        visit(&usage!(PORT_FORWARDS_MAX, used: fabric.forwards.len()));
        visit(&usage!(OVERLAY_PEERS_MAX, used: peers.unwrap_or(0)));
    }
}
