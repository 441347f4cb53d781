//! `cluster address`, and the resource `cluster-address`.

use super::{AddressAgent, connection_count, holder};
use crate::cluster::Cluster;
use crate::cluster::kv::Database;
use crate::net::Network;
use crate::subsystem::*;
use crate::workloads::networking::{Lookup, Networking};
use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr};
use rayos_base::report::Report;
use rayos_base::time::Instant;
use rayos_config::{Configuration, Kind, Resource, ResourceError, Schema};
use rayos_socket::address::{is_host_address, is_routable};
use serde::{Deserialize, Serialize};

const ADDRESS: Argument = required("ADDRESS", ArgumentKind::Text);
const APPLICATIONS: Argument = flag("--applications");

pub(crate) const COMMANDS: CommandTable = &[extend_command(
    "cluster",
    actions! {
        "address" [] "show the cluster's floating address and the node that holds it", READ_ONLY, read_only(show);
        "address add" [ADDRESS, APPLICATIONS] "give the cluster a floating address; with --applications, one for published ports such as 80", ADMINISTER, mutating(add);
        "address remove" [ADDRESS] "remove a floating address", ADMINISTER, mutating(remove);
    },
)];

pub(crate) const CONTROLLER: Controller = Controller {
    kinds: &[Schema::of::<AddressResource>()],
    check: |config| checked_addresses(config).map(drop),
    apply: |config, cx| Vec::from_iter(apply(config, cx).err()),
};

#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct AddressResource {
    addresses: Vec<IpAddr>,
    /// An address at which all ports belong to containers, also those that the nodes need at their own addresses.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub applications: Option<Ipv4Addr>,
}

impl AddressResource {
    fn all(&self) -> Vec<IpAddr> {
        let mut all = self.addresses.clone();
        all.extend(self.applications.map(IpAddr::V4));
        all
    }
}

impl Resource for AddressResource {
    const KIND: Kind = Kind::singleton("cluster-address");
}

fn checked_addresses(config: &Configuration) -> Result<AddressResource, ResourceError> {
    let resource = config.singleton::<AddressResource>();
    let addresses = &resource.addresses;
    let error = |text: &'static str| config.error::<AddressResource>("", text).at("addresses");
    let is_unicast = |address: &IpAddr| match *address {
        IpAddr::V4(address) => is_host_address(address),
        IpAddr::V6(address) => is_routable(address),
    };
    if !resource.all().iter().all(is_unicast) {
        return Err(error("expected a routable unicast address"));
    }
    let ipv4_count = addresses.iter().filter(|it| it.is_ipv4()).count();
    if ipv4_count > 1 || addresses.len() - ipv4_count > 1 {
        return Err(error(
            "a cluster has at most one IPv4 and one IPv6 address; remove one first",
        ));
    }
    if resource
        .applications
        .is_some_and(|it| addresses.contains(&it.into()))
    {
        return Err(error(
            "the applications need another address than the cluster's",
        ));
    }
    Ok(resource)
}

fn apply(config: &Configuration, cx: &mut KernelContext) -> Result<(), ResourceError> {
    let resource = checked_addresses(config)?;
    let agent = &mut cx.get_mut::<Networking>().address;
    if resource.all().is_empty() {
        *agent = AddressAgent::default();
    } else {
        agent.due = Some(Instant::ZERO);
    }
    cx.get_mut::<Network>()
        .set_cluster_addresses(resource.addresses, resource.applications);
    Ok(())
}

fn show(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let cluster = &cx.get::<Network>().stack().cluster;
    let mut table = report.table("addresses", columns![address holder serves]);
    for address in cluster.configured() {
        let serves = if cluster.for_nodes().contains(address) {
            "cluster"
        } else {
            "applications"
        };
        table.row(cells! { address.to_string().as_str(), holder(cx), serves });
    }
    if cluster.configured().is_empty() {
        return Ok(());
    }
    let agent = &cx.get::<Networking>().address;
    let state = if cluster.is_held(cx.now()) {
        "holding"
    } else if agent.claim.is_some() {
        "waiting for the lease"
    } else {
        agent.link_error.unwrap_or("not holding")
    };
    report
        .fields("this node")
        .text("state", state)
        .value("connections", connection_count(cx));
    Ok(())
}

fn parse_address(call: &Call) -> Result<IpAddr, Failure> {
    let text = call.text(ADDRESS).unwrap_or_default();
    text.parse().map_err(|_| {
        Failure::malformed(format_args!(
            "invalid ADDRESS; expected an IPv4 or IPv6 address without a prefix length"
        ))
    })
}

fn add(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let address = parse_address(call)?;
    let for_applications = match address {
        _ if !call.has(APPLICATIONS) => None,
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => return Err("the applications' address must be an IPv4 address".into()),
    };
    cx.get::<Database>().check_running()?;
    configure(call, cx, move |config, cx| {
        let mut resource = config.singleton::<AddressResource>();
        if for_applications.is_some() {
            resource.applications = for_applications;
        } else if !resource.addresses.contains(&address) {
            resource.addresses.push(address);
        }
        let mut peers = cx.get::<Cluster>().peers();
        if let Some(peer) = peers.find(|it| it.address.address == address) {
            return Err(format!("cannot use {address}: it belongs to node {}", peer.node).into());
        }
        let stack = cx.get::<Network>().stack();
        // One node holds all addresses, on one network card.
        let interface = stack.cluster_interface(&resource.all());
        let is_elsewhere = address.is_ipv4() && stack.cluster_interface(&[address]) != interface;
        if let Err(why) = interface {
            return Err(format!("cannot use {address}: {why}").into());
        } else if is_elsewhere {
            return Err(format!(
                "cannot use {address}: the cluster's other address is on another network"
            )
            .into());
        }
        config.put("", &resource);
        Ok(format!("added {address}"))
    })
}

fn remove(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let address = parse_address(call)?;
    configure(call, cx, move |config, _| {
        let current = config.singleton::<AddressResource>();
        if !current.all().contains(&address) {
            return Err("no such address; see cluster address".into());
        }
        config.update("", |resource: &mut AddressResource| {
            resource.addresses.retain(|it| *it != address);
            resource.applications.take_if(|it| *it == address);
        });
        Ok(format!("removed {address}"))
    })
}
