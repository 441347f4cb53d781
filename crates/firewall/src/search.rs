//! Finds the first rule that matches a packet without trying all of them.
//!
//! For each field, a table maps a value to the 256-bit set of rules that may match it. The sets for a packet's values
//! are intersected, and the remaining rules are tried in order. Ranges use binary search, so the time is logarithmic in
//! the number of rules.
//!
//! Invariant: a set holds at least the rules that match the value; it may hold more.

use crate::rule::{PortRange, Prefix, Rule};
use crate::tuple::{Tuple, bits};
use alloc::vec::Vec;
use core::net::IpAddr;
use rayos_socket::packet::Direction;

/// Rules per `RuleIndex`. Its memory grows quadratically, so a long list is split into blocks.
pub(crate) const BLOCK_RULES: usize = 256;
/// Interfaces are distinguished by the low bits of their index.
const INTERFACES: usize = 16;
/// Tenants are distinguished by the low bits of their index.
const TENANTS: usize = 8;
const PROTOCOLS: usize = 256;

/// A bit set of rule indexes.
#[derive(Clone, Copy)]
struct RuleSet([u64; BLOCK_RULES / 64]);

pub(crate) struct RuleIndex {
    directions: [RuleSet; 2],
    tenants: [RuleSet; TENANTS],
    interfaces: [RuleSet; INTERFACES],
    /// Indexed by protocol number.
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
            |ports: Option<PortRange>| ports.map_or((0, u16::MAX), |own| (own.first(), own.last()));
        self.sources
            .rebuild(rules.clone().map(|rule| prefix_of(rule.source.prefix)));
        self.destinations
            .rebuild(rules.clone().map(|rule| prefix_of(rule.destination.prefix)));
        self.source_ports
            .rebuild(rules.clone().map(|rule| ports_of(rule.source.ports)));
        self.destination_ports
            .rebuild(rules.map(|rule| ports_of(rule.destination.ports)));
    }

    /// Indexes of the rules that may match the packet, ascending; no other rule does.
    pub(crate) fn candidates(&self, tuple: &Tuple) -> impl Iterator<Item = usize> + use<> {
        let mut set = match tuple.direction {
            Direction::In => self.directions[Direction::In as usize],
            Direction::Out => self.directions[Direction::Out as usize],
        };
        set.intersect(&self.tenants[tuple.tenant.index() % TENANTS]);
        set.intersect(&self.interfaces[tuple.interface % INTERFACES]);
        set.intersect(&self.protocols[usize::from(tuple.protocol)]);
        // Most packets that match no rule have been eliminated by now.
        if !set.is_empty() {
            set.intersect(self.destination_ports.find(tuple.destination_port));
            set.intersect(self.source_ports.find(tuple.source_port));
        }
        if !set.is_empty() {
            set.intersect(self.sources.find(bits(tuple.source)));
            set.intersect(self.destinations.find(bits(tuple.destination)));
        }
        set.into_indexes()
    }
}

/// The first and last address with the prefix.
fn bounds(prefix: &Prefix) -> (u128, u128) {
    let first = bits(prefix.address());
    let width = if matches!(prefix.address(), IpAddr::V4(_)) {
        32
    } else {
        128
    };
    let free_bits = width - u32::from(prefix.length());
    let rest = match free_bits {
        128 => u128::MAX,
        _ => (1 << free_bits) - 1,
    };
    (first, first | rest)
}

/// Fills sets that are indexed by value; a rule without the condition is in all of them.
fn fill(sets: &mut [RuleSet], values: impl Iterator<Item = Option<usize>>) {
    sets.fill(RuleSet::EMPTY);
    for (index, value) in values.enumerate() {
        match value {
            Some(value) => sets[value].add(index),
            None => sets.iter_mut().for_each(|set| set.add(index)),
        }
    }
}

impl<T: Copy + Ord + Default + Successor> Ranges<T> {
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
            self.starts.extend(last.successor());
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

/// The next value, unless it overflows.
trait Successor: Sized {
    fn successor(self) -> Option<Self>;
}

impl Successor for u16 {
    fn successor(self) -> Option<Self> {
        self.checked_add(1)
    }
}

impl Successor for u128 {
    fn successor(self) -> Option<Self> {
        self.checked_add(1)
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
