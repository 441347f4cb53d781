//! Which host of a link has which hardware address (RFC 826, RFC 4861).
//!
//! One table for ARP and for neighbour discovery. An entry that is asked for holds
//! one packet that waits for the answer. What strangers say about themselves only
//! refreshes what we know, or takes the place of what nobody uses.
//!
//! Limits: `NEIGHBOURS_MAX`, of which `NEIGHBOURS_ASKED_MAX` may be unanswered: then the oldest
//! question gives way, for who is there answers within moments.
//! Invariants: `keys` holds the hash of the entry at the same place.

use alloc::vec::Vec;
use core::net::IpAddr;
use rayos_base::fixed::Table;
use rayos_base::limits::{NEIGHBOURS_ASKED_MAX, NEIGHBOURS_MAX};
use rayos_base::metric::Usage;
use rayos_base::network_port::Offload;
use rayos_base::time::{Duration, Instant};
use rayos_base::token_bucket::TokenBucket;
use rayos_socket::packet_buffer::PacketBuffer;
use smoltcp::wire::EthernetAddress;

/// How long an answer is believed without a new one (RFC 4861 10, REACHABLE_TIME).
const REACHABLE_TIME: Duration = Duration::from_secs(30);
/// How long somebody's traffic may confirm a stale entry before we ask.
const DELAY_FIRST_PROBE_TIME: Duration = Duration::from_secs(5);
/// Time between two questions.
const RETRANS_TIMER: Duration = Duration::from_secs(1);
/// New neighbours that are asked for; what is sent to further ones is lost.
const RESOLUTIONS_PER_S: u64 = 1_000;
/// Questions before a neighbour counts as silent.
const SOLICITATIONS_MAX: u8 = 3;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NeighbourState {
    /// Asked for, to all.
    Incomplete {
        attempts: u8,
        retry_at: Instant,
    },
    Reachable {
        until: Instant,
    },
    /// Believed, not confirmed; the next packet starts the delay.
    Stale,
    /// In use; asked for when nothing confirms it.
    Delay {
        until: Instant,
    },
    /// Asked for, directly.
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

/// A packet whose next hop is being asked for.
#[derive(Debug)]
pub struct PendingPacket {
    pub buffer: PacketBuffer,
    pub offload: Offload,
}

#[derive(Debug)]
struct Neighbour {
    interface: usize,
    address: IpAddr,
    mac: EthernetAddress,
    state: NeighbourState,
    used_at: Option<Instant>,
    updated_at: Instant,
    pending: Option<PendingPacket>,
}

/// A neighbour as tables show it.
#[derive(Clone, Copy, Debug)]
pub struct NeighbourView {
    pub interface: usize,
    pub address: IpAddr,
    pub mac: Option<EthernetAddress>,
    pub state: &'static str,
    pub updated_at: Instant,
}

/// What a packet to a neighbour needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NeighbourLookup {
    Known(EthernetAddress),
    /// The packet has to wait; `must_ask` says that nobody has asked yet.
    Unknown {
        must_solicit: bool,
    },
    /// There are too many questions; the packet is lost.
    Full,
}

/// What is to be done about a neighbour whose time has come.
#[derive(Debug)]
pub enum NeighbourTimeout {
    /// Ask all on the link, or the neighbour itself.
    Solicit {
        interface: usize,
        address: IpAddr,
        unicast: Option<EthernetAddress>,
    },
    /// It does not answer; the packet that waited is handed back.
    Unreachable {
        interface: usize,
        address: IpAddr,
        pending: Option<PendingPacket>,
    },
}

/// What somebody said about an address.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NeighbourClaim {
    pub interface: usize,
    pub address: IpAddr,
    pub mac: EthernetAddress,
    /// An answer to a question of ours.
    pub is_solicited: bool,
    /// May it make a new entry?
    pub may_add: bool,
}

#[derive(Debug)]
pub struct NeighbourCache {
    keys: Vec<u64>,
    entries: Table<Neighbour, NEIGHBOURS_MAX>,
    seed: u64,
    refused: u64,
    /// Of a question that gave way.
    displaced: Option<PendingPacket>,
    /// Strangers make us ask for whom they like, so questions are bounded.
    resolution_limit: TokenBucket,
}

impl NeighbourCache {
    /// Takes all the memory that it will ever use.
    pub fn new(seed: u64) -> Self {
        Self {
            keys: Vec::with_capacity(NEIGHBOURS_MAX),
            entries: Table::default(),
            seed,
            refused: 0,
            displaced: None,
            resolution_limit: TokenBucket::new(RESOLUTIONS_PER_S, NEIGHBOURS_ASKED_MAX as u64),
        }
    }

