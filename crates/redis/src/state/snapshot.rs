//! Writes a snapshot or backup incrementally, while the data changes.
//!
//! ```text
//! "rayoskv", version, time        8 + 8 bytes
//! records                         kind (1), length (4), contents
//!   database                      number, changes (1 + 8); number 16 is the system keyspace
//!   key                           kind of value, expiry, version, number of elements, name (1 + 8 + 8 + 4 + ...)
//!   element                       its bytes, after the field's length and the field (hash) or the score (sorted set);
//!                                 for a stream, see `stream::Record`
//!   part                          an incomplete long entry: node, client, bytes (4 + 8 + ...)
//!   backup chunk                  part of an incomplete upload: name, time, bytes (8 + 8 + ...)
//!   shard                         part of the shard's state other than its keys, in `postcard`
//!   script, library               its source
//!   penalty                       a script that is refused, and until when (8 + 8)
//!   settings                      those of `CONFIG SET`, in `postcard`
//!   prefixes                      their shares and leases, in `postcard`; it follows the settings
//!   swap                          the database's changes at its last `SWAPDB` (8)
//!   access                        the access stamp of the next key (8)
//!   end                           CRC-32C of everything before
//! ```
//!
//! Keys are written in table order. A key that changes before it is reached is written early, with its old value, and
//! only once. The memory for that is bounded: the caller makes entries wait while the snapshot `holds_too_much`, and a
//! single entry that goes on beyond that abandons the snapshot. Neither has an effect on the entry's result.

use super::config::StoreConfig;
use super::eviction::AccessStamp;
use super::restore::{PendingRestore, RestoreError, split_record};
use super::table::{Table, key_hash};
use super::value::{Item, Value};
use super::{Keyspace, StoreState};
use crate::{STORE_COLLECTION_BYTES, STORE_STRING_BYTES_MAX};
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use rayos_base::crc32c;

pub(super) const MAGIC: &[u8; 7] = b"rayoskv";
pub(super) const VERSION: u8 = 5;
pub(super) const HEADER_BYTES: usize = 16;

/// The record kind that starts a database. The other record kinds follow.
pub(super) const DATABASE: u8 = 1;
pub(super) const KEY: u8 = 2;
pub(super) const ELEMENT: u8 = 3;
pub(super) const END: u8 = 4;
pub(super) const PART: u8 = 5;
pub(super) const BACKUP_CHUNK: u8 = 6;
pub(super) const SHARD: u8 = 7;
pub(super) const SCRIPT: u8 = 8;
pub(super) const LIBRARY: u8 = 9;
pub(super) const CONFIG: u8 = 10;
pub(super) const SWAP: u8 = 11;
pub(super) const ACCESS: u8 = 12;
pub(super) const PENALTY: u8 = 13;
pub(super) const PREFIXES: u8 = 14;

const CHUNK_BYTES: usize = 16 * 1024;
/// Bytes per entry of `old_access` and of `written`.
const NOTE_BYTES: usize = 32;
/// What a snapshot may hold however little data there is.
const MARGIN_BYTES_MIN: u64 = 1 << 20;

pub(super) trait Sink {
    fn write(&mut self, bytes: &[u8]);
}

impl Sink for Vec<u8> {
    fn write(&mut self, bytes: &[u8]) {
        self.extend_from_slice(bytes);
    }
}

/// Snapshot bytes that have not been returned to the caller yet.
///
/// They are kept in chunks because one value may be as large as the whole store. A single vector would need three times
/// that size while growing, and could free no memory until it was empty.
#[derive(Default)]
pub(super) struct Pending {
    chunks: VecDeque<Vec<u8>>,
    pub bytes: usize,
}

impl Sink for Pending {
    fn write(&mut self, mut bytes: &[u8]) {
        self.bytes += bytes.len();
        while !bytes.is_empty() {
            match self.chunks.back_mut() {
                Some(last) if last.len() < CHUNK_BYTES => {
                    let (head, rest) = bytes.split_at(bytes.len().min(CHUNK_BYTES - last.len()));
                    last.extend_from_slice(head);
                    bytes = rest;
                }
                _ => self.chunks.push_back(Vec::with_capacity(CHUNK_BYTES)),
            }
        }
    }
}

impl Pending {
    fn append(&mut self, other: Self) {
        self.chunks.extend(other.chunks);
        self.bytes += other.bytes;
    }

