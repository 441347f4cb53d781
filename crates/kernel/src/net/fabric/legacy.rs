//! Reads the networks that kernels without resources have saved.
//!
//! The format is postcard, so the fields of the types in `Setting` must keep their order.

use super::resources::{NetworkResource, format_rate, option_map, put_port};
use super::shaping::{NetioResource, SHAPE_OPTIONS, SHARE_OPTIONS};
use crate::subsystem::{Failure, SavedSettings};
use alloc::boxed::Box;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::net::Ipv4Addr;
use rayos_config::Configuration;
use rayos_fabric::queues::{PORT_QUEUES, QUEUE_MARKS, QueueDiscipline, RateShaper, TrafficClass};
use rayos_fabric::router::PortForward;
use rayos_fabric::setup::{NetworkSpec, is_nic_name};
use rayos_fabric::switch::PortSettings;
use rayos_firewall::protocol_name;
use serde::Deserialize;

const LIST: &str = "networks";

type SavedLeases = Vec<(Ipv4Addr, [u8; 6])>;
type SavedShares = Box<[(u8, RateShaper); PORT_QUEUES]>;

/// A saved setting, stored with the name of its network, port or interface.
#[derive(Deserialize)]
enum Setting {
    Network(NetworkSpec, bool),
    Port(String, PortSettings),
    Peer(Ipv4Addr),
    Leases(SavedLeases),
    Forward(PortForward),
    Queues(RateShaper, QueueDiscipline, SavedShares),
    Polled,
    Route(String),
    Cores(u8),
}

pub(super) fn leases(saved: &SavedSettings) -> Vec<(String, SavedLeases)> {
    Vec::from_iter(saved.list(LIST).into_iter().filter_map(|it| match it {
        (name, Setting::Leases(leases)) => Some((name, leases)),
        _ => None,
    }))
}

pub(super) fn import(saved: &SavedSettings, config: &mut Configuration) {
    let mut netio = NetioResource::default();
    for (name, setting) in saved.list(LIST) {
        // Only the remains of a deleted network fail, and older kernels did not restore those either.
        let _ = import_setting(config, &mut netio, name, setting);
    }
    config.update("", |it| *it = netio);
}

fn import_setting(
    config: &mut Configuration,
    netio: &mut NetioResource,
    name: String,
    setting: Setting,
) -> Result<(), Failure> {
    match setting {
        Setting::Network(spec, is_suspended) => {
            let mut network = NetworkResource::new(&spec)?;
            network.suspended = is_suspended;
            config.put(&name, &network);
        }
        Setting::Port(port, settings) => put_port(config, &name, &port, &settings)?,
        Setting::Peer(peer) => {
            _ = NetworkResource::edit(config, &name, |it| it.peers.insert(peer))?
        }
        Setting::Leases(_) => {}
        Setting::Forward(PortForward { protocol, port, to }) => {
            let key = alloc::format!("{port}/{}", protocol_name(protocol).unwrap_or_default());
            NetworkResource::edit(config, &name, |it| it.forwards.insert(key, to))?;
        }
        Setting::Queues(shaper, discipline, shares) => {
            let classes = netio.class.entry(name.clone()).or_default();
            for queue in TrafficClass::ALL.map(|it| usize::from(it.queue())) {
                let (weight, rate) = (shares[queue].0.to_string(), format_rate(shares[queue].1));
                let options = [("--weight", Some(weight)), ("--rate", rate)];
                classes.insert(
                    QUEUE_MARKS[queue].name.into(),
                    option_map(SHARE_OPTIONS, &options)?,
                );
            }
            let scheduler = Some(discipline.name().into());
            let options = [("--rate", format_rate(shaper)), ("--scheduler", scheduler)];
            netio
                .shape
                .insert(name, option_map(SHAPE_OPTIONS, &options)?);
        }
        Setting::Polled => _ = netio.poll.insert(name),
        Setting::Route(other) => {
            let (network, other) = if is_nic_name(&name) {
                (other, name)
            } else {
                (name, other)
            };
            if is_nic_name(&other) || config.contains::<NetworkResource>(&other) {
                NetworkResource::edit(config, &network, |it| it.routes.insert(other))?;
            }
        }
        Setting::Cores(count) => netio.dedicate = count,
    }
    Ok(())
}
