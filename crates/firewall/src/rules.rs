//! The list of rules: the first one that matches a packet decides.
//!
//! There are three lookup paths: the verdict cache maps tuples to rules, the deny list holds hosts whose packets are
//! all denied, and the search covers the rest. All three are rebuilt when a rule is added or removed.
//!
//! Invariant: a host is on the deny list only if no earlier rule matches a packet from it.

use crate::cache::Cache;
use crate::limits::FIREWALL_RULES_MAX;
use crate::rule::{Rule, Verdict};
use crate::search::{BLOCK_RULES, RuleIndex};
use crate::tuple::{SeededHash, Tuple};
use alloc::vec::Vec;
use core::net::IpAddr;
use rayos_base::fixed::Full;
use rayos_base::time::Instant;
use rayos_socket::packet::Direction;

pub(crate) struct Rules {
    entries: Vec<RuleEntry>,
    /// One search index per block of rules.
    searches: Vec<RuleIndex>,
    /// Incremented on every change.
    pub version: u64,
    /// The deny list. Covers only the first block of rules, as the table is too small for more.
    denied_hosts: Cache<Host, u16>,
    /// The deciding rule, or `None` where none matches the tuple.
    verdicts: Cache<Tuple, Option<u16>>,
    seed: SeededHash,
    /// Whether the deny list and the verdict cache are used.
    pub has_fast_paths: bool,
    paths: RuleLookupCounts,
}

/// A rule and its hit counters.
#[derive(Clone, Copy, Debug)]
pub struct RuleEntry {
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
    pub(crate) fn add(&mut self, now: Instant, bytes: usize) {
        self.packets += 1;
        self.bytes += bytes as u64;
        self.last = Some(now);
    }
}

/// Number of rule lookups by path.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RuleLookupCounts {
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
    pub(crate) fn decide(&mut self, tuple: &Tuple) -> Option<usize> {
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
            && let Some(index) = self.denied_hosts.get(self.hash_host(&host), &host)
        {
            self.paths.deny_list += 1;
            return Some(usize::from(index));
        }
        let hash = self.seed.tuple(tuple);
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
    pub(crate) fn find(&self, tuple: &Tuple) -> Option<usize> {
        self.find_among(tuple, |_| true)
    }

    /// Like `decide`, but considers only rules that satisfy `applies`.
    pub(crate) fn decide_among(
        &mut self,
        tuple: &Tuple,
        applies: fn(&Rule) -> bool,
    ) -> Option<usize> {
        match self.entries.is_empty() {
            true => self.paths.no_rules += 1,
            false => self.paths.search += 1,
        }
        self.find_among(tuple, applies)
    }

    pub(crate) fn find_among(&self, tuple: &Tuple, applies: fn(&Rule) -> bool) -> Option<usize> {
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
        let hits = Hits::default();
        self.entries.insert(index, RuleEntry { rule, hits });
        self.rebuild(index);
        Ok(index)
    }

    pub(crate) fn remove(&mut self, index: usize) -> Option<RuleEntry> {
        let entry = (index < self.entries.len()).then(|| self.entries.remove(index))?;
        self.rebuild(index);
        Some(entry)
    }

    pub(crate) fn entries(&self) -> &[RuleEntry] {
        &self.entries
    }

    pub(crate) fn record_hit(&mut self, index: usize, now: Instant, bytes: usize) {
        self.entries[index].hits.add(now, bytes);
    }

    pub(crate) const fn paths(&self) -> RuleLookupCounts {
        self.paths
    }

    /// The numbers of hosts on the deny list and of tuples in the verdict cache.
    pub(crate) const fn fast_path_used(&self) -> (usize, usize) {
        (self.denied_hosts.used(), self.verdicts.used())
    }

    fn hash_host(&self, host: &Host) -> SeededHash {
        self.seed.address(host.source).word(host.direction as u64)
    }

    /// Rebuilds the lookup structures for the rules from index `changed` on.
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
                    // A host whose bucket is full is found by the search.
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

/// The host whose packets in that direction are all denied by the rule, if there is one.
fn denied_host(rule: &Rule, direction: Direction) -> Option<IpAddr> {
    let prefix = rule.source.prefix.filter(|prefix| prefix.is_host())?;
    let match_all = Rule {
        direction: Some(direction),
        ..Rule::any(rule.verdict)
    };
    let is_source_only = Rule {
        source: Default::default(),
        direction: rule.direction.or(Some(direction)),
        ..*rule
    } == match_all
        && rule.source.ports.is_none();
    (is_source_only && rule.verdict != Verdict::Allow).then_some(prefix.address())
}
