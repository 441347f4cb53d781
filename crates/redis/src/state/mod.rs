//! The replicated state machine.
//!
//! Applying is deterministic: the time, the random seed and the quota come from the entries. So all nodes have the same
//! data, and any of them can write the reply.
//!
//! Change tracking (`ChangedKeys`) is local to each node and is not replicated.

pub(crate) mod config;
mod digest;
pub(crate) mod eviction;
mod execution;
mod keyspace;
pub(crate) mod prefixes;
pub(crate) mod rdb;
mod restore;
pub(crate) mod scripts;
mod shard;
mod snapshot;
pub(crate) mod sorted;
pub(crate) mod stream;
pub mod system;
pub(crate) mod table;
pub mod value;
pub(crate) mod watch;

pub use config::StoreConfig;
pub use digest::{DigestCursor, DigestSlice};
pub use keyspace::Keyspace;
pub use rdb::{RdbConverter, RdbFileError};
pub use restore::{RestoreError, SnapshotLoader};
pub use shard::ParticipantState;
pub use snapshot::KeyExport;

use crate::arguments::Arguments;
use crate::clients::RedisClients;
use crate::commands::{self, RedisCommand, RedisHandler};
use crate::entry::{
    self, EntryError, EntryStamp, PartialEntries, StoreEntry, WorkBudget, hard_quota,
};
use crate::error::RedisError;
use crate::notify::EventClass;
use crate::resp::{RespVersion, RespWriter};
use crate::sharding::keys_of;
use crate::stats::KeyLookups;
use crate::{
    STORE_COLLECTION_BYTES, STORE_DATABASES, STORE_EXPIRED_PER_ENTRY, STORE_FREED_PER_ENTRY,
    STORE_OUTPUT_BYTES_MAX, STORE_SCRATCH_BYTES,
};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use prefixes::ShareCeiling;
use restore::{PendingRestore, RunningRestore};
use system::{SYSTEM, SystemResult};
use table::QuotaSize;
use value::{Item, Value, ValueVariant};

#[derive(Default)]
pub struct StoreState {
    /// Whether this state only holds values that a coordinator has gathered from the shards.
    is_gathered: bool,
    config: StoreConfig,
    eviction: eviction::Eviction,
    /// The number of keys that this replica has expired since it was loaded.
    expired_keys: u64,
    /// When this replica last saw the share of a prefix refuse a write. It is not replicated.
    refused_prefixes: BTreeMap<Box<[u8]>, u64>,
    /// The clients' databases, then the system keyspace.
    databases: [Keyspace; STORE_DATABASES + 1],
    /// The latest timestamp of any applied entry. It never goes back, even if the next leader's clock is behind.
    clock: u64,
    parts: PartialEntries,
    scripts: scripts::Scripts,
    paused: Option<Box<execution::PausedEntry>>,
    pending_restore: Option<PendingRestore>,
    running_restore: Option<Box<RunningRestore>>,
    /// The name of the last upload that was loaded in steps, and the result. It is not replicated.
    restored: Option<(i64, Result<usize, RestoreError>)>,
    progress: Option<snapshot::StoreSnapshotProgress>,
    /// The sharding state, or `None` in a store that was never split.
    shard: Option<Box<shard::Shard>>,
    /// The table whose changes are tracked, and those that have not been taken yet.
    tracked_table: Option<system::TrackedTable>,
}

/// The outcome of applying an entry or serving reads.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[must_use]
pub struct EntryOutcome {
    /// The result of a system entry.
    pub system: Option<SystemResult>,
    /// The number of commands executed. Execution stops early if the replies become too long, and the remaining
    /// commands must then be resubmitted.
    pub commands: usize,
    /// Number of commands that replied with an error.
    pub refused: usize,
    /// Whether nothing was executed because some keys are locked or belong to another shard.
    pub is_deferred: bool,
    /// Units of work spent.
    pub work: usize,
    pub lookups: KeyLookups,
}

