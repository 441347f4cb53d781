//! An RFC 2131 DHCP server with optional faults.

use rayos_base::prng::Prng;
use rayos_base::time::{Duration, Instant};
use rayos_dhcp::{
    DhcpErrorCounts, DhcpMessage, DhcpMessageType, HEADER_BYTES, LEASE_INFINITE, MAGIC_COOKIE, code,
};
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

/// The subnet mask of the server's network.
const MASK: Ipv4Addr = Ipv4Addr::new(255, 255, 255, 0);
/// Minimum reply delay.
const ANSWER_TIME: Duration = Duration::from_millis(2);

pub struct DhcpServer {
    pub hardware_address: [u8; 6],
    pub address: Ipv4Addr,
    pub fault: Option<Fault>,
    pub lease_seconds: u32,
    pub mtu: Option<u16>,
    /// Whether the server advertises itself as a time server.
    pub has_time: bool,
    /// The fixed addresses of clients, by their MAC addresses.
    pub reservations: BTreeMap<[u8; 6], Ipv4Addr>,
    /// Last octets of the addresses to lease. The others are those of `address`.
    pool: std::ops::Range<u8>,
    bindings: BTreeMap<Vec<u8>, Binding>,
    declined: BTreeSet<Ipv4Addr>,
    /// Types of the messages received, in order.
    pub received: Vec<DhcpMessageType>,
    prng: Prng,
}

/// An address leased or offered to a client.
#[derive(Clone, Copy, Debug)]
pub struct Binding {
    pub address: Ipv4Addr,
    /// When the lease expires, or `None` for an offer that has not been requested yet.
    pub until: Option<Instant>,
}

/// A message on its way to a client.
pub struct DhcpReply {
    pub after: Duration,
    pub message: Vec<u8>,
    /// The destination MAC address; `None` for broadcast.
    pub to: Option<[u8; 6]>,
}

impl DhcpServer {
    /// Creates server 10.1.0.`number`, with its own address pool.
    pub fn new(number: u8, seed: u64) -> Self {
        Self {
            hardware_address: [0x02, 0xd0, 0, 0, 0, number],
            address: Ipv4Addr::new(10, 1, 0, number),
            fault: None,
            lease_seconds: 3600,
            mtu: None,
            has_time: false,
            reservations: BTreeMap::new(),
            pool: number * 20..number * 20 + 20,
            bindings: BTreeMap::new(),
            declined: BTreeSet::new(),
            received: Vec::new(),
            prng: Prng::new(seed),
        }
    }

    /// The binding of the client with that identifier.
    pub fn binding(&self, client_id: &[u8]) -> Option<Binding> {
        self.bindings.get(client_id).copied()
    }

    /// Forgets all clients, as if the server had lost its disk.
    pub fn clear_bindings(&mut self) {
        self.bindings.clear();
    }

    /// Handles a message and returns the reply, if any.
    pub fn receive(&mut self, now: Instant, bytes: &[u8], is_broadcast: bool) -> Option<DhcpReply> {
        let request = DhcpMessage::parse(bytes, &mut DhcpErrorCounts::default()).ok()?;
        if request.kind.is_from_server() {
            return None;
        }
        self.received.push(request.kind);
        let is_renewal = request.kind == DhcpMessageType::Request && !is_broadcast;
        match self.fault {
            Some(Fault::Silent) => return None,
            Some(Fault::IgnoresRenewals) if is_renewal => return None,
            _ => {}
        }
        let mut reply = match request.kind {
            DhcpMessageType::Discover => self.offer(now, &request)?,
            DhcpMessageType::Request => self.acknowledge(now, &request)?,
            DhcpMessageType::Inform => self.describe(DhcpMessageType::Ack, &request),
            DhcpMessageType::Decline => {
                self.bindings.remove(&request.client_id[..]);
                self.declined.extend(request.requested_address);
                return None;
            }
            DhcpMessageType::Release => {
                self.bindings.remove(&request.client_id[..]);
                return None;
            }
            _ => return None,
        };
        self.send(&request, &mut reply)
    }