    /// Where to send a packet, and what is to be done if that is not known.
    pub fn lookup(&mut self, now: Instant, interface: usize, address: IpAddr) -> NeighbourLookup {
        if let Some(entry) = self.find(interface, address) {
            entry.used_at = Some(now);
            return entry.on_used(now);
        }
        if self.resolution_limit.take(now, 1).is_err() {
            self.refused += 1;
            return NeighbourLookup::Full;
        }
        if self.incomplete_count() >= NEIGHBOURS_ASKED_MAX {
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

    /// Keeps a packet until its neighbour answers; one that waited before is handed back.
    pub fn enqueue(
        &mut self,
        interface: usize,
        address: IpAddr,
        pending: PendingPacket,
    ) -> Option<PendingPacket> {
        let displaced = self.displaced.take();
        let before = match self.find(interface, address) {
            Some(entry) if matches!(entry.state, NeighbourState::Incomplete { .. }) => {
                entry.pending.replace(pending)
            }
            _ => Some(pending),
        };
        // A new question has no packet yet, so there is one of them at most.
        before.or(displaced)
    }

    /// The hardware address of a neighbour that has answered; nobody new is asked.
    pub fn cached(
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

    /// Is there a question about this address that nobody has answered?
    pub fn is_resolving(&mut self, interface: usize, address: IpAddr) -> bool {
        let entry = self.find(interface, address);
        entry.is_some_and(|entry| matches!(entry.state, NeighbourState::Incomplete { .. }))
    }

    /// Takes in what somebody said; hands out the packet that waited for it.
    pub fn on_claim(&mut self, now: Instant, claim: NeighbourClaim) -> Option<PendingPacket> {
        if !claim.mac.is_unicast() || claim.mac.0 == [0; 6] {
            return None;
        }
        if let Some(entry) = self.find(claim.interface, claim.address) {
            return entry.on_claim(now, &claim);
        }
        if claim.may_add {
            let (interface, address) = (claim.interface, claim.address);
            let state = NeighbourState::Stale;
            self.add(now, interface, address, claim.mac, state);
        }
        None
    }

    /// The next neighbour whose time has come; asked until there is none.
    pub fn poll_timeout(&mut self, now: Instant) -> Option<NeighbourTimeout> {
        let is_due = |entry: &Neighbour| entry.state.deadline().is_some_and(|at| at <= now);
        let index = self.entries.iter().position(is_due)?;
        let entry = self.entries.get_mut(index)?;
        let (interface, address) = (entry.interface, entry.address);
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

    /// Forgets a neighbour of the interface, any of them, and hands out what waited for it.
    pub fn remove_one(&mut self, interface: usize) -> Option<Option<PendingPacket>> {
        let mut entries = self.entries.iter();
        let index = entries.position(|entry| entry.interface == interface)?;
        self.remove(index).map(|entry| entry.pending)
    }

    pub fn visit(&self, visit: &mut dyn FnMut(&NeighbourView)) {
        for entry in self.entries.iter() {
            let is_known = !matches!(entry.state, NeighbourState::Incomplete { .. });
            visit(&NeighbourView {
                interface: entry.interface,
                address: entry.address,
                mac: is_known.then_some(entry.mac),
                state: entry.state.name(),
                updated_at: entry.updated_at,
            });
        }
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        visit(&self.entries.occupancy("NEIGHBOURS_MAX"));
        visit(&usage!(NEIGHBOURS_ASKED_MAX, used: self.incomplete_count(), refused: self.refused));
    }

    fn incomplete_count(&self) -> usize {
        let is_soliciting =
            |entry: &&Neighbour| matches!(entry.state, NeighbourState::Incomplete { .. });
        self.entries.iter().filter(is_soliciting).count()
    }

    fn evict_oldest_incomplete(&mut self) {
        let entries = self.entries.iter().enumerate();
        let incomplete =
            entries.filter(|(_, entry)| matches!(entry.state, NeighbourState::Incomplete { .. }));
        let oldest = incomplete.min_by_key(|(_, entry)| entry.updated_at);
        if let Some((index, _)) = oldest {
            self.displaced = self.remove(index).and_then(|entry| entry.pending);
        }
    }

    fn find(&mut self, interface: usize, address: IpAddr) -> Option<&mut Neighbour> {
        let key = self.key(interface, address);
        for (index, cached) in self.keys.iter().enumerate() {
            if *cached != key {
                continue;
            }
            let entry = self.entries.get(index)?;
            if entry.interface == interface && entry.address == address {
                return self.entries.get_mut(index);
            }
        }
        None
    }

    /// A number that is quick to compare and hard to choose for strangers.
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

    /// Gives up the stale entry that was not used for the longest time.
    fn evict_idle(&mut self, now: Instant) -> bool {
        let is_idle = |entry: &Neighbour| match entry.state {
            NeighbourState::Stale => true,
            NeighbourState::Reachable { until } => until <= now || entry.used_at.is_none(),
            _ => false,
        };
        let idle = self.entries.iter().enumerate();
        let idle = idle.filter(|(_, entry)| is_idle(entry));
        let oldest = idle.min_by_key(|(_, entry)| entry.used_at);
        match oldest.map(|(index, _)| index) {
            Some(index) => self.remove(index).is_some(),
            None => false,
        }
    }

    fn remove(&mut self, index: usize) -> Option<Neighbour> {
        let entry = self.entries.remove(index)?;
        self.keys.remove(index);
        Some(entry)
    }
}

impl Neighbour {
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
        let is_unknown = matches!(self.state, NeighbourState::Incomplete { .. });
        let is_soliciting = is_unknown || matches!(self.state, NeighbourState::Probe { .. });
        if self.mac != claim.mac && !is_unknown {
            // Anybody may claim an address. The one we know is asked first, and only
            // when it is silent, all are asked again: so a liar breaks no connection.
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

    /// Whom to ask; `None` when it was asked often enough.
    fn next_solicitation(&mut self, now: Instant) -> Option<Option<EthernetAddress>> {
        let retry_at = now + RETRANS_TIMER;
        match &mut self.state {
            NeighbourState::Incomplete {
                attempts,
                retry_at: next,
            } if *attempts < SOLICITATIONS_MAX => {
                *attempts += 1;
                *next = retry_at;
                Some(None)
            }
            NeighbourState::Probe {
                attempts,
                retry_at: next,
            } if *attempts < SOLICITATIONS_MAX => {
                *attempts += 1;
                *next = retry_at;
                Some(Some(self.mac))
            }
            NeighbourState::Delay { .. } => {
                self.state = NeighbourState::Probe {
                    attempts: 1,
                    retry_at,
                };
                Some(Some(self.mac))
            }
            _ => None,
        }
    }
}