/// Called with a changed key and its new value, if any. A key of `None` means all keys.
type ChangeVisitor<'a> = dyn FnMut(Option<&[u8]>, Option<&Item>) + 'a;

/// The changes to a database since the last `drain_changes`.
#[derive(Default)]
pub(crate) struct ChangedKeys {
    /// Each key's previous version; 0 if it was absent.
    pub keys: BTreeMap<Box<[u8]>, u64>,
    /// Whether all keys were deleted or replaced.
    pub is_cleared: bool,
}

impl StoreState {
    /// Creates an empty state for gathered values.
    pub(crate) fn gathered() -> Self {
        Self {
            is_gathered: true,
            ..Self::default()
        }
    }

    /// Executes the next entry of the log.
    ///
    /// The node whose client sent the commands passes a reply buffer as `out`. All other nodes pass `None`.
    pub fn apply(
        &mut self,
        entry: &[u8],
        clients: &mut RedisClients,
        out: Option<&mut Vec<u8>>,
    ) -> Result<EntryOutcome, EntryError> {
        let (stamp, part) = entry::parse_part(entry)?;
        let Some(part) = part else {
            return self.admit(StoreEntry::parse(entry)?, clients, out);
        };

        match self.parts.add(part, stamp.quota) {
            Some(whole) => {
                let entry = StoreEntry::parse(&whole)?;
                self.admit(StoreEntry { stamp, ..entry }, clients, out)
            }
            None if part.is_last => {
                let error = if part.exceeds(stamp.quota) {
                    RedisError::Other("OOM the command is larger than a quarter of 'maxmemory'")
                } else {
                    RedisError::Interrupted
                };
                RespWriter::new(RespVersion::Resp2, out).error(&error);
                Ok(EntryOutcome {
                    commands: 1,
                    refused: 1,
                    ..EntryOutcome::default()
                })
            }
            None => Ok(EntryOutcome::default()),
        }
    }

    fn admit(
        &mut self,
        mut entry: StoreEntry<'_>,
        clients: &mut RedisClients,
        out: Option<&mut Vec<u8>>,
    ) -> Result<EntryOutcome, EntryError> {
        if !entry.is_system {
            entry.stamp.quota = self.config.cap(entry.stamp.quota);
        }
        if self.can_run(&entry) {
            self.apply_whole(entry, clients, out)
        } else {
            Ok(EntryOutcome {
                is_deferred: true,
                ..EntryOutcome::default()
            })
        }
    }

    fn apply_whole(
        &mut self,
        entry: StoreEntry<'_>,
        clients: &mut RedisClients,
        out: Option<&mut Vec<u8>>,
    ) -> Result<EntryOutcome, EntryError> {
        self.clock = self.clock.max(entry.stamp.now_ms);
        self.expire(clients);
        if entry.is_system {
            return Ok(EntryOutcome {
                system: Some(self.apply_system(&entry)?),
                ..EntryOutcome::default()
            });
        }
        Ok(self.execute_entry(&entry, clients, out))
    }

    /// Serves read-only commands, each with a reply of at most `bytes_max`.
    pub fn execute_reads(
        &self,
        commands: &[u8],
        stamp: EntryStamp,
        bytes_max: usize,
        out: &mut Vec<u8>,
    ) -> Result<EntryOutcome, EntryError> {
        let entry = StoreEntry::parse(commands)?;
        let mut executed = EntryOutcome::default();
        let mut reply = RespWriter::new(entry.protocol, Some(out)).with_reply_limit(bytes_max);
        let budget = WorkBudget::for_entry(self.data_bytes());

        for args in entry.commands {
            if reply.weight() > STORE_OUTPUT_BYTES_MAX.min(bytes_max) || budget.ends_pipeline() {
                break;
            }

            let command = command_of(args);
            let keys = &self.databases[usize::from(entry.database)];
            let elements = command.as_ref().map_or(0, |it| it.work(keys, args));
            reply.charge(elements);
            reply.begin();
            budget.record(entry::request_work(args));

            let read_context = self.read_context(entry.database, stamp, executed.commands, &budget);
            let result = command.and_then(|command| match command.run {
                RedisHandler::Read(run) => {
                    self.record_read(entry.database, command, args);
                    run(&read_context, args, &mut reply)
                }
                RedisHandler::Write(_) | RedisHandler::Session(_) => {
                    Err(RedisError::Other("ERR only reads are possible here"))
                }
            });

            budget.record_command(elements, reply.reply_weight());
            executed.refused += usize::from(reply.end_reply(result).is_err());
            executed.commands += 1;
        }

        executed.work = budget.spent();
        executed.lookups = budget.lookups.get();
        Ok(executed)
    }

