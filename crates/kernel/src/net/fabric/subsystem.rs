//! The fabric's part of the network tick, and its API for other subsystems.

use super::headers::{Mac, array_at};
use super::path::{DataPath, FabricDrop};
use super::router::ipv4;
use super::setup::NO_NETWORK;
use super::switch::{NetworkState, PortKind, PortPeer};
use super::*;
use crate::net::network::Network;
use crate::net::rx::Rx;
use crate::net::stack::Stack;
use crate::subsystem::{KernelContext, SavedSettings};
use rayos_base::metric::Usage;
use rayos_base::network_port::Offload;
use rayos_base::wall_clock::WallClock;
use rayos_drivers::limits::FORWARDING_CORES_MAX;
use rayos_tcp::Tcp;

/// The saved list of each network's DHCP leases. Host names are omitted, because clients send them when they renew.
const LEASES_LIST: &str = "leases";

impl Fabric {
    pub(in crate::net) fn save_leases(&self, saved: &mut SavedSettings) {
        let pools = self.networks().filter_map(|(_, switch)| {
            let leases = switch.gateway.as_ref()?.leases.as_ref()?.entries.iter();
            // Skip container leases: a container gets an address when it starts, and some containers never restart.
            let bound = leases.filter(|(_, it)| it.is_bound && !it.mac.is_multicast());
            Some((
                &switch.name,
                Vec::from_iter(bound.map(|(address, it)| (address, it.mac.bytes()))),
            ))
        });
        saved.put_list(LEASES_LIST, pools);
    }

    pub(in crate::net) fn restore_leases(&mut self, now: Instant, saved: &SavedSettings) {
        for (name, leases) in saved.list::<(String, Vec<_>)>(LEASES_LIST) {
            let switch = self.switches.iter_mut().find(|it| it.name == name);
            let pool = switch.and_then(|it| it.gateway.as_mut()?.leases.as_mut());
            // A pool that has leases is newer than the disk.
            if let Some(pool) = pool.filter(|it| it.entries.is_empty()) {
                for (address, mac) in leases {
                    pool.restore(now, address, Mac::from_bytes(mac));
                }
            }
        }
    }

    /// Runs `work` on the data path.
    pub(super) fn with_data_path<'a, R>(
        &'a mut self,
        rx: Rx<'a>,
        work: impl FnOnce(&mut DataPath<'_>) -> R,
    ) -> R {
        let (fabric, now) = (self, rx.tx.now);
        let mut path = DataPath { fabric, rx, now };
        path.reconfigure();
        let result = work(&mut path);
        path.fabric.sync_cores();
        result
    }

    fn is_active(&self, stack: &Stack) -> bool {
        self.is_in_use() || !stack.handoff.waiting.is_empty()
    }

