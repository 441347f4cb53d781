//! Brings the virtual networks in line with the configuration.
//!
//! Everything obsolete is removed first, so that one change can move a card, a subnet or a port to another network.

use super::commands::check_memory;
use super::resources::*;
use crate::net::Lookup;
use crate::net::netio::path::DataPath;
use crate::net::network::Network;
use crate::subsystem::{Controller, KernelContext};
use alloc::vec::Vec;
use rayos_base::time::Duration;
use rayos_config::{Configuration, ResourceError, Schema};
use rayos_fabric::queues::RateShaper;
use rayos_fabric::router::PortForward;
use rayos_fabric::setup::{NetworkSpec, is_nic_name};
use rayos_fabric::switch::{DEFAULT_AGEING, NetworkState, PortKind, PortSettings};

pub(in crate::net) const NETWORKS: Controller = Controller {
    kinds: &[
        Schema::of::<NetworkResource>(),
        Schema::of::<UplinkResource>(),
    ],
    check: |config| {
        let (_, errors) = plan_networks(config);
        match errors.into_iter().next() {
            Some(error) => Err(error),
            None => Ok(()),
        }
    },
    apply,
};

fn apply(config: &Configuration, cx: &mut KernelContext) -> Vec<ResourceError> {
    let (mut plans, mut errors) = plan_networks(config);
    let memory = check_memory(cx);
    for plan in plans.values_mut().filter(|it| it.spec.vni.is_some()) {
        plan.spec.node = cx.node_number();
        // A node that may grow leases from its own block from the start. Encryption needs a cluster key.
        if plan.spec.node.is_none() && !plan.spec.is_encrypted {
            plan.spec.node = cx.config.number_on_disk();
        }
    }

    // A name is that of a card or of a network.
    let mut report = |name: &str, why: &'static str| {
        errors.push(if is_nic_name(name) {
            config.error::<UplinkResource>(name, why)
        } else {
            config.error::<NetworkResource>(name, why)
        });
    };

    let reconcile = |path: &mut DataPath<'_>| {
        path.remove_obsolete(config, &plans);
        for (name, plan) in &plans {
            let network = match (path.netio.fabric.find(name), memory) {
                (Ok(network), _) => Ok(network),
                (Err(_), Ok(())) => path.create(name, &fixed_options(plan)),
                (Err(_), Err(why)) => Err(why),
            };
            match network {
                Ok(network) => path.update_network(network, name, plan, &mut report),
                Err(why) => report(name, why),
            }
        }
        path.set_routes(&plans, &mut report);
    };

    if let Err(why) = cx.with(|network: &mut Network, cx| network.change_fabric(cx, reconcile)) {
        for name in plans.keys() {
            report(name, why);
        }
    }
    errors
}

/// The options that can only be changed by creating the network again.
fn fixed_options(plan: &NetworkPlan) -> NetworkSpec {
    NetworkSpec {
        ageing_ms: None,
        limit: RateShaper::default(),
        ..plan.spec.clone()
    }
}