    /// Size of the data in bytes, computed identically on all nodes.
    pub fn data_bytes(&self) -> u64 {
        let data: usize = self
            .databases
            .iter()
            .filter(|it| !it.is_empty())
            .map(Keyspace::size_bytes)
            .sum();
        let pending_restore = self.pending_restore.as_ref().map_or(0, |it| it.bytes);
        (data + self.parts.bytes() + self.scripts.size_bytes() + pending_restore) as u64
    }

    /// The latest timestamp of any applied entry.
    pub const fn clock_ms(&self) -> u64 {
        self.clock
    }

    pub const fn expired_keys(&self) -> u64 {
        self.expired_keys
    }

    pub fn key_count(&self) -> usize {
        self.databases[..SYSTEM].iter().map(Keyspace::len).sum()
    }

    /// Returns when the leader should next propose an `expiry_entry`, in milliseconds since 1970.
    pub fn next_expiry(&self) -> Option<u64> {
        let keys = self.databases.iter().filter_map(Keyspace::next_expiry);
        keys.chain(self.pending_restore.as_ref().map(PendingRestore::expires))
            .chain(self.exceeds_maxmemory().then_some(0))
            .min()
    }

    pub(crate) fn database(&self, number: u8) -> Option<&Keyspace> {
        self.databases[..SYSTEM].get(usize::from(number))
    }

    /// The key's version, i.e. the sequence number of its last change; 0 if the key does not exist.
    pub fn key_version(&self, database: u8, key: &[u8], now_ms: u64) -> u64 {
        let keys = self.database(database);
        let item = keys.and_then(|keys| keys.get(key, now_ms.max(self.clock)));
        item.zip(keys)
            .map_or(0, |(item, keys)| item.version.max(keys.swapped_at))
    }

    fn is_unchanged(&self, watched: Arguments<'_>) -> bool {
        let mut args = watched;
        while let (Some(key), Some(version)) = (args.next(), args.next()) {
            let version = entry::watched_version(version);
            let is_same =
                |(database, version)| self.key_version(database, key, self.clock) == version;
            if !version.is_some_and(is_same) {
                return false;
            }
        }
        true
    }

    fn expire(&mut self, clients: &mut RedisClients) {
        let now = self.clock;
        self.pending_restore.take_if(|it| it.expires() <= now);
        let mut left = STORE_EXPIRED_PER_ENTRY;
        for (keys, number) in self.databases.iter_mut().zip(0..) {
            if keys.expiring() == 0 && keys.cleared.is_empty() {
                continue;
            }
            let mut on_expired = |key: &[u8]| {
                if usize::from(number) != SYSTEM {
                    self.expired_keys += 1;
                    self.config.events.publish(
                        clients,
                        EventClass::Expired,
                        "expired",
                        number,
                        key,
                    );
                }
            };
            left = left.saturating_sub(keys.expire(now, left, &mut on_expired));
            keys.free_cleared(STORE_FREED_PER_ENTRY);
        }
    }

    /// Frees as much of the cleared tables as new data needs.
    fn limit_cleared(&mut self, bytes_max: u64) {
        while self.cleared_bytes() > bytes_max {
            self.free_cleared();
        }
    }