    fn send(&mut self, request: &DhcpMessage, reply: &mut DhcpMessage) -> Option<DhcpReply> {
        let mut message = vec![0; 1024];
        let mut after = ANSWER_TIME;
        if let Some(fault) = self.fault {
            fault.alter_reply(reply);
            if let Fault::Slow(late) = fault {
                after = late;
            }
        }
        let length = reply.emit(&mut message).ok()?;
        message.truncate(length);
        if let Some(fault) = self.fault {
            fault.corrupt_reply(&mut message, &mut self.prng);
        }
        let is_to_all = request.is_broadcast || reply.kind == DhcpMessageType::Nak;
        let to = (!is_to_all).then_some(request.hardware_address);
        Some(DhcpReply { after, message, to })
    }

    fn offer(&mut self, now: Instant, request: &DhcpMessage) -> Option<DhcpMessage> {
        let address = self.pick(now, request)?;
        let known = self.bindings.get(&request.client_id[..]);
        let until = known.and_then(|known| known.until);
        self.bindings
            .insert(request.client_id.to_vec(), Binding { address, until });
        Some(self.lease(DhcpMessageType::Offer, request, address))
    }

    fn acknowledge(&mut self, now: Instant, request: &DhcpMessage) -> Option<DhcpMessage> {
        if request.server.is_some_and(|server| server != self.address) {
            // The client has chosen another server.
            self.bindings.remove(&request.client_id[..]);
            return None;
        }

        let is_selecting = request.server.is_some();
        let is_known = self.bindings.contains_key(&request.client_id[..]);
        let wanted = request.requested_address.unwrap_or(request.client_address);
        match self.fault {
            Some(Fault::OffersOnly) => return None,
            Some(Fault::NakStorm) => return Some(self.nak(request)),
            _ => {}
        }

        if !is_known
            && !is_selecting
            && self.is_mine(wanted)
            && !self.is_taken(now, wanted, request)
        {
            // Restore a forgotten binding.
            let address = wanted;
            let until = None;
            self.bindings
                .insert(request.client_id.to_vec(), Binding { address, until });
        }

        let Some(binding) = self.bindings.get(&request.client_id[..]) else {
            // The address may belong to another server. In that case, this server must not reply (RFC 2131, 4.3.2).
            return if self.is_mine(wanted) {
                Some(self.nak(request))
            } else {
                None
            };
        };
        let mut address = binding.address;
        if address != wanted {
            return Some(self.nak(request));
        }

        if self.fault == Some(Fault::AcksOtherAddress) && is_selecting {
            self.bindings.remove(&request.client_id[..]);
            address = self.free(now, request, Some(wanted))?;
        }

        let until = Some(now + Duration::from_secs(self.lease_seconds.into()));
        self.bindings
            .insert(request.client_id.to_vec(), Binding { address, until });
        Some(self.lease(DhcpMessageType::Ack, request, address))
    }

    fn lease(
        &self,
        kind: DhcpMessageType,
        request: &DhcpMessage,
        address: Ipv4Addr,
    ) -> DhcpMessage {
        DhcpMessage {
            your_address: address,
            lease_seconds: Some(self.lease_seconds),
            ..self.describe(kind, request)
        }
    }

    fn describe(&self, kind: DhcpMessageType, request: &DhcpMessage) -> DhcpMessage {
        let mut repr = DhcpMessage::new(kind, request.transaction, request.hardware_address);
        repr.server = Some(self.address);
        repr.is_broadcast = request.is_broadcast;
        repr.parameters.subnet_mask = Some(MASK);
        repr.parameters.mtu = self.mtu;
        let lists = [
            &mut repr.parameters.routers,
            &mut repr.parameters.name_servers,
        ];
        for list in lists {
            let pushed = list.push(self.address);
            assert!(pushed.is_ok(), "an empty list has room");
        }
        if self.has_time {
            let pushed = repr.parameters.time_servers.push(self.address);
            assert!(pushed.is_ok(), "an empty list has room");
        }
        repr.parameters.domain_name.push_truncated("sim.test");
        repr
    }

