//! An entry of the replicated log: commands, a timestamp and a random seed.
//!
//! ```text
//! version, flags, database, 0      4 bytes
//! time in ms since 1970            8      the leader sets these three (`stamp`)
//! random seed                      8
//! data quota in bytes              8
//! watched keys, then commands      each: argument count, size, length-prefixed arguments
//! ```
//!
//! A long entry is sent in parts: entry header, node (4 bytes), client (8), offset (4), then a slice of it.
//!
//! Work is counted, not timed, so all replicas refuse the same commands.
//!
//! The dispatcher charges every command for its arguments, its reply and the data that it adds. A handler that does
//! more than that calls `WorkBudget::charge` before it changes anything.
//!
//! The work limits affect the result of applying an entry, so changing one requires a new entry version.

use crate::arguments::{Arguments, PREFIX_BYTES, push_arg};
use crate::commands::{find_command, is};
use crate::error::RedisError;
use crate::resp::{RespRequest, RespVersion};
use crate::sharding::{keys_of, uses_all_keys};
use crate::state::system::SystemRequest;
use crate::state::watch::ABSENT;
use crate::stats::KeyLookups;
use crate::{
    STORE_ENTRY_BYTES_MAX, STORE_PARTS_BYTES_MAX, STORE_WORK_BASE, STORE_WORK_MAX, STORE_WORK_SLICE,
};
use alloc::vec::Vec;
use core::cell::Cell;
use rayos_base::codec::{ByteReader, LITTLE_ENDIAN, ReadError};

/// The newest entry version. Raise it when a command is added or changes its effect, and mark that command with `since`.
/// A node stops at an entry of an unknown version instead of diverging from the others. An entry has the lowest version
/// that its commands allow, so a cluster keeps working while its nodes are updated.
const VERSION: u8 = 7;
/// The oldest entry version. Entries that need no newer feature use it, so that older nodes can apply them.
pub(crate) const FIRST_VERSION: u8 = 5;
pub(crate) const HEADER_BYTES: usize = 28;
/// Where the arguments of the first command begin, if no key is watched.
pub(crate) const FIRST_ARGS_OFFSET: usize = HEADER_BYTES + 2 * PREFIX_BYTES;
const STAMP: core::ops::Range<usize> = 4..HEADER_BYTES;

const RESP3: u8 = 1;
const TRANSACTION: u8 = 2;
/// The flag that marks an entry as one part of a longer entry.
pub(crate) const PART: u8 = 4;
pub(crate) const PART_END: u8 = 8;
/// The flag for an entry that holds a shard operation instead of commands.
const OPERATION: u8 = 16;
/// The flag for an entry that holds a `SystemRequest` instead of commands.
const SYSTEM: u8 = 128;
/// The lowest client ID of the kernel's own requests.
pub const FIRST_SYSTEM_CLIENT: u64 = 1 << 62;

const PART_HEADER_BYTES: usize = 16;
const PART_BYTES_MAX: usize = STORE_ENTRY_BYTES_MAX - HEADER_BYTES - PART_HEADER_BYTES;

/// Work units charged for each byte of a request or a reply.
pub(crate) const BYTE_WORK: usize = 8;
/// Work units charged for each element visited.
pub(crate) const VISIT_WORK: usize = 8;
/// The work units charged for tree lookups and inserts, per byte of quota that the members use.
pub(crate) const TREE_WORK: usize = 4;
/// Work charged for each argument, since any argument may be a key or a member that has to be looked up.
pub(crate) const ARGUMENT_WORK: usize = 256;

/// Whether `entry` is a system entry, or a part of one.
pub fn is_system_entry(entry: &[u8]) -> bool {
    match parse_part(entry) {
        Ok((_, Some(part))) => part.owner.1 >= FIRST_SYSTEM_CLIENT,
        _ => entry.get(1) == Some(&SYSTEM),
    }
}

pub(crate) const fn operation_header() -> [u8; HEADER_BYTES] {
    header(OPERATION, 0)
}

pub fn is_shard_operation(entry: &[u8]) -> bool {
    entry.get(1) == Some(&OPERATION)
}

pub(crate) const fn header(flags: u8, database: u8) -> [u8; HEADER_BYTES] {
    let mut header = [0; HEADER_BYTES];
    header[0] = FIRST_VERSION;
    header[1] = flags;
    header[2] = database;
    header
}

