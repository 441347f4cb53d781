//! The DHCP server of a network (RFC 2131).
//!
//! Limits: 253 leases, some of which are reserved for workloads. An unanswered offer expires after ten seconds.

use super::headers::{Mac, array_at};
use super::names::{DOMAIN, is_valid_label};
use super::{FabricDrop, SWITCH_PORTS_MAX};
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::Ipv4Addr;
use core::ops::Range;
use rayos_base::digest::sha256;
use rayos_base::time::{Duration, Instant};
use smoltcp::wire::DhcpPacket;

pub const SERVER_PORT: u16 = 67;
const LEASE_SECONDS: u32 = 3600;
const OFFER_TIMEOUT: Duration = Duration::from_secs(10);
const COOKIE: [u8; 4] = [99, 130, 83, 99];

const DISCOVER: u8 = 1;
const OFFER: u8 = 2;
const REQUEST: u8 = 3;
const DECLINE: u8 = 4;
const ACK: u8 = 5;
const NAK: u8 = 6;
const RELEASE: u8 = 7;

/// The DHCP option code for the subnet mask (RFC 2132).
const MASK: u8 = 1;
const ROUTER: u8 = 3;
const NAME_SERVER: u8 = 6;
const HOST_NAME: u8 = 12;
const DOMAIN_NAME: u8 = 15;
const MTU: u8 = 26;
const REQUESTED_ADDRESS: u8 = 50;
const LEASE_TIME: u8 = 51;
const MESSAGE_TYPE: u8 = 53;
const SERVER_ID: u8 = 54;
const END: u8 = 255;

pub struct ServerLease {
    /// The client's MAC address, or zero if a client has declined the IP address.
    pub mac: Mac,
    /// The host name; may be empty.
    pub name: String,
    pub is_bound: bool,
    pub expires: Instant,
}

pub struct LeasePool {
    server: Ipv4Addr,
    range: Range<u32>,
    /// The encoded options sent to every client.
    options: Vec<u8>,
    pub entries: BTreeMap<Ipv4Addr, ServerLease>,
}

fn add_option(message: &mut Vec<u8>, kind: u8, data: &[u8]) {
    message.extend([kind, data.len() as u8]);
    message.extend(data);
}

impl LeasePool {
    /// Creates a server that leases addresses from one /24 block of its subnet. `block` is the index of that block.
    pub(super) fn new(server: Ipv4Addr, length: u8, block: u8, network: &str, mtu: usize) -> Self {
        let hosts = u32::MAX >> length;
        let first = (server.to_bits() & !hosts) + (u32::from(block) << 8);
        let mut options = Vec::new();
        add_option(&mut options, LEASE_TIME, &LEASE_SECONDS.to_be_bytes());
        add_option(&mut options, MASK, &(!hosts).to_be_bytes());
        add_option(&mut options, ROUTER, &server.octets());
        add_option(&mut options, NAME_SERVER, &server.octets());
        add_option(
            &mut options,
            DOMAIN_NAME,
            alloc::format!("{network}.{DOMAIN}").as_bytes(),
        );
        add_option(&mut options, MTU, &(mtu as u16).to_be_bytes());
        Self {
            server,
            range: first + 2..first + hosts.min(255),
            options,
            entries: BTreeMap::new(),
        }
    }

    pub fn has_containers(&self) -> bool {
        self.entries
            .values()
            .any(|it| it.expires == Instant::FAR_FUTURE)
    }

    pub(super) fn lease_of(&self, mac: Mac) -> Option<(Ipv4Addr, &ServerLease)> {
        self.entries
            .iter()
            .find(|(_, it)| it.mac == mac)
            .map(|(address, it)| (*address, it))
    }

    pub fn find_by_name(&self, name: &str) -> Option<Ipv4Addr> {
        let mut leases = self.entries.iter();
        leases.find_map(|(address, it)| it.name.eq_ignore_ascii_case(name).then_some(*address))
    }

