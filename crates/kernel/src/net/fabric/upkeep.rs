//! What follows from changed settings and links, and from time passing.

use super::CARDS;
use super::path::Path;
use super::port::{Abilities, PortKind, PortSettings};
use super::switch::{NetworkState, Switch, UPLINKS, uplink_of};
use rayos_base::time::Duration;

const SWEEP_EVERY: Duration = Duration::from_secs(1);

impl Path<'_> {
    /// Must run before a frame is taken.
    pub(super) fn settle(&mut self) {
        let version = self.inlet.out.stack.firewall.version();
        if core::mem::replace(&mut self.fabric.firewall_version, version) != version {
            self.fabric.flows.invalidate();
        }
        if !core::mem::take(&mut self.fabric.is_changed) {
            return;
        }
        self.fabric.flows.invalidate();
        (0..CARDS).for_each(|it| self.look_at_card(it));
        (0..self.fabric.switches.len()).for_each(|it| self.settle_switch(it));
        (0..self.fabric.ports.len()).for_each(|it| self.settle_port(it));
        let (fabric, junction) = (&mut *self.fabric, &mut self.inlet.out.stack.junction);
        junction.is_switched = core::array::from_fn(|it| {
            fabric.ports[it].network.is_some() || fabric.ports[it].is_shaped
        });
        let has_networks = fabric.networks().next().is_some();
        fabric.is_configured = has_networks
            || !fabric.cores.is_empty()
            || junction.is_switched.contains(&true)
            || fabric.cards.iter().any(|it| it.is_polled);
        if !has_networks {
            junction.pool.shrink();
        }
    }

    fn look_at_card(&mut self, index: usize) {
        let port = &mut self.fabric.ports[index];
        port.is_up = false;
        if let Some(card) = self.inlet.out.ports.port(index) {
            let facts = card.facts();
            (port.name, port.is_up) = (facts.name.into(), facts.is_link_up);
            port.abilities = Abilities {
                mtu: facts.mtu,
                completes_checksums: facts.completes_checksums,
                segments_bytes_max: facts.segments_bytes_max,
            };
            self.fabric.lendable[index] = card.receive_buffers() * 7 / 8;
            card.set_polled(self.fabric.cards[index].is_polled);
            let pairs = card.spread(self.fabric.cores.len());
            for (core, pair) in self.fabric.cores.iter().zip(pairs) {
                core.give(index, pair);
            }
        }
    }

    fn settle_switch(&mut self, network: usize) {
        let (mut links, mut has_workloads) = ([false; UPLINKS], false);
        for (index, port) in self.fabric.members(network).filter(|(_, it)| it.is_up) {
            links[uplink_of(index)] |=
                port.is_uplink() && self.fabric.switches[network].is_running();
            has_workloads |= port.kind == PortKind::Workload;
        }
        let switch = &mut self.fabric.switches[network];
        if switch.wanted == NetworkState::Deactivating && !has_workloads {
            return self.destroy(network);
        }
        switch
            .addresses
            .forget(|at, _| !links[uplink_of(at.index())]);
        if let Some(tree) = &mut switch.tree {
            (0..UPLINKS).for_each(|it| tree.set_link(self.now, it, links[it]));
        }
    }

    fn settle_port(&mut self, index: usize) {
        let port = &self.fabric.ports[index];
        if port.kind == PortKind::Workload && !port.is_up && !port.is_kept {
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
        port.is_watched = switch.is_some_and(|it| {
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
        let (fabric, out) = (&mut *self.fabric, &mut self.inlet.out);
        let remains = Switch::new(&fabric.switches[network].name, NetworkState::Destroyed);
        let Some(gateway) = core::mem::replace(&mut fabric.switches[network], remains).gateway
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
            .close_all(|arrives, it| [arrives.0, it.leaves.0].contains(&(interface as u8)));
        out.stack.routes.remove(|it| it.interface == interface);
        out.stack.interfaces.remove(interface);
        while let Some(waiting) = out.stack.neighbours.forget_one(interface) {
            waiting.into_iter().for_each(|it| out.recycle(it.carrier));
        }
    }

    /// Forgets what has expired.
    pub(super) fn sweep(&mut self) {
        let (fabric, now) = (&mut *self.fabric, self.now);
        fabric.sweep_at = now + SWEEP_EVERY;
        fabric.count_cores();
        fabric.connections.close_all(|_, it| it.expires <= now);
        for switch in &mut fabric.switches {
            switch
                .addresses
                .forget(|_, seen| seen + switch.ageing <= now);
            if let Some(gateway) = &mut switch.gateway
                && let Some(leases) = &mut gateway.leases
                && let Some(own) = self.inlet.out.stack.interfaces.get_mut(gateway.interface)
            {
                for (address, _) in leases.all.extract_if(.., |_, it| it.expires <= now) {
                    own.floating.retain(|it| *it != address);
                    fabric.has_leased = true;
                }
            }
        }
    }
}