impl DataPath<'_> {
    fn create(&mut self, name: &str, spec: &NetworkSpec) -> Result<usize, &'static str> {
        let network = self.control_plane().add_switch(name, spec)?;
        if let Err(error) = self.control_plane().populate(network, spec) {
            self.destroy(network);
            self.netio.fabric.switches[network].name.clear();
            return Err(error);
        }
        Ok(network)
    }

    fn remove_obsolete(&mut self, config: &Configuration, plans: &NetworkPlans) {
        for network in Vec::from_iter(self.netio.fabric.networks().map(|(index, _)| index)) {
            let is_used = self.netio.fabric.has_workloads(network);
            let switch = &mut self.netio.fabric.switches[network];
            match plans.get(&*switch.name) {
                Some(plan) if is_used || switch.spec == fixed_options(plan) => {
                    self.remove_ports(network, plan)
                }
                // The resource is invalid, so the switch stays as it is, without routes and forwards.
                None if config.contains::<NetworkResource>(&switch.name) => {}
                None if is_used => switch.admin_state = NetworkState::Deactivating,
                _ => self.destroy(network),
            }
        }
        let is_obsolete =
            |old: &mut PortForward| !plans.values().any(|it| it.forwards.contains(old));
        for old in self.netio.fabric.forwards.extract_if(.., is_obsolete) {
            self.netio
                .fabric
                .connections
                .close_if(|ingress, connection| {
                    ingress.tuple.protocol == old.protocol
                        && ingress.tuple.to.port() == old.port
                        && connection.egress.tuple.to == old.to
                });
        }
    }

    fn remove_ports(&mut self, network: usize, plan: &NetworkPlan) {
        for index in Vec::from_iter(self.netio.fabric.members(network).map(|(index, _)| index)) {
            let port = &mut self.netio.fabric.ports[index];
            if plan.ports.contains_key(&port.name) {
                continue;
            }
            // A running machine keeps its port until it stops.
            port.is_persistent = false;
            port.settings = PortSettings::default();
            if port.kind == PortKind::Nic || !port.is_up {
                self.release_port(index);
            }
        }
        self.netio.fabric.remove_peers(|vni, it| {
            Some(vni) == plan.spec.vni
                && it.node.is_none()
                && !plan.resource.peers.contains(&it.address)
        });
    }

    fn update_network(
        &mut self,
        network: usize,
        name: &str,
        plan: &NetworkPlan,
        report: &mut dyn FnMut(&str, &'static str),
    ) {
        let switch = &mut self.netio.fabric.switches[network];
        switch.admin_state = if plan.resource.suspended {
            NetworkState::Suspended
        } else {
            NetworkState::Active
        };
        if switch.spec != fixed_options(plan) {
            return report(
                name,
                "workloads use the network with other options; stop them first",
            );
        }

        switch.ageing = plan
            .spec
            .ageing_ms
            .map_or(DEFAULT_AGEING, Duration::from_millis);
        switch.limit.set_rate(plan.spec.limit);

        if let Some(tunnel) = &mut switch.tunnel {
            for peer in plan.resource.peers.iter() {
                if tunnel.add_peer(*peer, None).is_none() {
                    report(name, TOO_MANY_PEERS);
                    break;
                }
            }
        }

        for (port, settings) in &plan.ports {
            if let Err(why) = self
                .control_plane()
                .connect(network, port, settings.clone())
            {
                report(if is_nic_name(port) { port } else { name }, why);
            }
        }
        for forward in &plan.forwards {
            if let Err(why) = self.add_forward(*forward) {
                report(name, why);
            }
        }
    }

    fn add_forward(&mut self, forward: PortForward) -> Result<(), &'static str> {
        if self.netio.fabric.forwards.contains(&forward) {
            return Ok(());
        }
        self.control_plane()
            .path_to(*forward.to.ip(), None)
            .ok_or(NO_HOST)?;
        let mut listeners = self.rx.tx.stack.firewall.listening_ports();
        if listeners.any(|it| (it.protocol, it.port) == (forward.protocol, forward.port)) {
            return Err("the node listens on that port; see net sockets");
        }
        self.netio.fabric.forwards.push(forward);
        Ok(())
    }

    fn set_routes(&mut self, plans: &NetworkPlans, report: &mut dyn FnMut(&str, &'static str)) {
        let ordered = |one: usize, other: usize| (one.min(other), one.max(other));
        let fabric = &mut self.netio.fabric;
        let interfaces = &self.rx.tx.stack.interfaces;
        let mut removed = core::mem::take(&mut fabric.routes);
        for (name, plan) in plans {
            for other in &plan.resource.routes {
                match interfaces.find(name).zip(interfaces.find(other)) {
                    Some((one, other)) if fabric.has_route(one, other) => {}
                    Some((one, other)) => fabric.routes.push(ordered(one, other)),
                    None => report(name, "one end of its route is missing; see net interfaces"),
                }
            }
        }
        removed.retain(|it| !fabric.routes.contains(it));
        fabric.connections.close_if(|ingress, it| {
            removed.contains(&ordered(
                ingress.interface.into(),
                it.egress.interface.into(),
            ))
        });
    }
}