    /// Returns the destination and the reply, if any. `workload` overrides the client's host name option.
    pub fn respond(
        &mut self,
        now: Instant,
        from: Mac,
        workload: Option<&str>,
        message: &[u8],
    ) -> Result<Option<(Ipv4Addr, Vec<u8>)>, FabricDrop> {
        let packet = DhcpPacket::new_checked(message).map_err(|_| FabricDrop::Malformed)?;
        if !message.starts_with(&[1, 1, 6])
            || array_at(message, 236) != Some(COOKIE)
            || array_at(message, 28) != Some(from.bytes())
        {
            return Err(FabricDrop::Malformed);
        }

        let option = |kind| {
            packet
                .options()
                .find(|it| it.kind == kind)
                .map(|it| it.data)
        };
        let address_in = |kind| array_at::<4>(option(kind)?, 0).map(Ipv4Addr::from);

        let current = Some(packet.client_ip()).filter(|it| !it.is_unspecified());
        let requested = address_in(REQUESTED_ADDRESS).or(current);
        let known = self.lease_of(from).map(|(address, _)| address);
        let address = known
            .or_else(|| self.free_address(requested, workload.is_some()))
            .ok_or(FabricDrop::LeasesFull)?;

        let offer = ServerLease {
            mac: from,
            name: String::new(),
            is_bound: false,
            expires: now + OFFER_TIMEOUT,
        };
        let kind = match option(MESSAGE_TYPE) {
            _ if address_in(SERVER_ID).is_some_and(|it| it != self.server) => return Ok(None),
            Some([DISCOVER]) => {
                self.entries.entry(address).or_insert(offer);
                OFFER
            }
            Some([REQUEST]) if requested == Some(address) => {
                let claimed = option(HOST_NAME).and_then(|it| str::from_utf8(it).ok());
                self.bind(now, address, from, workload, claimed);
                ACK
            }
            Some([REQUEST]) => NAK,
            Some([kind @ (DECLINE | RELEASE)]) => {
                let was_leased = self.entries.remove(&address).is_some();
                if was_leased && *kind == DECLINE && self.has_spare() {
                    let expires = now + Duration::from_secs(600);
                    self.entries.insert(
                        address,
                        ServerLease {
                            mac: Mac(0),
                            expires,
                            ..offer
                        },
                    );
                }
                return Ok(None);
            }
            _ => return Ok(None),
        };

        let to = match current {
            Some(current) if kind == ACK => current,
            _ => Ipv4Addr::BROADCAST,
        };
        Ok(Some((to, self.reply(message, kind, address))))
    }

    /// Restores a saved lease with its full duration, because the client may keep using the address for that long.
    pub fn restore(&mut self, now: Instant, address: Ipv4Addr, mac: Mac) {
        if self.range.contains(&address.to_bits()) {
            self.bind(now, address, mac, None, None);
        }
    }

    /// Reserves a permanent lease for a container.
    pub fn reserve(&mut self, now: Instant, name: &str) -> Option<Ipv4Addr> {
        // Derive a MAC address from the name, so that it is stable across restarts. Use a multicast address, which no
        // real client can have.
        let [a, b, c, d, e, ..] = sha256(&[name.as_bytes()]);
        let mac = Mac::from_bytes([3, a, b, c, d, e]);
        let address = match self.lease_of(mac) {
            Some((address, _)) => address,
            None => self.free_address(None, true)?,
        };
        self.bind(now, address, mac, Some(name), None);
        self.entries.get_mut(&address)?.expires = Instant::FAR_FUTURE;
        Some(address)
    }

    fn has_spare(&self) -> bool {
        self.entries.len() + SWITCH_PORTS_MAX.min(self.range.len() / 4) < self.range.len()
    }

    fn free_address(&self, requested: Option<Ipv4Addr>, is_workload: bool) -> Option<Ipv4Addr> {
        if !is_workload && !self.has_spare() {
            return None;
        }
        let requested = requested.filter(|it| self.range.contains(&it.to_bits()));
        let mut candidates = requested
            .into_iter()
            .chain(self.range.clone().map(Ipv4Addr::from_bits));
        candidates.find(|it| !self.entries.contains_key(it))
    }

    fn bind(
        &mut self,
        now: Instant,
        address: Ipv4Addr,
        mac: Mac,
        workload: Option<&str>,
        claimed: Option<&str>,
    ) {
        self.entries.remove(&address);
        if let Some(other) = workload
            .and_then(|it| self.find_by_name(it))
            .and_then(|it| self.entries.get_mut(&it))
        {
            other.name.clear();
        }
        let claimed = claimed.filter(|it| is_valid_label(it) && self.find_by_name(it).is_none());
        let lease = ServerLease {
            mac,
            name: workload.or(claimed).unwrap_or_default().into(),
            is_bound: true,
            expires: now + Duration::from_secs(LEASE_SECONDS.into()),
        };
        self.entries.insert(address, lease);
    }

    fn reply(&self, request: &[u8], kind: u8, address: Ipv4Addr) -> Vec<u8> {
        // Copy the transaction ID, the flags and the client's addresses from the request.
        let mut reply = request[..34].to_vec();
        reply[0] = 2;
        reply[16..28].fill(0);
        reply.resize(236, 0);
        reply.extend(COOKIE);
        add_option(&mut reply, MESSAGE_TYPE, &[kind]);
        add_option(&mut reply, SERVER_ID, &self.server.octets());
        if kind != NAK {
            reply[16..20].copy_from_slice(&address.octets());
            reply.extend(&self.options);
        }
        reply.push(END);
        // Old clients reject shorter messages (RFC 1542, 2.1).
        reply.resize(reply.len().max(300), 0);
        reply
    }
}
