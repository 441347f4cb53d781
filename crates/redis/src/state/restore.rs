//! Loads a snapshot or a backup, chunk by chunk, into a new state.
//!
//! An uploaded backup is part of the replicated state, so all nodes replace their data at the same entry.

use super::eviction::AccessStamp;
use super::snapshot::{
    self, BACKUP_CHUNK, DATABASE, ELEMENT, END, HEADER_BYTES, KEY, MAGIC, PART, SHARD, VERSION,
};
use super::sorted::SortedSet;
use super::stream::Stream;
use super::system::SYSTEM;
use super::table::{QuotaSize, Table};
use super::value::{Hash, Item, List, ListEnd, Set, StringValue, Value, ValueVariant};
use super::{StoreState, WriteContext};
use crate::clients::RedisClients;
use crate::{STORE_COMMAND_BYTES_MAX, STORE_RESTORE_STEP_BYTES_MAX, STORE_STRING_BYTES_MAX};
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::codec::{ByteReader, LITTLE_ENDIAN, ReadError};
use rayos_base::crc32c;

/// Maximum size of a record. A string may be longer than a command, but each key, field and member arrived in a single
/// command.
const RECORD_BYTES_MAX: usize = STORE_STRING_BYTES_MAX + STORE_COMMAND_BYTES_MAX;

/// Maximum time between chunks, so that an abandoned upload does not hold memory for ever.
const TIMEOUT_MS: u64 = 60_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RestoreError {
    #[error("this is not a backup of the store")]
    NotASnapshot,
    /// Written by another version of RayOS.
    #[error("the snapshot has version {0}, but this kernel reads only version {VERSION}")]
    Version(u8),
    #[error("the backup is damaged")]
    Damaged,
    /// The input is truncated.
    #[error("the end of the backup is missing")]
    Incomplete,
    /// The store does not have room for both the backup and the current data.
    #[error(
        "the backup and the present data do not fit into the store together; back up, run FLUSHALL with a Redis client, and restore again"
    )]
    TooLarge,
    /// Another restore has begun, or the next chunk took too long.
    #[error("another restore has begun, or this one took too long")]
    Interrupted,
    /// The backup is loaded in steps; `StoreState::restore_result` has the outcome.
    #[error("the backup is being loaded")]
    InProgress,
}

/// The key whose elements are being read.
struct Current {
    name: Box<[u8]>,
    item: Item,
    missing: u32,
}

#[derive(Default)]
pub struct SnapshotLoader {
    state: StoreState,
    /// Input that has not been parsed yet. After `push`, it holds less than one record.
    bytes: Vec<u8>,
    checksum: u32,
    has_header: bool,
    is_complete: bool,
    database: usize,
    current: Option<Current>,
    shard: Vec<u8>,
    /// The access stamp of the next key.
    access: AccessStamp,
    /// The memory that a backup may use while the current data still exists. `None` when loading a snapshot.
    bytes_max: Option<u64>,
}

impl SnapshotLoader {
    /// Creates a loader for a backup that will replace `present`. Together, the backup and `present` must fit in
    /// `quota` bytes.
    pub(super) fn replacing(present: &StoreState, quota: u64) -> Self {
        let mut loader = Self {
            bytes_max: Some(quota.saturating_sub(present.data_bytes())),
            ..Self::default()
        };
        loader.state.clock = present.clock;
        // Continue the version numbers, so that `WATCH` and a running snapshot see restored keys as changed.
        let databases = loader.state.databases.iter_mut();
        for (new, old) in databases.zip(&present.databases) {
            new.changes = old.changes;
        }
        loader
    }

    /// Parses the next chunk, which may have any length.
    pub fn push(&mut self, chunk: &[u8]) -> Result<(), RestoreError> {
        self.bytes.extend_from_slice(chunk);
        let mut bytes = core::mem::take(&mut self.bytes);
        let mut rest = &*bytes;
        if !self.has_header {
            let Some((header, tail)) = rest.split_at_checked(HEADER_BYTES) else {
                self.bytes = bytes;
                return Ok(());
            };
            self.read_header(header)?;
            self.checksum = crc32c::extend(0, header);
            rest = tail;
        }
        while let Some((record, tail)) = split_record(rest)? {
            self.read_record(record)?;
            self.checksum = crc32c::extend(self.checksum, record);
            rest = tail;
        }
        let parsed = bytes.len() - rest.len();
        bytes.drain(..parsed);
        self.bytes = bytes;
        Ok(())
    }

    /// Gives up, and returns the keys that have been loaded.
    pub fn into_state(self) -> StoreState {
        self.state
    }

    /// The size of the keys that have been loaded.
    pub fn data_bytes(&self) -> u64 {
        self.state.data_bytes()
    }

    /// Parses bare key records, without a header.
    pub(super) fn items(records: &[u8]) -> Option<Table<Item>> {
        let mut loader = Self {
            has_header: true,
            ..Self::default()
        };
        loader.push(records).ok()?;
        Some(core::mem::take(&mut loader.state.databases[0].items))
    }

