//! A backup that is being restored: it counts once all of it is there.
//!
//! It is a part of the replicated data, so that all nodes replace theirs with the same entry.

use super::restore::{Restore, RestoreError};
use super::value::Value;
use super::{DISTSTORE, State, Writing};
use alloc::sync::Arc;
use alloc::vec::Vec;

/// The next piece may take so long: who went away leaves no memory in use for ever.
const PATIENCE_MS: u64 = 60_000;

#[derive(Clone, Default)]
pub struct Incoming {
    /// A random number.
    pub name: i64,
    /// The time of the latest piece.
    pub since: u64,
    pub pieces: Vec<Arc<[u8]>>,
    pub bytes: usize,
}

impl Incoming {
    pub fn push(&mut self, piece: &[u8]) {
        self.bytes += piece.len();
        self.pieces.push(piece.into());
    }

    pub const fn expires(&self) -> u64 {
        self.since.saturating_add(PATIENCE_MS)
    }
}

impl Writing<'_> {
    /// Takes a piece of a backup. The first one begins at 0 and ends what another has begun.
    pub fn receive(&mut self, name: i64, at: usize, piece: &[u8]) -> Result<(), RestoreError> {
        let state = &mut *self.state;
        if at == 0 {
            // Nobody sends all of a file that is something else.
            Restore::default().push(&piece[..piece.len().min(Restore::HEADER_BYTES)])?;
            state.incoming = Some(Incoming {
                name,
                ..Incoming::default()
            });
        }
        let size = state.bytes() + piece.len() as u64;
        let incoming = state.incoming_of(name, at)?;
        if size > self.quota {
            state.incoming = None;
            return Err(RestoreError::TooLarge);
        }
        incoming.since = self.now;
        incoming.push(piece);
        Ok(())
    }

    /// Replaces all data by a backup of which so many bytes have come, or changes nothing. Returns the number of keys.
    pub fn restore(&mut self, name: i64, bytes: usize) -> Result<usize, RestoreError> {
        self.state.incoming_of(name, bytes)?;
        let incoming = self.state.incoming.take().unwrap_or_default();
        // The last write takes a full store a little over its quota, and its backup has to fit again.
        let margin = if self.version < 3 { 0 } else { self.quota / 8 };
        let mut restore = Restore::in_place_of(self.state, self.quota.saturating_add(margin));
        for piece in incoming.pieces {
            restore.push(&piece)?;
        }
        let restored = restore.finish()?;
        let databases = self.state.databases.iter_mut();
        for (database, restored) in databases.zip(restored.databases) {
            let catalog = database.remove(DISTSTORE);
            database.replace(restored);
            database.remove(DISTSTORE);
            if let Some(item) = catalog {
                database.put(DISTSTORE, item.value, item.expires);
            }
        }
        self.wake_all();
        Ok(self.state.replaceable_keys())
    }

    /// Tells clients that wait for elements of whatever key.
    fn wake_all(&mut self) {
        if !self.clients.is_waiting() {
            return;
        }
        for (number, keys) in self.state.databases.iter().enumerate() {
            for (key, item) in keys.items().iter() {
                if let Value::List(_) | Value::Sorted(_) = item.value {
                    self.clients.wake(number as u8, key, item.value.len());
                }
            }
        }
    }
}

impl State {
    /// The keys of all databases, except the catalog, which outlives a restore.
    pub fn replaceable_keys(&self) -> usize {
        let databases = self.databases.iter();
        databases
            .map(|it| it.len() - usize::from(it.items().get(DISTSTORE).is_some()))
            .sum()
    }

    /// The backup with that name, if all before `at` has come.
    fn incoming_of(&mut self, name: i64, at: usize) -> Result<&mut Incoming, RestoreError> {
        let incoming = self.incoming.as_mut();
        let incoming = incoming.filter(|it| it.name == name && it.bytes == at);
        incoming.ok_or(RestoreError::Interrupted)
    }
}
