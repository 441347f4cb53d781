//! The cluster membership settings of a machine.

use crate::fixed::{Text, Vec};
use crate::limits::CLUSTER_ADDRESSES_MAX;
use crate::token::Secret;
use core::net::{IpAddr, Ipv4Addr};

/// The prefix length of the cluster network.
pub const CLUSTER_PREFIX_LEN: u8 = 24;

/// A group of machines that are close to each other.
pub type Region = Text<32>;

#[derive(Clone, Debug)]
pub struct Membership {
    /// The number of this machine: 1 to 254.
    pub node: Option<u8>,
    /// The shared secret that proves cluster membership.
    pub key: Option<Secret>,
    /// The number of nodes that must be present, with empty disks, to form a new cluster.
    pub bootstrap_nodes: Option<u8>,
    /// The addresses of nodes that discovery broadcasts cannot reach.
    pub peers: Vec<IpAddr, CLUSTER_ADDRESSES_MAX>,
    /// The region of this machine. The mesh prefers instances in the same region.
    pub region: Option<Region>,
    /// The bandwidth that scheduled containers may reserve. It is configured because virtual NICs report no speed.
    pub link_mbit_per_s: Option<u32>,
}

impl Membership {
    pub const NONE: Self = Self {
        node: None,
        key: None,
        bootstrap_nodes: None,
        peers: Vec::new(),
        region: None,
        link_mbit_per_s: None,
    };

    /// Returns this machine's address on the cluster network, which its second NIC uses.
    pub fn address(&self) -> Option<Ipv4Addr> {
        Some(Ipv4Addr::new(10, 77, 0, self.node?))
    }
}

/// Whether the address is on the cluster network, which the nodes' second NICs use.
pub const fn is_on_cluster_network(address: IpAddr) -> bool {
    matches!(address, IpAddr::V4(address) if matches!(address.octets(), [10, 77, 0, _]))
}

/// Parses the cluster key, which must have at least 32 characters (128 bits in hexadecimal). A shorter key could be
/// guessed offline from announcements and certificates. Key stretching does not help: an amount that is fast enough for
/// boot adds only about 16 bits.
pub fn parse_cluster_key(value: &str) -> Result<Secret, &'static str> {
    let key = Secret::parse(value)
        .ok()
        .filter(|key| key.byte_count() >= 32);
    key.ok_or("must be 32 to 64 characters; try openssl rand -hex 16")
}

pub fn parse_link_speed(value: &str) -> Result<u32, &'static str> {
    value.parse().map_err(|_| "must be a number of Mbit/s")
}

pub fn parse_node_id(value: &str) -> Result<u8, &'static str> {
    let node = value.parse().ok();
    let node = node.filter(|node| (1..=254).contains(node));
    node.ok_or("must be a number from 1 to 254")
}

pub fn parse_bootstrap_nodes(value: &str) -> Result<u8, &'static str> {
    let bootstrap_nodes = value.parse().ok();
    let bootstrap_nodes =
        bootstrap_nodes.filter(|bootstrap_nodes| (1..=32).contains(bootstrap_nodes));
    bootstrap_nodes.ok_or("must be a number from 1 to 32")
}

pub fn parse_region(value: &str) -> Result<Region, &'static str> {
    let region = Region::truncated(value);
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
    if !value.is_empty() && !region.is_truncated() && value.bytes().all(is_valid) {
        Ok(region)
    } else {
        Err("must be at most 32 letters, digits and -")
    }
}

pub fn parse_peers(value: &str) -> Result<Vec<IpAddr, CLUSTER_ADDRESSES_MAX>, &'static str> {
    let reason = "must be up to 8 addresses, separated by commas";
    let mut peers = Vec::new();
    for word in value.split(',') {
        let address = word.parse().map_err(|_| reason)?;
        peers.push(address).map_err(|_| reason)?;
    }
    Ok(peers)
}
