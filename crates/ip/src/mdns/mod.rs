//! Multicast DNS (RFC 6762): claims `NAME.local`, and answers for it.
//!
//! A node without a configured name stays silent until its default name is queried. Invariants: no query is answered
//! until three probes have met no conflict; a link gets at most one multicast answer per second, or four while other
//! hosts probe.

pub mod message;
#[cfg(test)]
mod tests;

use self::message::{MdnsMessage, Record, TTL_SECS, address_record};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::IpAddr;
use rayos_base::prng::Prng;
use rayos_base::sort::IndirectSort;
use rayos_base::time::{Duration, Instant};
use rayos_dns::{DnsQuestion, DnsRecordType, DnsVerdict, DomainName};

pub const PORT: u16 = 5353;
const PROBES: u8 = 3;
const ANNOUNCEMENTS: u8 = 2;
const PROBE_INTERVAL: Duration = Duration::from_millis(250);
const SECOND: Duration = Duration::from_secs(1);
/// After this many consecutive conflicts, probing is rate-limited (8.1).
const CONFLICTS_BEFORE_BACKOFF: u32 = 15;
const CONFLICT_BACKOFF: Duration = Duration::from_secs(5);
/// A short TTL for legacy resolvers, which receive no announcements (6.7).
const LEGACY_TTL_SECS: u32 = 10;

