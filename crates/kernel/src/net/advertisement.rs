//! Parses router advertisements (RFC 4861 4.2, RFC 8106 5.1).
//!
//! Invalid prefixes and name servers are skipped. The hop limit is ignored, since a low one would cut the node off.

use crate::net::limits::{ROUTER_NAME_SERVERS_MAX, ROUTER_PREFIXES_MAX};
use core::net::Ipv6Addr;
use rayos_base::fixed::Vec;
use rayos_socket::address::{is_link_local, is_routable};
use smoltcp::wire::{
    EthernetAddress, Icmpv6Packet, NdiscOption, NdiscOptionType, NdiscPrefixInfoFlags,
};

/// The RDNSS option type, for which smoltcp has no variant.
const NAME_SERVERS: u8 = 25;
/// Maximum options per message. Each has at least 8 bytes, so the frame size is a bound too.
const OPTIONS_MAX: usize = 64;
const ADDRESS_BYTES: usize = 16;
/// The only prefix length used for autoconfiguration.
pub const SLAAC_PREFIX_LENGTH: u8 = 64;
/// A /32 is a whole provider's allocation; no link is larger.
const ON_LINK_PREFIX_MIN: u8 = 32;
/// The IPv6 minimum MTU (RFC 8200 5); smaller advertised values are ignored.
const MTU_MIN: u32 = 1280;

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
    /// Entries beyond the capacity are dropped.
    pub prefixes: Vec<AdvertisedPrefix, ROUTER_PREFIXES_MAX>,
    pub name_servers: Vec<(Ipv6Addr, u32), ROUTER_NAME_SERVERS_MAX>,
}

impl RouterAdvertisement {
    /// `None` when an option has no length or is longer than the message.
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

    /// `data` is the option after its type and length.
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
    let (flags, length) = (option.prefix_flags(), option.prefix_len());
    let (preferred_seconds, valid_seconds) = (
        seconds(option.preferred_lifetime().secs()),
        seconds(option.valid_lifetime().secs()),
    );
    AdvertisedPrefix {
        address: option.prefix(),
        length,
        is_on_link: flags.contains(NdiscPrefixInfoFlags::ON_LINK)
            && (ON_LINK_PREFIX_MIN..=128).contains(&length),
        // RFC 4862 5.5.3.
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
pub fn link_layer_address(option: &NdiscOption<&[u8]>) -> Option<EthernetAddress> {
    if option.data_len() != 1 {
        return None;
    }
    let bytes = option.data().get(..6)?;
    Some(EthernetAddress::from_bytes(bytes))
}

/// Calls `visit` for each option; `None` if one is malformed or there are too many.
pub fn visit_options(mut bytes: &[u8], mut visit: impl FnMut(&NdiscOption<&[u8]>)) -> Option<()> {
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
