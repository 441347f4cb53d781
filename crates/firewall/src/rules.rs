//! The list of rules: the first one that matches a packet decides.
//!
//! There are three lookup paths: the verdict cache maps tuples to rules, the deny list holds hosts whose packets are
//! all denied, and the search covers the rest. All three are rebuilt when a rule is added or removed.
//!
//! Invariant: a host is on the deny list only if no earlier rule matches a packet from it.
//!
//! The search has a table for each field, which maps a value to the 256-bit set of rules that may match it. The sets
//! for a packet's values are intersected, and the remaining rules are tried in order. Ranges use binary search, so the
//! time is logarithmic in the number of rules.
//!
//! Invariant: a set holds at least the rules that match the value; it may hold more.

use crate::cache::Cache;
use crate::limits::FIREWALL_RULES_MAX;
use crate::rule::{PortRange, Prefix, Rule, Verdict};
use crate::tuple::{PacketTuple, SeededHash, address_bits};
use alloc::string::ToString;
use alloc::vec::Vec;
use core::net::IpAddr;
use rayos_base::fixed::Full;
use rayos_base::sorted::SortedMap;
use rayos_base::time::Instant;
use rayos_socket::packet::Direction;

/// The number of rules per `RuleIndex`. An index grows quadratically, so a long list is split into blocks.
pub(crate) const BLOCK_RULES: usize = 256;
/// The number of rule sets for interfaces. The low bits of an interface's index select its set.
const INTERFACES: usize = 16;
/// The number of rule sets for tenants. The low bits of a tenant's index select its set.
const TENANTS: usize = 8;
const PROTOCOLS: usize = 256;

pub(crate) struct Rules {
    entries: Vec<RuleEntry>,
    /// One search index per block of rules.
    searches: Vec<RuleIndex>,
    /// Incremented on every change.
    pub version: u64,
    /// The deny list. Covers only the first block of rules, as the table is too small for more.
    denied_hosts: Cache<Host, u16>,
    /// The verdict cache. It maps a tuple to its first matching rule, or to `None` if no rule matches.
    verdicts: Cache<PacketTuple, Option<u16>>,
    seed: SeededHash,
    /// Whether the deny list and the verdict cache are used.
    pub has_fast_paths: bool,
    paths: RuleLookupCounts,
}

