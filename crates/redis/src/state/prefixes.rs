//! The share of the store that the keys of each account's prefix may use.
//!
//! Like a directory quota, a share applies to keys and not to their writer. So it holds for scripts, transactions, shards
//! and the shell, none of which has to know about users.
//!
//! Containers' accounts are local to a node, so each node leases the prefixes that it knows through the log.
//!
//! Limits: `STORE_PREFIXES_MAX` leases, of whose names `NAME_BYTES_MAX` bytes count.
//! Invariant: the usage is a function of the keys and the settings. It is not in snapshots, but counted as they load.
//! When the shares change, the keys are counted in slices, and the next entry waits for the last one.

use super::system::SYSTEM;
use super::table::{QuotaSize, Table, key_hash};
use super::value::Item;
use super::{StoreState, WriteContext};
use crate::arguments::Arguments;
use crate::clients::RedisClients;
use crate::commands::is;
use crate::entry::{EntryBuilder, hard_quota};
use crate::error::RedisResult;
use crate::number::integer;
use crate::resp::{RespVersion, RespWriter};
use crate::sharding::BLOCK_COUNT;
use crate::{STORE_PREFIXES_MAX, STORE_PREFIXES_PERCENT_MAX, STORE_WORK_SLICE};
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::{vec, vec::Vec};
use rayos_base::share::SHARE_WARNING_TIME;
use serde::{Deserialize, Serialize};

const DEFAULT_PERCENT: u8 = 25;
/// A prefix with this share has no quota, and does not count towards `STORE_PREFIXES_PERCENT_MAX`.
const UNLIMITED_PERCENT: u8 = 100;
/// A node renews its leases after half of this time.
const LEASE_MS: u64 = 3_600_000;
/// With these limits, all settings and leases fit into one log entry.
const NAME_BYTES_MAX: usize = 64;
const OVERRIDES_BYTES_MAX: usize = 8192;
/// The number of keys that are counted in one slice.
pub(crate) const COUNTED_KEYS_MAX: usize = 16_384;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct PrefixConfig {
    pub default_percent: u8,
    /// A prefix and its percentage in turn, separated by spaces.
    pub overrides: String,
    /// When the lease of each prefix ends. Only the first shard ends leases.
    leases: BTreeMap<Box<[u8]>, u64>,
}

impl Default for PrefixConfig {
    fn default() -> Self {
        Self {
            default_percent: DEFAULT_PERCENT,
            overrides: String::new(),
            leases: BTreeMap::new(),
        }
    }
}

impl PrefixConfig {
    pub(super) fn set_default(&mut self, value: &[u8]) -> Result<(), &'static str> {
        self.default_percent =
            parse_percent(value).ok_or("argument must be a percentage from 1 to 100")?;
        Ok(())
    }

    pub(super) fn set_overrides(&mut self, value: &[u8]) -> Result<(), &'static str> {
        if value.len() > OVERRIDES_BYTES_MAX {
            return Err("argument is too long");
        }
        let text = str::from_utf8(value).ok();
        self.overrides = text
            .filter(|text| parse_overrides(text).is_some())
            .ok_or("argument must list prefixes, each followed by a percentage from 1 to 100")?
            .into();
        Ok(())
    }

    pub(super) fn leased(&self) -> impl Iterator<Item = &[u8]> {
        self.leases.keys().map(|name| &**name)
    }

    fn lease(&mut self, names: Arguments<'_>, until: u64) {
        for name in names.filter(|name| !name.is_empty()).map(shortened) {
            if self.leases.len() < STORE_PREFIXES_MAX || self.leases.contains_key(name) {
                self.leases.insert(name.into(), until);
            }
        }
    }

    fn shares(&self) -> Arc<[PrefixShare]> {
        let overrides = parse_overrides(&self.overrides).unwrap_or_default();
        let shares = outermost(self.leased()).map(|name| PrefixShare {
            name: name.into(),
            percent: *overrides.get(name).unwrap_or(&self.default_percent),
        });
        shares
            .filter(|share| share.percent < UNLIMITED_PERCENT)
            .collect()
    }
}

fn parse_percent(text: &[u8]) -> Option<u8> {
    let percent = u8::try_from(integer(text).ok()?).ok();
    percent.filter(|percent| (1..=UNLIMITED_PERCENT).contains(percent))
}

fn parse_overrides(text: &str) -> Option<BTreeMap<&[u8], u8>> {
    let mut overrides = BTreeMap::new();
    let mut words = text.split_whitespace().map(str::as_bytes);
    while let Some(name) = words.next() {
        overrides.insert(shortened(name), parse_percent(words.next()?)?);
    }
    Some(overrides)
}