    fn nak(&self, request: &DhcpMessage) -> DhcpMessage {
        let mut repr = DhcpMessage::new(
            DhcpMessageType::Nak,
            request.transaction,
            request.hardware_address,
        );
        repr.server = Some(self.address);
        repr
    }

    /// Chooses the address to offer. Prefers a reservation, then the client's previous address, then the requested
    /// address, and then any free address.
    fn pick(&mut self, now: Instant, request: &DhcpMessage) -> Option<Ipv4Addr> {
        if let Some(address) = self.reservations.get(&request.hardware_address) {
            return Some(*address);
        }
        if let Some(binding) = self.bindings.get(&request.client_id[..]) {
            return Some(binding.address);
        }
        let wanted = request
            .requested_address
            .filter(|wanted| self.is_mine(*wanted));
        wanted
            .filter(|wanted| !self.is_taken(now, *wanted, request))
            .or_else(|| self.free(now, request, None))
    }

    fn free(
        &self,
        now: Instant,
        request: &DhcpMessage,
        except: Option<Ipv4Addr>,
    ) -> Option<Ipv4Addr> {
        let [a, b, c, _] = self.address.octets();
        let mut addresses = self.pool.clone().map(|last| Ipv4Addr::new(a, b, c, last));
        addresses.find(|address| Some(*address) != except && !self.is_taken(now, *address, request))
    }

    fn is_mine(&self, address: Ipv4Addr) -> bool {
        let [a, b, c, last] = address.octets();
        self.address.octets().starts_with(&[a, b, c]) && self.pool.contains(&last)
    }

    fn is_taken(&self, now: Instant, address: Ipv4Addr, request: &DhcpMessage) -> bool {
        let is_of_other = self.bindings.iter().any(|(client, binding)| {
            let is_over = binding.until.is_some_and(|until| until <= now);
            binding.address == address && !is_over && client[..] != request.client_id[..]
        });
        is_of_other || self.declined.contains(&address)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    Silent,
    /// Replies after this delay.
    Slow(Duration),
    /// Sends offers, but never acknowledges a request.
    OffersOnly,
    /// Sends offers, but refuses every request.
    NakStorm,
    WrongTransaction,
    WrongHardwareAddress,
    /// Acknowledges in the name of another server.
    WrongServer,
    NoServer,
    NoMessageType,
    /// The last option extends past the end of the message.
    TruncatedOptions,
    /// `file` and `sname` contain overload options that refer to each other.
    OverloadLoop,
    /// Sends every option twice. Clients concatenate repeated options, so each value has twice its normal length.
    DoubledOptions,
    /// Random bytes after a valid header.
    Noise,
    Shortened,
    LeaseSeconds(u32),
    NoLeaseTime,
    /// Sets the renewal time (T1) after the lease's expiry, and the rebinding time (T2) before T1.
    AbsurdTimers,
    Address(Ipv4Addr),
    BadMask,
    /// Acknowledges a different address from the one offered.
    AcksOtherAddress,
    /// Ignores unicast renewals, but answers broadcasts.
    IgnoresRenewals,
    /// Gives a router outside of the subnet.
    RouterOutside,
}

impl Fault {
    pub const LEASES: [Self; 3] = [
        Self::LeaseSeconds(0),
        Self::LeaseSeconds(1),
        Self::LeaseSeconds(LEASE_INFINITE),
    ];

    /// All faults, with edge-case parameters.
    pub fn all() -> Vec<Self> {
        let mut all = vec![
            Self::Silent,
            Self::Slow(Duration::from_secs(3)),
            Self::Slow(Duration::from_secs(20)),
            Self::OffersOnly,
            Self::NakStorm,
            Self::WrongTransaction,
            Self::WrongHardwareAddress,
            Self::WrongServer,
            Self::NoServer,
            Self::NoMessageType,
            Self::TruncatedOptions,
            Self::OverloadLoop,
            Self::DoubledOptions,
            Self::Noise,
            Self::Shortened,
            Self::NoLeaseTime,
            Self::AbsurdTimers,
            Self::BadMask,
            Self::AcksOtherAddress,
            Self::IgnoresRenewals,
            Self::RouterOutside,
        ];

        all.extend(Self::LEASES);
        all.extend(
            [
                [0, 0, 0, 0],
                [127, 0, 0, 1],
                [224, 0, 0, 1],
                [255, 255, 255, 255],
                [10, 1, 0, 0],
                [10, 1, 0, 255],
            ]
            .map(|octets| Self::Address(Ipv4Addr::from(octets))),
        );
        all
    }