/// Parses an entry's stamp. If the entry is one part of a longer entry, also returns that part.
pub(crate) fn parse_part(bytes: &[u8]) -> Result<(EntryStamp, Option<EntryPart<'_>>), EntryError> {
    let mut reader = Reader::over(bytes);
    let ([_, flags, ..], stamp) = read_header(&mut reader)?;
    if flags & PART == 0 {
        return Ok((stamp, None));
    }
    let part = EntryPart {
        owner: (reader.u32()?, reader.u64()?),
        offset: reader.u32()? as usize,
        is_last: flags & PART_END != 0,
        bytes: reader.rest(),
    };
    Ok((stamp, Some(part)))
}

/// Values that the leader adds to an entry, so that applying it is deterministic.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct EntryStamp {
    /// The store's clock, in milliseconds since 1970.
    pub now_ms: u64,
    /// Random seed for `SPOP` and similar commands; fresh for each entry.
    pub seed: u64,
    /// Maximum size of the data in bytes: the smallest quota of any node.
    pub quota: u64,
}

/// Why an entry cannot be applied. The node must stop, or it would diverge from the others.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum EntryError {
    /// Written by another version of RayOS.
    #[error("the entry has version {0}, but this kernel reads {FIRST_VERSION} to {VERSION}")]
    Version(u8),
    #[error("the entry is malformed")]
    Malformed,
}

type Reader<'a> = ByteReader<'a, EntryError, LITTLE_ENDIAN>;

impl ReadError for EntryError {
    const TRUNCATED: Self = Self::Malformed;
}

/// Reads the first four bytes of an entry, and its stamp.
fn read_header(reader: &mut Reader<'_>) -> Result<([u8; 4], EntryStamp), EntryError> {
    let start @ [version, ..] = reader.array::<4>()?;
    if !(FIRST_VERSION..=VERSION).contains(&version) {
        return Err(EntryError::Version(version));
    }
    let stamp = EntryStamp {
        now_ms: reader.u64()?,
        seed: reader.u64()?,
        quota: reader.u64()?,
    };
    Ok((start, stamp))
}

/// Writes `stamp` into the entry's header.
pub fn write_stamp(entry: &mut [u8], stamp: EntryStamp) -> Result<(), EntryError> {
    let field = entry.get_mut(STAMP).ok_or(EntryError::Malformed)?;
    let numbers = [stamp.now_ms, stamp.seed, stamp.quota];
    field.copy_from_slice(numbers.map(u64::to_le_bytes).as_flattened());
    Ok(())
}

/// Builds an entry without commands. Applying it only deletes expired keys (see `StoreState::next_expiry`).
pub fn expiry_entry() -> Vec<u8> {
    EntryBuilder::new(RespVersion::Resp2, 0).bytes
}

/// A parsed log entry.
pub struct StoreEntry<'a> {
    pub protocol: RespVersion,
    pub is_transaction: bool,
    pub is_system: bool,
    pub database: u8,
    pub stamp: EntryStamp,
    /// Pairs of a key and its encoded version; see `watched_version`.
    pub watched: Arguments<'a>,
    pub commands: EncodedCommands<'a>,
    /// The size of the data up to which the shares of prefixes do not apply, because a shard has checked them earlier.
    pub(crate) admitted_bytes: u64,
}

impl<'a> StoreEntry<'a> {
    /// This entry without its watched keys and commands.
    pub(crate) fn header(&self) -> StoreEntry<'static> {
        StoreEntry {
            watched: Arguments::default(),
            commands: EncodedCommands(&[]),
            ..*self
        }
    }

    /// The watched keys and the keys that the commands use.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        self.watched
            .step_by(2)
            .chain(self.commands.flat_map(keys_of))
    }

    pub(crate) fn system_request(&self) -> Result<SystemRequest, EntryError> {
        let args = self.commands.into_iter().next().unwrap_or_default();
        postcard::from_bytes(args.at(1)).map_err(|_| EntryError::Malformed)
    }

    /// Whether any command operates on all keys.
    pub(crate) fn is_global(&self) -> bool {
        self.commands.into_iter().any(uses_all_keys)
    }

    /// Whether the entry conflicts with every lock. `SCRIPT` goes to all shards, but uses no key.
    pub(crate) fn locks_all_keys(&self) -> bool {
        self.commands
            .into_iter()
            .any(|args| uses_all_keys(args) && !is(args.at(0), "script"))
    }

    pub fn parse(bytes: &'a [u8]) -> Result<Self, EntryError> {
        let mut reader = Reader::over(bytes);
        let ([_, flags, database, _], stamp) = read_header(&mut reader)?;
        let mut rest = reader.rest();
        let watched = Arguments::take(&mut rest).ok_or(EntryError::Malformed)?;
        let mut unparsed = EncodedCommands(rest);
        while unparsed.next().is_some() {}
        if usize::from(database) >= crate::STORE_DATABASES || !unparsed.0.is_empty() {
            return Err(EntryError::Malformed);
        }
        Ok(Self {
            protocol: if flags & RESP3 == 0 {
                RespVersion::Resp2
            } else {
                RespVersion::Resp3
            },
            is_transaction: flags & TRANSACTION != 0,
            is_system: flags & SYSTEM != 0,
            database,
            stamp,
            watched,
            commands: EncodedCommands(rest),
            admitted_bytes: 0,
        })
    }
}

