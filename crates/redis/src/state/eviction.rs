//! Evicts keys when the store is full, as `maxmemory-policy` says.
//!
//! All replicas evict the same keys: access stamps are replicated, and samples depend only on the leader's seed. Reads
//! bypass the log, so each node collects the keys that it has served, and proposes them in a `RAYOS.TOUCH`.
//!
//! Never evicted: the system keyspace, locked or moving keys, and keys that the running transaction or script has used.

use super::prefixes::QuotaScope;
use super::system::SYSTEM;
use super::table::{HASH_BITS, key_hash};
use super::value::Item;
use super::{Keyspace, StoreState, WriteContext};
use crate::arguments::Arguments;
use crate::clients::RedisClients;
use crate::commands::RedisCommand;
use crate::entry::{EntryBuilder, StoreEntry, VISIT_WORK, WorkBudget};
use crate::error::{RedisError, RedisResult};
use crate::notify::EventClass;
use crate::resp::{RespVersion, RespWriter};
use crate::sharding::keys_of;
use crate::{STORE_EVICTED_STEP_BYTES, STORE_TOUCHED_KEYS_MAX, STORE_WORK_SLICE};
use EvictionOrder::{Lfu, Lru, Random, Ttl};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::cell::{Cell, RefCell};
use rayos_base::prng::Prng;
use serde::{Deserialize, Serialize};

/// The number of candidates per database, of which the best is evicted.
const SAMPLES: usize = 16;
/// The number of keys after which a search for candidates gives up.
const VISITS_MAX: usize = 1024;
/// The number of keys beyond which a transaction or script no longer protects those of its earlier commands.
const PINNED_MAX: usize = 1 << 14;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum EvictionOrder {
    Lru,
    Lfu,
    Random,
    Ttl,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) enum EvictionPolicy {
    #[default]
    NoEviction,
    AllKeys(EvictionOrder),
    /// Evicts only keys with an expiry.
    Volatile(EvictionOrder),
}

pub(super) const POLICIES: [(&str, EvictionPolicy); 8] = [
    ("noeviction", EvictionPolicy::NoEviction),
    ("allkeys-lru", EvictionPolicy::AllKeys(Lru)),
    ("allkeys-lfu", EvictionPolicy::AllKeys(Lfu)),
    ("allkeys-random", EvictionPolicy::AllKeys(Random)),
    ("volatile-lru", EvictionPolicy::Volatile(Lru)),
    ("volatile-lfu", EvictionPolicy::Volatile(Lfu)),
    ("volatile-random", EvictionPolicy::Volatile(Random)),
    ("volatile-ttl", EvictionPolicy::Volatile(Ttl)),
];

impl EvictionPolicy {
    pub(crate) fn name(self) -> &'static str {
        POLICIES
            .iter()
            .find(|it| it.1 == self)
            .map_or("", |it| it.0)
    }

    pub(crate) const fn order(self) -> Option<EvictionOrder> {
        match self {
            Self::NoEviction => None,
            Self::AllKeys(order) | Self::Volatile(order) => Some(order),
        }
    }

    fn has_candidates(self, keys: &Keyspace) -> bool {
        match self {
            Self::NoEviction => false,
            Self::AllKeys(_) => !keys.is_empty(),
            Self::Volatile(_) => keys.expiring() > 0,
        }
    }

    /// Whether `command` changes the access stamps of its keys.
    fn counts(self, command: &RedisCommand) -> bool {
        const PEEKS: [&str; 10] = [
            "exists",
            "type",
            "ttl",
            "pttl",
            "expiretime",
            "pexpiretime",
            "object",
            "memory",
            // These set the stamp themselves.
            "restore",
            "restore-asking",
        ];
        matches!(self.order(), Some(Lru | Lfu)) && !PEEKS.contains(&command.name)
    }
}

/// The time of a key's last use in ms, above a logarithmic 8-bit counter of uses. 0 if no use was recorded.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct AccessStamp(pub u64);

impl AccessStamp {
    /// These three are the defaults of Redis. A new key starts above 0, so that it has time to be used.
    pub(crate) const FIRST_COUNT: u8 = 5;
    const LOG_FACTOR: u64 = 10;
    const DECAY_MS: u64 = 60_000;

