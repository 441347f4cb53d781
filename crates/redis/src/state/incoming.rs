//! A backup that is being restored: it counts once all of it is there.
//!
//! It is a part of the replicated data, so that all nodes replace theirs with the same entry.

use super::restore::{Restore, RestoreError};
use super::system::SYSTEM;
use super::value::Value;
use super::{Keyspace, State, Writing, legacy, snapshot};
use crate::clients::Clients;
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

    /// Replaces the clients' data, but never the system keyspace. Returns the number of keys.
    pub fn restore(&mut self, name: i64, bytes: usize) -> Result<usize, RestoreError> {
        self.state
            .restore((name, bytes), (self.quota, self.version), self.clients)?;
        Ok(self.state.keys())
    }
}

impl State {
    /// Replaces the clients' data by a complete backup, or changes nothing. Returns the backup's system keyspace.
    pub(super) fn restore(
        &mut self,
        (name, bytes): (i64, usize),
        (quota, version): (u64, u8),
        clients: &mut Clients,
    ) -> Result<Keyspace, RestoreError> {
        self.incoming_of(name, bytes)?;
        let incoming = self.incoming.take().unwrap_or_default();
        // The last write takes a full store a little over its quota, and its backup has to fit again.
        let margin = if version < 3 { 0 } else { quota / 8 };
        let mut restore = Restore::in_place_of(self, quota.saturating_add(margin));
        for piece in incoming.pieces {
            restore.push(&piece)?;
        }
        let mut restored = restore.finish()?;
        if self.is_migrated {
            restored.migrate();
        } else if restored.is_migrated {
            // The version that wrote this entry refuses such a backup.
            return Err(RestoreError::Version(snapshot::VERSION));
        }
        let [databases @ .., tables] = restored.databases;
        for (database, restored) in self.databases.iter_mut().zip(databases) {
            match self.is_migrated {
                true => database.replace(restored),
                false => legacy::replace(database, restored),
            }
        }
        self.wake_all(clients);
        Ok(tables)
    }

    /// Tells clients that wait for elements of whatever key.
    fn wake_all(&self, clients: &mut Clients) {
        if !clients.is_waiting() {
            return;
        }
        for (number, keys) in self.databases[..SYSTEM].iter().enumerate() {
            for (key, item) in keys.items().iter() {
                if let Value::List(_) | Value::Sorted(_) = item.value {
                    clients.wake(number as u8, key, item.value.len());
                }
            }
        }
    }

    /// The backup with that name, if all before `at` has come.
    fn incoming_of(&mut self, name: i64, at: usize) -> Result<&mut Incoming, RestoreError> {
        let incoming = self.incoming.as_mut();
        let incoming = incoming.filter(|it| it.name == name && it.bytes == at);
        incoming.ok_or(RestoreError::Interrupted)
    }
}