    /// Receives from all NICs through the fabric; returns false if the fabric is not in use.
    pub(in crate::net) fn receive<'a>(&'a mut self, rx: Rx<'a>, has_link_changed: bool) -> bool {
        self.is_changed |= has_link_changed;
        let is_active = self.is_active(rx.tx.stack);
        if is_active {
            self.with_data_path(rx, |path| path.receive());
        }
        is_active
    }

    pub(in crate::net) fn step(
        &mut self,
        stack: &mut Stack,
        tcp: &mut Tcp,
        cx: &mut KernelContext,
    ) {
        cx.is_unsaved |= core::mem::take(&mut self.leases_changed);
        if self.is_active(stack) && self.sweep_at <= cx.now() {
            let servers = stack.name_servers(&cx.boot_view().config.dns);
            let rx = stack.rx(tcp, cx.now(), &mut cx.machine, &mut cx.handlers);
            self.with_data_path(rx, |path| {
                path.fabric.name_server = servers.iter().copied().find_map(ipv4);
                path.sweep();
            });
        }
    }

    pub(in crate::net) fn transmit<'a>(&'a mut self, rx: Rx<'a>) {
        if self.is_active(rx.tx.stack) {
            self.with_data_path(rx, |path| {
                (0..path.fabric.switches.len()).for_each(|it| path.step_tree(it));
                path.flush();
            });
        }
    }

    pub(in crate::net) fn next_deadline(&self, stack: &Stack) -> Option<Instant> {
        if !self.is_active(stack) {
            return None;
        }
        if self.has_more || self.is_changed || !stack.handoff.waiting.is_empty() {
            return Some(Instant::ZERO);
        }
        let trees = self
            .switches
            .iter()
            .filter_map(|it| it.tree.as_ref()?.next_deadline());
        trees.chain(self.serve_at).chain([self.sweep_at]).min()
    }

    pub(in crate::net) fn detach_workload(&mut self, mac: [u8; 6]) {
        if let Some(port) = self
            .ports
            .iter_mut()
            .find(|it| it.kind == PortKind::Workload && it.mac == Some(Mac::from_bytes(mac)))
        {
            (port.mac, port.is_up) = (None, false);
            self.is_changed = true;
        }
    }

    /// Forwards a frame that a VM has sent. `gateway` is the stack's port index for the VM's network. Returns `false`
    /// if no buffer is free.
    pub(in crate::net) fn switch_from_workload<'a>(
        &'a mut self,
        rx: Rx<'a>,
        gateway: usize,
        bytes: &[u8],
        offload: Offload,
    ) -> bool {
        let taken = self.with_data_path(rx, |path| {
            let port = path
                .fabric
                .owner_of(gateway - NIC_COUNT, Mac::from_bytes(array_at(bytes, 6)?))?;
            let mut packet = path.packet_from_parts(bytes, &[])?;
            packet.frame.pending = offload;
            path.on_packet(PortPeer::at(port), packet);
            // Process replies now, so that their buffers are counted as lent before the next frame allocates more.
            path.drain_stack_frames();
            Some(())
        });
        taken.is_some()
    }

    pub(in crate::net) fn visit_usages(&self, stack: &Stack, visit: &mut dyn FnMut(&Usage)) {
        let max_of = |count: &dyn Fn(usize) -> usize| {
            self.networks().map(|(it, _)| count(it)).max().unwrap_or(0)
        };
        let dropped = |reason: FabricDrop| self.drops[reason as usize];
        let tables = || self.switches.iter().map(|it| &it.addresses);
        let (addresses, refused) = (
            tables().flat_map(|it| it.counts).max(),
            tables().map(|it| it.refused).sum::<u64>(),
        );
        let buffers = self.store.used().max(stack.handoff.pool.used_count());
        let peers = self.tunnels().map(|(_, it)| it.peers.len()).max();
        let connections = Usage::of("ROUTED_CONNECTIONS_MAX", self.connections.capacity);
        visit(&usage!(VIRTUAL_NETWORKS_MAX, used: self.networks().count()));
        visit(&usage!(SWITCH_PORTS_MAX, used: max_of(&|it| self.port_count(it))));
        visit(&usage!(VLANS_MAX, used: max_of(&|it| self.vlans_of(it).len())));
        visit(&usage!(PORT_ADDRESSES_MAX, used: addresses.unwrap_or(0), refused: refused));
        visit(&usage!(PACKET_BUFFERS_MAX, used: buffers, refused: dropped(FabricDrop::NoBuffer)));
        visit(&usage!(CACHED_FLOWS_MAX, used: self.flows.entries.len()).evicting());
        visit(
            &connections
                .used(self.connections.entries.len() as u64)
                .refused(dropped(FabricDrop::ConnectionsFull)),
        );
        visit(&usage!(FORWARDING_CORES_MAX, used: self.cores.len()));
        visit(&usage!(PORT_FORWARDS_MAX, used: self.forwards.len()));
        visit(&usage!(OVERLAY_PEERS_MAX, used: peers.unwrap_or(0)));
    }
}

impl Network {
    pub fn fabric(&self) -> Option<&Fabric> {
        self.fabric.as_deref()
    }

    pub fn fabric_mut(&mut self) -> Option<&mut Fabric> {
        self.fabric.as_deref_mut()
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
                return Err("the network already has a port with that name; see network ports");
            }
            None => fabric.add_port(network, PortKind::Workload, name)?,
        };
        let port = &mut fabric.ports[index];
        (port.mac, port.is_up) = (Some(Mac::from_bytes(mac)), true);
        fabric.is_changed = true;
        self.stack
            .vm_nics
            .add(NIC_COUNT + network, mac)
            .inspect_err(|_| fabric.detach_workload(mac))
    }

    /// The frames at the mirror port of a network, as a pcap file.
    pub fn mirror_pcap(&self, name: &str, clock: &WallClock) -> Result<Vec<u8>, &'static str> {
        let fabric = self.fabric().ok_or(NO_NETWORK)?;
        let mirror = fabric.switches[fabric.find(name)?].mirror.as_ref();
        Ok(mirror
            .ok_or("its mirror port is off; use network mirror NAME on")?
            .pcap(clock))
    }
}