    pub(crate) const fn new(time_ms: u64, count: u8) -> Self {
        Self(time_ms << 8 | count as u64)
    }

    pub(crate) fn idle_ms(self, now: u64) -> Option<u64> {
        (self.0 != 0).then(|| now.saturating_sub(self.0 >> 8))
    }

    pub(crate) const fn frequency(self, now: u64) -> u8 {
        let periods = (now / Self::DECAY_MS).saturating_sub((self.0 >> 8) / Self::DECAY_MS);
        (self.0 & 0xff).saturating_sub(periods) as u8
    }

    fn touched(self, now: u64, prng: &mut Prng) -> Self {
        let count = self.frequency(now);
        let odds = Self::LOG_FACTOR * u64::from(count.saturating_sub(Self::FIRST_COUNT)) + 1;
        let count = count.saturating_add(prng.one_in(odds).into());
        Self::new(now, count.max(Self::FIRST_COUNT))
    }
}

/// The part of eviction that is not in snapshots: it is local to the node, or lasts for one entry.
#[derive(Default)]
pub(super) struct Eviction {
    /// How often this node has read each key since its last touch entry, by database and hash.
    reads: RefCell<BTreeMap<(u8, u64), u8>>,
    /// The hashes of the keys that the running command or transaction has used.
    pinned: BTreeSet<u64>,
    /// The bytes for which the running command has found no room.
    pub refused_bytes: Cell<u64>,
    evicted_keys: u64,
}

impl StoreState {
    /// The number of keys that this replica has evicted since it was loaded.
    pub const fn evicted_keys(&self) -> u64 {
        self.eviction.evicted_keys
    }

    pub(super) fn record_read(&self, database: u8, command: &RedisCommand, args: Arguments<'_>) {
        if !self.config.policy.counts(command) {
            return;
        }
        let mut reads = self.eviction.reads.borrow_mut();
        let items = self.databases[usize::from(database)].items();
        for key in keys_of(args).filter(|key| items.contains(key)) {
            let id = (database, key_hash(key));
            if reads.len() < STORE_TOUCHED_KEYS_MAX || reads.contains_key(&id) {
                let count = reads.entry(id).or_default();
                *count = count.saturating_add(1);
            }
        }
    }

    pub fn has_touched_keys(&self) -> bool {
        !self.eviction.reads.borrow().is_empty()
    }

    /// Builds an entry with the reads since the last call. If it gets lost, eviction is only less exact.
    pub fn take_touch_entry(&self) -> Option<Vec<u8>> {
        self.has_touched_keys().then(|| {
            let reads = self.eviction.reads.take().into_iter();
            let words = reads.map(|((database, hash), count)| {
                hash << 16 | u64::from(count) << 8 | u64::from(database)
            });
            let bytes: Vec<_> = words.flat_map(u64::to_le_bytes).collect();
            let mut builder = EntryBuilder::new(RespVersion::Resp2, 0);
            builder.push_args(&[b"rayos.touch", &bytes]);
            builder.as_bytes().into()
        })
    }

