//! Which services reach each other, and by which names.
//!
//! A network is only a name, which is the same in the whole cluster.

use alloc::string::String;
use alloc::vec::Vec;
use core::net::IpAddr;
use rayos_service_spec::network::NetworkMembership;
use serde::{Deserialize, Serialize};

/// Decides which services reach each other by name.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct PeerScope {
    pub project: Option<String>,
    pub tenant: usize,
    pub networks: Vec<NetworkMembership>,
    /// Further names in all its networks, in lower case.
    pub aliases: Vec<String>,
    /// Virtual addresses in all its networks.
    pub addresses: Vec<IpAddr>,
}

impl PeerScope {
    /// Whether both have one tenant and a network in common.
    pub fn is_peer_of(&self, other: &Self) -> bool {
        self.shared_with(other).next().is_some()
    }

    fn shared_with(&self, other: &Self) -> impl Iterator<Item = &NetworkMembership> {
        self.networks.iter().filter(|own| {
            self.tenant == other.tenant && other.networks.iter().any(|it| it.network == own.network)
        })
    }

    pub fn aliases_for(&self, peer: &Self) -> impl Iterator<Item = &String> {
        let shared = self.shared_with(peer).flat_map(|it| &it.aliases);
        self.aliases.iter().chain(shared)
    }

    /// Whether the service has a fixed address in any network.
    pub fn has_addresses(&self) -> bool {
        !self.addresses.is_empty() || self.networks.iter().any(|it| !it.addresses.is_empty())
    }

    pub fn addresses_for(&self, peer: &Self) -> impl Iterator<Item = &IpAddr> {
        let shared = self.shared_with(peer).flat_map(|it| &it.addresses);
        self.project_addresses_for(peer).iter().chain(shared)
    }

    /// No subnet bounds these addresses, so they must not divert the traffic of other projects.
    fn project_addresses_for(&self, peer: &Self) -> &[IpAddr] {
        if self.project == peer.project {
            &self.addresses
        } else {
            &[]
        }
    }

    /// Returns an address that both have in one network.
    pub fn common_address(&self, other: &Self) -> Option<IpAddr> {
        for own in self.shared_with(other) {
            let mut networks = other.networks.iter();
            let theirs = networks.find(|it| it.network == own.network)?;
            let taken = [other.project_addresses_for(self), &theirs.addresses[..]];

            let mut addresses = self
                .project_addresses_for(other)
                .iter()
                .chain(&own.addresses);
            let common = addresses.find(|it| taken.iter().any(|list| list.contains(it)));
            if common.is_some() {
                return common.copied();
            }
        }
        None
    }

    /// Returns the name that a link of this service calls `host`.
    pub fn link_target(&self, host: &str) -> Option<&str> {
        let mut links = self.networks.iter().flat_map(|it| &it.links);
        let (target, _) = links.find(|(_, alias)| alias == host)?;
        Some(target)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member_of(networks: &[&str]) -> PeerScope {
        let mut scope = PeerScope::default();
        for &network in networks {
            let mut membership = NetworkMembership::new(network);
            membership.aliases.push(network.into());
            membership.addresses.push([172, 20, 0, 2].into());
            scope.networks.push(membership);
        }
        scope
    }

    #[test]
    fn names_and_addresses_count_only_in_their_network() {
        let both = member_of(&["front", "back"]);
        let mut back = member_of(&["back"]);
        assert_eq!(Vec::from_iter(both.aliases_for(&back)), ["back"]);
        assert!(both.common_address(&back).is_some());
        assert_eq!(member_of(&["front"]).common_address(&back), None);
        back.tenant = 1;
        assert!(!both.is_peer_of(&back));
    }

    #[test]
    fn an_address_in_one_network_does_not_block_it_in_another() {
        let mut proxy = member_of(&["front", "back"]);
        let mut neighbour = proxy.clone();
        proxy.networks[1].addresses.clear();
        neighbour.networks[0].addresses.clear();
        assert_eq!(proxy.common_address(&neighbour), None);
    }
}