/// A rule and its hit counters.
#[derive(Clone, Copy, Debug)]
pub struct RuleEntry {
    pub rule: Rule,
    pub hits: HitCounters,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct HitCounters {
    pub packets: u64,
    pub bytes: u64,
    pub last: Option<Instant>,
}

impl HitCounters {
    pub(crate) fn add(&mut self, now: Instant, bytes: usize) {
        self.packets += 1;
        self.bytes += bytes as u64;
        self.last = Some(now);
    }
}

/// The number of rule lookups that each lookup path has answered.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RuleLookupCounts {
    pub deny_list: u64,
    pub table: u64,
    pub search: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Host {
    direction: Direction,
    source: IpAddr,
}

impl Rules {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            entries: Vec::new(),
            searches: Vec::new(),
            version: 0,
            denied_hosts: Cache::new(),
            verdicts: Cache::new(),
            seed: SeededHash::new(seed),
            has_fast_paths: true,
            paths: RuleLookupCounts::default(),
        }
    }

    /// The index of the first matching rule.
    pub(crate) fn decide(&mut self, tuple: &PacketTuple) -> Option<usize> {
        if self.entries.is_empty() {
            return None;
        }
        if !self.has_fast_paths {
            self.paths.search += 1;
            return self.find(tuple);
        }
        let host = Host {
            direction: tuple.direction,
            source: tuple.source,
        };
        if self.denied_hosts.used() > 0
            && let Some(index) = self.denied_hosts.get(self.hash_host(&host), &host)
        {
            self.paths.deny_list += 1;
            return Some(usize::from(index));
        }
        let hash = self.seed.mix_tuple(tuple);
        if let Some(index) = self.verdicts.get(hash, tuple) {
            self.paths.table += 1;
            return index.map(usize::from);
        }
        self.paths.search += 1;
        let index = self.find(tuple);
        self.verdicts
            .put(hash, *tuple, index.map(|index| index as u16));
        index
    }

    /// Like `decide`, but bypasses the caches and counters.
    pub(crate) fn find(&self, tuple: &PacketTuple) -> Option<usize> {
        self.find_among(tuple, |_| true)
    }

    /// Like `decide`, but considers only rules that satisfy `applies`.
    pub(crate) fn decide_among(
        &mut self,
        tuple: &PacketTuple,
        applies: fn(&Rule) -> bool,
    ) -> Option<usize> {
        self.paths.search += u64::from(!self.entries.is_empty());
        self.find_among(tuple, applies)
    }

    pub(crate) fn find_among(
        &self,
        tuple: &PacketTuple,
        applies: fn(&Rule) -> bool,
    ) -> Option<usize> {
        self.searches
            .iter()
            .enumerate()
            .find_map(|(block, search)| {
                let mut indexes = search.candidates(tuple).map(|it| block * BLOCK_RULES + it);
                indexes.find(|index| {
                    let rule = &self.entries[*index].rule;
                    rule.matches(tuple) && applies(rule)
                })
            })
    }

    /// Inserts a rule at `index`, or at the end. Returns its index.
    pub(crate) fn add(&mut self, rule: Rule, index: Option<usize>) -> Result<usize, Full> {
        if self.entries.len() == FIREWALL_RULES_MAX {
            return Err(Full);
        }
        let end = self.entries.len();
        let index = index.unwrap_or(end).min(end);
        let hits = HitCounters::default();
        self.entries.insert(index, RuleEntry { rule, hits });
        self.rebuild(index);
        Ok(index)
    }

    /// Replaces the list, and returns whether it has changed.
    pub(crate) fn replace(&mut self, rules: &[Rule]) -> bool {
        let pairs = self.entries.iter().zip(rules);
        let same = pairs.take_while(|(old, new)| old.rule == **new).count();
        if same == self.entries.len().max(rules.len()) {
            return false;
        }
        let counted = self.entries.drain(same..).filter(|it| it.hits.packets > 0);
        let mut hits = SortedMap::from_iter(counted.map(|it| (it.rule.to_string(), it.hits)));
        self.entries
            .extend(rules[same..].iter().map(|&rule| RuleEntry {
                rule,
                hits: hits.remove(&rule.to_string()).unwrap_or_default(),
            }));
        self.rebuild(same);
        true
    }

    pub(crate) fn entries(&self) -> &[RuleEntry] {
        &self.entries
    }

    pub(crate) fn record_hit(&mut self, index: usize, now: Instant, bytes: usize) {
        self.entries[index].hits.add(now, bytes);
    }

    pub(crate) const fn lookup_counts(&self) -> RuleLookupCounts {
        self.paths
    }

    /// Returns the number of hosts on the deny list and the number of tuples in the verdict cache.
    pub(crate) const fn fast_path_used(&self) -> (usize, usize) {
        (self.denied_hosts.used(), self.verdicts.used())
    }

    fn hash_host(&self, host: &Host) -> SeededHash {
        self.seed
            .mix_address(host.source)
            .mix(host.direction as u64)
    }

    /// Rebuilds the lookup structures, starting with the rule at index `changed`.
    fn rebuild(&mut self, changed: usize) {
        self.version += 1;
        self.verdicts.clear();

        let blocks = self.entries.chunks(BLOCK_RULES);
        self.searches.resize_with(blocks.len(), RuleIndex::new);
        for (search, block) in self
            .searches
            .iter_mut()
            .zip(blocks)
            .skip(changed / BLOCK_RULES)
        {
            search.rebuild(block.iter().map(|entry| &entry.rule));
        }

        if changed >= BLOCK_RULES {
            return;
        }
        self.denied_hosts.clear();
        for index in 0..self.entries.len().min(BLOCK_RULES) {
            let rule = self.entries[index].rule;
            for direction in [Direction::In, Direction::Out] {
                if let Some(source) = denied_host(&rule, direction)
                    && !self.has_earlier(index, direction, source)
                {
                    let host = Host { direction, source };
                    // If the bucket is full, the host is left out. The full search still finds its rule.
                    let hash = self.hash_host(&host);
                    self.denied_hosts.put_if_free(hash, host, index as u16);
                }
            }
        }
    }

    /// Whether a rule before `index` could match a packet from `source`.
    fn has_earlier(&self, index: usize, direction: Direction, source: IpAddr) -> bool {
        self.entries[..index].iter().any(|entry| {
            let rule = &entry.rule;
            let prefix = rule.source.prefix;
            rule.direction.is_none_or(|it| it == direction)
                && prefix.is_none_or(|prefix| prefix.contains(source))
        })
    }
}

