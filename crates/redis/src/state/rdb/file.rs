//! Converts an RDB file into a backup while it arrives.
//!
//! It holds one key at a time.
//!
//! The backup's end is written only after the file's checksum has matched, so a damaged file restores nothing.

use super::encoding::{RdbReader, damaged};
use super::value::ValueDecoder;
use super::{CRC64, RdbError, RdbResult, Space};
use crate::STORE_DATABASES;
use crate::entry::{BYTE_WORK, WorkBudget};
use crate::state::snapshot::{self, Pending, Sink, write_item, write_record};
use crate::state::table::QuotaSize;
use crate::state::value::Item;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::crc32c;

const HEADER_BYTES: usize = 9;
/// The first version with a checksum.
const CHECKSUM_VERSION: u32 = 5;
/// `redis-cli --rdb -` leaves a mark of the replication protocol at the end, of this many hexadecimal digits.
const EOF_MARK_BYTES: usize = 40;
/// The work after which a chunk is returned even in the middle of a key, so that the caller yields, and its upload does
/// not time out.
const CHUNK_WORK: usize = 1 << 21;

/// Lower values are types of keys.
const FIRST_OPCODE: u8 = 0xf0;
const SLOT_INFO: u8 = 0xf4;
const FUNCTION: u8 = 0xf5;
const MODULE_AUX: u8 = 0xf7;
const IDLE: u8 = 0xf8;
const FREQ: u8 = 0xf9;
const AUX: u8 = 0xfa;
const RESIZE_DB: u8 = 0xfb;
const EXPIRE_MS: u8 = 0xfc;
const EXPIRE_SECONDS: u8 = 0xfd;
const SELECT_DB: u8 = 0xfe;
const EOF: u8 = 0xff;

#[derive(PartialEq, Eq, Debug, thiserror::Error)]
#[error("{place}: {cause}")]
pub struct RdbFileError {
    place: String,
    cause: RdbError,
}

enum Phase {
    Header,
    Opcode,
    Value(ValueDecoder),
    Checksum,
    Trailer,
    /// Only the backup's end is left to write.
    Verified,
    Done,
}

/// Converts an RDB file into a backup.
pub struct RdbConverter {
    /// The number of keys in the file, including expired and empty ones.
    pub keys: usize,
    /// The number of function libraries, which are not converted.
    pub libraries: usize,
    phase: Phase,
    version: u32,
    database: u8,
    key: Option<Vec<u8>>,
    expires: Option<u64>,
    space: Space,
    work: usize,

    input: Vec<u8>,
    parsed: usize,
    /// The input that the next step waits for. It doubles with each attempt, which keeps the work linear.
    wanted_bytes: usize,
    has_ended: bool,
    input_checksum: crc::Digest<'static, u64>,

    output: Pending,
    output_checksum: u32,
}

impl RdbConverter {
    /// Creates a converter for a store that uses `used_bytes` of its `quota`.
    pub fn new(used_bytes: u64, quota: u64) -> Self {
        let free_bytes = quota.saturating_sub(used_bytes);
        Self {
            keys: 0,
            libraries: 0,
            phase: Phase::Header,
            version: 0,
            database: 0,
            key: None,
            expires: None,
            space: Space { quota, free_bytes },
            work: 0,
            input: Vec::new(),
            parsed: 0,
            wanted_bytes: HEADER_BYTES,
            has_ended: false,
            input_checksum: CRC64.digest(),
            output: Pending::default(),
            output_checksum: 0,
        }
    }

    /// Adds input; `None` ends it. Afterwards, call `next_chunk` until it returns `None`.
    pub fn push(&mut self, bytes: Option<&[u8]>) {
        self.input.drain(..core::mem::take(&mut self.parsed));
        self.input.extend(bytes.unwrap_or_default());
        self.has_ended = bytes.is_none();
    }

    /// Returns up to `bytes_max` more bytes of the backup.
    pub fn next_chunk(&mut self, bytes_max: usize) -> Result<Option<Vec<u8>>, RdbFileError> {
        while self.output.bytes < bytes_max && !matches!(self.phase, Phase::Verified | Phase::Done)
        {
            if self.work > CHUNK_WORK {
                self.write_database();
                break;
            }
            if self.input.len() - self.parsed < self.wanted_bytes && !self.has_ended {
                return Ok(None);
            }
            self.try_step().map_err(|cause| self.locate(cause))?;
        }
        if self.output.bytes == 0 && matches!(self.phase, Phase::Verified) {
            let checksum = self.output_checksum.to_le_bytes();
            write_record(&mut self.output, snapshot::END, &[&checksum]);
            self.phase = Phase::Done;
        }
        let chunk = self.output.take(bytes_max);
        self.output_checksum = crc32c::extend(self.output_checksum, &chunk);
        self.work = 0;
        Ok(Some(chunk).filter(|it| !it.is_empty()))
    }