    pub(super) fn take(&mut self, bytes_max: usize) -> Vec<u8> {
        let mut chunk = Vec::with_capacity(bytes_max.min(self.bytes));
        while chunk.len() < bytes_max
            && let Some(first) = self.chunks.front_mut()
        {
            chunk.extend(first.drain(..first.len().min(bytes_max - chunk.len())));
            if first.is_empty() {
                self.chunks.pop_front();
            }
        }
        self.bytes -= chunk.len();
        chunk
    }
}

/// A database's copy-on-write state for the running snapshot.
#[derive(Default)]
pub(crate) struct KeyspaceSnapshot {
    /// The database's number when the snapshot began.
    number: usize,
    swapped_at: u64,
    /// The highest key version that the snapshot includes.
    until: u64,
    /// The hash that the snapshot has reached. All keys with a lower hash have been written.
    cursor: u64,
    /// Old values of keys that changed before the cursor reached them.
    early: Pending,
    /// Old access stamps of keys that were used before the cursor reached them, by version.
    old_access: BTreeMap<u64, AccessStamp>,
    /// The versions that were written early for a change that then failed. Other such keys have a newer version.
    written: BTreeSet<u64>,
    /// The database's old table, if the database was cleared during the snapshot.
    pub(super) cleared: Option<Table<Item>>,
}

impl KeyspaceSnapshot {
    fn needs(&self, item: &Item) -> bool {
        item.version <= self.until && !self.written.contains(&item.version)
    }

    fn is_pending(&self, key: &[u8], item: &Item) -> bool {
        self.cleared.is_none() && self.needs(item) && key_hash(key) >= self.cursor
    }

    /// Records that a key keeps its version after `preserve`.
    pub(super) fn on_unchanged(&mut self, key: &[u8], item: &Item) {
        if self.is_pending(key, item) {
            self.written.insert(item.version);
        }
    }

    pub(crate) fn preserve(&mut self, key: &[u8], item: &Item) {
        if self.is_pending(key, item) {
            write_access(&mut self.early, &self.old_access, item);
            write_item(&mut self.early, key, item);
        }
    }

    pub(super) fn preserve_access(&mut self, key: &[u8], item: &Item) {
        if self.is_pending(key, item) {
            self.old_access.entry(item.version).or_insert(item.access);
        }
    }
}

#[derive(Default)]
pub(crate) struct StoreSnapshotProgress {
    /// The backup that is being uploaded, if any.
    pending_restore: Option<PendingRestore>,
    chunks_written: usize,
    /// The size of the data and of the header when the snapshot began.
    start_bytes: u64,
    database: usize,
    ready: Pending,
    /// CRC of all bytes returned so far.
    checksum: u32,
    is_ended: bool,
}

impl StoreSnapshotProgress {
    /// The excess memory above which entries wait.
    fn margin_bytes(&self) -> u64 {
        let collection = self.start_bytes.min(STORE_COLLECTION_BYTES as u64);
        MARGIN_BYTES_MIN.max(self.start_bytes / 8 + collection)
    }
}

impl StoreState {
    /// Writes all replicated state but the keys and an uploaded backup.
    pub(super) fn write_header<S: Sink>(&self, mut ready: S) -> S {
        ready.write(MAGIC);
        ready.write(&[VERSION]);
        ready.write(&self.clock.to_le_bytes());

        if let Some(shard) = &self.shard {
            for part in postcard::to_vec(shard)
                .unwrap_or_default()
                .chunks(STORE_STRING_BYTES_MAX)
            {
                write_record(&mut ready, SHARD, &[part]);
            }
        }

        if self.config != StoreConfig::default() {
            let config = postcard::to_vec(&self.config).unwrap_or_default();
            write_record(&mut ready, CONFIG, &[&config]);
            let prefixes = postcard::to_vec(&self.config.prefixes).unwrap_or_default();
            write_record(&mut ready, PREFIXES, &[&prefixes]);
        }

        for script in self.scripts.cached() {
            write_record(&mut ready, SCRIPT, &[&script.source]);
        }
        for (script, until) in &self.scripts.penalties {
            write_record(
                &mut ready,
                PENALTY,
                &[&script.to_le_bytes(), &until.to_le_bytes()],
            );
        }
        for library in self.scripts.libraries().values() {
            write_record(&mut ready, LIBRARY, &[&library.source]);
        }

        for ((node, client), bytes) in &self.parts.incomplete {
            let node = node.to_le_bytes();
            let client = client.to_le_bytes();
            write_record(&mut ready, PART, &[&node, &client, bytes]);
        }
        ready
    }

