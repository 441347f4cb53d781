//! The neighbour cache: IP to MAC addresses (RFC 826, RFC 4861).
//!
//! ARP and neighbour discovery share one table. An incomplete entry holds one pending packet. Unsolicited messages only
//! refresh existing entries, or use free or idle slots.
//!
//! Limits: `NEIGHBOURS_MAX` entries, of which `NEIGHBOURS_INCOMPLETE_MAX` may be incomplete. Beyond that the oldest
//! incomplete entry is evicted, since live hosts answer quickly.
//! Invariant: `keys[i]` is the hash of `entries[i]`.

use super::limits::{NEIGHBOURS_INCOMPLETE_MAX, NEIGHBOURS_MAX};
use alloc::vec::Vec;
use core::net::IpAddr;
use rayos_base::fixed::Table;
use rayos_base::metric::Usage;
use rayos_base::network_port::Offload;
use rayos_base::time::{Duration, Instant};
use rayos_base::token_bucket::TokenBucket;
use rayos_socket::packet_buffer::PacketBuffer;
use smoltcp::wire::EthernetAddress;

/// How long a confirmed entry stays reachable (RFC 4861 10).
const REACHABLE_TIME: Duration = Duration::from_secs(30);
/// The delay between using a stale entry and probing it.
const DELAY_FIRST_PROBE_TIME: Duration = Duration::from_secs(5);
/// The time between solicitations.
const RETRANS_TIMER: Duration = Duration::from_secs(1);
/// The maximum number of address resolutions started per second. A packet that would need another one is dropped.
const RESOLUTIONS_PER_S: u64 = 1_000;
/// The number of unanswered solicitations after which a neighbour counts as unreachable.
const SOLICITATIONS_MAX: u8 = 3;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NeighbourState {
    /// Being resolved by broadcast or multicast.
    Incomplete {
        attempts: u8,
        retry_at: Instant,
    },
    Reachable {
        until: Instant,
    },
    /// Usable but unconfirmed; the next packet moves it to `Delay`.
    Stale,
    /// In use; probing starts at `until`.
    Delay {
        until: Instant,
    },
    /// Being confirmed by unicast.
    Probe {
        attempts: u8,
        retry_at: Instant,
    },
}

impl NeighbourState {
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Incomplete { .. } => "incomplete",
            Self::Reachable { .. } => "reachable",
            Self::Stale => "stale",
            Self::Delay { .. } => "delay",
            Self::Probe { .. } => "probe",
        }
    }

    const fn deadline(&self) -> Option<Instant> {
        match *self {
            Self::Incomplete { retry_at, .. } | Self::Probe { retry_at, .. } => Some(retry_at),
            Self::Delay { until } => Some(until),
            Self::Reachable { .. } | Self::Stale => None,
        }
    }
}

/// A packet that waits for its next hop to be resolved.
#[derive(Debug)]
pub struct PendingPacket {
    pub buffer: PacketBuffer,
    pub offload: Offload,
}

#[derive(Debug)]
pub struct Neighbour {
    pub interface: usize,
    pub address: IpAddr,
    pub mac: EthernetAddress,
    pub state: NeighbourState,
    used_at: Option<Instant>,
    pub updated_at: Instant,
    pending: Option<PendingPacket>,
}

/// The result of looking up a packet's next hop.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NeighbourLookup {
    Known(EthernetAddress),
    /// The packet must wait. If `must_solicit` is set, the caller sends the first solicitation.
    Unknown {
        must_solicit: bool,
    },
    /// The table is full or the rate limit is exceeded; the packet must be dropped.
    Full,
}

/// The action to take when an entry's timer expires.
#[derive(Debug)]
pub enum NeighbourTimeout {
    /// Send a solicitation, to the whole link unless `unicast` is set.
    Solicit {
        interface: usize,
        address: IpAddr,
        unicast: Option<EthernetAddress>,
    },
    /// The neighbour did not answer; its pending packet is returned.
    Unreachable {
        interface: usize,
        address: IpAddr,
        pending: Option<PendingPacket>,
    },
}

