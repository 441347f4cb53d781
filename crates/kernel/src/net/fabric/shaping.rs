//! The resource `netio`: a node's queues, polled cards and forwarding cores.

use super::resources::{RATE, parse_map, parse_rate};
use crate::net::Lookup;
use crate::net::netio::PortTuning;
use crate::net::network::Network;
use crate::subsystem::{Controller, Failure, KernelContext};
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::options::OptionSpec;
use rayos_base::sorted::{SortedMap, SortedSet};
use rayos_config::{Configuration, Kind, OptionMap, Resource, ResourceError, Schema};
use rayos_drivers::limits::FORWARDING_CORES_MAX;
use rayos_fabric::queues::{ClassShare, PortQueues, QueueDiscipline, RateShaper, TrafficClass};
use rayos_fabric::setup::{NO_NIC, is_nic_name};
use serde::{Deserialize, Serialize};

/// A port's number is one byte.
const SHAPED_PORTS_MAX: usize = u8::MAX as usize;

pub(in crate::net) const NETIO: Controller = Controller {
    kinds: &[Schema::of::<NetioResource>()],
    check: |config| parse(config).map(drop),
    apply: |config, cx| Vec::from_iter(apply(config, cx).err()),
};

/// Each field holds what the action of its name has set.
#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct NetioResource {
    pub shape: SortedMap<String, OptionMap>,
    /// By port and class.
    pub class: SortedMap<String, SortedMap<String, OptionMap>>,
    pub poll: SortedSet<String>,
    pub dedicate: u8,
}

impl Resource for NetioResource {
    const KIND: Kind = Kind::singleton("netio").per_node();
}

pub(super) const SHAPE_OPTIONS: &[OptionSpec<(RateShaper, QueueDiscipline)>] = choices! { shape, word;
    "--rate RATE" "limit the bandwidth",
        RATE => shape.0 = parse_rate(word)?;
    "--scheduler priority|wfq|drr|fq-codel" "how classes share the port",
        "priority, wfq, drr or fq-codel" => shape.1 = QueueDiscipline::parse(word)?;
};

pub(super) const SHARE_OPTIONS: &[OptionSpec<ClassShare>] = choices! { share, word;
    "--rate RATE" "limit the bandwidth",
        RATE => share.shaper = parse_rate(word)?;
    "--weight NUMBER" "the share of the class, from 1 to 100",
        "a number from 1 to 100" => share.weight = word.parse().ok().filter(|it| (1..=100).contains(it))?;
};

/// Returns the ports' settings and the number of forwarding cores.
fn parse(config: &Configuration) -> Result<(PortTuning, usize), ResourceError> {
    let netio = config.singleton::<NetioResource>();
    let error = |failure: Failure| config.error::<NetioResource>("", failure);
    if usize::from(netio.dedicate) > FORWARDING_CORES_MAX {
        return Err(error("too many forwarding cores; see limits".into()).at("dedicate"));
    }
    if !netio.poll.iter().all(|it| is_nic_name(it)) {
        return Err(error(NO_NIC.into()).at("poll"));
    }

    let mut queues = SortedMap::new();
    for port in SortedSet::from_iter(netio.shape.keys().chain(netio.class.keys())) {
        if !is_nic_name(port) && !port.contains('/') {
            return Err(error(
                "invalid port; use a card such as eth0, or NETWORK/PORT".into(),
            ));
        }
        if queues.len() == SHAPED_PORTS_MAX {
            return Err(error("too many shaped ports; see config export".into()));
        }

        let own = queues.entry(port.clone()).or_insert_with(PortQueues::new);
        if let Some(options) = netio.shape.get(port) {
            (own.shaper, own.discipline) =
                parse_map(options, SHAPE_OPTIONS).map_err(|it| error(it).at("shape").at(port))?;
        }
        for (class, options) in netio.class.get(port).into_iter().flatten() {
            let error = |it| error(it).at("class").at(port);
            let class = TrafficClass::parse(class)
                .ok_or_else(|| error("unknown class; see help netio".into()))?;
            let share = &mut own.shares[usize::from(class.queue())];
            options.parse_into(&[SHARE_OPTIONS], share).map_err(error)?;
        }
    }

    let polled = netio.poll;
    Ok((PortTuning { queues, polled }, netio.dedicate.into()))
}

fn apply(config: &Configuration, cx: &mut KernelContext) -> Result<(), ResourceError> {
    let (tuning, cores) = parse(config)?;
    let result = cx.with(|network: &mut Network, cx| {
        network.change_fabric(cx, |path| path.netio.tuning = tuning)?;
        network.dedicate_cores(cx, cores)
    });
    result.map_err(|why| config.error::<NetioResource>("", why))
}
