//! A backup that is being uploaded; it takes effect once it is complete.
//!
//! It is part of the replicated state, so that all nodes replace their data at the same entry.

use super::restore::{RestoreError, SnapshotLoader};
use super::system::SYSTEM;
use super::value::Value;
use super::{Keyspace, StoreState, WriteContext, legacy, snapshot};
use crate::clients::RedisClients;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// Maximum time between chunks, so that an abandoned upload does not hold memory for ever.
const TIMEOUT_MS: u64 = 60_000;

#[derive(Clone, Default)]
pub(crate) struct PendingRestore {
    /// A random ID of the upload.
    pub name: i64,
    /// Time of the latest chunk.
    pub since: u64,
    pub chunks: Vec<Arc<[u8]>>,
    pub bytes: usize,
}

impl PendingRestore {
    pub(crate) fn push(&mut self, chunk: &[u8]) {
        self.bytes += chunk.len();
        self.chunks.push(chunk.into());
    }

    pub(crate) const fn expires(&self) -> u64 {
        self.since.saturating_add(TIMEOUT_MS)
    }
}

impl WriteContext<'_> {
    /// Appends a chunk of a backup. A chunk at offset 0 starts a new upload and aborts any other.
    pub(crate) fn receive(
        &mut self,
        name: i64,
        at: usize,
        chunk: &[u8],
    ) -> Result<(), RestoreError> {
        let state = &mut *self.state;
        if at == 0 {
            // Reject a file that is not a backup before all of it is sent.
            SnapshotLoader::default()
                .push(&chunk[..chunk.len().min(SnapshotLoader::HEADER_BYTES)])?;
            state.pending_restore = Some(PendingRestore {
                name,
                ..PendingRestore::default()
            });
        }
        let size = state.bytes() + chunk.len() as u64;
        let pending = state.pending_restore_at(name, at)?;
        if size > self.quota {
            state.pending_restore = None;
            return Err(RestoreError::TooLarge);
        }
        pending.since = self.now;
        pending.push(chunk);
        Ok(())
    }

    /// Replaces the clients' data, but never the system keyspace. Returns the number of keys.
    pub(crate) fn restore(&mut self, name: i64, bytes: usize) -> Result<usize, RestoreError> {
        self.state
            .restore(name, bytes, self.quota, self.version, self.clients)?;
        Ok(self.state.keys())
    }
}

impl StoreState {
    /// Replaces the clients' data by a complete backup, or changes nothing. Returns the backup's system keyspace.
    pub(super) fn restore(
        &mut self,
        name: i64,
        bytes: usize,
        quota: u64,
        version: u8,
        clients: &mut RedisClients,
    ) -> Result<Keyspace, RestoreError> {
        self.pending_restore_at(name, bytes)?;
        let pending = self.pending_restore.take().unwrap_or_default();
        // A full store can slightly exceed its quota, so allow a margin for restoring its backup.
        let margin = if version < 3 { 0 } else { quota / 8 };
        let mut restore = SnapshotLoader::replacing(self, quota.saturating_add(margin));
        for chunk in pending.chunks {
            restore.push(&chunk)?;
        }
        let mut restored = restore.finish()?;
        if self.is_migrated {
            restored.migrate();
        } else if restored.is_migrated {
            // The older version that wrote this entry rejected migrated backups, so replay must reject them too.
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

    /// Wakes the clients that are blocked on any key.
    fn wake_all(&self, clients: &mut RedisClients) {
        if !clients.has_blocked() {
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

    /// The upload called `name`, if exactly `at` bytes of it have arrived.
    fn pending_restore_at(
        &mut self,
        name: i64,
        at: usize,
    ) -> Result<&mut PendingRestore, RestoreError> {
        let pending = self.pending_restore.as_mut();
        let pending = pending.filter(|it| it.name == name && it.bytes == at);
        pending.ok_or(RestoreError::Interrupted)
    }
}