    pub fn finish(mut self) -> Result<StoreState, RestoreError> {
        if self.is_complete && !self.shard.is_empty() {
            let shard = postcard::from_bytes(&self.shard);
            self.state.shard = Some(shard.map_err(|_| RestoreError::Damaged)?);
        }
        match (self.has_header, self.is_complete && self.bytes.is_empty()) {
            (false, _) => Err(RestoreError::NotASnapshot),
            (true, false) => Err(RestoreError::Incomplete),
            (true, true) => Ok(self.state),
        }
    }

    fn read_header(&mut self, header: &[u8]) -> Result<(), RestoreError> {
        let mut rest = header
            .strip_prefix(MAGIC)
            .map(Reader::over)
            .ok_or(RestoreError::NotASnapshot)?;
        let [version] = rest.array()?;
        if version != VERSION {
            return Err(RestoreError::Version(version));
        }
        if self.bytes_max.is_none() {
            self.state.clock = rest.u64()?;
        }
        self.has_header = true;
        Ok(())
    }

    fn read_record(&mut self, record: &[u8]) -> Result<(), RestoreError> {
        let mut rest = Reader::over(record);
        let [kind, _, _, _, _] = rest.array()?;

        match (kind, &mut self.current) {
            _ if self.is_complete => return Err(RestoreError::Damaged),
            (ELEMENT, Some(current)) => {
                read_element(&mut current.item.value, rest).ok_or(RestoreError::Damaged)?;
                current.missing -= 1;
                let bytes = self.state.data_bytes() + current.item.weight() as u64;
                if self.bytes_max.is_some_and(|bytes_max| bytes > bytes_max) {
                    return Err(RestoreError::TooLarge);
                }
                if current.missing == 0 {
                    self.finish_key();
                }
            }
            (DATABASE, None) => {
                let [number] = rest.array()?;
                self.database = number.into();
                let keys = self.state.databases.get_mut(self.database);
                let keys = keys.ok_or(RestoreError::Damaged)?;
                if self.bytes_max.is_none() {
                    keys.changes = rest.u64()?;
                }
            }
            (KEY, None) => self.read_key(rest)?,
            // Restoring a backup skips incomplete uploads, shard state and scripts.
            (PART | BACKUP_CHUNK | SHARD | snapshot::SCRIPT | snapshot::LIBRARY, None)
                if self.bytes_max.is_some() => {}
            (BACKUP_CHUNK, None) => {
                let name = i64::from_le_bytes(rest.array()?);
                let since = rest.u64()?;
                let pending = self
                    .state
                    .pending_restore
                    .get_or_insert_with(PendingRestore::default);
                pending.name = name;
                pending.since = since;
                pending.push(rest.0);
            }
            (SHARD, None) => self.shard.extend_from_slice(rest.0),
            (snapshot::SCRIPT | snapshot::LIBRARY, None) => {
                let restored = self
                    .state
                    .scripts
                    .restore(rest.0, kind == snapshot::LIBRARY);
                restored.or(Err(RestoreError::Damaged))?
            }
            (snapshot::PENALTY, None) => self
                .state
                .scripts
                .penalties
                .push((rest.u64()?, rest.u64()?)),
            (snapshot::CONFIG, None) => {
                self.state.config = postcard::from_bytes(rest.0).or(Err(RestoreError::Damaged))?
            }
            (snapshot::PREFIXES, None) => {
                self.state.config.prefixes =
                    postcard::from_bytes(rest.0).or(Err(RestoreError::Damaged))?;
                self.state.update_shares();
            }
            (snapshot::SWAP, None) => {
                self.state.databases[self.database].swapped_at = rest.u64()?
            }
            (snapshot::ACCESS, None) => self.access = AccessStamp(rest.u64()?),
            (PART, None) => {
                let node = rest.u32()?;
                let client = rest.u64()?;
                let parts = &mut self.state.parts.incomplete;
                parts.push(((node, client), rest.0.to_vec()));
            }
            (END, None) if self.checksum.to_le_bytes() == rest.0 => self.is_complete = true,
            _ => return Err(RestoreError::Damaged),
        }
        Ok(())
    }

    fn read_key(&mut self, mut rest: Reader<'_>) -> Result<(), RestoreError> {
        let value = match rest.array()? {
            [0] => StringValue::default().into_value(),
            [1] if self.database == SYSTEM => Hash::ordered_by_name().into_value(),
            [1] => Hash::default().into_value(),
            [2] => List::default().into_value(),
            [3] => Set::default().into_value(),
            [4] => SortedSet::default().into_value(),
            [5] => Stream::default().into_value(),
            _ => return Err(RestoreError::Damaged),
        };
        let item = Item {
            value,
            expires: rest.u64()?,
            version: rest.u64()?,
            access: core::mem::take(&mut self.access),
        };
        let missing = rest.u32()?;
        if missing == 0 {
            return Err(RestoreError::Damaged);
        }
        self.current = Some(Current {
            name: rest.0.into(),
            item,
            missing,
        });
        Ok(())
    }

