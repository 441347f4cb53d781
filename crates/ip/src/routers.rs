//! The routers of a link and what they announce (RFC 4861 6.3.4).
//!
//! Any host can claim to be a router, under any number of addresses. So each router's state is bounded, and a new
//! router evicts only one that has not answered a neighbour solicitation.
//!
//! Limits: `ROUTERS_MAX` routers, each with `ROUTER_PREFIXES_MAX` and `ROUTER_NAME_SERVERS_MAX`.
//!
//! In an advertisement (RFC 4861 4.2, RFC 8106 5.1), invalid prefixes and name servers are skipped. The hop limit is
//! ignored, since a low one would cut the node off.

use super::limits::{ROUTER_NAME_SERVERS_MAX, ROUTER_PREFIXES_MAX, ROUTERS_MAX};
use core::net::{IpAddr, Ipv6Addr};
use rayos_base::fixed::{Full, Vec};
use rayos_base::time::{Duration, Instant};
use rayos_socket::address::{Prefix, is_link_local, is_routable};
use smoltcp::wire::{
    EthernetAddress, Icmpv6Packet, NdiscOption, NdiscOptionType, NdiscPrefixInfoFlags,
};

/// The RDNSS option type, for which smoltcp has no variant.
const NAME_SERVERS: u8 = 25;
/// The maximum number of options in one message.
const OPTIONS_MAX: usize = 64;
const ADDRESS_BYTES: usize = 16;
/// The only prefix length used for autoconfiguration.
pub(crate) const SLAAC_PREFIX_LENGTH: u8 = 64;
/// The minimum length of an on-link prefix. A /32 is a whole provider's allocation, so a shorter prefix is implausible
/// for one link.
const ON_LINK_PREFIX_MIN: u8 = 32;
/// The IPv6 minimum MTU (RFC 8200 5); smaller advertised values are ignored.
const MTU_MIN: u32 = 1280;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct RouterPrefix {
    prefix: Prefix,
    is_on_link: bool,
    until: Option<Instant>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct NameServer {
    address: Ipv6Addr,
    until: Option<Instant>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Reachability {
    /// No neighbour solicitation has been sent yet.
    New,
    Solicited,
    Reachable,
}

#[derive(Debug)]
pub struct Router {
    address: Ipv6Addr,
    reachability: Reachability,
    advertised_at: Instant,
    /// The end of the router lifetime; `None` if it is not a default router.
    default_until: Option<Instant>,
    mtu: Option<u32>,
    /// The router's prefixes, with the most recently advertised one last.
    prefixes: Vec<RouterPrefix, ROUTER_PREFIXES_MAX>,
    name_servers: Vec<NameServer, ROUTER_NAME_SERVERS_MAX>,
}

impl Router {
    /// Whether the router advertises the prefix from which `address` was formed.
    pub fn advertises_prefix_of(&self, address: Ipv6Addr) -> bool {
        self.prefixes.iter().any(|known| {
            known.prefix.length == SLAAC_PREFIX_LENGTH && known.prefix.contains(IpAddr::V6(address))
        })
    }

    fn on_advertisement(&mut self, now: Instant, advertisement: &RouterAdvertisement) {
        self.advertised_at = now;
        if self.reachability != Reachability::Reachable {
            self.reachability = Reachability::New;
        }
        let lifetime = Duration::from_secs(u64::from(advertisement.router_seconds));
        self.default_until = (advertisement.router_seconds > 0).then(|| now + lifetime);
        self.mtu = advertisement.mtu;
        for announced in &advertisement.prefixes {
            let prefix = Prefix::new(IpAddr::V6(announced.address), announced.length).network();
            remove(&mut self.prefixes, |known| known.prefix == prefix);
            if announced.valid_seconds > 0 {
                let fresh = RouterPrefix {
                    prefix,
                    is_on_link: announced.is_on_link,
                    until: until(now, announced.valid_seconds),
                };
                push_newest(&mut self.prefixes, fresh);
            }
        }
        for &(address, seconds) in &advertisement.name_servers {
            remove(&mut self.name_servers, |known| known.address == address);
            if seconds > 0 {
                let until = until(now, seconds);
                push_newest(&mut self.name_servers, NameServer { address, until });
            }
        }
    }

    fn expire(&mut self, now: Instant) -> bool {
        let is_over = |until: Option<Instant>| until.is_some_and(|until| until <= now);
        let mut has_changed = is_over(self.default_until);
        if has_changed {
            self.default_until = None;
        }
        if remove(&mut self.prefixes, |known| is_over(known.until)) {
            has_changed = true;
        }
        if remove(&mut self.name_servers, |known| is_over(known.until)) {
            has_changed = true;
        }
        has_changed
    }

    fn is_useless(&self) -> bool {
        self.default_until.is_none() && self.prefixes.is_empty() && self.name_servers.is_empty()
    }
}

#[derive(Debug, Default)]
pub struct RouterList {
    known: Vec<Router, ROUTERS_MAX>,
}

impl RouterList {
    /// Applies an advertisement. Returns the router that was evicted to make space for the sender, if any. Fails if all
    /// slots hold reachable routers.
    pub fn on_advertisement(
        &mut self,
        now: Instant,
        address: Ipv6Addr,
        advertisement: &RouterAdvertisement,
    ) -> Result<Option<Router>, Full> {
        if let Some(router) = self.find(address) {
            router.on_advertisement(now, advertisement);
            return Ok(None);
        }

        let mut router = Router {
            address,
            reachability: Reachability::New,
            advertised_at: now,
            default_until: None,
            mtu: None,
            prefixes: Vec::new(),
            name_servers: Vec::new(),
        };
        router.on_advertisement(now, advertisement);
        if router.is_useless() {
            return Ok(None);
        }

        let displaced = if self.known.is_full() {
            Some(self.displace().ok_or(Full)?)
        } else {
            None
        };
        self.known.push(router)?;
        Ok(displaced)
    }

    /// Removes the unconfirmed router whose last advertisement is oldest.
    fn displace(&mut self) -> Option<Router> {
        let routers = self.known.iter().enumerate();
        let unproven = routers.filter(|(_, router)| router.reachability != Reachability::Reachable);
        let (index, _) = unproven.min_by_key(|(_, router)| router.advertised_at)?;
        self.known.remove(index)
    }

    /// Marks all routers as unconfirmed, since the link may have changed while it was down.
    pub fn reset_reachability(&mut self) {
        for router in self.known.iter_mut() {
            router.reachability = Reachability::New;
        }
    }

    /// The next router to send a neighbour solicitation to.
    pub fn next_to_solicit(&mut self) -> Option<Ipv6Addr> {
        let mut routers = self.known.iter_mut();
        let router = routers.find(|router| router.reachability == Reachability::New)?;
        router.reachability = Reachability::Solicited;
        Some(router.address)
    }

    /// Marks a solicited router as reachable; returns false for any other address.
    pub fn on_reachable(&mut self, address: Ipv6Addr) -> bool {
        if let Some(router) = self.find(address)
            && router.reachability == Reachability::Solicited
        {
            router.reachability = Reachability::Reachable;
            return true;
        }
        false
    }

    /// Marks a router as unconfirmed; returns whether it was reachable before.
    pub fn on_unreachable(&mut self, address: Ipv6Addr) -> bool {
        if let Some(router) = self.find(address)
            && router.reachability == Reachability::Reachable
        {
            router.reachability = Reachability::Solicited;
            return true;
        }
        false
    }

    /// Removes expired router information. Returns whether anything was removed.
    pub fn expire(&mut self, now: Instant) -> bool {
        let mut has_changed = false;
        for router in self.known.iter_mut() {
            if router.expire(now) {
                has_changed = true;
            }
        }
        let has_removed = remove(&mut self.known, Router::is_useless);
        has_removed || has_changed
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        let ends = self.known.iter().flat_map(|router| {
            let prefixes = router.prefixes.iter().filter_map(|known| known.until);
            let servers = router.name_servers.iter().filter_map(|known| known.until);
            router
                .default_until
                .into_iter()
                .chain(prefixes)
                .chain(servers)
        });
        ends.min()
    }

    /// Default routers, reachable ones first (RFC 4861 6.3.6).
    pub fn default_routers(&self) -> impl Iterator<Item = Ipv6Addr> {
        let routers = self.in_order();
        let defaults = routers.filter(|router| router.default_until.is_some());
        defaults.map(|router| router.address)
    }

    pub fn has_reachable_default(&self) -> bool {
        let mut routers = self.known.iter();
        routers.any(|router| {
            router.default_until.is_some() && router.reachability == Reachability::Reachable
        })
    }

    /// Networks whose hosts are on the link.
    pub fn on_link_prefixes(&self) -> impl Iterator<Item = Prefix> {
        let prefixes = self.known.iter().flat_map(|router| router.prefixes.iter());
        let on_link = prefixes.filter(|known| known.is_on_link);
        on_link.map(|known| known.prefix)
    }

    /// Name servers, those of reachable routers first.
    pub fn name_servers(&self) -> impl Iterator<Item = Ipv6Addr> {
        let servers = self
            .in_order()
            .flat_map(|router| router.name_servers.iter());
        servers.map(|known| known.address)
    }

    /// The lowest advertised MTU.
    pub fn mtu(&self) -> Option<u32> {
        self.known.iter().filter_map(|router| router.mtu).min()
    }

    /// Whether any router advertises the prefix from which `address` was formed.
    pub fn is_prefix_advertised(&self, address: Ipv6Addr) -> bool {
        self.known
            .iter()
            .any(|router| router.advertises_prefix_of(address))
    }

    pub fn get(&self, address: Ipv6Addr) -> Option<&Router> {
        self.known.iter().find(|router| router.address == address)
    }

    pub fn count(&self) -> usize {
        self.known.len()
    }

    fn find(&mut self, address: Ipv6Addr) -> Option<&mut Router> {
        let mut routers = self.known.iter_mut();
        routers.find(|router| router.address == address)
    }

    fn in_order(&self) -> impl Iterator<Item = &Router> {
        let of = |is_reachable: bool| {
            let routers = self.known.iter();
            routers.filter(move |router| {
                (router.reachability == Reachability::Reachable) == is_reachable
            })
        };
        of(true).chain(of(false))
    }
}

/// Appends an item, first removing the oldest one if the list is full.
fn push_newest<T, const N: usize>(list: &mut Vec<T, N>, item: T) {
    if list.is_full() {
        list.remove(0);
    }
    let pushed = list.push(item);
    invariant!(pushed.is_ok(), "the list is still full after eviction");
}

/// Removes the items that match. Returns whether there were any.
pub(super) fn remove<T, const N: usize>(
    list: &mut Vec<T, N>,
    is_unwanted: impl Fn(&T) -> bool,
) -> bool {
    let before = list.len();
    list.retain(|item| !is_unwanted(item));
    list.len() != before
}

/// Returns the time at which a lifetime of `seconds` ends. Returns `None` for `u32::MAX`, which means infinity.
pub(super) fn until(now: Instant, seconds: u32) -> Option<Instant> {
    (seconds != u32::MAX).then(|| now + Duration::from_secs(u64::from(seconds)))
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AdvertisedPrefix {
    pub address: Ipv6Addr,
    pub length: u8,
    pub is_on_link: bool,
    pub is_autonomous: bool,
    pub preferred_seconds: u32,
    pub valid_seconds: u32,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RouterAdvertisement {
    /// Router lifetime; 0 if the sender is not a default router.
    pub router_seconds: u16,
    pub mtu: Option<u32>,
    pub mac: Option<EthernetAddress>,
    /// The advertised prefixes. Those beyond the capacity are dropped.
    pub prefixes: Vec<AdvertisedPrefix, ROUTER_PREFIXES_MAX>,
    pub name_servers: Vec<(Ipv6Addr, u32), ROUTER_NAME_SERVERS_MAX>,
}

impl RouterAdvertisement {
    /// Parses an advertisement. Returns `None` if an option has zero length or extends past the message.
    pub fn parse(packet: &Icmpv6Packet<&[u8]>) -> Option<Self> {
        let mut advertisement = Self {
            router_seconds: packet.router_lifetime().secs() as u16,
            ..Self::default()
        };
        visit_options(packet.payload(), |option| advertisement.on_option(option))?;
        Some(advertisement)
    }

    fn on_option(&mut self, option: &NdiscOption<&[u8]>) {
        match option.option_type() {
            NdiscOptionType::SourceLinkLayerAddr => self.mac = link_layer_address(option),
            NdiscOptionType::Mtu if option.data_len() == 1 => {
                self.mtu = Some(option.mtu()).filter(|mtu| *mtu >= MTU_MIN);
            }
            NdiscOptionType::PrefixInformation if option.data_len() == 4 => {
                let prefix = parse_prefix(option);
                if is_routable(prefix.address) && (prefix.is_on_link || prefix.is_autonomous) {
                    // Excess prefixes could not be used anyway.
                    let _ = self.prefixes.push(prefix);
                }
            }
            NdiscOptionType::Unknown(NAME_SERVERS) => self.on_name_servers(option.data()),
            _ => {}
        }
    }

    /// Parses an RDNSS option. `data` excludes the type and length fields.
    fn on_name_servers(&mut self, data: &[u8]) {
        let [_, _, a, b, c, d, ref servers @ ..] = *data else {
            return;
        };
        let seconds = u32::from_be_bytes([a, b, c, d]);
        let (servers, rest) = servers.as_chunks::<ADDRESS_BYTES>();
        if !rest.is_empty() {
            return;
        }
        let servers = servers.iter().copied().map(Ipv6Addr::from);
        for server in servers.filter(|server| is_routable(*server) || is_link_local(*server)) {
            // Excess servers could not be used anyway.
            let _ = self.name_servers.push((server, seconds));
        }
    }
}

fn parse_prefix(option: &NdiscOption<&[u8]>) -> AdvertisedPrefix {
    let flags = option.prefix_flags();
    let length = option.prefix_len();
    let preferred_seconds = seconds(option.preferred_lifetime().secs());
    let valid_seconds = seconds(option.valid_lifetime().secs());
    AdvertisedPrefix {
        address: option.prefix(),
        length,
        is_on_link: flags.contains(NdiscPrefixInfoFlags::ON_LINK)
            && (ON_LINK_PREFIX_MIN..=128).contains(&length),
        // Apply the conditions for autoconfiguration from RFC 4862 5.5.3.
        is_autonomous: flags.contains(NdiscPrefixInfoFlags::ADDRCONF)
            && length == SLAAC_PREFIX_LENGTH
            && preferred_seconds <= valid_seconds,
        preferred_seconds,
        valid_seconds,
    }
}

fn seconds(seconds: u64) -> u32 {
    u32::try_from(seconds).unwrap_or(u32::MAX)
}

/// The hardware address of a link-layer option on Ethernet.
pub(crate) fn link_layer_address(option: &NdiscOption<&[u8]>) -> Option<EthernetAddress> {
    if option.data_len() != 1 {
        return None;
    }
    let bytes = option.data().get(..6)?;
    Some(EthernetAddress::from_bytes(bytes))
}

/// Calls `visit` for each option; `None` if one is malformed or there are too many.
pub(crate) fn visit_options(
    mut bytes: &[u8],
    mut visit: impl FnMut(&NdiscOption<&[u8]>),
) -> Option<()> {
    for _ in 0..OPTIONS_MAX {
        if bytes.is_empty() {
            return Some(());
        }
        let option = NdiscOption::new_checked(bytes).ok()?;
        let length = usize::from(option.data_len()) * 8;
        if length == 0 {
            return None;
        }
        visit(&option);
        bytes = bytes.get(length..)?;
    }
    None
}