    /// Begins a snapshot of the current data, and abandons any running one.
    pub fn begin_snapshot(&mut self) {
        let ready = self.write_header(Pending::default());
        for (number, keys) in self.databases.iter_mut().enumerate() {
            keys.end_snapshot();
            keys.snapshot = Some(KeyspaceSnapshot {
                number,
                swapped_at: keys.swapped_at,
                until: keys.changes,
                ..KeyspaceSnapshot::default()
            });
        }
        self.progress = Some(StoreSnapshotProgress {
            pending_restore: self.pending_restore.clone(),
            start_bytes: self.data_bytes() + ready.bytes as u64,
            ready,
            ..StoreSnapshotProgress::default()
        });
    }

    pub fn abort_snapshot(&mut self) {
        self.progress = None;
        self.databases.iter_mut().for_each(Keyspace::end_snapshot);
    }

    /// The memory that the running snapshot holds: old values, and bytes that have not been returned yet.
    pub fn snapshot_memory_bytes(&self) -> u64 {
        let snapshots = self.databases.iter().flat_map(|keys| &keys.snapshot);
        let old = snapshots.map(|it| {
            it.early.bytes
                + NOTE_BYTES * (it.old_access.len() + it.written.len())
                + it.cleared.as_ref().map_or(0, Table::size_bytes)
        });
        let ready = self.progress.as_ref().map_or(0, |it| it.ready.bytes);
        (old.sum::<usize>() + ready) as u64
    }

    /// How much the snapshot holds beyond the memory that deleted keys have freed.
    fn snapshot_excess_bytes(&self, progress: &StoreSnapshotProgress) -> u64 {
        let freed = progress.start_bytes.saturating_sub(self.data_bytes());
        self.snapshot_memory_bytes().saturating_sub(freed)
    }

    /// Whether entries should wait until more of the snapshot has been taken.
    pub fn snapshot_holds_too_much(&self) -> bool {
        let progress = self.progress.as_ref();
        progress.is_some_and(|it| self.snapshot_excess_bytes(it) > it.margin_bytes())
    }

    /// Abandons a snapshot that has used up its memory. Call it before each change of a key, because an entry cannot
    /// wait in the middle of a command.
    pub(super) fn limit_snapshot(&mut self) {
        if let Some(progress) = &self.progress
            && self.snapshot_excess_bytes(progress)
                > progress.margin_bytes() + progress.start_bytes / 8
        {
            self.abort_snapshot();
        }
    }

    /// Whether a snapshot has begun, and is neither complete nor abandoned.
    pub const fn has_running_snapshot(&self) -> bool {
        self.progress.is_some()
    }

    /// Returns up to `bytes` more bytes of the running snapshot, or `None` once it is complete.
    pub fn next_snapshot_chunk(&mut self, bytes: usize) -> Option<Vec<u8>> {
        let mut progress = self.progress.take()?;
        while progress.ready.bytes < bytes && !progress.is_ended {
            self.prepare(&mut progress, bytes);
        }
        if progress.ready.bytes == 0 {
            return None;
        }
        let chunk = progress.ready.take(bytes);
        progress.checksum = crc32c::extend(progress.checksum, &chunk);
        self.progress = Some(progress);
        Some(chunk)
    }

    fn prepare(&mut self, progress: &mut StoreSnapshotProgress, bytes: usize) {
        let ready = &mut progress.ready;
        if let Some(pending_restore) = &progress.pending_restore
            && let Some(chunk) = pending_restore.chunks.get(progress.chunks_written)
        {
            let name = pending_restore.name.to_le_bytes();
            let since = pending_restore.since.to_le_bytes();
            write_record(ready, BACKUP_CHUNK, &[&name, &since, chunk]);
            progress.chunks_written += 1;
            return;
        }

        let is_next = |it: &KeyspaceSnapshot| it.number == progress.database;
        let index = self
            .databases
            .iter()
            .position(|it| it.snapshot.as_ref().is_some_and(is_next));
        let Some(keys) = self.databases.get_mut(index.unwrap_or(progress.database)) else {
            let checksum = ready
                .chunks
                .iter()
                .fold(progress.checksum, |sum, chunk| crc32c::extend(sum, chunk));
            write_record(ready, END, &[&checksum.to_le_bytes()]);
            progress.is_ended = true;
            return;
        };

        let Some(snapshot) = &mut keys.snapshot else {
            progress.database += 1;
            return;
        };

        if snapshot.cursor == 0 && snapshot.until > 0 {
            let number = [progress.database as u8];
            write_record(ready, DATABASE, &[&number, &snapshot.until.to_le_bytes()]);
            if snapshot.swapped_at > 0 {
                write_record(ready, SWAP, &[&snapshot.swapped_at.to_le_bytes()]);
            }
        }
        ready.append(core::mem::take(&mut snapshot.early));

        let items = snapshot.cleared.as_ref().unwrap_or(&keys.items);
        let mut last = None;
        for (hash, name, item) in items.iter_from(snapshot.cursor) {
            if ready.bytes >= bytes && last != Some(hash) {
                snapshot.cursor = hash;
                return;
            }
            last = Some(hash);
            if snapshot.needs(item) {
                write_access(ready, &snapshot.old_access, item);
                write_item(ready, name, item);
            }
        }

        keys.end_snapshot();
        progress.database += 1;
    }
}

