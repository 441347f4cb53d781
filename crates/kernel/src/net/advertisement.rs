//! Parses router advertisements (RFC 4861 4.2, RFC 8106 5.1).
//!
//! Prefixes and name servers that cannot be what they are said to be are left out here.
//! The hop limit is ignored: a low one would cut us off.

use core::net::Ipv6Addr;
use rayos_base::fixed::Vec;
use rayos_base::limits::{ROUTER_NAME_SERVERS_MAX, ROUTER_PREFIXES_MAX};
use rayos_socket::address::{is_link_local, is_routable};
use smoltcp::wire::{
    EthernetAddress, Icmpv6Packet, NdiscOption, NdiscOptionType, NdiscPrefixInfoFlags,
};

/// The option with name servers, which smoltcp knows by its number only.
const NAME_SERVERS: u8 = 25;
/// Options of one message; each is 8 bytes at least, so a frame bounds them, too.
const OPTIONS_MAX: usize = 64;
/// Reserved bytes and lifetime in front of the servers, and each server.
const NAME_SERVERS_START: usize = 6;
const ADDRESS_BYTES: usize = 16;
/// Addresses are made from prefixes of this length only.
pub const SLAAC_PREFIX_LENGTH: u8 = 64;
/// A provider gets no more than such a network; no link has a larger one.
const ON_LINK_PREFIX_MIN: u8 = 32;
/// No router may ask for packets below what IPv6 promises (RFC 8200 5).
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
    /// How long it is a default router; 0 when it is none.
    pub router_seconds: u16,
    pub mtu: Option<u32>,
    pub mac: Option<EthernetAddress>,
    /// What is more than we could use is left out.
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
                    // A list that is full has all that we could use.
                    let _ = self.prefixes.push(prefix);
                }
            }
            NdiscOptionType::Unknown(NAME_SERVERS) => self.on_name_servers(option.data()),
            _ => {}
        }
    }

    /// `data` is the option behind its type and length.
    fn on_name_servers(&mut self, data: &[u8]) {
        let Some((head, servers)) = data.split_at_checked(NAME_SERVERS_START) else {
            return;
        };
        let [_, _, a, b, c, d] = *head else {
            return;
        };
        let seconds = u32::from_be_bytes([a, b, c, d]);
        let (servers, rest) = servers.as_chunks::<ADDRESS_BYTES>();
        if !rest.is_empty() {
            return;
        }
        let servers = servers.iter().copied().map(Ipv6Addr::from);
        for server in servers.filter(|server| is_routable(*server) || is_link_local(*server)) {
            // As with prefixes.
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

/// Options one after the other; `None` when one is cut off.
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