    /// The memory of deleted keys that has not been freed yet.
    pub fn cleared_bytes(&self) -> u64 {
        let bytes = self.databases.iter().map(Keyspace::cleared_bytes);
        bytes.sum::<usize>() as u64
    }

    /// Frees a bounded number of deleted keys.
    pub fn free_cleared(&mut self) {
        for keys in &mut self.databases {
            keys.free_cleared(STORE_FREED_PER_ENTRY);
        }
    }

    /// Takes over the keys of `other` as deleted ones, because freeing them at once could take seconds.
    pub fn free_later(&mut self, mut other: Self) {
        other.abort_snapshot();
        let own = &mut self.databases[0];
        for keys in other.databases {
            own.cleared.extend(keys.cleared);
            own.free_later(Some(keys.items));
        }
    }

    fn read_context<'a>(
        &'a self,
        database: u8,
        stamp: EntryStamp,
        index: usize,
        budget: &'a WorkBudget,
    ) -> ReadContext<'a> {
        ReadContext {
            state: self,
            counts_lookups: true,
            budget,
            keys: &self.databases[usize::from(database)],
            now: stamp.now_ms.max(self.clock),
            seed: stamp.seed.wrapping_add(index as u64),
            quota: self.config.cap(stamp.quota),
        }
    }

    /// Turns change tracking for database 0 on or off.
    pub fn track_changes(&mut self, is_enabled: bool) {
        let changed = &mut self.databases[0].changed_keys;
        if changed.is_some() != is_enabled {
            *changed = is_enabled.then(ChangedKeys::default);
        }
    }

    /// Reports the changes since the last call.
    pub fn drain_changes(&mut self, visit: &mut ChangeVisitor<'_>) {
        let keys = &mut self.databases[0];
        let Some(changed) = keys.changed_keys.as_mut().map(core::mem::take) else {
            return;
        };
        if changed.is_cleared {
            visit(None, None);
        }
        for (key, version) in &changed.keys {
            let item = keys.items().get(key);
            if item.map_or(0, |item| item.version) != *version {
                visit(Some(key), item);
            }
        }
    }
}

fn command_of(args: Arguments<'_>) -> Result<&'static RedisCommand, RedisError> {
    let command =
        commands::find_command(args.at(0)).ok_or(RedisError::Other("ERR unknown command"))?;
    command.check_arity(args.len())?;
    Ok(command)
}

/// Read access to the client's database, at the time of the command.
pub struct ReadContext<'a> {
    pub state: &'a StoreState,
    /// Whether keys count as hits and misses. Those of writes do not.
    counts_lookups: bool,
    pub keys: &'a Keyspace,
    /// The current time, in milliseconds since 1970.
    pub now: u64,
    /// Seed for random choices.
    pub seed: u64,
    pub budget: &'a WorkBudget,
    quota: u64,
}

impl<'a> ReadContext<'a> {
    /// Fails unless the command may allocate `bytes` while it runs. It may borrow the part of the quota that is free.
    pub(crate) fn check_scratch(&self, bytes: usize) -> Result<(), RedisError> {
        let borrowed = bytes.saturating_sub(STORE_SCRATCH_BYTES) as u64;
        if borrowed > 0 && self.state.data_bytes() + borrowed > self.quota {
            return Err(RedisError::Other(
                "OOM the command needs more temporary memory than 'maxmemory' leaves free",
            ));
        }
        Ok(())
    }

    pub(crate) fn item(&self, key: &[u8]) -> Option<&'a Item> {
        let item = self.keys.get(key, self.now);
        if self.counts_lookups {
            self.budget.lookups.update(|it| KeyLookups {
                hits: it.hits + u64::from(item.is_some()),
                misses: it.misses + u64::from(item.is_none()),
            });
        }
        item
    }

    /// Whether `KEYS` and similar commands list `item`.
    pub(crate) const fn is_listed(&self, item: &Item) -> bool {
        item.expires > self.now
    }

    /// The value of a key; fails unless it has type `T`.
    pub(crate) fn get<T: ValueVariant>(&self, key: &[u8]) -> Result<Option<&'a T>, RedisError> {
        let item = self.item(key);
        item.map(|item| T::of(&item.value).ok_or(RedisError::WrongType))
            .transpose()
    }
}