    fn locate(&self, cause: RdbError) -> RdbFileError {
        const SHOWN_BYTES_MAX: usize = 128;
        let place = self.key.as_ref().map_or("RDB file".into(), |key| {
            let key = key[..key.len().min(SHOWN_BYTES_MAX)].escape_ascii();
            format!("key \"{key}\" in database {}", self.database)
        });
        RdbFileError { place, cause }
    }

    /// Takes a step, or consumes nothing if the step needs more input.
    fn try_step(&mut self) -> RdbResult {
        let bytes = core::mem::take(&mut self.input);
        let budget = WorkBudget::default();
        let rest = &bytes[self.parsed..];
        let mut input = RdbReader::new(rest, &budget);
        match self.step(&mut input) {
            Ok(()) => {
                let taken = rest.len() - input.raw.0.len();
                self.input_checksum.update(&rest[..taken]);
                self.work += budget.spent() + BYTE_WORK * taken;
                self.parsed += taken;
                self.wanted_bytes = 1;
            }
            Err(RdbError::Truncated) if !self.has_ended => self.wanted_bytes = 2 * rest.len(),
            Err(error) => return Err(error),
        }
        self.input = bytes;
        Ok(())
    }

    fn step(&mut self, input: &mut RdbReader) -> RdbResult {
        match &mut self.phase {
            Phase::Header => self.read_header(input)?,
            Phase::Opcode => self.read_opcode(input)?,
            Phase::Value(decoder) => {
                if let Some(value) = decoder.step(input)? {
                    let item = Item {
                        value,
                        version: 0,
                        access: Default::default(),
                        expires: self.expires.take().unwrap_or(Item::NEVER),
                    };
                    self.write_key(&item);
                }
            }
            Phase::Checksum => {
                // It is 0 with `rdbchecksum no`.
                let valid = [0, self.input_checksum.clone().finalize()];
                if self.version >= CHECKSUM_VERSION && !valid.contains(&input.raw.u64()?) {
                    return Err(RdbError::Checksum);
                }
                self.phase = Phase::Trailer;
            }
            Phase::Trailer => match input.raw.rest() {
                rest if rest.len() > EOF_MARK_BYTES || !rest.iter().all(u8::is_ascii_hexdigit) => {
                    return Err(RdbError::TrailingData);
                }
                _ if self.has_ended => self.phase = Phase::Verified,
                _ => return Err(RdbError::Truncated),
            },
            Phase::Verified | Phase::Done => {}
        }
        Ok(())
    }

    fn read_header(&mut self, input: &mut RdbReader) -> RdbResult {
        let mut magics = [&b"REDIS"[..], b"VALKEY"].into_iter();
        let magic = magics
            .find(|it| input.raw.0.starts_with(it))
            .ok_or(RdbError::NotRdb)?;
        let digits = str::from_utf8(&input.raw.bytes(HEADER_BYTES)?[magic.len()..]);
        self.version = digits.map_err(damaged)?.parse().map_err(damaged)?;
        for part in [&snapshot::MAGIC[..], &[snapshot::VERSION], &[0; 8]] {
            self.output.write(part);
        }
        self.phase = Phase::Opcode;
        Ok(())
    }

    fn read_opcode(&mut self, input: &mut RdbReader) -> RdbResult {
        match input.raw.u8()? {
            kind @ ..FIRST_OPCODE => {
                self.key = Some(input.string()?.into());
                self.phase = Phase::Value(ValueDecoder::new(kind, self.space)?);
            }
            EXPIRE_MS => self.expires = Some(input.time_ms()?),
            EXPIRE_SECONDS => self.expires = Some(1000 * u64::from(input.raw.u32()?)),
            SELECT_DB => match input.length()? {
                number if number >= STORE_DATABASES as u64 => {
                    return Err(RdbError::Database(number));
                }
                number => {
                    self.database = number as u8;
                    self.write_database();
                }
            },
            FUNCTION => input.string().map(|_| self.libraries += 1)?,
            EOF => self.phase = Phase::Checksum,
            // These are hints and statistics.
            AUX => drop((input.string()?, input.string()?)),
            FREQ => input.raw.u8().map(drop)?,
            IDLE => input.skip_lengths(1)?,
            RESIZE_DB => input.skip_lengths(2)?,
            SLOT_INFO => input.skip_lengths(3)?,
            MODULE_AUX => return Err(RdbError::Unsupported("modules")),
            opcode => return Err(RdbError::Type(opcode)),
        }
        Ok(())
    }

    fn write_database(&mut self) {
        let number = [self.database];
        write_record(&mut self.output, snapshot::DATABASE, &[&number, &[0; 8]]);
    }

    fn write_key(&mut self, item: &Item) {
        let key = self.key.take().unwrap_or_default();
        // Old versions of Redis could leave empty collections behind.
        if !item.value.is_empty() {
            write_item(&mut self.output, &key, item);
        }
        let bytes = Item::ENTRY + key.len() + item.weight();
        self.space.free_bytes = self.space.free_bytes.saturating_sub(bytes as u64);
        self.keys += 1;
        self.phase = Phase::Opcode;
    }
}