/// Builds a snapshot of only the clients' keys, from a full snapshot and the keys of other shards.
#[derive(Default)]
pub struct KeyExport {
    /// Input that is less than a record.
    input: Vec<u8>,
    has_header: bool,
    /// The database of the last keys from another shard.
    database: Option<u8>,
    ready: Vec<u8>,
    checksum: u32,
}

impl KeyExport {
    /// Copies the next chunk of the snapshot. Returns `false` at the end of the clients' keys.
    pub fn push(&mut self, chunk: &[u8]) -> Result<bool, RestoreError> {
        self.input.extend_from_slice(chunk);
        let mut rest = &self.input[..];
        if !self.has_header {
            let Some((header, tail)) = rest.split_at_checked(HEADER_BYTES) else {
                return Ok(true);
            };
            self.ready.write(header);
            self.has_header = true;
            rest = tail;
        }
        while let Some((record, tail)) = split_record(rest)? {
            match *record {
                [DATABASE, _, _, _, _, number, ..] if usize::from(number) == super::SYSTEM => {
                    return Ok(false);
                }
                [DATABASE | KEY | ELEMENT, ..] => self.ready.write(record),
                _ => {}
            }
            rest = tail;
        }
        self.input.drain(..self.input.len() - rest.len());
        Ok(true)
    }

    /// Adds the keys of a `TransferChunk`.
    pub fn add_items(&mut self, database: u8, items: &[u8]) {
        if self.database.replace(database) != Some(database) {
            write_record(&mut self.ready, DATABASE, &[&[database], &[0; 8]]);
        }
        self.ready.write(items);
    }

    pub fn take_output(&mut self) -> Vec<u8> {
        self.checksum = crc32c::extend(self.checksum, &self.ready);
        core::mem::take(&mut self.ready)
    }

    pub fn finish(mut self) -> Vec<u8> {
        let mut rest = self.take_output();
        write_record(&mut rest, END, &[&self.checksum.to_le_bytes()]);
        rest
    }
}

fn write_access(out: &mut Pending, old: &BTreeMap<u64, AccessStamp>, item: &Item) {
    let AccessStamp(stamp) = *old.get(&item.version).unwrap_or(&item.access);
    if stamp != 0 {
        write_record(out, ACCESS, &[&stamp.to_le_bytes()]);
    }
}

pub(super) fn write_item(out: &mut impl Sink, name: &[u8], item: &Item) {
    let elements = match &item.value {
        Value::Stream(stream) => stream.record_count(),
        value => value.len(),
    };
    let elements = (elements as u32).to_le_bytes();
    let kind = match item.value {
        Value::Bytes(_) => 0,
        Value::Hash(_) => 1,
        Value::List(_) => 2,
        Value::Set(_) => 3,
        Value::Sorted(_) => 4,
        Value::Stream(_) => 5,
    };
    let [expires, version] = [item.expires, item.version].map(u64::to_le_bytes);
    write_record(out, KEY, &[&[kind], &expires, &version, &elements, name]);
    let mut element = |parts: &[&[u8]]| write_record(out, ELEMENT, parts);
    match &item.value {
        Value::Bytes(bytes) => element(&[bytes.get()]),
        Value::Hash(hash) => hash.iter().for_each(|(field, value)| {
            element(&[&(field.len() as u32).to_le_bytes(), field, value]);
        }),
        Value::List(list) => list.iter().for_each(|it| element(&[it])),
        Value::Set(set) => set.iter().for_each(|(member, ())| element(&[member])),
        Value::Sorted(sorted) => sorted.iter().for_each(|(member, score)| {
            element(&[&score.to_le_bytes(), member]);
        }),
        Value::Stream(stream) => stream.write_records(element),
    }
}

pub(super) fn write_record(out: &mut impl Sink, kind: u8, parts: &[&[u8]]) {
    let length: usize = parts.iter().map(|part| part.len()).sum();
    out.write(&[kind]);
    out.write(&(length as u32).to_le_bytes());
    parts.iter().for_each(|part| out.write(part));
}
