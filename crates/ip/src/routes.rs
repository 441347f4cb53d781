//! The routing table and the path MTU cache.
//!
//! The cache records the destinations whose path MTU is lower than the interface's MTU (RFC 1191, RFC 8201).

use super::limits::{PATH_MTUS_MAX, ROUTES_MAX};
use core::net::IpAddr;
use rayos_base::fixed::{Full, Table};
use rayos_base::metric::Usage;
use rayos_base::time::{Duration, Instant};
use rayos_socket::address::Prefix;

/// How long a path MTU is remembered. After this time, larger packets are tried again (RFC 1191 6.3).
const LIFETIME: Duration = Duration::from_secs(600);
/// The lowest path MTU used for IPv4, whatever an ICMP error reports (RFC 1191 3; for IPv6, see RFC 8200 5).
const IPV4_MTU_MIN: usize = 576;
const IPV6_MTU_MIN: usize = 1280;

named_enum! {
    /// The origin of a route.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum RouteSource {
        /// The prefix of a local address.
        Address => "address",
        Dhcp => "dhcp",
        /// A router advertisement.
        Router => "router",
        /// The configuration of this machine.
        Static => "static",
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RouteEntry {
    pub prefix: Prefix,
    /// The next hop, or `None` if the hosts of the prefix are on the link.
    pub gateway: Option<IpAddr>,
    pub interface: usize,
    pub source: RouteSource,
}

#[derive(Debug, Default)]
pub struct RouteTable {
    entries: Table<RouteEntry, ROUTES_MAX>,
}

impl RouteTable {
    /// Adds a route, unless one with the same prefix, gateway and interface exists.
    pub fn add(
        &mut self,
        interface: usize,
        prefix: Prefix,
        gateway: Option<IpAddr>,
        source: RouteSource,
    ) -> Result<(), Full> {
        let entry = RouteEntry {
            prefix: prefix.network(),
            gateway,
            interface,
            source,
        };
        let is_same = |known: &RouteEntry| {
            (known.prefix, known.gateway, known.interface)
                == (entry.prefix, entry.gateway, entry.interface)
        };
        if self.entries.iter().any(is_same) {
            return Ok(());
        }
        self.entries.push(entry)
    }

    pub fn remove_if(&mut self, mut is_unwanted: impl FnMut(&RouteEntry) -> bool) {
        self.entries.retain(|entry| !is_unwanted(entry));
    }

    /// Returns the route with the longest matching prefix, among the interfaces that `usable` accepts. The oldest route
    /// wins a tie.
    pub fn find(
        &self,
        destination: IpAddr,
        mut usable: impl FnMut(usize) -> bool,
    ) -> Option<RouteEntry> {
        let mut best: Option<RouteEntry> = None;
        for entry in self.entries.iter() {
            let is_longer = best.is_none_or(|best| entry.prefix.length > best.prefix.length);
            if is_longer && entry.prefix.contains(destination) && usable(entry.interface) {
                best = Some(*entry);
            }
        }
        best
    }

    pub fn iter(&self) -> impl Iterator<Item = &RouteEntry> {
        self.entries.iter()
    }

    pub fn usage(&self) -> Usage {
        self.entries.usage("ROUTES_MAX")
    }
}

#[derive(Debug)]
struct Path {
    to: IpAddr,
    mtu: usize,
    until: Instant,
}

#[derive(Debug, Default)]
pub struct PathMtuCache {
    /// The known paths in insertion order. The oldest is evicted first.
    paths: Table<Path, PATH_MTUS_MAX>,
}

impl PathMtuCache {
    /// Records the MTU from an ICMP error; returns the resulting path MTU.
    pub fn on_packet_too_big(&mut self, now: Instant, to: IpAddr, reported: usize) -> usize {
        let min = match to {
            IpAddr::V4(_) => IPV4_MTU_MIN,
            IpAddr::V6(_) => IPV6_MTU_MIN,
        };
        let mtu = reported.max(min);
        let until = now + LIFETIME;
        self.paths.retain(|path| now < path.until);
        let mut paths = self.paths.iter_mut();
        if let Some(path) = paths.find(|path| path.to == to) {
            // Never raise the MTU, so that a forged message cannot undo a genuine one.
            path.mtu = path.mtu.min(mtu);
            path.until = until;
            return path.mtu;
        }
        // Every entry has the same eviction priority, so a full table evicts its first entry.
        self.paths.push_evicting(Path { to, mtu, until }, |_| ());
        mtu
    }

    pub fn get(&self, now: Instant, to: IpAddr) -> Option<usize> {
        let path = self.paths.iter().find(|path| path.to == to)?;
        (now < path.until).then_some(path.mtu)
    }

    pub fn usage(&self) -> Usage {
        usage!(PATH_MTUS_MAX, used: self.paths.len()).evicting()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(routes: &mut RouteTable, address: &str, length: u8, nic: usize) -> Result<(), Full> {
        let prefix = Prefix::new(address.parse().unwrap(), length);
        routes.add(nic, prefix, None, RouteSource::Static)
    }

    #[test]
    fn the_longest_prefix_over_a_usable_interface_wins() {
        let mut routes = RouteTable::default();
        add(&mut routes, "0.0.0.0", 0, 1).unwrap();
        add(&mut routes, "10.0.2.15", 24, 1).unwrap();
        add(&mut routes, "10.0.2.128", 25, 2).unwrap();
        let find = |address: &str, down: usize| {
            let route = routes.find(address.parse().unwrap(), |index| index != down);
            route.map(|route| (route.interface, route.prefix.length))
        };
        assert_eq!(find("10.0.2.200", 9), Some((2, 25)));
        assert_eq!(find("10.0.2.200", 2), Some((1, 24)));
        assert_eq!(find("8.8.8.8", 9), Some((1, 0)));
        assert_eq!(find("8.8.8.8", 1), None);
        assert_eq!(find("2001::1", 9), None);
    }

    #[test]
    fn a_full_table_refuses_and_keeps_its_routes() {
        let mut routes = RouteTable::default();
        for index in 0..ROUTES_MAX {
            let prefix = std::format!("10.{}.{}.0", index / 256, index % 256);
            add(&mut routes, &prefix, 24, 1).unwrap();
            add(&mut routes, &prefix, 24, 1).unwrap();
        }
        assert_eq!(add(&mut routes, "11.0.0.0", 8, 1), Err(Full));
        assert_eq!(routes.usage().refused, Some(1));
        routes.remove_if(|entry| entry.prefix.contains("10.0.3.9".parse().unwrap()));
        assert_eq!(routes.iter().count(), ROUTES_MAX - 1);
    }

    #[test]
    fn a_path_mtu_only_decreases_and_expires() {
        let mut paths = PathMtuCache::default();
        let now = Instant::ZERO;
        let to = "192.0.2.1".parse().unwrap();
        assert_eq!(paths.on_packet_too_big(now, to, 1400), 1400);
        assert_eq!(paths.on_packet_too_big(now, to, 1450), 1400);
        assert_eq!(paths.on_packet_too_big(now, to, 0), IPV4_MTU_MIN);
        assert_eq!(paths.get(now, to), Some(IPV4_MTU_MIN));
        assert_eq!(paths.get(now + LIFETIME, to), None);
        assert_eq!(paths.on_packet_too_big(now + LIFETIME, to, 1400), 1400);
        for host in 0..200 {
            paths.on_packet_too_big(now, [192, 0, 3, host].into(), 1000);
        }
        assert_eq!(paths.get(now, [192, 0, 3, 199].into()), Some(1000));
        assert_eq!(paths.get(now, to), None);
    }
}
