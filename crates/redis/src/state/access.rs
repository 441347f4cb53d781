//! The contexts through which commands read and write the data.

use super::keyspace::Keyspace;
use super::system::SYSTEM;
use super::value::{Item, Stored, Value};
use super::{StoreState, legacy};
use crate::budget::{Budget, hard_quota};
use crate::clients::RedisClients;
use crate::error::RedisError;

/// Read access to the client's database, at the time of the command.
pub struct ReadContext<'a> {
    pub keys: &'a Keyspace,
    /// Milliseconds since 1970.
    pub now: u64,
    /// Seed for random choices.
    pub seed: u64,
    pub budget: &'a Budget,
}

impl<'a> ReadContext<'a> {
    pub(crate) fn item(&self, key: &[u8]) -> Option<&'a Item> {
        self.keys.get(key, self.now)
    }

    /// Whether `KEYS` and similar commands list `item`.
    pub(crate) const fn is_listed(&self, item: &Item) -> bool {
        item.expires > self.now
    }

    /// The value of a key; fails unless it has type `T`.
    pub(crate) fn get<T: Stored>(&self, key: &[u8]) -> Result<Option<&'a T>, RedisError> {
        let item = self.item(key);
        item.map(|item| T::of(&item.value).ok_or(RedisError::WrongType))
            .transpose()
    }
}

pub struct WriteContext<'a> {
    pub(super) state: &'a mut StoreState,
    pub clients: &'a mut RedisClients,
    pub database: u8,
    pub now: u64,
    pub seed: u64,
    pub budget: &'a Budget,
    pub(super) quota: u64,
    /// The entry's format version.
    pub(super) version: u8,
}

impl WriteContext<'_> {
    pub(crate) fn as_read(&self) -> ReadContext<'_> {
        ReadContext {
            keys: &self.state.databases[usize::from(self.database)],
            now: self.now,
            seed: self.seed,
            budget: self.budget,
        }
    }

    pub(crate) fn get<T: Stored>(&self, key: &[u8]) -> Result<Option<&T>, RedisError> {
        self.as_read().get(key)
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.as_read().item(key).is_some()
    }

    /// Fails if `bytes` more would exceed the quota.
    pub(crate) fn check_quota(&self, bytes: usize) -> Result<(), RedisError> {
        let is_enough = self.state.bytes().saturating_add(bytes as u64) <= self.quota;
        is_enough.then_some(()).ok_or(RedisError::Full)
    }

    /// Like `check_quota`, but allows the margin above the quota.
    pub(crate) fn check_hard_quota(&self, bytes: u64) -> Result<(), RedisError> {
        let fits = self.state.bytes() + bytes <= hard_quota(self.version, self.quota);
        fits.then_some(()).ok_or(RedisError::Full)
    }

    /// See `Keyspace::change`.
    pub(crate) fn change<T: Stored, R>(
        &mut self,
        key: &[u8],
        act: impl FnOnce(&mut T) -> Result<R, RedisError>,
    ) -> Result<R, RedisError> {
        let now = self.now;
        let result = self.keys().change(key, now, act);
        self.wake(key);
        result
    }

    /// Sets a value, replacing any existing one.
    pub(crate) fn put(&mut self, key: &[u8], value: Value, expires: u64) {
        self.keys().put(key, value, expires);
        self.wake(key);
    }

    /// Removes a key. Returns `None` if it was absent or expired.
    pub(crate) fn remove(&mut self, key: &[u8]) -> Option<Item> {
        let now = self.now;
        self.keys().remove(key).filter(|item| item.expires > now)
    }

    pub(crate) fn set_expiry(&mut self, key: &[u8], expires: u64) {
        self.keys().set_expiry(key, expires);
    }

    pub(crate) fn clear(&mut self) {
        self.clear_database(self.database.into());
    }

    pub(crate) fn clear_all(&mut self) {
        (0..SYSTEM).for_each(|number| self.clear_database(number));
    }

    fn clear_database(&mut self, number: usize) {
        let keys = &mut self.state.databases[number];
        match self.state.is_migrated {
            true => keys.clear(),
            false => legacy::clear(keys),
        }
    }

    fn keys(&mut self) -> &mut Keyspace {
        &mut self.state.databases[usize::from(self.database)]
    }

    /// Wakes the clients that are blocked on `key`.
    fn wake(&mut self, key: &[u8]) {
        if self.clients.has_blocked()
            && let Some(item) = self.as_read().item(key)
            && let Value::List(_) | Value::Sorted(_) = item.value
        {
            let elements = item.value.len();
            self.clients.wake(self.database, key, elements);
        }
    }
}
