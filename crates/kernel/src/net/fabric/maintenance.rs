//! Applies changed settings and link states, and expires old entries.

use super::NICS;
use super::path::DataPath;
use super::port::{PortCapabilities, PortKind, PortSettings};
use super::switch::{NetworkState, Switch, UPLINKS, uplink_of};
use rayos_base::time::Duration;

const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

impl DataPath<'_> {
    /// Applies pending changes; must run before any frame is processed.
    pub(super) fn reconfigure(&mut self) {
        let version = self.rx.tx.stack.firewall.version();
        if core::mem::replace(&mut self.fabric.firewall_version, version) != version {
            self.fabric.flows.invalidate();
        }
        if !core::mem::take(&mut self.fabric.is_changed) {
            return;
        }
        self.fabric.flows.invalidate();
        (0..NICS).for_each(|it| self.refresh_nic(it));
        (0..self.fabric.switches.len()).for_each(|it| self.reconfigure_switch(it));
        (0..self.fabric.ports.len()).for_each(|it| self.reconfigure_port(it));
        let (fabric, handoff) = (&mut *self.fabric, &mut self.rx.tx.stack.handoff);
        handoff.is_switched = core::array::from_fn(|it| {
            fabric.ports[it].network.is_some() || fabric.ports[it].is_shaped
        });
        let has_networks = fabric.networks().next().is_some();
        fabric.is_configured = has_networks
            || !fabric.cores.is_empty()
            || handoff.is_switched.contains(&true)
            || fabric.nics.iter().any(|it| it.is_polled);
        if !has_networks {
            handoff.pool.shrink();
        }
    }

    fn refresh_nic(&mut self, index: usize) {
        let port = &mut self.fabric.ports[index];
        port.is_up = false;
        if let Some(nic) = self.rx.tx.nics.port(index) {
            let facts = nic.info();
            (port.name, port.is_up) = (facts.name.into(), facts.is_link_up);
            port.capabilities = PortCapabilities {
                mtu: facts.mtu,
                completes_checksums: facts.has_checksum_offload,
                segments_bytes_max: facts.tso_bytes_max,
            };
            self.fabric.lendable[index] = nic.receive_buffers() * 7 / 8;
            nic.set_polled(self.fabric.nics[index].is_polled);
            let pairs = nic.spread_flows(self.fabric.cores.len());
            for (core, pair) in self.fabric.cores.iter().zip(pairs) {
                core.assign_queues(index, pair);
            }
        }
    }

    fn reconfigure_switch(&mut self, network: usize) {
        let (mut links, mut has_workloads) = ([false; UPLINKS], false);
        for (index, port) in self.fabric.members(network).filter(|(_, it)| it.is_up) {
            links[uplink_of(index)] |=
                port.is_uplink() && self.fabric.switches[network].is_running();
            has_workloads |= port.kind == PortKind::Workload;
        }
        let switch = &mut self.fabric.switches[network];
        if switch.admin_state == NetworkState::Deactivating && !has_workloads {
            return self.destroy(network);
        }
        switch
            .addresses
            .remove_if(|at, _| !links[uplink_of(at.index())]);
        if let Some(tree) = &mut switch.tree {
            (0..UPLINKS).for_each(|it| tree.set_link(self.now, it, links[it]));
        }
    }

    fn reconfigure_port(&mut self, index: usize) {
        let port = &self.fabric.ports[index];
        if port.kind == PortKind::Workload && !port.is_up && !port.is_persistent {
            self.release_port(index);
        } else if !port.is_up {
            self.drop_queued(index);
        }
        let network = self.fabric.ports[index].network;
        let other = network.and_then(|it| {
            self.fabric
                .members(it)
                .map(|(other, _)| other)
                .find(|it| *it != index)
        });
        let (port, switch) = (
            &mut self.fabric.ports[index],
            network.map(|it| &self.fabric.switches[it]),
        );
        port.is_shaped = port.queues.is_shaped();
        port.is_direct = switch.is_some_and(|it| it.is_direct);
        port.partner = other.filter(|_| port.is_direct && switch.is_some_and(Switch::is_running));
        port.is_monitored = switch.is_some_and(|it| {
            it.mirror.is_some()
                || it
                    .limit
                    .bytes_per_s
                    .or(port.settings.limit.bytes_per_s)
                    .is_some()
        });
    }

    pub(super) fn release_port(&mut self, index: usize) {
        self.drop_queued(index);
        let port = &mut self.fabric.ports[index];
        (port.network, port.settings) = (None, PortSettings::default());
    }

    fn destroy(&mut self, network: usize) {
        for index in 0..self.fabric.ports.len() {
            if self.fabric.ports[index].network == Some(network) {
                self.release_port(index);
            }
        }
        let (fabric, tx) = (&mut *self.fabric, &mut self.rx.tx);
        let tombstone = Switch::new(&fabric.switches[network].name, NetworkState::Destroyed);
        let Some(gateway) = core::mem::replace(&mut fabric.switches[network], tombstone).gateway
        else {
            return;
        };
        let interface = gateway.interface;
        fabric
            .forwards
            .retain(|it| !gateway.subnet.contains((*it.to.ip()).into()));
        fabric
            .routes
            .retain(|(one, other)| *one != interface && *other != interface);
        fabric
            .connections
            .close_if(|ingress, it| [ingress.0, it.egress.0].contains(&(interface as u8)));
        tx.stack.routes.remove(|it| it.interface == interface);
        tx.stack.interfaces.remove(interface);
        while let Some(waiting) = tx.stack.neighbours.remove_one(interface) {
            waiting.into_iter().for_each(|it| tx.recycle(it.buffer));
        }
    }

    /// Removes expired connections, MAC addresses and leases.
    pub(super) fn sweep(&mut self) {
        let (fabric, now) = (&mut *self.fabric, self.now);
        fabric.sweep_at = now + SWEEP_INTERVAL;
        fabric.collect_core_counters();
        fabric.connections.close_if(|_, it| it.expires <= now);
        for switch in &mut fabric.switches {
            switch
                .addresses
                .remove_if(|_, seen| seen + switch.ageing <= now);
            if let Some(gateway) = &mut switch.gateway
                && let Some(leases) = &mut gateway.leases
                && let Some(own) = self.rx.tx.stack.interfaces.get_mut(gateway.interface)
            {
                for (address, _) in leases.entries.extract_if(.., |_, it| it.expires <= now) {
                    own.floating.retain(|it| *it != address);
                    fabric.leases_changed = true;
                }
            }
        }
    }
}