const fn is_recent(at_ms: u64, now_ms: u64) -> bool {
    now_ms.saturating_sub(at_ms) < SHARE_WARNING_TIME.as_millis()
}

fn shortened(name: &[u8]) -> &[u8] {
    &name[..name.len().min(NAME_BYTES_MAX)]
}

/// Leaves out the sorted names that start with another. Otherwise a user could gain shares by giving longer prefixes to
/// services.
fn outermost<'a>(names: impl Iterator<Item = &'a [u8]>) -> impl Iterator<Item = &'a [u8]> {
    let mut outer: Option<&[u8]> = None;
    names.filter(move |name| {
        if outer.is_some_and(|outer| name.starts_with(outer)) {
            return false;
        }
        outer = Some(*name);
        true
    })
}

#[derive(PartialEq, Eq)]
struct PrefixShare {
    name: Box<[u8]>,
    percent: u8,
}

/// The bytes under each prefix in one database.
#[derive(Default)]
pub(super) struct PrefixCounter {
    /// The same in all databases. They are sorted, and no name starts with another.
    shares: Arc<[PrefixShare]>,
    bytes: Vec<usize>,
    total_bytes: usize,
    /// The first key, in the table's order, that has not been counted yet.
    uncounted: Option<Box<[u8]>>,
}

impl PrefixCounter {
    fn index_of(&self, key: &[u8]) -> Option<usize> {
        let after = self.shares.partition_point(|share| *share.name <= *key);
        let index = after.checked_sub(1)?;
        key.starts_with(&self.shares[index].name).then_some(index)
    }

    /// Records a change of `key`, given the size of its table before and after.
    pub(super) fn record(&mut self, key: &[u8], before: usize, after: usize) {
        let is_counted = |first: &[u8]| (key_hash(key), key) < (key_hash(first), first);
        if let Some(index) = self.index_of(key)
            && self.uncounted.as_deref().is_none_or(is_counted)
        {
            self.bytes[index] = self.bytes[index] + after - before;
            self.total_bytes = self.total_bytes + after - before;
        }
    }

    pub(super) fn recount(&mut self, items: &Table<Item>) {
        self.reset(items);
        self.count(items, usize::MAX);
    }

    fn reset(&mut self, items: &Table<Item>) {
        self.bytes = vec![0; self.shares.len()];
        self.total_bytes = 0;
        let first = items.iter().next().filter(|_| !self.shares.is_empty());
        self.uncounted = first.map(|(key, _)| key.into());
    }

    /// Counts up to `keys_max` more keys, and returns their number.
    fn count(&mut self, items: &Table<Item>, keys_max: usize) -> usize {
        let Some(first) = self.uncounted.take() else {
            return 0;
        };
        let mut rest = items.iter_from_name(&first);
        let mut counted = 0;
        for (key, item) in rest.by_ref().take(keys_max) {
            self.record(key, 0, Item::ENTRY + key.len() + item.weight());
            counted += 1;
        }
        self.uncounted = rest.next().map(|(key, _)| key.into());
        counted
    }
}

/// A set of keys that has a limit.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum QuotaScope {
    /// The keys of the share with this index.
    Prefix(usize),
    /// The keys of all shares together.
    AllPrefixes,
    Store,
}

/// The sizes of the whole data at which a command would exceed the share of one of its keys.
#[derive(Clone, Copy)]
pub(super) struct ShareCeiling {
    pub soft_bytes: u64,
    pub hard_bytes: u64,
}

impl ShareCeiling {
    pub(super) const NONE: Self = Self {
        soft_bytes: u64::MAX,
        hard_bytes: u64::MAX,
    };
}

/// A prefix's use of this shard.
pub(crate) struct PrefixUsage<'a> {
    pub name: &'a [u8],
    pub used_bytes: u64,
    pub bytes_max: u64,
}

impl StoreState {
    fn prefix_counter(&self) -> &PrefixCounter {
        &self.databases[0].prefixes
    }

    /// Makes the counters follow the settings and leases. If that changes them, `count_prefixes` has work.
    pub(super) fn update_shares(&mut self) {
        let shares = self.config.prefixes.shares();
        if shares == self.prefix_counter().shares {
            return;
        }
        for keys in &mut self.databases[..SYSTEM] {
            keys.prefixes.shares = shares.clone();
            keys.prefixes.reset(&keys.items);
        }
    }

