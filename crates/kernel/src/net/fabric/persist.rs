//! Saves and restores networks, ports and leases across reboots.

use super::headers::Mac;
use super::path::DataPath;
use super::queues::{PORT_QUEUES, QueueDiscipline, RateShaper};
use super::router::PortForward;
use super::setup::{NO_NIC, NetworkSpec};
use super::switch::{NetworkState, PortKind, PortSettings, Switch};
use super::{Fabric, NIC_COUNT, PORT_FORWARDS_MAX};
use crate::net::network::Network;
use crate::net::stack::Stack;
use crate::subsystem::{KernelContext, SavedSettings};
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::Ipv4Addr;
use serde::{Deserialize, Serialize};

const LIST: &str = "networks";

/// A saved setting, stored with the name of its network, port or interface.
#[derive(Serialize, Deserialize)]
enum Setting {
    Network {
        plan: NetworkSpec,
        is_suspended: bool,
    },
    Port(String, PortSettings),
    Peer(Ipv4Addr),
    /// The DHCP leases. Host names are omitted, because clients send them again when they renew.
    Leases(Vec<(Ipv4Addr, [u8; 6])>),
    Forward(PortForward),
    Queues(
        RateShaper,
        QueueDiscipline,
        Box<[(u8, RateShaper); PORT_QUEUES]>,
    ),
    Polled,
    Route(String),
    Cores(u8),
}

impl Fabric {
    pub(in crate::net) fn save(&self, stack: &Stack, saved: &mut SavedSettings) {
        let retained = self
            .networks()
            .filter(|(_, it)| it.admin_state != NetworkState::Deactivating);
        let networks = retained.flat_map(|(index, switch)| {
            self.settings_of(index, switch)
                .map(|it| (switch.name.clone(), it))
        });
        let ports = self.ports.iter().enumerate();
        let shaped = ports.filter(|(index, it)| {
            it.is_shaped
                && (*index < NIC_COUNT
                    || it.network.is_some() && (it.is_persistent || it.kind != PortKind::Workload))
        });
        let queues = shaped.map(|(index, port)| {
            let (queues, shares) = (
                &port.queues,
                port.queues.shares.map(|it| (it.weight, it.shaper)),
            );
            (
                self.full_name(index),
                Setting::Queues(queues.shaper, queues.discipline, shares.into()),
            )
        });
        let polled = (0..NIC_COUNT)
            .filter(|it| self.nics[*it].is_polled)
            .map(|it| (self.full_name(it), Setting::Polled));
        let routes = self.routes.iter().filter_map(|(one, other)| {
            Some((
                stack.saved_name(*one)?,
                Setting::Route(stack.saved_name(*other)?),
            ))
        });
        let cores = self.cores.len() as u8;
        let cores = (cores > 0).then(|| ("netio dedicate".into(), Setting::Cores(cores)));
        saved.put_list(
            LIST,
            networks
                .chain(queues)
                .chain(polled)
                .chain(routes)
                .chain(cores),
        );
    }
}

impl Network {
    pub(in crate::net) fn restore_fabric(&mut self, cx: &mut KernelContext, saved: &SavedSettings) {
        let networks = self.fabric().into_iter().flat_map(Fabric::networks);
        let newer: Vec<_> = networks.map(|(_, it)| it.name.clone()).collect();
        saved.restore(LIST, cx, |cx, (name, mut setting): (String, Setting)| {
            if newer.contains(&name) {
                return Ok(());
            }
            if let Setting::Network { plan, .. } = &mut setting {
                plan.node = cx.boot_view().config.cluster.node;
            }
            let restored = match setting {
                Setting::Cores(count) => self.dedicate_cores(cx, count.into()),
                _ => self
                    .change_fabric(cx, |path| path.restore(&name, setting))
                    .flatten(),
            };
            restored.map_err(|error| alloc::format!("{name}: {error}"))
        });
    }
}