/// An iterator over encoded commands.
#[derive(Clone, Copy)]
pub struct EncodedCommands<'a>(pub(crate) &'a [u8]);

impl<'a> Iterator for EncodedCommands<'a> {
    type Item = Arguments<'a>;

    fn next(&mut self) -> Option<Arguments<'a>> {
        Arguments::take(&mut self.0)
    }
}

/// Decodes the database and version that follow a watched key.
pub(crate) fn watched_version(arg: &[u8]) -> Option<(u8, u64)> {
    let (&database, version) = arg.split_first()?;
    Some((database, u64::from_le_bytes(version.try_into().ok()?)))
}

/// An entry under construction.
pub struct EntryBuilder {
    bytes: Vec<u8>,
    /// Where the commands begin.
    start: usize,
    commands: usize,
    /// The part that is currently being sent, if the entry is too long to go into the log whole.
    part: Vec<u8>,
    sent: usize,
}

impl EntryBuilder {
    pub fn new(protocol: RespVersion, database: u8) -> Self {
        Self::with(protocol, 0, database, &[])
    }

    /// Begins an entry whose commands execute atomically, if no watched key has changed.
    pub fn transaction(protocol: RespVersion, database: u8, watched: &[WatchedKey]) -> Self {
        Self::with(protocol, TRANSACTION, database, watched)
    }

    /// Builds a system entry. The request is framed as a command without a name, so it has no keys that a shard could
    /// lock or move.
    pub fn system(request: &SystemRequest) -> Self {
        let mut builder = Self::with(RespVersion::Resp2, SYSTEM, 0, &[]);
        // Writing to a vector does not fail.
        builder.push_args(&[b"", &postcard::to_vec(request).unwrap_or_default()]);
        builder
    }

    /// Begins an entry whose first command is `request`, reusing the request's buffer.
    pub(crate) fn from_request(
        protocol: RespVersion,
        database: u8,
        request: RespRequest,
        version: u8,
    ) -> Self {
        let prefix = request.args().prefix();
        let mut bytes = request.into_buffer();
        // The zeros between the header and the command encode an empty list of watched keys.
        let start = HEADER_BYTES + PREFIX_BYTES;
        bytes[..HEADER_BYTES].copy_from_slice(&Self::header(protocol, 0, database));
        bytes[0] = version;
        bytes[start..FIRST_ARGS_OFFSET].copy_from_slice(prefix.as_flattened());
        Self {
            bytes,
            start,
            commands: 1,
            part: Vec::new(),
            sent: 0,
        }
    }

    const fn header(protocol: RespVersion, flags: u8, database: u8) -> [u8; HEADER_BYTES] {
        match protocol {
            RespVersion::Resp2 => header(flags, database),
            RespVersion::Resp3 => header(flags | RESP3, database),
        }
    }

    fn with(protocol: RespVersion, flags: u8, database: u8, watched: &[WatchedKey]) -> Self {
        let mut bytes = Self::header(protocol, flags, database).to_vec();
        let mut args = Vec::new();
        for watched in watched {
            push_arg(&mut args, &watched.key);
            let mut version = [watched.database; 9];
            let number = if watched.version < ABSENT {
                watched.version
            } else {
                0
            };
            version[1..].copy_from_slice(&number.to_le_bytes());
            push_arg(&mut args, &version);
        }
        Arguments::new(2 * watched.len(), &args).write_to(&mut bytes);
        Self {
            start: bytes.len(),
            bytes,
            commands: 0,
            part: Vec::new(),
            sent: 0,
        }
    }