pub struct WriteContext<'a> {
    state: &'a mut StoreState,
    pub clients: &'a mut RedisClients,
    pub database: u8,
    pub now: u64,
    pub seed: u64,
    pub budget: &'a WorkBudget,
    quota: u64,
    /// The limit that the shares of the running command's keys add to `quota`.
    ceiling: ShareCeiling,
    /// See `StoreEntry::admitted_bytes`.
    admitted_bytes: u64,
    protocol: RespVersion,
    is_transaction: bool,
}

impl WriteContext<'_> {
    fn execute(
        &mut self,
        command: &RedisCommand,
        args: Arguments<'_>,
        reply: &mut RespWriter<'_>,
    ) -> Result<(), RedisError> {
        let result = self.with_eviction(command, args, reply, |to, reply| {
            to.run(command, args, reply)
        });
        if result == Err(RedisError::Full) {
            self.record_refusal(keys_of(args));
        }
        result
    }

    fn run(
        &mut self,
        command: &RedisCommand,
        args: Arguments<'_>,
        reply: &mut RespWriter<'_>,
    ) -> Result<(), RedisError> {
        let run = match command.run {
            RedisHandler::Read(run) => {
                let mut from = self.as_read();
                from.counts_lookups = true;
                return run(&from, args, reply);
            }
            RedisHandler::Write(run) => run,
            RedisHandler::Session(_) => return Err(RedisError::NotInTransaction),
        };

        let before = self.state.data_bytes();
        self.ceiling = self.share_ceiling(keys_of(args));
        if command.may_grow {
            self.check_quota(args.size())?;
            let key_bytes_max = (self.quota / 8).max(STORE_COLLECTION_BYTES as u64);
            let is_large = |key| {
                self.as_read()
                    .item(key)
                    .is_some_and(|it| it.weight() as u64 > key_bytes_max)
            };
            if before > key_bytes_max && command.keys_of(args).any(is_large) {
                return Err(RedisError::LargeKey);
            }
            self.check_hard_quota(entry::stored_bytes(args))?;
        }

        let result = run(self, args, reply);
        let after = self.state.data_bytes();
        if after > before {
            self.budget.record((after - before) as usize);
            self.state.limit_cleared(self.quota.saturating_sub(after));
        }
        result
    }

    pub(crate) fn as_read(&self) -> ReadContext<'_> {
        ReadContext {
            state: self.state,
            counts_lookups: false,
            keys: &self.state.databases[usize::from(self.database)],
            now: self.now,
            seed: self.seed,
            budget: self.budget,
            quota: self.quota,
        }
    }

    pub(crate) fn get<T: ValueVariant>(&self, key: &[u8]) -> Result<Option<&T>, RedisError> {
        self.as_read().get(key)
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.as_read().item(key).is_some()
    }

    /// Fails if adding `bytes` would exceed the quota, or the share of one of the command's keys.
    pub(crate) fn check_quota(&self, bytes: usize) -> Result<(), RedisError> {
        let bytes_max = self.quota.min(self.ceiling.soft_bytes);
        let is_enough = self.state.data_bytes().saturating_add(bytes as u64) <= bytes_max;
        if !is_enough {
            return Err(self.refuse(bytes as u64));
        }
        Ok(())
    }

    /// Like `check_quota`, but checks the hard quota, which is slightly higher.
    pub(crate) fn check_hard_quota(&self, bytes: u64) -> Result<(), RedisError> {
        let bytes_max = hard_quota(self.quota).min(self.ceiling.hard_bytes);
        let fits = self.state.data_bytes() + bytes <= bytes_max;
        if !fits {
            return Err(self.refuse(bytes));
        }
        Ok(())
    }

    fn refuse(&self, bytes: u64) -> RedisError {
        self.state.eviction.refused_bytes.set(bytes.max(1));
        RedisError::Full
    }

    /// Changes a value as `Keyspace::change` does, and wakes the clients that are blocked on the key.
    pub(crate) fn change<T: ValueVariant, R>(
        &mut self,
        key: &[u8],
        act: impl FnOnce(&mut T) -> Result<R, RedisError>,
    ) -> Result<R, RedisError> {
        let now = self.now;
        let result = self.observe(key, |keys| keys.change(key, now, act));
        self.wake(key);
        result
    }

    /// Sets a value, replacing any existing one.
    pub(crate) fn put(&mut self, key: &[u8], value: Value, expires: u64) {
        self.observe(key, |keys| keys.put(key, value, expires));
        self.wake(key);
    }

    /// Stores an item that was removed elsewhere.
    pub(crate) fn put_item(&mut self, key: &[u8], item: Item) {
        self.remove(key);
        self.put(key, item.value, item.expires);
        self.keys().touch(key, |_| item.access);
    }

    /// Stores the result of a command such as `SUNIONSTORE`. An empty one deletes the key.
    pub(crate) fn store(&mut self, key: &[u8], value: Value, class: EventClass, event: &str) {
        if value.is_empty() {
            self.delete(key);
        } else {
            self.put(key, value, Item::NEVER);
            self.notify(class, event, key);
        }
    }

    /// Removes a key and publishes `del`. Returns whether the key existed.
    pub(crate) fn delete(&mut self, key: &[u8]) -> bool {
        let item = self.remove(key);
        item.inspect(|_| self.notify(EventClass::Generic, "del", key))
            .is_some()
    }

    /// Removes a key. Returns `None` if it was absent or expired.
    pub(crate) fn remove(&mut self, key: &[u8]) -> Option<Item> {
        let now = self.now;
        self.clients.waiters.wake(self.database, key, || 0);
        self.observe(key, |keys| keys.remove(key))
            .filter(|item| item.expires > now)
    }

    pub(crate) fn set_expiry(&mut self, key: &[u8], expires: u64) {
        self.state.limit_snapshot();
        self.keys().set_expiry(key, expires);
    }

    pub(crate) fn clear_database(&mut self, number: usize) {
        self.clients.waiters.wake_all();
        self.state.databases[number].clear();
    }

    pub(crate) fn swap_databases(&mut self, numbers: [u8; 2]) {
        if let Ok([first, second]) = self
            .state
            .databases
            .get_disjoint_mut(numbers.map(usize::from))
        {
            first.swap(second);
            self.clients.waiters.wake_all();
        }
    }

    pub(crate) const fn config(&self) -> &StoreConfig {
        &self.state.config
    }

    pub(crate) fn has_other_shards(&self) -> bool {
        self.state.has_other_shards()
    }

    /// Runs `act`, which writes `key`, and publishes `expired` and `new` if they apply.
    fn observe<R>(&mut self, key: &[u8], act: impl FnOnce(&mut Keyspace) -> R) -> R {
        self.state.limit_snapshot();
        let now = self.now;
        let keys = self.keys();
        let expired = keys.expired_version(key, now);
        let mut count = keys.len();
        let result = act(keys);
        if expired.is_some() && expired != keys.expired_version(key, now) {
            count -= 1;
            self.state.expired_keys += 1;
            self.notify(EventClass::Expired, "expired", key);
        }
        if self.keys().len() > count {
            self.notify(EventClass::New, "new", key);
        }
        result
    }

    fn keys(&mut self) -> &mut Keyspace {
        &mut self.state.databases[usize::from(self.database)]
    }

    /// Wakes the clients that are blocked on `key`.
    fn wake(&mut self, key: &[u8]) {
        let keys = &self.state.databases[usize::from(self.database)];
        let elements = || keys.get(key, self.now).map_or(0, |it| it.value.len());
        self.clients.waiters.wake(self.database, key, elements);
    }
}
