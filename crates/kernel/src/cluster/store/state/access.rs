//! What a command sees of the data, and how it changes it.

use super::State;
use super::keyspace::Keyspace;
use super::value::{Item, Stored, Value};
use crate::cluster::store::budget::{Budget, hard_quota};
use crate::cluster::store::clients::Clients;
use crate::cluster::store::refusal::Refusal;
use alloc::vec::Vec;

/// The services of the mesh, which outlive `FLUSHALL`.
pub const SERVICES: &[u8] = b"rayos:mesh";
/// The scheduler's wishes, plans and reports. They outlive `FLUSHALL`, too, and clients may not name them.
pub const SCHEDULE: [&[u8]; 3] = [
    b"rayos:schedule:wishes",
    b"rayos:schedule:plans",
    b"rayos:schedule:reports",
];

/// The catalog of distributed storage. It is as private, and outlives a restore: the disks do not go back in time.
pub const DISTSTORE: &[u8] = b"rayos:diststore";

/// Clients may not name these keys, and do not see them.
const PRIVATE: [&[u8]; 4] = [SCHEDULE[0], SCHEDULE[1], SCHEDULE[2], DISTSTORE];

pub fn is_private(key: &[u8]) -> bool {
    PRIVATE.contains(&key)
}

/// The database of the client, at the time of the command.
pub struct Reading<'a> {
    pub keys: &'a Keyspace,
    /// Milliseconds since 1970.
    pub now: u64,
    /// Decides what is random.
    pub seed: u64,
    pub budget: &'a Budget,
}

impl<'a> Reading<'a> {
    pub fn item(&self, key: &[u8]) -> Option<&'a Item> {
        self.keys.get(key, self.now)
    }

    /// Do `KEYS` and its like show it?
    pub fn is_listed(&self, key: &[u8], item: &Item) -> bool {
        item.expires > self.now && !is_private(key)
    }

    /// How many keys clients have.
    pub fn count(&self) -> usize {
        self.keys.len() - PRIVATE.iter().filter_map(|key| self.item(key)).count()
    }

    /// The value of a key, which must be of this kind.
    pub fn get<T: Stored>(&self, key: &[u8]) -> Result<Option<&'a T>, Refusal> {
        let item = self.item(key);
        item.map(|item| T::of(&item.value).ok_or(Refusal::WrongType))
            .transpose()
    }
}

pub struct Writing<'a> {
    pub(super) state: &'a mut State,
    pub clients: &'a mut Clients,
    pub database: u8,
    pub now: u64,
    pub seed: u64,
    pub budget: &'a Budget,
    pub(super) quota: u64,
    /// Of the entry.
    pub(super) version: u8,
}

impl Writing<'_> {
    pub fn reading(&self) -> Reading<'_> {
        Reading {
            keys: &self.state.databases[usize::from(self.database)],
            now: self.now,
            seed: self.seed,
            budget: self.budget,
        }
    }

    pub fn get<T: Stored>(&self, key: &[u8]) -> Result<Option<&T>, Refusal> {
        self.reading().get(key)
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        self.reading().item(key).is_some()
    }

    /// Refuses what would need more memory than there is.
    pub fn check_room(&self, bytes: usize) -> Result<(), Refusal> {
        let is_enough = self.state.bytes().saturating_add(bytes as u64) <= self.quota;
        is_enough.then_some(()).ok_or(Refusal::Full)
    }

    /// Like `check_room`, but allows the margin above the quota.
    pub fn check_hard_quota(&self, bytes: u64) -> Result<(), Refusal> {
        let fits = self.state.bytes() + bytes <= hard_quota(self.version, self.quota);
        fits.then_some(()).ok_or(Refusal::Full)
    }

    /// See `Keyspace::change`.
    pub fn change<T: Stored, R>(
        &mut self,
        key: &[u8],
        act: impl FnOnce(&mut T) -> Result<R, Refusal>,
    ) -> Result<R, Refusal> {
        let now = self.now;
        let result = self.keys().change(key, now, act);
        self.wake(key);
        result
    }

    /// Sets a value in place of whatever was there.
    pub fn put(&mut self, key: &[u8], value: Value, expires: u64) {
        self.keys().put(key, value, expires);
        self.wake(key);
    }

    /// Removes a key; one that has expired counts as none.
    pub fn remove(&mut self, key: &[u8]) -> Option<Item> {
        let now = self.now;
        self.keys().remove(key).filter(|item| item.expires > now)
    }

    pub fn set_expiry(&mut self, key: &[u8], expires: u64) {
        self.keys().set_expiry(key, expires);
    }

    pub fn clear(&mut self) {
        clear(self.keys());
    }

    pub fn clear_all(&mut self) {
        self.state.databases.iter_mut().for_each(clear);
    }

    fn keys(&mut self) -> &mut Keyspace {
        &mut self.state.databases[usize::from(self.database)]
    }

    /// Tells clients that wait for elements of this key.
    fn wake(&mut self, key: &[u8]) {
        if self.clients.is_waiting()
            && let Some(item) = self.reading().item(key)
            && let Value::List(_) | Value::Sorted(_) = item.value
        {
            let elements = item.value.len();
            self.clients.wake(self.database, key, elements);
        }
    }
}

/// Deletes what clients have stored.
fn clear(keys: &mut Keyspace) {
    let own = PRIVATE.into_iter().chain([SERVICES]);
    let kept: Vec<_> = own
        .filter_map(|key| Some((key, keys.remove(key)?)))
        .collect();
    keys.clear();
    for (key, item) in kept {
        keys.put(key, item.value, item.expires);
    }
}