    /// Adds a command if it is the first or the entry stays within `bytes_max`. Returns whether it was added.
    pub fn push(&mut self, args: Arguments<'_>, bytes_max: usize) -> bool {
        let fits = self.is_empty() || self.bytes.len() + args.size() <= bytes_max;
        if fits {
            args.write_to(&mut self.bytes);
            self.bytes[0] = self.bytes[0].max(version_of(args));
            self.commands += 1;
        }
        fits
    }

    pub fn push_args(&mut self, args: &[&[u8]]) {
        let mut bytes = Vec::new();
        args.iter().for_each(|arg| push_arg(&mut bytes, arg));
        self.push(Arguments::new(args.len(), &bytes), usize::MAX);
    }

    /// Goes back to the first part.
    pub(crate) const fn rewind(&mut self) {
        self.sent = 0;
    }

    /// The next bytes to propose: the whole entry, or its current part.
    pub fn next_part(&mut self, owner: PartOwner) -> &[u8] {
        if self.bytes.len() <= STORE_ENTRY_BYTES_MAX {
            return &self.bytes;
        }
        self.part.clear();
        EntryPart::of(&self.bytes, self.sent, owner).write_to(&mut self.part);
        &self.part
    }

    /// Moves to the next part. Returns whether there is one.
    pub fn advance_part(&mut self) -> bool {
        if self.bytes.len() <= STORE_ENTRY_BYTES_MAX {
            return false;
        }
        let part = EntryPart::of(&self.bytes, self.sent, PartOwner::default());
        self.sent += part.bytes.len();
        !part.is_last
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub(crate) const fn allocated_bytes(&self) -> usize {
        self.bytes.capacity() + self.part.capacity()
    }

    pub const fn len(&self) -> usize {
        self.commands
    }

    pub const fn is_empty(&self) -> bool {
        self.commands == 0
    }

    pub(crate) fn commands(&self) -> EncodedCommands<'_> {
        EncodedCommands(self.bytes.get(self.start..).unwrap_or_default())
    }

    /// Removes the first `count` commands, which were executed.
    pub(crate) fn remove_first(&mut self, count: usize) {
        let done: usize = self.commands().take(count).map(Arguments::size).sum();
        self.bytes.drain(self.start..self.start + done);
        self.commands -= count.min(self.commands);
    }
}

/// The lowest version of an entry with this command.
fn version_of(args: Arguments<'_>) -> u8 {
    find_command(args.at(0)).map_or(FIRST_VERSION, |command| command.version)
}

/// A key that must not have changed when a transaction is executed.
pub struct WatchedKey {
    pub key: alloc::boxed::Box<[u8]>,
    pub database: u8,
    /// The result of `StoreState::key_version` at the time of `WATCH`; 0 or a token if the key did not exist.
    pub version: u64,
}

/// The node and client that sent a long entry. Each client sends only one long entry at a time.
pub(crate) type PartOwner = (u32, u64);

#[derive(Clone, Copy)]
pub(crate) struct EntryPart<'a> {
    pub owner: PartOwner,
    offset: usize,
    pub is_last: bool,
    bytes: &'a [u8],
}

impl<'a> EntryPart<'a> {
    /// The part of an entry at `offset`.
    pub(crate) fn of(entry: &'a [u8], offset: usize, owner: PartOwner) -> Self {
        let rest = entry.get(offset..).unwrap_or_default();
        Self {
            owner,
            offset,
            is_last: rest.len() <= PART_BYTES_MAX,
            bytes: &rest[..rest.len().min(PART_BYTES_MAX)],
        }
    }

    /// Returns whether the entry's earlier parts alone exceed the size limit of `PartialEntries`.
    pub(crate) fn exceeds(&self, quota: u64) -> bool {
        self.offset > bytes_max(quota)
    }

    pub(crate) fn write_to(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&header(PART | if self.is_last { PART_END } else { 0 }, 0));
        out.extend_from_slice(&self.owner.0.to_le_bytes());
        out.extend_from_slice(&self.owner.1.to_le_bytes());
        out.extend_from_slice(&(self.offset as u32).to_le_bytes());
        out.extend_from_slice(self.bytes);
    }
}

/// Long entries whose last part has not arrived. They belong to the replicated state.
#[derive(Default)]
pub(crate) struct PartialEntries {
    /// The owner and the bytes received so far of each incomplete entry, oldest first.
    pub incomplete: Vec<(PartOwner, Vec<u8>)>,
}