/// A claim that an IP address belongs to a MAC address, taken from an ARP or neighbour discovery message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NeighbourClaim {
    pub interface: usize,
    pub address: IpAddr,
    pub mac: EthernetAddress,
    /// Whether the message replies to a solicitation.
    pub is_solicited: bool,
    /// Whether a new entry may be created.
    pub may_add: bool,
}

#[derive(Debug)]
pub struct NeighbourCache {
    keys: Vec<u64>,
    entries: Table<Neighbour, NEIGHBOURS_MAX>,
    seed: u64,
    refused: u64,
    /// The packet that was waiting for a neighbour whose entry has been evicted.
    displaced: Option<PendingPacket>,
    /// The rate limit for address resolution, which remote hosts can trigger for any address.
    resolution_limit: TokenBucket,
}

impl NeighbourCache {
    /// Creates an empty cache and allocates all of its memory.
    pub fn new(seed: u64) -> Self {
        Self {
            keys: Vec::with_capacity(NEIGHBOURS_MAX),
            entries: Table::default(),
            seed,
            refused: 0,
            displaced: None,
            resolution_limit: TokenBucket::new(RESOLUTIONS_PER_S, NEIGHBOURS_INCOMPLETE_MAX as u64),
        }
    }

    /// Looks up a next hop, and starts resolution if it is unknown.
    pub fn lookup(&mut self, now: Instant, interface: usize, address: IpAddr) -> NeighbourLookup {
        if let Some(entry) = self.find(interface, address) {
            entry.used_at = Some(now);
            return entry.on_used(now);
        }
        if self.resolution_limit.take(now, 1).is_err() {
            self.refused += 1;
            return NeighbourLookup::Full;
        }
        if self.incomplete_count() >= NEIGHBOURS_INCOMPLETE_MAX {
            self.refused += 1;
            self.evict_oldest_incomplete();
        }
        let state = NeighbourState::Incomplete {
            attempts: 1,
            retry_at: now + RETRANS_TIMER,
        };
        let mac = EthernetAddress([0; 6]);
        match self.add(now, interface, address, mac, state) {
            Some(entry) => {
                entry.used_at = Some(now);
                NeighbourLookup::Unknown { must_solicit: true }
            }
            None => NeighbourLookup::Full,
        }
    }

    /// Queues a packet until its neighbour is resolved; returns a displaced packet, if any.
    pub fn enqueue(
        &mut self,
        interface: usize,
        address: IpAddr,
        pending: PendingPacket,
    ) -> Option<PendingPacket> {
        let displaced = self.displaced.take();
        let before = match self.find(interface, address) {
            Some(entry) if entry.is_incomplete() => entry.pending.replace(pending),
            _ => Some(pending),
        };
        // A new entry has no packet yet, so at most one of `before` and `displaced` is set.
        before.or(displaced)
    }

    /// The MAC address of a resolved neighbour; never starts a resolution.
    pub fn cached_mac(
        &mut self,
        now: Instant,
        interface: usize,
        address: IpAddr,
    ) -> Option<EthernetAddress> {
        self.find(interface, address)?;
        match self.lookup(now, interface, address) {
            NeighbourLookup::Known(mac) => Some(mac),
            NeighbourLookup::Unknown { .. } | NeighbourLookup::Full => None,
        }
    }

    /// Whether the address has an incomplete entry.
    pub fn is_resolving(&mut self, interface: usize, address: IpAddr) -> bool {
        let entry = self.find(interface, address);
        entry.is_some_and(|entry| entry.is_incomplete())
    }

