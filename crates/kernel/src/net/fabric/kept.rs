//! The networks, ports and leases that a node has again after a reboot.

use super::classes::{LANES, Pace};
use super::headers::Mac;
use super::path::Path;
use super::port::{PortKind, PortSettings};
use super::queues::Discipline;
use super::router::PortForward;
use super::setup::{NO_CARD, NetworkPlan, refuse_if};
use super::switch::{NetworkState, Switch};
use super::{CARDS, Fabric, PORT_FORWARDS_MAX};
use crate::net::network::Network;
use crate::subsystem::{Around, Saved};
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::Ipv4Addr;
use serde::{Deserialize, Serialize};

const LIST: &str = "networks";

/// Each goes with the name of its network, port or interface.
#[derive(Serialize, Deserialize)]
enum Setting {
    Network {
        plan: NetworkPlan,
        is_suspended: bool,
    },
    Port(String, PortSettings),
    Peer(Ipv4Addr),
    /// Hosts say their names again when they renew.
    Leases(Vec<(Ipv4Addr, [u8; 6])>),
    Forward(PortForward),
    Queues(Pace, Discipline, Box<[(u8, Pace); LANES]>),
    Polled,
    Route(String),
    Cores(u8),
}

impl Network {
    pub(in crate::net) fn save_fabric(&self, saved: &mut Saved) {
        // Without memory for a fabric, the disk keeps what it has.
        let Some(fabric) = self.fabric() else { return };
        let staying = fabric
            .networks()
            .filter(|(_, it)| it.wanted != NetworkState::Deactivating);
        let networks = staying.flat_map(|(index, switch)| {
            fabric
                .settings_of(index, switch)
                .map(|it| (switch.name.clone(), it))
        });
        let ports = fabric.ports.iter().enumerate();
        let shaped = ports.filter(|(index, it)| {
            it.is_shaped
                && (*index < CARDS
                    || it.network.is_some() && (it.is_kept || it.kind != PortKind::Workload))
        });
        let queues = shaped.map(|(index, port)| {
            let (queues, shares) = (
                &port.queues,
                port.queues.shares.map(|it| (it.weight, it.pace)),
            );
            (
                fabric.full_name(index),
                Setting::Queues(queues.pace, queues.discipline, shares.into()),
            )
        });
        let polled = (0..CARDS)
            .filter(|it| fabric.cards[*it].is_polled)
            .map(|it| (fabric.full_name(it), Setting::Polled));
        let routes = fabric.routes.iter().filter_map(|(one, other)| {
            Some((
                self.saved_name(*one)?,
                Setting::Route(self.saved_name(*other)?),
            ))
        });
        let cores = fabric.cores.len() as u8;
        let cores = (cores > 0).then(|| ("netio dedicate".into(), Setting::Cores(cores)));
        saved.put(
            LIST,
            networks
                .chain(queues)
                .chain(polled)
                .chain(routes)
                .chain(cores),
        );
    }

    pub(in crate::net) fn restore_fabric(&mut self, around: &mut Around, saved: &Saved) {
        let networks = self.fabric().into_iter().flat_map(Fabric::networks);
        let newer: Vec<_> = networks.map(|(_, it)| it.name.clone()).collect();
        saved.restore(
            LIST,
            around,
            |around, (name, mut setting): (String, Setting)| {
                if newer.contains(&name) {
                    return Ok(());
                }
                if let Setting::Network { plan, .. } = &mut setting {
                    plan.node = around.boot().config.cluster.node;
                }
                let restored = match setting {
                    Setting::Cores(count) => self.dedicate_cores(around, count.into()),
                    _ => self
                        .change_fabric(around, |path| path.restore(&name, setting))
                        .flatten(),
                };
                restored.map_err(|why| alloc::format!("{name}: {why}"))
            },
        );
    }
}

impl Fabric {
    fn settings_of(&self, network: usize, switch: &Switch) -> impl Iterator<Item = Setting> {
        let gateway = switch.gateway.as_ref();
        let own = Setting::Network {
            plan: NetworkPlan {
                uplinks: Vec::new(),
                subnet: gateway.map(|it| it.subnet),
                ..switch.plan
            },
            is_suspended: switch.wanted == NetworkState::Suspended,
        };
        let ports = self.members(network).filter(|(_, it)| it.is_kept);
        let peers = switch
            .tunnel
            .iter()
            .flat_map(|it| it.peers.values())
            .filter(|it| it.node.is_none());
        let leases = gateway.and_then(|it| it.leases.as_ref()).map(|pool| {
            let bound = pool.all.iter().filter(|(_, it)| it.is_bound);
            // Containers take an address when they start, and some do not start again.
            let bound = bound.filter(|(_, it)| !it.hardware.is_group());
            Setting::Leases(
                bound
                    .map(|(address, it)| (*address, it.hardware.bytes()))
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

impl Path<'_> {
    fn restore(&mut self, name: &str, setting: Setting) -> Result<(), &'static str> {
        let (network, fabric) = (self.fabric.find(name), &mut *self.fabric);
        match setting {
            Setting::Network { plan, is_suspended } => {
                refuse_if([(
                    plan.subnet.is_some_and(|it| !(8..=30).contains(&it.length)),
                    "invalid subnet",
                )])?;
                let network = self.create(name, &plan)?;
                if is_suspended {
                    self.fabric.switches[network].wanted = NetworkState::Suspended;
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
                    .for_each(|(address, of)| pool.restore(self.now, address, Mac::of(of)));
            }
            Setting::Forward(forward) => {
                network.and(refuse_if([(
                    fabric.forwards.len() == PORT_FORWARDS_MAX,
                    "too many port forwards",
                )]))?;
                fabric.forwards.push(forward);
            }
            Setting::Queues(pace, discipline, shares) => {
                let index = fabric.find_port(name)?;
                self.drop_queued(index);
                let queues = &mut self.fabric.ports[index].queues;
                (queues.pace, queues.discipline) = (pace, discipline);
                for (share, (weight, pace)) in queues.shares.iter_mut().zip(*shares) {
                    (share.weight, share.pace) = (weight.max(1), pace);
                }
            }
            Setting::Polled => fabric.cards[fabric.card(name).ok_or(NO_CARD)?].is_polled = true,
            // Starting threads needs the machine; see `restore_fabric`.
            Setting::Cores(_) => {}
            Setting::Route(other) => {
                let find = |name: &str| {
                    let mut all = self.inlet.out.stack.interfaces.iter();
                    all.find(|(_, it)| it.name == *name)
                        .map(|it| it.0)
                        .ok_or("one end of its route is missing")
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