    /// Protects `keys` from eviction, in place of the previous ones.
    pub(super) fn pin<'a>(&mut self, keys: impl Iterator<Item = &'a [u8]>) {
        if self.config.policy.order().is_some() || !self.eviction.pinned.is_empty() {
            self.eviction.pinned = keys.map(key_hash).collect();
        }
    }

    /// Whether this command would certainly be refused because of `maxmemory`.
    pub(crate) fn is_full_for(&self, args: Arguments<'_>) -> bool {
        let bytes_max = self.config.cap(u64::MAX);
        bytes_max < u64::MAX
            && self.config.policy.order().is_none()
            && !self.is_split()
            && !self.is_paused()
            && self.data_bytes() + args.size() as u64 > bytes_max
            && super::shard::may_grow(args)
    }

    /// Whether `evict_excess` has work.
    pub(super) fn exceeds_maxmemory(&self) -> bool {
        let mut databases = self.databases[..SYSTEM].iter();
        self.config.policy.order().is_some()
            && databases.any(|it| self.config.policy.has_candidates(it))
            && self.data_bytes() > self.config.cap(u64::MAX)
    }

    /// Takes one step towards a quota that has been lowered.
    pub(super) fn evict_excess(
        &mut self,
        quota: u64,
        seed: u64,
        budget: &WorkBudget,
        clients: &mut RedisClients,
    ) {
        let step = self
            .data_bytes()
            .saturating_sub(STORE_EVICTED_STEP_BYTES as u64);
        let bytes_max = step.max(self.config.cap(quota));
        self.evict_until(QuotaScope::Store, bytes_max, seed, budget, clients);
    }

    /// Evicts keys so that `bytes` more fit into `shares` and the store. Returns the quota for that write: if the data
    /// is far above a lowered quota, it is enough that the write leaves less data than it found.
    fn make_room(
        &mut self,
        shares: &BTreeSet<QuotaScope>,
        bytes: u64,
        quota: u64,
        seed: u64,
        budget: &WorkBudget,
        clients: &mut RedisClients,
    ) -> u64 {
        /// More than `stored_bytes` can underestimate a short command.
        const MARGIN_BYTES: u64 = 4096;
        let is_too_large = |scope: &QuotaScope| bytes > self.scope_bytes_max(*scope, quota);
        if bytes > quota || shares.iter().any(is_too_large) {
            return quota;
        }
        let quota = quota.max(self.data_bytes().saturating_sub(bytes + MARGIN_BYTES));
        // The writer's own keys go first. They come last too, because a shard's shares shrink with its other data.
        let widening = shares.iter().chain([&QuotaScope::Store]);
        for &scope in widening.chain(shares.iter().rev()) {
            let bytes_max = self.scope_bytes_max(scope, quota).saturating_sub(bytes);
            self.evict_until(scope, bytes_max, seed, budget, clients);
        }
        quota
    }

    /// Makes room for a shard's part of a transaction, which reserves its memory before it runs. Returns its quota.
    pub(super) fn make_room_for(
        &mut self,
        entry: &StoreEntry<'_>,
        shares: &BTreeSet<QuotaScope>,
        bytes: u64,
        clients: &mut RedisClients,
    ) -> u64 {
        let budget = WorkBudget::default();
        self.pin(entry.keys());
        let quota = self.make_room(
            shares,
            bytes,
            entry.stamp.quota,
            entry.stamp.seed,
            &budget,
            clients,
        );
        clients.work += budget.spent();
        quota
    }

    fn evict_until(
        &mut self,
        scope: QuotaScope,
        bytes_max: u64,
        seed: u64,
        budget: &WorkBudget,
        clients: &mut RedisClients,
    ) {
        let mut prng = Prng::new(seed ^ budget.spent() as u64);
        // Leave work for the command itself.
        while self.scope_bytes(scope) > bytes_max
            && budget.check_remaining(STORE_WORK_SLICE).is_ok()
        {
            let candidates =
                self.databases[..SYSTEM]
                    .iter()
                    .zip(0..)
                    .filter_map(|(keys, number)| {
                        Some((self.candidate(keys, scope, &mut prng, budget)?, number))
                    });
            let Some(((_, key), database)) = candidates.min() else {
                return;
            };

            let key = key.to_vec();
            let item = self.databases[usize::from(database)].remove(&key);
            budget.record_command(item.map_or(0, |it| it.value.len()), 0);
            self.eviction.evicted_keys += 1;
            self.config
                .events
                .publish(clients, EventClass::Evicted, "evicted", database, &key);
        }
    }

    /// Samples a database. Returns the lowest rank and its key.
    fn candidate<'a>(
        &self,
        keys: &'a Keyspace,
        scope: QuotaScope,
        prng: &mut Prng,
        budget: &WorkBudget,
    ) -> Option<(u64, &'a [u8])> {
        let policy = self.config.policy;
        let order = policy.order().filter(|_| policy.has_candidates(keys))?;

        let random = keys
            .items
            .iter_from(prng.below(1 << HASH_BITS))
            .chain(keys.items.iter_from(0));
        // If few keys have an expiry, a random range may hold none of them.
        let visited = (keys.by_expiry(budget).take(usize::from(order == Ttl)))
            .chain(random.take(VISITS_MAX.min(keys.len())))
            .chain(keys.by_expiry(budget).take(VISITS_MAX));

        let evictable = visited.filter(|(hash, key, item)| {
            budget.record(VISIT_WORK);
            (item.expires != Item::NEVER || policy == EvictionPolicy::AllKeys(order))
                && !self.eviction.pinned.contains(hash)
                && budget.charge(key.len()).is_ok()
                && self.is_in_scope(scope, key)
                && self
                    .shard
                    .as_ref()
                    .is_none_or(|shard| shard.can_change(key))
        });

        let mut rank = |item: &Item| match order {
            Lru => item.access.0,
            Lfu => u64::from(item.access.frequency(self.clock)) << 56 | item.access.0 >> 8,
            Random => prng.next_u64(),
            Ttl => item.expires,
        };
        evictable
            .take(SAMPLES)
            .map(|(_, key, item)| (rank(item), key))
            .min()
    }
}