    /// Applies a claim; returns the pending packet if it can now be sent.
    pub fn on_claim(&mut self, now: Instant, claim: NeighbourClaim) -> Option<PendingPacket> {
        if !claim.mac.is_unicast() || claim.mac.0 == [0; 6] {
            return None;
        }
        if let Some(entry) = self.find(claim.interface, claim.address) {
            return entry.on_claim(now, &claim);
        }
        if claim.may_add {
            let interface = claim.interface;
            let address = claim.address;
            let state = NeighbourState::Stale;
            self.add(now, interface, address, claim.mac, state);
        }
        None
    }

    /// Returns the action for the next expired timer. Call this until it returns `None`.
    pub fn poll_timeout(&mut self, now: Instant) -> Option<NeighbourTimeout> {
        let is_due = |entry: &Neighbour| entry.state.deadline().is_some_and(|at| at <= now);
        let index = self.entries.iter().position(is_due)?;
        let entry = self.entries.get_mut(index)?;
        let interface = entry.interface;
        let address = entry.address;
        match entry.next_solicitation(now) {
            Some(unicast) => Some(NeighbourTimeout::Solicit {
                interface,
                address,
                unicast,
            }),
            None => self
                .remove(index)
                .map(|entry| NeighbourTimeout::Unreachable {
                    interface,
                    address,
                    pending: entry.pending,
                }),
        }
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        let entries = self.entries.iter();
        entries.filter_map(|entry| entry.state.deadline()).min()
    }

    /// Removes an arbitrary neighbour of the interface, and returns that neighbour's pending packet, if any. The outer
    /// `None` means that no neighbour is left.
    pub fn remove_one(&mut self, interface: usize) -> Option<Option<PendingPacket>> {
        let mut entries = self.entries.iter();
        let index = entries.position(|entry| entry.interface == interface)?;
        self.remove(index).map(|entry| entry.pending)
    }