    /// Whether `count_prefixes` has to be called again before the next entry is applied.
    pub fn is_counting_prefixes(&self) -> bool {
        self.databases
            .iter()
            .any(|keys| keys.prefixes.uncounted.is_some())
    }

    /// Counts one slice of the keys.
    pub fn count_prefixes(&mut self, clients: &mut RedisClients) {
        let mut counted = 0;
        for keys in &mut self.databases {
            counted += keys.prefixes.count(&keys.items, COUNTED_KEYS_MAX - counted);
        }
        clients.work += counted * (STORE_WORK_SLICE / COUNTED_KEYS_MAX);
    }

    /// The scopes other than the store that hold any of `keys`, the narrowest first.
    pub(super) fn share_scopes<'a>(
        &self,
        keys: impl Iterator<Item = &'a [u8]>,
    ) -> BTreeSet<QuotaScope> {
        let counter = self.prefix_counter();
        let mut scopes = BTreeSet::new();
        if !counter.shares.is_empty() {
            for index in keys.filter_map(|key| counter.index_of(key)) {
                scopes.extend([QuotaScope::Prefix(index), QuotaScope::AllPrefixes]);
            }
        }
        scopes
    }

    pub(super) fn is_in_scope(&self, scope: QuotaScope, key: &[u8]) -> bool {
        match scope {
            QuotaScope::Prefix(index) => self.prefix_counter().index_of(key) == Some(index),
            QuotaScope::AllPrefixes => self.prefix_counter().index_of(key).is_some(),
            QuotaScope::Store => true,
        }
    }

    pub(super) fn scope_bytes(&self, scope: QuotaScope) -> u64 {
        let counters = self.databases[..SYSTEM].iter().map(|keys| &keys.prefixes);
        match scope {
            QuotaScope::Prefix(index) => counters.map(|it| it.bytes[index] as u64).sum(),
            QuotaScope::AllPrefixes => counters.map(|it| it.total_bytes as u64).sum(),
            QuotaScope::Store => self.data_bytes(),
        }
    }

    pub(super) fn scope_bytes_max(&self, scope: QuotaScope, quota: u64) -> u64 {
        let percent = match scope {
            QuotaScope::Prefix(index) => u128::from(self.prefix_counter().shares[index].percent),
            QuotaScope::AllPrefixes => STORE_PREFIXES_PERCENT_MAX as u128,
            QuotaScope::Store => return quota,
        };
        // A shard's quota includes all free memory. So that the shares of all shards add up to one, the percentage
        // applies to the shard's data and its blocks' part of the free memory, as they will be when the scope is full.
        let shard = self.shard.as_ref();
        let owned = shard.map_or(BLOCK_COUNT, |shard| shard.owned.len()) as u128;
        let foreign = BLOCK_COUNT as u128 - owned;
        let others_bytes = quota.min(self.data_bytes() - self.scope_bytes(scope));
        let weighted_bytes = owned * u128::from(quota) + foreign * u128::from(others_bytes);
        (percent * weighted_bytes / (100 * BLOCK_COUNT as u128 - percent * foreign)) as u64
    }

    /// The number of prefixes that nodes have leased.
    pub fn prefix_count(&self) -> usize {
        self.config.prefixes.leases.len()
    }

    /// The prefixes whose shares have recently refused a write.
    pub fn refused_prefixes(&self, now_ms: u64) -> impl Iterator<Item = &[u8]> {
        let all = self.refused_prefixes.iter();
        let recent = all.filter(move |(_, at_ms)| is_recent(**at_ms, now_ms));
        recent.map(|(name, _)| &**name)
    }

    pub(crate) fn prefix_usages(&self, quota: u64) -> impl Iterator<Item = PrefixUsage<'_>> {
        let shares = self.prefix_counter().shares.iter().enumerate();
        shares.map(move |(index, share)| PrefixUsage {
            name: &share.name,
            used_bytes: self.scope_bytes(QuotaScope::Prefix(index)),
            bytes_max: self.scope_bytes_max(QuotaScope::Prefix(index), quota),
        })
    }

    /// Builds the entry that leases the prefixes of this node's accounts and drops ended leases, if one is due.
    pub fn prefix_lease_entry<'a>(
        &self,
        prefixes: impl Iterator<Item = &'a [u8]>,
        now_ms: u64,
    ) -> Option<Vec<u8>> {
        let leases = &self.config.prefixes.leases;
        // An empty prefix limits nothing, so its users are like those without prefixes.
        let prefixes = prefixes.filter(|name| !name.is_empty());
        let sorted: BTreeSet<_> = prefixes.map(shortened).collect();
        let mut names: Vec<_> = outermost(sorted.into_iter()).collect();
        // Those that have a lease come first, so that a full table keeps them.
        names.sort_by_key(|name| !leases.contains_key(*name));
        names.truncate(STORE_PREFIXES_MAX);
        let needs_lease = |name: &&[u8]| match leases.get(*name) {
            Some(until) => until.saturating_sub(now_ms) < LEASE_MS / 2,
            None => leases.len() < STORE_PREFIXES_MAX,
        };
        if !names.iter().any(needs_lease) && leases.values().all(|until| *until > now_ms) {
            return None;
        }
        let mut builder = EntryBuilder::new(RespVersion::Resp2, 0);
        builder.push_args(&[&[&b"rayos.prefixes"[..], b"renew"], &names[..]].concat());
        Some(builder.as_bytes().into())
    }
}