impl PartialEntries {
    pub(crate) fn bytes(&self) -> usize {
        self.incomplete.iter().map(|(_, bytes)| bytes.len()).sum()
    }

    /// Adds a part. If it is the last part and no earlier part is missing, returns the whole entry.
    ///
    /// The buffered parts of all entries may use up to a quarter of `quota`.
    pub(crate) fn add(&mut self, part: EntryPart<'_>, quota: u64) -> Option<Vec<u8>> {
        let index = self
            .incomplete
            .iter()
            .position(|(owner, _)| *owner == part.owner);
        let mut entry = index.map_or_else(Vec::new, |index| self.incomplete.remove(index).1);
        if part.offset == 0 {
            entry.clear();
        }
        if part.offset != entry.len() {
            return None;
        }

        entry.extend_from_slice(part.bytes);
        if part.is_last {
            return Some(entry);
        }

        self.incomplete.push((part.owner, entry));
        // Disconnected clients leave incomplete entries; evict the oldest.
        while self.bytes() > bytes_max(quota) {
            // Clients must not displace the kernel's latest entry.
            let spared = self
                .incomplete
                .iter()
                .rposition(|(owner, _)| owner.1 >= FIRST_SYSTEM_CLIENT);
            let Some(oldest) = (0..self.incomplete.len()).find(|index| Some(*index) != spared)
            else {
                break;
            };
            self.incomplete.remove(oldest);
        }
        None
    }
}

fn bytes_max(quota: u64) -> usize {
    STORE_PARTS_BYTES_MAX.min((quota / 4) as usize)
}

pub struct WorkBudget {
    limit: usize,
    spent: Cell<usize>,
    pub(crate) lookups: Cell<KeyLookups>,
}

impl Default for WorkBudget {
    fn default() -> Self {
        Self::new(STORE_WORK_BASE)
    }
}

impl WorkBudget {
    pub(crate) const fn new(limit: usize) -> Self {
        Self {
            limit,
            spent: Cell::new(0),
            lookups: Cell::new(KeyLookups { hits: 0, misses: 0 }),
        }
    }

    /// Creates an entry's budget. It allows four passes over all data, so that linear commands work on large values.
    pub(crate) fn for_entry(data_bytes: u64) -> Self {
        Self::new(STORE_WORK_MAX.min(STORE_WORK_BASE + 4 * TREE_WORK * data_bytes as usize))
    }

    pub(crate) const fn spent(&self) -> usize {
        self.spent.get()
    }

    /// Whether the rest of a pipeline has to wait for another entry, so that other clients are not starved.
    pub(crate) const fn ends_pipeline(&self) -> bool {
        self.spent() > STORE_WORK_SLICE
    }

    /// Fails if less than `work` is left.
    pub const fn check_remaining(&self, work: usize) -> Result<(), RedisError> {
        if work > self.limit - self.spent() {
            return Err(RedisError::TooMuchWork);
        }
        Ok(())
    }

    /// Charges for work before it is done.
    pub(crate) fn charge(&self, work: usize) -> Result<(), RedisError> {
        self.check_remaining(work).map(|()| self.record(work))
    }

    /// Charges for work that is already done. If this exhausts the budget, only later commands fail.
    pub(crate) fn record(&self, work: usize) {
        self.spent
            .set(self.limit.min(self.spent().saturating_add(work)));
    }

    /// Charges for a finished command. `elements` is only an estimate from `RedisCommand::work`, so the charge for it
    /// is capped at one slice.
    pub(crate) fn record_command(&self, elements: usize, reply_bytes: usize) {
        self.record(STORE_WORK_SLICE.min(VISIT_WORK * elements) + BYTE_WORK * reply_bytes);
    }
}

pub(crate) fn request_work(args: Arguments<'_>) -> usize {
    ARGUMENT_WORK * args.len() + BYTE_WORK * args.size()
}

/// Estimates the memory that the arguments use once stored. A short argument uses far more than its length.
pub(crate) fn stored_bytes(args: Arguments<'_>) -> u64 {
    /// The memory overhead of one argument. It is half the overhead of a stored key, because a key and its value take
    /// two arguments. Collection elements have less overhead.
    const ARGUMENT_BYTES: usize = 96;
    (args.size() + ARGUMENT_BYTES * args.len()) as u64
}

/// Hard limit on the data size, including the margin by which a write may overshoot the quota.
pub(crate) const fn hard_quota(quota: u64) -> u64 {
    quota.saturating_add(quota / 8)
}