counters! {
    /// Multicast DNS counters.
    pub struct Counters: "mdns" {
        /// Probes sent to check that no other host uses the node's name.
        probes,
        /// Answers and announcements of the node's name.
        answers,
        /// Name conflicts with another host.
        conflicts,
        /// Messages that could not be parsed.
        malformed,
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MdnsState {
    Silent,
    /// The number of probes sent, and the time of the next step.
    Probing(u8, Instant),
    /// The number of announcements sent, and the time of the next one.
    Claimed(u8, Instant),
}

struct Link {
    interface: usize,
    addresses: Vec<IpAddr>,
    answered_at: Option<Instant>,
    answer_at: Option<Instant>,
}

impl Link {
    fn records(&self) -> Vec<Record> {
        let mut records: Vec<_> = self.addresses.iter().map(address_record).collect();
        records.sort_indirect();
        records
    }
}

pub struct MdnsResponder {
    pub name: DomainName,
    pub state: MdnsState,
    pub counters: Counters,
    /// The first label of the preferred name. After a conflict, `-` and `number` are appended to it.
    label: String,
    number: u32,
    conflicts_in_a_row: u32,
    links: Vec<Link>,
    prng: Prng,
}

impl MdnsResponder {
    /// Creates a responder for `label.local`. If `is_eager`, it claims the name without waiting for a query.
    pub fn new(label: &str, is_eager: bool, seed: u64) -> Self {
        Self {
            name: DomainName::parse(&format!("{label}.local")).unwrap_or(DomainName::root()),
            state: if is_eager {
                MdnsState::Probing(0, Instant::ZERO)
            } else {
                MdnsState::Silent
            },
            counters: Counters::default(),
            label: label.to_ascii_lowercase(),
            number: 1,
            conflicts_in_a_row: 0,
            links: Vec::new(),
            prng: Prng::new(seed),
        }
    }

    /// The name, if it is currently claimed.
    pub fn claimed_name(&self) -> Option<&str> {
        matches!(self.state, MdnsState::Claimed(..)).then(|| self.name.as_str())
    }

    /// Sets the addresses, grouped by interface. A change may mean a new network, so it restarts probing.
    pub fn set_addresses(
        &mut self,
        now: Instant,
        all: impl Iterator<Item = (usize, IpAddr)> + Clone,
    ) {
        let known = self
            .links
            .iter()
            .flat_map(|link| link.addresses.iter().map(|it| (link.interface, *it)));
        if known.eq(all.clone()) {
            return;
        }
        self.links.clear();
        for (interface, address) in all {
            match self.links.last_mut().filter(|it| it.interface == interface) {
                Some(link) => link.addresses.push(address),
                None => self.links.push(Link {
                    interface,
                    addresses: [address].into(),
                    answered_at: None,
                    answer_at: None,
                }),
            }
        }
        if self.state != MdnsState::Silent {
            self.start_probing(now);
        }
    }

    fn start_probing(&mut self, earliest: Instant) {
        let pause = if self.conflicts_in_a_row < CONFLICTS_BEFORE_BACKOFF {
            Duration::from_nanos(self.prng.below(PROBE_INTERVAL.as_nanos()))
        } else {
            CONFLICT_BACKOFF
        };
        self.state = MdnsState::Probing(0, earliest + pause);
        for link in &mut self.links {
            link.answer_at = None;
        }
    }

    /// Handles a message; returns a unicast reply if one is due.
    pub fn receive(
        &mut self,
        now: Instant,
        interface: usize,
        port: u16,
        bytes: &[u8],
    ) -> Option<Vec<u8>> {
        let index = self.links.iter().position(|it| it.interface == interface)?;
        let Ok(mut received) = message::parse(bytes, &self.name, &self.label) else {
            self.counters.malformed += 1;
            return None;
        };
        received.proposed.sort_indirect();

        match (self.state, received.is_reply) {
            (MdnsState::Silent, false) if received.queries_own_label => self.start_probing(now),
            (MdnsState::Silent, _) => {}
            (_, true) if port == PORT && self.is_contested(&received) => self.on_conflict(now),
            // Simultaneous probes: the host with the lower address defers (8.2).
            (MdnsState::Probing(..), false) if received.proposed > self.links[index].records() => {
                self.start_probing(now + SECOND)
            }
            (MdnsState::Claimed(..), false)
                if !received.queried_types.is_empty() && port == PORT =>
            {
                return self.on_query(now, index, &received);
            }
            (MdnsState::Claimed(..), false) => {
                return self.on_legacy_query(index, bytes, &received);
            }
            _ => {}
        }
        None
    }

    fn is_contested(&self, received: &MdnsMessage) -> bool {
        let own: Vec<_> = self.links.iter().flat_map(Link::records).collect();
        let is_probing = matches!(self.state, MdnsState::Probing(..));
        let is_rival = |kind| is_probing || own.iter().any(|it| it.kind == kind);
        received
            .records
            .iter()
            .any(|(it, ttl_secs)| *ttl_secs > 0 && is_rival(it.kind) && !own.contains(it))
    }

    /// Handles a name conflict (RFC 6762, 9). If the name was already claimed, probing restarts. If it was still being
    /// probed, a new name is chosen.
    fn on_conflict(&mut self, now: Instant) {
        match self.state {
            // This may be a duplicate of the conflict that restarted probing.
            MdnsState::Probing(0, _) => return,
            MdnsState::Probing(..) => {
                self.number = self.number.saturating_add(1);
                let name = DomainName::parse(&format!("{}-{}.local", self.label, self.number));
                self.name = name.unwrap_or(DomainName::root());
            }
            MdnsState::Silent | MdnsState::Claimed(..) => {}
        }
        self.counters.conflicts += 1;
        self.conflicts_in_a_row = self.conflicts_in_a_row.saturating_add(1);
        self.start_probing(now);
    }

    fn on_query(&mut self, now: Instant, index: usize, received: &MdnsMessage) -> Option<Vec<u8>> {
        let link = &mut self.links[index];
        let records = link.records();
        let is_known = |own: &Record| {
            received
                .records
                .iter()
                .any(|(it, ttl_secs)| it == own && *ttl_secs >= TTL_SECS / 2)
        };
        let knows_all = |kind: &u16| {
            let mut queried = records.iter().filter(|it| it.kind == *kind).peekable();
            queried.peek().is_some() && queried.all(is_known)
        };
        if received.queried_types.iter().all(knows_all) {
            return None;
        }
        let pause = if received.proposed.is_empty() {
            SECOND
        } else {
            PROBE_INTERVAL
        };
        let at = link.answered_at.map_or(now, |last| now.max(last + pause));
        link.answer_at = Some(link.answer_at.map_or(at, |it| it.min(at)));
        let is_unicast_reply = received.wants_unicast && at > now;
        if !is_unicast_reply {
            return None;
        }
        self.counters.answers += 1;
        Some(message::build_answer(&self.name, &records))
    }

    fn on_legacy_query(
        &mut self,
        index: usize,
        bytes: &[u8],
        received: &MdnsMessage,
    ) -> Option<Vec<u8>> {
        let question = DnsQuestion::parse(bytes).filter(|it| it.name == self.name)?;
        let addresses = &self.links[index].addresses;
        let wants_ipv6 = received.queried_types == [DnsRecordType::Aaaa.number()];
        let address = *addresses
            .iter()
            .find(|it| it.is_ipv6() == wants_ipv6)
            .or(addresses.first())?;
        self.counters.answers += 1;
        Some(question.reply(DnsVerdict::Address {
            address,
            ttl_secs: LEGACY_TTL_SECS,
        }))
    }

    /// Sends the messages that are due. `send` multicasts one message on an interface.
    pub fn step(&mut self, now: Instant, send: &mut dyn FnMut(usize, &[u8])) {
        if self.next_deadline().is_none_or(|at| at > now) {
            return;
        }

        match self.state {
            MdnsState::Probing(sent @ ..PROBES, _) => {
                for link in &self.links {
                    self.counters.probes += 1;
                    send(
                        link.interface,
                        &message::build_probe(&self.name, &link.records()),
                    );
                }
                self.state = MdnsState::Probing(sent + 1, now + PROBE_INTERVAL);
            }
            MdnsState::Probing(..) => {
                self.state = MdnsState::Claimed(0, now);
                self.conflicts_in_a_row = 0;
            }
            MdnsState::Silent | MdnsState::Claimed(..) => {}
        }

        if let MdnsState::Claimed(sent @ ..ANNOUNCEMENTS, at) = self.state
            && at <= now
        {
            for link in &mut self.links {
                link.answer_at = Some(now);
            }
            self.state = MdnsState::Claimed(sent + 1, now + SECOND);
        }

        for link in &mut self.links {
            if link.answer_at.is_some_and(|at| at <= now) {
                link.answer_at = None;
                link.answered_at = Some(now);
                self.counters.answers += 1;
                send(
                    link.interface,
                    &message::build_answer(&self.name, &link.records()),
                );
            }
        }
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        let own = match self.state {
            MdnsState::Probing(_, at) | MdnsState::Claimed(..ANNOUNCEMENTS, at)
                if !self.links.is_empty() =>
            {
                Some(at)
            }
            _ => None,
        };
        self.links
            .iter()
            .filter_map(|it| it.answer_at)
            .chain(own)
            .min()
    }
}
