//! The list of rules: the first one that matches a packet decides.
//!
//! There are three ways to it. The table of verdicts remembers the rule of a tuple, the deny
//! list knows hosts whose packets are all denied, and the search looks through the rules.
//! All three are built again when a rule is added or removed.
//!
//! Invariant: a host is on the deny list only if no earlier rule matches a packet from it.

use crate::rule::{Rule, Verdict};
use crate::search::{BLOCK_RULES, Search};
use crate::table::Table;
use crate::tuple::{Hash, Tuple};
use alloc::vec::Vec;
use core::net::IpAddr;
use rayos_base::fixed::Full;
use rayos_base::limits::FIREWALL_RULES_MAX;
use rayos_base::time::Instant;
use rayos_socket::packet::Direction;

pub struct Rules {
    entries: Vec<Entry>,
    /// One for each block of rules.
    searches: Vec<Search>,
    /// Counts the changes of the list.
    pub version: u64,
    /// Of the first block only: it has no room for more.
    denied_hosts: Table<Host, u16>,
    /// The deciding rule, or `None` where none matches the tuple.
    verdicts: Table<Tuple, Option<u16>>,
    seed: Hash,
    /// Are the deny list and the table of verdicts used?
    pub has_fast_paths: bool,
    paths: PathCounts,
}

/// A rule and how often it decided.
#[derive(Clone, Copy, Debug)]
pub struct Entry {
    pub rule: Rule,
    pub hits: Hits,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Hits {
    pub packets: u64,
    pub bytes: u64,
    pub last: Option<Instant>,
}

impl Hits {
    pub fn add(&mut self, now: Instant, bytes: usize) {
        self.packets += 1;
        self.bytes += bytes as u64;
        self.last = Some(now);
    }
}

/// How rules were found.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PathCounts {
    /// There were no rules.
    pub no_rules: u64,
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
    pub fn new(seed: u64) -> Self {
        Self {
            entries: Vec::new(),
            searches: Vec::new(),
            version: 0,
            denied_hosts: Table::new(),
            verdicts: Table::new(),
            seed: Hash::new(seed),
            has_fast_paths: true,
            paths: PathCounts::default(),
        }
    }

    /// The place of the first rule that matches the packet.
    pub fn decide(&mut self, tuple: &Tuple) -> Option<usize> {
        if self.entries.is_empty() {
            self.paths.no_rules += 1;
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
            && let Some(place) = self.denied_hosts.get(self.hash_host(&host), &host)
        {
            self.paths.deny_list += 1;
            return Some(usize::from(place));
        }
        let hash = self.seed.tuple(tuple);
        if let Some(place) = self.verdicts.get(hash, tuple) {
            self.paths.table += 1;
            return place.map(usize::from);
        }
        self.paths.search += 1;
        let place = self.find(tuple);
        self.verdicts
            .put(hash, *tuple, place.map(|place| place as u16));
        place
    }

    /// The same answer, without learning from it.
    pub fn find(&self, tuple: &Tuple) -> Option<usize> {
        self.find_among(tuple, |_| true)
    }

    /// As `decide`, but only the rules count for which `counts` says yes.
    pub fn decide_among(&mut self, tuple: &Tuple, counts: fn(&Rule) -> bool) -> Option<usize> {
        match self.entries.is_empty() {
            true => self.paths.no_rules += 1,
            false => self.paths.search += 1,
        }
        self.find_among(tuple, counts)
    }

    pub fn find_among(&self, tuple: &Tuple, counts: fn(&Rule) -> bool) -> Option<usize> {
        self.searches
            .iter()
            .enumerate()
            .find_map(|(block, search)| {
                let mut places = search.candidates(tuple).map(|it| block * BLOCK_RULES + it);
                places.find(|place| {
                    let rule = &self.entries[*place].rule;
                    rule.matches(tuple) && counts(rule)
                })
            })
    }

    /// Adds a rule before the one at `place`, or at the end; says where it stands.
    pub fn add(&mut self, rule: Rule, place: Option<usize>) -> Result<usize, Full> {
        if self.entries.len() == FIREWALL_RULES_MAX {
            return Err(Full);
        }
        let end = self.entries.len();
        let place = place.unwrap_or(end).min(end);
        let hits = Hits::default();
        self.entries.insert(place, Entry { rule, hits });
        self.learn(place);
        Ok(place)
    }

    pub fn remove(&mut self, place: usize) -> Option<Entry> {
        let entry = (place < self.entries.len()).then(|| self.entries.remove(place))?;
        self.learn(place);
        Some(entry)
    }

    pub fn entries(&self) -> &[Entry] {
        &self.entries
    }

    pub fn count(&mut self, place: usize, now: Instant, bytes: usize) {
        self.entries[place].hits.add(now, bytes);
    }

    pub const fn paths(&self) -> PathCounts {
        self.paths
    }

    /// Hosts on the deny list and tuples in the table.
    pub const fn fast_path_used(&self) -> (usize, usize) {
        (self.denied_hosts.used(), self.verdicts.used())
    }

    fn hash_host(&self, host: &Host) -> Hash {
        self.seed.address(host.source).word(host.direction as u64)
    }

    /// The rules from `changed` on are new or have moved.
    fn learn(&mut self, changed: usize) {
        self.version += 1;
        self.verdicts.clear();
        let blocks = self.entries.chunks(BLOCK_RULES);
        self.searches.resize_with(blocks.len(), Search::new);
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
        for place in 0..self.entries.len().min(BLOCK_RULES) {
            let rule = self.entries[place].rule;
            for direction in [Direction::In, Direction::Out] {
                if let Some(source) = denied_host(&rule, direction)
                    && !self.has_earlier(place, direction, source)
                {
                    let host = Host { direction, source };
                    // A host whose bucket is full is found by the search.
                    let hash = self.hash_host(&host);
                    self.denied_hosts.put_if_free(hash, host, place as u16);
                }
            }
        }
    }

    /// Could a rule before `place` match a packet from there?
    fn has_earlier(&self, place: usize, direction: Direction, source: IpAddr) -> bool {
        self.entries[..place].iter().any(|entry| {
            let rule = &entry.rule;
            let prefix = rule.source.prefix;
            rule.direction.is_none_or(|own| own == direction)
                && prefix.is_none_or(|prefix| prefix.contains(source))
        })
    }
}

/// The host whose packets in that direction are all denied by the rule, if there is one.
fn denied_host(rule: &Rule, direction: Direction) -> Option<IpAddr> {
    let prefix = rule.source.prefix.filter(|prefix| prefix.is_host())?;
    let own = Rule {
        direction: Some(direction),
        ..Rule::any(rule.verdict)
    };
    let is_only_its_source = Rule {
        source: Default::default(),
        direction: rule.direction.or(Some(direction)),
        ..*rule
    } == own
        && rule.source.ports.is_none();
    (is_only_its_source && rule.verdict != Verdict::Allow).then_some(prefix.address())
}