/// If the rule denies all packets of a single host in `direction`, returns that host.
fn denied_host(rule: &Rule, direction: Direction) -> Option<IpAddr> {
    let prefix = rule.source.prefix.filter(|prefix| prefix.is_host())?;
    let match_all = Rule {
        direction: Some(direction),
        ..Rule::catch_all(rule.verdict)
    };
    let is_source_only = Rule {
        source: Default::default(),
        direction: rule.direction.or(Some(direction)),
        ..*rule
    } == match_all
        && rule.source.ports.is_none();
    (is_source_only && rule.verdict != Verdict::Allow).then_some(prefix.address)
}

/// A bit set of rule indexes.
#[derive(Clone, Copy)]
struct RuleSet([u64; BLOCK_RULES / 64]);

pub(crate) struct RuleIndex {
    directions: [RuleSet; 2],
    tenants: [RuleSet; TENANTS],
    interfaces: [RuleSet; INTERFACES],
    /// The rules that may match each protocol, indexed by protocol number.
    protocols: Vec<RuleSet>,
    sources: Ranges<u128>,
    destinations: Ranges<u128>,
    source_ports: Ranges<u16>,
    destination_ports: Ranges<u16>,
}

/// The candidate rules for each interval between rule boundaries.
struct Ranges<T> {
    /// The start of each interval, ascending from the minimum value.
    starts: Vec<T>,
    sets: Vec<RuleSet>,
}

impl RuleIndex {
    pub(crate) fn new() -> Self {
        Self {
            directions: [RuleSet::EMPTY; 2],
            tenants: [RuleSet::EMPTY; TENANTS],
            interfaces: [RuleSet::EMPTY; INTERFACES],
            protocols: (0..PROTOCOLS).map(|_| RuleSet::EMPTY).collect(),
            sources: Ranges::new(),
            destinations: Ranges::new(),
            source_ports: Ranges::new(),
            destination_ports: Ranges::new(),
        }
    }

    /// Rebuilds the index without allocating.
    pub(crate) fn rebuild<'a>(&mut self, rules: impl Iterator<Item = &'a Rule> + Clone) {
        let index = |direction| direction as usize;
        let directions = rules.clone().map(|rule| rule.direction.map(index));
        fill(&mut self.directions, directions);
        let tenants = rules
            .clone()
            .map(|rule| rule.tenant.map(|tenant| tenant.index() % TENANTS));
        fill(&mut self.tenants, tenants);
        let interfaces = rules
            .clone()
            .map(|rule| rule.interface.map(|interface| interface % INTERFACES));
        fill(&mut self.interfaces, interfaces);
        let protocols = rules.clone().map(|rule| rule.protocol.map(usize::from));
        fill(&mut self.protocols, protocols);
        let prefix_of = |prefix: Option<Prefix>| prefix.map_or((0, u128::MAX), |own| bounds(&own));
        let ports_of =
            |ports: Option<PortRange>| ports.map_or((0, u16::MAX), |own| (own.first, own.last));
        self.sources
            .rebuild(rules.clone().map(|rule| prefix_of(rule.source.prefix)));
        self.destinations
            .rebuild(rules.clone().map(|rule| prefix_of(rule.destination.prefix)));
        self.source_ports
            .rebuild(rules.clone().map(|rule| ports_of(rule.source.ports)));
        self.destination_ports
            .rebuild(rules.map(|rule| ports_of(rule.destination.ports)));
    }

    /// Returns, in ascending order, the indexes of the rules that may match the packet. No other rule can match.
    pub(crate) fn candidates(&self, tuple: &PacketTuple) -> impl Iterator<Item = usize> + use<> {
        let mut set = self.directions[tuple.direction as usize];
        set.intersect(&self.tenants[tuple.tenant.index() % TENANTS]);
        set.intersect(&self.interfaces[tuple.interface % INTERFACES]);
        set.intersect(&self.protocols[usize::from(tuple.protocol)]);
        // Most packets that match no rule have been eliminated by now.
        if !set.is_empty() {
            set.intersect(self.destination_ports.find(tuple.destination_port));
            set.intersect(self.source_ports.find(tuple.source_port));
        }
        if !set.is_empty() {
            set.intersect(self.sources.find(address_bits(tuple.source)));
            set.intersect(self.destinations.find(address_bits(tuple.destination)));
        }
        set.into_indexes()
    }
}

