//! Network parameters from a server: routers, name servers, routes, MTU.

use crate::domain_names;
use crate::limits::{LEASE_ADDRESSES_MAX, LEASE_DOMAINS_MAX, LEASE_NAME_MAX, LEASE_ROUTES_MAX};
use crate::replies::{DhcpError, DhcpErrorCounts};
use crate::wire::{Options, Reader, code};
use core::fmt;
use core::net::Ipv4Addr;
use rayos_base::fixed::{Text, Vec};
use rayos_socket::address::is_host_address;

pub type LeaseAddresses = Vec<Ipv4Addr, LEASE_ADDRESSES_MAX>;
pub type LeaseName = Text<LEASE_NAME_MAX>;

/// The minimum MTU of a host (RFC 791); smaller values are treated as errors.
const MTU_MIN: u16 = 576;

/// A classless static route (RFC 3442); router 0.0.0.0 means on-link.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LeasedRoute {
    pub destination: Ipv4Addr,
    pub prefix: u8,
    pub router: Ipv4Addr,
}

impl fmt::Display for LeasedRoute {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{} ", self.destination, self.prefix)?;
        if self.router.is_unspecified() {
            f.write_str("on the link")
        } else {
            write!(f, "over {}", self.router)
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DhcpParameters {
    pub subnet_mask: Option<Ipv4Addr>,
    pub broadcast_address: Option<Ipv4Addr>,
    pub mtu: Option<u16>,
    pub routers: LeaseAddresses,
    pub name_servers: LeaseAddresses,
    pub time_servers: LeaseAddresses,
    pub routes: Vec<LeasedRoute, LEASE_ROUTES_MAX>,
    pub host_name: LeaseName,
    pub domain_name: LeaseName,
    pub search_domains: Vec<LeaseName, LEASE_DOMAINS_MAX>,
}

impl DhcpParameters {
    pub(crate) fn parse(options: &Options<'_>, errors: &mut DhcpErrorCounts) -> Self {
        let mut address = |code| options.array::<4>(code, errors).map(Ipv4Addr::from);
        let subnet_mask = address(code::SUBNET_MASK);
        let broadcast_address = address(code::BROADCAST_ADDRESS);
        let mtu = options.array(code::INTERFACE_MTU, errors);
        let mtu = mtu.map(u16::from_be_bytes);
        if mtu.is_some_and(|mtu| mtu < MTU_MIN) {
            errors.increment(DhcpError::Mtu);
        }
        Self {
            subnet_mask,
            broadcast_address,
            mtu: mtu.filter(|mtu| *mtu >= MTU_MIN),
            routers: addresses(options, code::ROUTERS, errors),
            name_servers: addresses(options, code::NAME_SERVERS, errors),
            time_servers: addresses(options, code::TIME_SERVERS, errors),
            routes: routes(options, errors),
            host_name: name(options, code::HOST_NAME, errors),
            domain_name: name(options, code::DOMAIN_NAME, errors),
            search_domains: search_domains(options, errors),
        }
    }
}

/// Converts bytes to text, replacing unprintable ones with `?`.
pub(crate) fn printable<const N: usize>(bytes: &[u8]) -> Text<N> {
    let mut text = Text::new();
    for byte in bytes.trim_ascii_end() {
        match *byte {
            b' '..=b'~' => text.push_truncated(char::from(*byte).encode_utf8(&mut [0; 4])),
            // Some servers NUL-terminate strings.
            0 => break,
            _ => text.push_truncated("?"),
        }
    }
    text
}

fn addresses(options: &Options<'_>, code: u8, errors: &mut DhcpErrorCounts) -> LeaseAddresses {
    let mut list = LeaseAddresses::new();
    let Some(value) = options.value(code, errors) else {
        return list;
    };
    let (chunks, rest) = value.as_chunks::<4>();
    if chunks.is_empty() || !rest.is_empty() {
        errors.increment(DhcpError::OptionLength);
        return list;
    }
    for chunk in chunks {
        let address = Ipv4Addr::from(*chunk);
        if !is_host_address(address) {
            errors.increment(DhcpError::ServerAddress);
        } else if !list.contains(&address) && list.push(address).is_err() {
            errors.increment(DhcpError::OptionCount);
        }
    }
    list
}

/// Reads a host or domain name from option `code`. Returns an empty name if the value is invalid.
fn name(options: &Options<'_>, code: u8, errors: &mut DhcpErrorCounts) -> LeaseName {
    let Some(value) = options.value(code, errors) else {
        return LeaseName::new();
    };
    let end = value.iter().position(|byte| *byte == 0);
    let bytes = &value[..end.unwrap_or(value.len())];
    let is_name = !bytes.is_empty() && bytes.iter().all(|byte| domain_names::is_name_byte(*byte));
    match core::str::from_utf8(bytes) {
        Ok(text) if is_name && text.len() <= LEASE_NAME_MAX => LeaseName::truncated(text),
        _ => {
            errors.increment(DhcpError::OptionText);
            LeaseName::new()
        }
    }
}

fn search_domains(
    options: &Options<'_>,
    errors: &mut DhcpErrorCounts,
) -> Vec<LeaseName, LEASE_DOMAINS_MAX> {
    let mut list = Vec::new();
    let value = options
        .value(code::DOMAIN_SEARCH, errors)
        .unwrap_or_default();
    for name in domain_names::parse(&value) {
        let pushed = name.and_then(|name| list.push(name).map_err(|_| DhcpError::OptionCount));
        if let Err(error) = pushed {
            errors.increment(error);
        }
    }
    list
}

/// Parses the classless routes. Each is a prefix length, the significant bytes of the prefix, and the router.
fn routes(
    options: &Options<'_>,
    errors: &mut DhcpErrorCounts,
) -> Vec<LeasedRoute, LEASE_ROUTES_MAX> {
    let mut list = Vec::new();
    let value = options.value(code::ROUTES, errors).unwrap_or_default();
    let mut reader = Reader::over(&value);
    while let Ok(prefix) = reader.u8() {
        let significant = reader.bytes(prefix.div_ceil(8).into());
        let (..=32, Ok(significant), Ok(router)) = (prefix, significant, reader.u32()) else {
            errors.increment(DhcpError::OptionLength);
            return list;
        };
        let mut destination = [0; 4];
        destination[..significant.len()].copy_from_slice(significant);
        let route = LeasedRoute {
            destination: Ipv4Addr::from(u32::from_be_bytes(destination) & mask_of(prefix)),
            prefix,
            router: Ipv4Addr::from(router),
        };
        if !route.router.is_unspecified() && !is_host_address(route.router) {
            errors.increment(DhcpError::ServerAddress);
        } else if list.push(route).is_err() {
            errors.increment(DhcpError::OptionCount);
        }
    }
    list
}

/// The netmask for a prefix length.
pub(crate) const fn mask_of(prefix: u8) -> u32 {
    match u32::MAX.checked_shl(32 - prefix as u32) {
        Some(mask) => mask,
        None => 0,
    }
}