    /// Alters a reply before it is encoded.
    pub fn alter_reply(self, repr: &mut DhcpMessage) {
        let is_lease = repr.kind != DhcpMessageType::Nak;
        match self {
            Self::WrongTransaction => repr.transaction ^= 0x0101_0101,
            Self::WrongHardwareAddress => repr.hardware_address[5] ^= 0xff,
            Self::WrongServer if repr.kind == DhcpMessageType::Ack => {
                repr.server = Some(Ipv4Addr::new(10, 1, 0, 99));
            }
            Self::NoServer => repr.server = None,
            Self::LeaseSeconds(seconds) if is_lease => repr.lease_seconds = Some(seconds),
            Self::NoLeaseTime => repr.lease_seconds = None,
            Self::AbsurdTimers if is_lease => {
                repr.renew_seconds = repr.lease_seconds.map(|seconds| seconds.saturating_mul(2));
                repr.rebind_seconds = Some(1);
            }
            Self::Address(address) if is_lease => repr.your_address = address,
            Self::BadMask => repr.parameters.subnet_mask = Some(Ipv4Addr::new(255, 0, 255, 0)),
            Self::RouterOutside => {
                let outside = Ipv4Addr::new(192, 168, 77, 1);
                repr.parameters.routers.clear();
                let pushed = repr.parameters.routers.push(outside);
                assert!(pushed.is_ok(), "an empty list has room");
            }
            _ => {}
        }
    }

    /// Corrupts an encoded reply.
    pub fn corrupt_reply(self, message: &mut Vec<u8>, prng: &mut Prng) {
        match self {
            Self::NoMessageType => hide(message, code::MESSAGE_TYPE),
            Self::TruncatedOptions => {
                message.truncate(find(message, code::END));
                message.extend([code::DOMAIN_NAME, 200, b'x']);
            }
            Self::OverloadLoop => overload_fields(message),
            Self::DoubledOptions => {
                let options = message[HEADER_BYTES..].to_vec();
                message.truncate(find(message, code::END));
                message.extend(options);
            }
            Self::Noise => {
                prng.fill(&mut message[44..]);
                message[236..240].copy_from_slice(&MAGIC_COOKIE);
            }
            Self::Shortened => message.truncate(prng.below(message.len() as u64) as usize),
            _ => {}
        }
    }
}

/// Replaces one option with padding.
fn hide(message: &mut [u8], wanted: u8) {
    let at = find(message, wanted);
    if let Some([_, length]) = message.get(at..at + 2) {
        let end = at + 2 + usize::from(*length);
        message[at..end].fill(code::PAD);
    }
}

/// Returns the offset of option `wanted` in a valid message. If the option is absent, returns the offset at which the
/// options end.
fn find(message: &[u8], wanted: u8) -> usize {
    let mut at = HEADER_BYTES;
    while at + 1 < message.len() && message[at] != wanted {
        at += match message[at] {
            code::PAD => 1,
            code::END => break,
            _ => 2 + usize::from(message[at + 1]),
        };
    }
    at
}

/// Fills `sname` and `file` with overload options that name both fields.
fn overload_fields(message: &mut Vec<u8>) {
    let overload = [code::OVERLOAD, 1, 3];
    for field in [44..108, 108..236] {
        message[field].as_chunks_mut().0.fill(overload);
    }
    // The 3-byte options leave one byte of `sname` (64 bytes) and two of `file` (128 bytes) unfilled.
    message[107] = code::END;
    message[234..236].fill(code::END);
    message.splice(HEADER_BYTES..HEADER_BYTES, overload);
}