    fn finish_key(&mut self) {
        let now = self.state.clock;
        if let Some(mut current) = self.current.take()
            && let Some(keys) = self.state.databases.get_mut(self.database)
        {
            if self.bytes_max.is_some() {
                if current.item.expires <= now {
                    return;
                }
                current.item.version = keys.next_version();
            }
            keys.insert(&current.name, current.item);
        }
    }
}

fn read_element(value: &mut Value, mut rest: Reader<'_>) -> Option<()> {
    match value {
        Value::Bytes(bytes) => *bytes = StringValue::new(rest.0),
        Value::Hash(hash) => {
            let length = rest.u32().ok()?;
            let (field, value) = rest.0.split_at_checked(length as usize)?;
            hash.insert(field, value.into());
        }
        Value::List(list) => list.push(ListEnd::Right, rest.0),
        Value::Set(set) => {
            set.insert(rest.0, ());
        }
        Value::Sorted(sorted) => {
            let score = f64::from_le_bytes(rest.array().ok()?);
            sorted.insert(rest.0, if score.is_nan() { return None } else { score });
        }
        Value::Stream(stream) => stream.read_record(rest.0)?,
    }
    Some(())
}

/// A record and the bytes after it.
type Split<'a> = (&'a [u8], &'a [u8]);

/// Splits off the first record; `None` if it is incomplete.
pub(super) fn split_record(bytes: &[u8]) -> Result<Option<Split<'_>>, RestoreError> {
    let Some(&[_, a, b, c, d]) = bytes.first_chunk() else {
        return Ok(None);
    };
    let length = u32::from_le_bytes([a, b, c, d]) as usize;
    if length > RECORD_BYTES_MAX {
        return Err(RestoreError::Damaged);
    }
    Ok(bytes.split_at_checked(5 + length))
}

type Reader<'a> = ByteReader<'a, RestoreError, LITTLE_ENDIAN>;

impl ReadError for RestoreError {
    const TRUNCATED: Self = Self::Damaged;
}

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

/// A large backup that is being loaded. No entry may be applied and no snapshot begun until it is done, so that all
/// nodes replace their data between the same two entries.
pub(super) struct RunningRestore {
    name: i64,
    loader: SnapshotLoader,
    chunks: alloc::vec::IntoIter<Arc<[u8]>>,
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
            SnapshotLoader::default().push(&chunk[..chunk.len().min(HEADER_BYTES)])?;
            state.pending_restore = Some(PendingRestore {
                name,
                ..PendingRestore::default()
            });
        }
        let size = state.data_bytes() + chunk.len() as u64;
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
        self.state.restore(name, bytes, self.quota, self.clients)?;
        Ok(self.state.key_count())
    }
}

impl StoreState {
    /// Atomically replaces the clients' data with a fully uploaded backup.
    fn restore(
        &mut self,
        name: i64,
        bytes: usize,
        quota: u64,
        clients: &mut RedisClients,
    ) -> Result<(), RestoreError> {
        self.pending_restore_at(name, bytes)?;
        let pending = self.pending_restore.take().unwrap_or_default();
        // A full store can slightly exceed its quota, so allow a margin for restoring its backup.
        let margin = quota / 8;
        let mut restore = SnapshotLoader::replacing(self, quota.saturating_add(margin));
        if bytes > STORE_RESTORE_STEP_BYTES_MAX {
            self.running_restore = Some(Box::new(RunningRestore {
                name,
                loader: restore,
                chunks: pending.chunks.into_iter(),
            }));
            return Err(RestoreError::InProgress);
        }
        for chunk in pending.chunks {
            restore.push(&chunk)?;
        }
        self.finish_restore(restore, clients)
    }

    /// Whether `advance_restore` has to be called before the next entry is applied or read.
    pub const fn is_restoring(&self) -> bool {
        self.running_restore.is_some()
    }

    /// Loads one more chunk of a large backup, and replaces the data after the last one.
    pub fn advance_restore(&mut self, clients: &mut RedisClients) {
        let Some(mut running) = self.running_restore.take() else {
            return;
        };
        let name = running.name;
        let result = match running.chunks.next().map(|it| running.loader.push(&it)) {
            Some(Ok(())) => return self.running_restore = Some(running),
            Some(Err(error)) => {
                self.free_later(running.loader.into_state());
                Err(error)
            }
            None => self.finish_restore(running.loader, clients),
        };
        self.restored = Some((name, result.map(|_| self.key_count())));
    }

    /// The number of keys after a restore that has failed with `InProgress`, or its error.
    pub fn restore_result(&self, name: i64) -> Result<usize, RestoreError> {
        match self.restored {
            Some((last, result)) if last == name => result,
            _ if self.is_restoring() => Err(RestoreError::InProgress),
            _ => Err(RestoreError::Interrupted),
        }
    }

    fn finish_restore(
        &mut self,
        loader: SnapshotLoader,
        clients: &mut RedisClients,
    ) -> Result<(), RestoreError> {
        let [databases @ .., _tables] = loader.finish()?.databases;
        for (database, restored) in self.databases.iter_mut().zip(databases) {
            database.replace(restored);
        }
        clients.waiters.wake_all();
        Ok(())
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