    /// Removes a resolved neighbour, so that the next packet resolves its address again.
    pub fn forget(&mut self, interface: usize, address: IpAddr) {
        let is_match = |entry: &Neighbour| {
            entry.interface == interface && entry.address == address && !entry.is_incomplete()
        };
        let index = self.entries.iter().position(is_match);
        if let Some(index) = index {
            self.remove(index);
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = &Neighbour> {
        self.entries.iter()
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        visit(&self.entries.occupancy("NEIGHBOURS_MAX"));
        visit(
            &usage!(NEIGHBOURS_INCOMPLETE_MAX, used: self.incomplete_count(), refused: self.refused),
        );
    }

    fn incomplete_count(&self) -> usize {
        self.iter().filter(|entry| entry.is_incomplete()).count()
    }

    fn evict_oldest_incomplete(&mut self) {
        let entries = self.entries.iter().enumerate();
        let incomplete = entries.filter(|(_, entry)| entry.is_incomplete());
        let oldest = incomplete.min_by_key(|(_, entry)| entry.updated_at);
        if let Some((index, _)) = oldest {
            self.displaced = self.remove(index).and_then(|entry| entry.pending);
        }
    }

    fn find(&mut self, interface: usize, address: IpAddr) -> Option<&mut Neighbour> {
        let key = self.key(interface, address);
        let mut entries = self.keys.iter().zip(self.entries.iter_mut());
        let (_, entry) = entries.find(|(cached, entry)| {
            **cached == key && entry.interface == interface && entry.address == address
        })?;
        Some(entry)
    }

    /// Hashes an entry's identity for cheap comparison. The hash is seeded, so remote hosts cannot predict it.
    fn key(&self, interface: usize, address: IpAddr) -> u64 {
        let bits = match address {
            IpAddr::V4(address) => u128::from(address.to_bits()),
            IpAddr::V6(address) => address.to_bits(),
        };
        let mixed = (bits as u64 ^ self.seed).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let mixed = (mixed.rotate_left(29) ^ (bits >> 64) as u64 ^ interface as u64)
            .wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed ^ (mixed >> 32)
    }

    fn add(
        &mut self,
        now: Instant,
        interface: usize,
        address: IpAddr,
        mac: EthernetAddress,
        state: NeighbourState,
    ) -> Option<&mut Neighbour> {
        if self.entries.is_full() && !self.evict_idle(now) {
            self.refused += 1;
            return None;
        }
        let key = self.key(interface, address);
        let entry = Neighbour {
            interface,
            address,
            mac,
            state,
            used_at: None,
            updated_at: now,
            pending: None,
        };
        self.entries.push(entry).ok()?;
        self.keys.push(key);
        self.entries.last_mut()
    }

    /// Evicts the least recently used idle entry.
    fn evict_idle(&mut self, now: Instant) -> bool {
        let is_idle = |entry: &Neighbour| match entry.state {
            NeighbourState::Stale => true,
            NeighbourState::Reachable { until } => until <= now || entry.used_at.is_none(),
            _ => false,
        };
        let idle = self.entries.iter().enumerate();
        let idle = idle.filter(|(_, entry)| is_idle(entry));
        let oldest = idle.min_by_key(|(_, entry)| entry.used_at);
        let Some((index, _)) = oldest else {
            return false;
        };
        self.remove(index).is_some()
    }

    fn remove(&mut self, index: usize) -> Option<Neighbour> {
        let entry = self.entries.remove(index)?;
        self.keys.remove(index);
        Some(entry)
    }
}

impl Neighbour {
    /// Whether `mac` is still unknown.
    pub const fn is_incomplete(&self) -> bool {
        matches!(self.state, NeighbourState::Incomplete { .. })
    }

    fn on_used(&mut self, now: Instant) -> NeighbourLookup {
        match self.state {
            NeighbourState::Incomplete { .. } => {
                return NeighbourLookup::Unknown {
                    must_solicit: false,
                };
            }
            NeighbourState::Reachable { until } if now < until => {}
            NeighbourState::Reachable { .. } | NeighbourState::Stale => {
                let until = now + DELAY_FIRST_PROBE_TIME;
                self.state = NeighbourState::Delay { until };
            }
            NeighbourState::Delay { .. } | NeighbourState::Probe { .. } => {}
        }
        NeighbourLookup::Known(self.mac)
    }

    fn on_claim(&mut self, now: Instant, claim: &NeighbourClaim) -> Option<PendingPacket> {
        let is_unknown = self.is_incomplete();
        let is_soliciting = is_unknown || matches!(self.state, NeighbourState::Probe { .. });
        if self.mac != claim.mac && !is_unknown {
            // Claims can be spoofed, so do not accept a new MAC address at once. Probe the known one first, and resolve
            // the address again only if there is no answer.
            if !is_soliciting {
                self.state = NeighbourState::Delay { until: now };
            }
            return None;
        }
        self.mac = claim.mac;
        self.updated_at = now;
        if claim.is_solicited && is_soliciting {
            let until = now + REACHABLE_TIME;
            self.state = NeighbourState::Reachable { until };
        } else if is_unknown {
            self.state = NeighbourState::Stale;
        }
        self.pending.take()
    }

    /// Returns the target of the next solicitation, where `Some(None)` means the whole link. Returns `None` after the
    /// last attempt.
    fn next_solicitation(&mut self, now: Instant) -> Option<Option<EthernetAddress>> {
        match &mut self.state {
            NeighbourState::Incomplete { attempts, retry_at }
            | NeighbourState::Probe { attempts, retry_at }
                if *attempts < SOLICITATIONS_MAX =>
            {
                *attempts += 1;
                *retry_at = now + RETRANS_TIMER;
                Some((!self.is_incomplete()).then_some(self.mac))
            }
            NeighbourState::Delay { .. } => {
                self.state = NeighbourState::Probe {
                    attempts: 1,
                    retry_at: now + RETRANS_TIMER,
                };
                Some(Some(self.mac))
            }
            _ => None,
        }
    }
}