impl Fabric {
    fn settings_of(&self, network: usize, switch: &Switch) -> impl Iterator<Item = Setting> {
        let gateway = switch.gateway.as_ref();
        let own = Setting::Network {
            plan: NetworkSpec {
                uplinks: Vec::new(),
                subnet: gateway.map(|it| it.subnet),
                ..switch.spec
            },
            is_suspended: switch.admin_state == NetworkState::Suspended,
        };
        let ports = self.members(network).filter(|(_, it)| it.is_persistent);
        let peers = switch
            .tunnel
            .iter()
            .flat_map(|it| it.peers.values())
            .filter(|it| it.node.is_none());
        let leases = gateway.and_then(|it| it.leases.as_ref()).map(|pool| {
            let bound = pool.entries.iter().filter(|(_, it)| it.is_bound);
            // Skip container leases: a container gets an address when it starts, and some containers never restart.
            let bound = bound.filter(|(_, it)| !it.mac.is_multicast());
            Setting::Leases(
                bound
                    .map(|(address, it)| (*address, it.mac.bytes()))
                    .collect(),
            )
        });
        let forwards = self.forwards.iter().filter(move |forward| {
            gateway.is_some_and(|it| it.subnet.contains((*forward.to.ip()).into()))
        });
        [own]
            .into_iter()
            .chain(ports.map(|(_, it)| Setting::Port(it.name.clone(), it.settings.clone())))
            .chain(peers.map(|it| Setting::Peer(it.address)))
            .chain(leases)
            .chain(forwards.copied().map(Setting::Forward))
    }
}

impl DataPath<'_> {
    fn restore(&mut self, name: &str, setting: Setting) -> Result<(), &'static str> {
        let (network, fabric) = (self.fabric.find(name), &mut *self.fabric);
        match setting {
            Setting::Network { plan, is_suspended } => {
                if plan.subnet.is_some_and(|it| !(8..=30).contains(&it.length)) {
                    return Err("invalid subnet");
                }
                let network = self.create(name, &plan)?;
                if is_suspended {
                    self.fabric.switches[network].admin_state = NetworkState::Suspended;
                }
            }
            Setting::Port(port, settings) => self.connect(network?, &port, settings)?,
            Setting::Peer(address) => {
                let tunnel = fabric.switches[network?].tunnel.as_mut();
                tunnel
                    .and_then(|it| it.add_peer(address, None))
                    .ok_or("too many peers")?;
            }
            Setting::Leases(leases) => {
                let gateway = fabric.switches[network?].gateway.as_mut();
                let pool = gateway
                    .and_then(|it| it.leases.as_mut())
                    .ok_or("it has no DHCP server")?;
                leases
                    .into_iter()
                    .for_each(|(address, of)| pool.restore(self.now, address, Mac::from_bytes(of)));
            }
            Setting::Forward(forward) => {
                network?;
                if fabric.forwards.len() == PORT_FORWARDS_MAX {
                    return Err("too many port forwards");
                }
                fabric.forwards.push(forward);
            }
            Setting::Queues(shaper, discipline, shares) => {
                let index = fabric.find_port(name)?;
                self.drop_queued(index);
                let queues = &mut self.fabric.ports[index].queues;
                (queues.shaper, queues.discipline) = (shaper, discipline);
                for (share, (weight, shaper)) in queues.shares.iter_mut().zip(*shares) {
                    (share.weight, share.shaper) = (weight.max(1), shaper);
                }
            }
            Setting::Polled => fabric.nics[fabric.nic(name).ok_or(NO_NIC)?].is_polled = true,
            // `restore_fabric` handles this setting, because starting threads needs access to the machine.
            Setting::Cores(_) => {}
            Setting::Route(other) => {
                let find = |name: &str| {
                    let found = self.rx.tx.stack.interfaces.find(name);
                    found.ok_or("one end of its route is missing")
                };
                let (one, two) = (find(name)?, find(&other)?);
                let pair = (one.min(two), one.max(two));
                fabric.routes.retain(|it| *it != pair);
                fabric.routes.push(pair);
            }
        }
        Ok(())
    }
}
