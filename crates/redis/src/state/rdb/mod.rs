//! RDB, the serialisation of Redis: `DUMP` payloads and files.
//!
//! ```text
//! payload     type (1), value, version (2), CRC-64 (8)
//! file        "REDIS0010", opcodes and keys, 0xff, CRC-64 (8)
//! key         type (1), name, value
//! ```
//!
//! The encoding of a type never changes, so any version is read unless it uses an unknown type.

mod encoding;
mod file;
mod stream;
mod value;

pub use file::{RdbConverter, RdbFileError};

use super::WriteContext;
use super::value::Value;
use crate::entry::hard_quota;
use crate::error::{RedisError, RedisResult};
use crate::{STORE_COLLECTION_BYTES, STORE_STRING_BYTES_MAX};
use alloc::vec::Vec;
use crc::{CRC_64_REDIS, Crc};
use encoding::{RdbReader, RdbWriter};
use value::ValueDecoder;

/// The version that Redis 7.0 writes.
const VERSION: u16 = 10;

static CRC64: Crc<u64> = Crc::<u64>::new(&CRC_64_REDIS);

type RdbResult<T = ()> = Result<T, RdbError>;

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
enum RdbError {
    #[error("it does not start with REDIS or VALKEY")]
    NotRdb,
    #[error("the end of the file is missing")]
    Truncated,
    #[error("the file is damaged")]
    Damaged,
    #[error("the checksum is wrong")]
    Checksum,
    #[error("data follows the checksum; append-only files are not supported")]
    TrailingData,
    #[error("the store has no database {0}")]
    Database(u64),
    #[error("RDB type {0} is not supported")]
    Type(u8),
    #[error("{0} are not supported")]
    Unsupported(&'static str),
    #[error("a string or element is longer than {STORE_STRING_BYTES_MAX} bytes")]
    LongString,
    #[error("the collection is larger than a key may be")]
    LargeKey,
    #[error("the store's memory is too small for the file and the present data")]
    Full,
    #[error("too much work")]
    TooMuchWork,
}

impl From<RdbError> for RedisError {
    fn from(error: RdbError) -> Self {
        match error {
            RdbError::Truncated | RdbError::Damaged => Self::Other("ERR Bad data format"),
            RdbError::LargeKey => Self::LargeKey,
            RdbError::Full => Self::Full,
            RdbError::TooMuchWork => Self::TooMuchWork,
            _ => Self::format(format_args!("ERR Bad data format: {error}")),
        }
    }
}

fn ensure(is_valid: bool) -> RdbResult {
    if !is_valid {
        return Err(RdbError::Damaged);
    }
    Ok(())
}

/// The memory that a decoded value may take.
#[derive(Clone, Copy)]
struct Space {
    quota: u64,
    free_bytes: u64,
}

impl Space {
    fn check(self, bytes: usize) -> RdbResult {
        let key_bytes_max = (self.quota / 8).max(STORE_COLLECTION_BYTES as u64);
        match bytes as u64 {
            bytes if bytes > self.free_bytes => Err(RdbError::Full),
            bytes if bytes > key_bytes_max => Err(RdbError::LargeKey),
            _ => Ok(()),
        }
    }
}

pub(crate) fn encode_payload(value: &Value) -> RedisResult<Vec<u8>> {
    let mut out = RdbWriter::default();
    value::encode(value, &mut out)?;
    out.raw(&VERSION.to_le_bytes())?;
    out.raw(&CRC64.checksum(&out.0).to_le_bytes())?;
    Ok(out.0)
}

/// Decodes a payload within the quota and the work budget of `to`.
pub(crate) fn decode_payload(payload: &[u8], to: &WriteContext) -> RedisResult<Value> {
    const WRONG: &str = "ERR DUMP payload version or checksum are wrong";
    let (body, _version) = (payload.split_last_chunk())
        .filter(|(rest, checksum)| CRC64.checksum(rest).to_le_bytes() == **checksum)
        .and_then(|(rest, _)| rest.split_last_chunk::<2>())
        .ok_or(RedisError::Other(WRONG))?;
    let space = Space {
        quota: to.quota,
        free_bytes: hard_quota(to.quota).saturating_sub(to.state.data_bytes()),
    };
    let mut input = RdbReader::new(body, to.budget);
    let mut decoder = ValueDecoder::new(input.raw.u8()?, space)?;
    loop {
        if let Some(value) = decoder.step(&mut input)? {
            ensure(input.raw.is_empty() && !value.is_empty())?;
            return Ok(value);
        }
    }
}
