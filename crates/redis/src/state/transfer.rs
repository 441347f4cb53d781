//! Keys move between shards: freeze, export, import, adopt, release.
//!
//! Invariant: at most one shard serves a block. A step of a transfer that has ended here changes nothing.

use super::snapshot::write_item;
use super::{SnapshotLoader, StoreState};
use crate::STORE_DATABASES;
use crate::entry::EntryError;
use crate::sharding::{ExportCursor, ShardResponse, SlotTransfer, TransferChunk};
use alloc::vec::Vec;

/// Chunk limits, chosen so that a chunk usually fits in one entry and is quick to collect.
const CHUNK_BYTES: usize = 40 * 1024;
const CHUNK_VISITS: usize = 8192;

impl StoreState {
    /// Appends a key with its value, if it has one.
    pub(crate) fn dump(&self, database: u8, key: &[u8], out: &mut Vec<u8>) {
        if let Some(item) = self
            .database(database)
            .and_then(|keys| keys.get(key, self.clock))
        {
            write_item(out, key, item);
        }
    }

    /// Stores what `dump` has written, with new versions.
    pub fn load(&mut self, database: u8, items: &[u8]) -> Result<(), EntryError> {
        if items.is_empty() {
            return Ok(());
        }
        let keys = self.databases[..STORE_DATABASES].get_mut(usize::from(database));
        let (keys, items) = keys
            .zip(SnapshotLoader::items(items))
            .ok_or(EntryError::Malformed)?;
        for (key, item) in items.into_entries() {
            keys.put(&key, item.value, item.expires);
        }
        Ok(())
    }

    fn has_ended(&self, transfer: &SlotTransfer) -> bool {
        self.shard
            .as_ref()
            .is_some_and(|shard| shard.epoch >= transfer.number)
    }

    /// Stops serving the blocks. They can still change until their prepared transactions have ended.
    pub(super) fn freeze(&mut self, transfer: &SlotTransfer) -> ShardResponse {
        if self.has_ended(transfer) {
            return ShardResponse::Done;
        }
        let shard = self.shard();
        shard.is_moving = true;
        shard.owned = shard
            .owned
            .iter()
            .filter(|it| !transfer.blocks.has(*it))
            .collect();
        match shard.transactions.has_locks_in(&transfer.blocks) {
            true => ShardResponse::Busy,
            false => ShardResponse::Done,
        }
    }

    pub(super) fn export(
        &self,
        transfer: &SlotTransfer,
        (database, from): ExportCursor,
    ) -> ShardResponse {
        let mut chunk = TransferChunk {
            database,
            version: self
                .databases
                .iter()
                .map(|it| it.changes)
                .max()
                .unwrap_or(0),
            clock: self.clock,
            ..TransferChunk::default()
        };
        let entries = self
            .database(database)
            .into_iter()
            .flat_map(|keys| keys.items.from(from));
        let mut last = None;
        for (visits, (hash, key, item)) in entries.enumerate() {
            let is_full = visits >= CHUNK_VISITS || chunk.items.0.len() >= CHUNK_BYTES;
            if last.replace(hash) != Some(hash) && is_full {
                return ShardResponse::Exported(chunk, Some((database, hash)));
            }
            if transfer.blocks.has_key(key) {
                write_item(&mut chunk.items.0, key, item);
            }
        }
        let next =
            (usize::from(database) + 1..STORE_DATABASES).find(|it| !self.databases[*it].is_empty());
        ShardResponse::Exported(chunk, next.map(|next| (next as u8, 0)))
    }

    pub(super) fn import(
        &mut self,
        transfer: &SlotTransfer,
        chunk: &TransferChunk,
    ) -> Result<ShardResponse, EntryError> {
        if self.has_ended(transfer) {
            return Ok(ShardResponse::Done);
        }
        self.shard().is_moving = true;
        // A prepared `FLUSHALL` must not delete keys that were written after it.
        if self.shard().transactions.has_locks_in(&transfer.blocks) {
            return Ok(ShardResponse::Busy);
        }
        self.clock = self.clock.max(chunk.clock);
        for keys in &mut self.databases[..STORE_DATABASES] {
            keys.changes = keys.changes.max(chunk.version);
        }
        self.load(chunk.database, &chunk.items.0)?;
        Ok(ShardResponse::Done)
    }

    pub(super) fn adopt(&mut self, transfer: &SlotTransfer) -> ShardResponse {
        if self.maybe_end(transfer) {
            let shard = self.shard();
            shard.owned = shard.owned.iter().chain(transfer.blocks.iter()).collect();
        }
        ShardResponse::Done
    }

    pub(super) fn release(&mut self, transfer: &SlotTransfer) -> ShardResponse {
        if self.maybe_end(transfer) {
            for keys in &mut self.databases[..STORE_DATABASES] {
                let gone = keys
                    .items
                    .iter()
                    .filter(|(key, _)| transfer.blocks.has_key(key));
                for key in gone.map(|(key, _)| key.to_vec()).collect::<Vec<_>>() {
                    keys.remove(&key);
                }
            }
        }
        ShardResponse::Done
    }

    fn maybe_end(&mut self, transfer: &SlotTransfer) -> bool {
        let is_new = !self.has_ended(transfer);
        if is_new {
            let shard = self.shard();
            (shard.epoch, shard.is_moving) = (transfer.number, false);
        }
        is_new
    }
}