impl WriteContext<'_> {
    /// Sets a key's access stamp, if the policy uses it.
    pub(crate) fn set_access(&mut self, key: &[u8], stamp: AccessStamp) {
        if matches!(self.state.config.policy.order(), Some(Lru | Lfu)) {
            self.keys().touch(key, |_| stamp);
        }
    }

    /// Calls `run` to execute a command, evicts keys if it finds no room, and records the use of its keys.
    pub(super) fn with_eviction(
        &mut self,
        command: &RedisCommand,
        args: Arguments<'_>,
        reply: &mut RespWriter<'_>,
        run: impl Fn(&mut Self, &mut RespWriter<'_>) -> RedisResult,
    ) -> RedisResult {
        let policy = self.state.config.policy;
        if policy.order().is_none() {
            return run(self, reply);
        }

        let eviction = &mut self.state.eviction;
        if eviction.pinned.len() > PINNED_MAX {
            eviction.pinned.clear();
        }
        eviction.pinned.extend(keys_of(args).map(key_hash));
        eviction.refused_bytes.set(0);

        let quota = self.quota;
        let mut wanted = 0;
        // Only the command knows what it needs. It checks the quota before it changes anything, so it can run again.
        let result = loop {
            let result = run(self, reply);
            let bytes = self.state.eviction.refused_bytes.take();
            if result != Err(RedisError::Full) || bytes <= wanted || reply.reply_weight() > 0 {
                break result;
            }
            wanted = bytes.max(crate::entry::stored_bytes(args));
            let shares = self.state.share_scopes(keys_of(args));
            self.quota =
                self.state
                    .make_room(&shares, wanted, quota, self.seed, self.budget, self.clients);
        };
        self.quota = quota;

        if policy.counts(command) {
            let now = self.now;
            let mut prng = Prng::new(self.seed);
            keys_of(args).for_each(|key| self.keys().touch(key, |it| it.touched(now, &mut prng)));
        }
        result
    }
}

/// Handles `RAYOS.TOUCH`. Its argument has a database, a count and a 6-byte hash for each key.
pub(crate) fn touch(to: &mut WriteContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let now = to.now;
    let mut prng = Prng::new(to.seed);
    for &word @ [database, count, ..] in args.at(1).as_chunks::<8>().0 {
        let Some(keys) = to.state.databases[..SYSTEM].get_mut(usize::from(database)) else {
            continue;
        };
        // The entry does not say which of the colliding keys was read.
        for index in 0..SAMPLES {
            let Some((_, key, _)) = keys.with_hash(u64::from_le_bytes(word) >> 16).nth(index)
            else {
                break;
            };
            to.budget
                .charge(VISIT_WORK * usize::from(count) + key.len())?;
            let key = key.to_vec();
            keys.touch(&key, |old| {
                (0..count).fold(old, |it, _| it.touched(now, &mut prng))
            });
        }
    }
    reply.ok();
    Ok(())
}