/// The first and last address with the prefix.
fn bounds(prefix: &Prefix) -> (u128, u128) {
    let first = address_bits(prefix.address);
    let width = if prefix.address.is_ipv4() { 32 } else { 128 };
    let hosts = u128::MAX.unbounded_shr(128 - width + u32::from(prefix.length));
    (first, first | hosts)
}

/// Adds each rule to the set for the value that it requires. A rule that accepts any value is added to every set.
fn fill(sets: &mut [RuleSet], values: impl Iterator<Item = Option<usize>>) {
    sets.fill(RuleSet::EMPTY);
    for (index, value) in values.enumerate() {
        match value {
            Some(value) => sets[value].add(index),
            None => sets.iter_mut().for_each(|set| set.add(index)),
        }
    }
}

impl<T: Copy + Ord + Default + Into<u128> + TryFrom<u128>> Ranges<T> {
    /// At most two boundaries per rule, plus the minimum value.
    const INTERVALS_MAX: usize = 2 * BLOCK_RULES + 1;

    fn new() -> Self {
        let mut ranges = Self {
            starts: Vec::with_capacity(Self::INTERVALS_MAX),
            sets: Vec::with_capacity(Self::INTERVALS_MAX),
        };
        ranges.rebuild(core::iter::empty());
        ranges
    }

    fn rebuild(&mut self, bounds: impl Iterator<Item = (T, T)> + Clone) {
        self.starts.clear();
        self.starts.push(T::default());
        for (first, last) in bounds.clone() {
            self.starts.push(first);
            let next = last.into().checked_add(1);
            self.starts.extend(next.and_then(|it| T::try_from(it).ok()));
        }
        self.starts.sort_unstable();
        self.starts.dedup();
        self.sets.clear();
        self.sets.resize(self.starts.len(), RuleSet::EMPTY);
        for (index, (first, last)) in bounds.enumerate() {
            let intervals = self.interval_of(first)..=self.interval_of(last);
            self.sets[intervals]
                .iter_mut()
                .for_each(|set| set.add(index));
        }
    }

    fn find(&self, value: T) -> &RuleSet {
        &self.sets[self.interval_of(value)]
    }

    /// The interval that contains `value`.
    fn interval_of(&self, value: T) -> usize {
        self.starts.partition_point(|start| *start <= value) - 1
    }
}

impl RuleSet {
    const EMPTY: Self = Self([0; BLOCK_RULES / 64]);

    fn add(&mut self, index: usize) {
        self.0[index / 64] |= 1 << (index % 64);
    }

    fn intersect(&mut self, other: &Self) {
        for (own, other) in self.0.iter_mut().zip(other.0) {
            *own &= other;
        }
    }

    fn is_empty(&self) -> bool {
        self.0.iter().all(|word| *word == 0)
    }

    fn into_indexes(self) -> impl Iterator<Item = usize> {
        let Self(mut words) = self;
        core::iter::from_fn(move || {
            let index = words.iter().position(|word| *word != 0)?;
            let bit = words[index].trailing_zeros() as usize;
            words[index] &= words[index] - 1;
            Some(index * 64 + bit)
        })
    }
}