impl WriteContext<'_> {
    pub(super) fn share_ceiling<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) -> ShareCeiling {
        let mut ceiling = ShareCeiling::NONE;
        for scope in self.state.share_scopes(keys) {
            let others_bytes = self.state.data_bytes() - self.state.scope_bytes(scope);
            let bytes_max = self.state.scope_bytes_max(scope, self.quota);
            let soft_bytes = others_bytes.saturating_add(bytes_max);
            let hard_bytes = others_bytes.saturating_add(hard_quota(bytes_max));
            ceiling.soft_bytes = ceiling.soft_bytes.min(soft_bytes);
            ceiling.hard_bytes = ceiling.hard_bytes.min(hard_bytes);
        }
        ShareCeiling {
            soft_bytes: ceiling.soft_bytes.max(self.admitted_bytes),
            hard_bytes: ceiling.hard_bytes.max(self.admitted_bytes),
        }
    }

    /// Records the fullest prefix among the keys of a refused command, unless the whole store was the tighter limit.
    pub(super) fn record_refusal<'a>(&mut self, keys: impl Iterator<Item = &'a [u8]>) {
        if self.ceiling.soft_bytes >= self.quota {
            return;
        }
        let counter = self.state.prefix_counter();
        let free_bytes = |index: &usize| {
            let scope = QuotaScope::Prefix(*index);
            let bytes_max = self.state.scope_bytes_max(scope, self.quota);
            bytes_max.saturating_sub(self.state.scope_bytes(scope))
        };
        let indices = BTreeSet::from_iter(keys.filter_map(|key| counter.index_of(key)));
        let Some(index) = indices.into_iter().min_by_key(free_bytes) else {
            return;
        };
        let name = counter.shares[index].name.clone();
        let now_ms = self.now;
        let refused = &mut self.state.refused_prefixes;
        if refused.insert(name, now_ms).is_none() {
            refused.retain(|_, at_ms| is_recent(*at_ms, now_ms));
        }
    }

    /// Fails if `from` would move into another prefix that has no room for it. That adds no data to the store.
    pub(crate) fn check_rename(&self, from: &[u8], name: &[u8]) -> RedisResult {
        let counter = self.state.prefix_counter();
        if let Some(index) = counter.index_of(name)
            && counter.index_of(from) != Some(index)
            && let Some(item) = self.as_read().item(from)
        {
            let scope = QuotaScope::Prefix(index);
            let bytes = (Item::ENTRY + name.len() + item.weight()) as u64;
            if self.state.scope_bytes(scope) + bytes > self.state.scope_bytes_max(scope, self.quota)
            {
                return Err(self.refuse(bytes));
            }
        }
        Ok(())
    }
}

/// Handles `RAYOS.PREFIXES RENEW|revision prefix...`. With a revision, it copies the first shard's list.
pub(crate) fn apply(to: &mut WriteContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let config = &mut to.state.config;
    let until = to.now.saturating_add(LEASE_MS);
    if is(args.at(1), "renew") {
        let before = config.prefixes.clone();
        config.prefixes.leases.retain(|_, until| *until > to.now);
        config.prefixes.lease(args.after(2), until);
        if config.prefixes.leased().ne(before.leased()) {
            config.revision = config.revision.saturating_add(1);
        }
    } else if integer(args.at(1))? > config.revision {
        config.prefixes.leases.clear();
        config.prefixes.lease(args.after(2), until);
    }
    to.state.update_shares();
    to.state.count_prefixes(to.clients);
    reply.ok();
    Ok(())
}
