//! The policy record in the TPM's NV memory.
//!
//! It survives reboots and changes of disks, so it reveals a machine that boots with a
//! different or older policy.

use core::fmt;
use rayos_base::digest::{DIGEST_BYTES, Digest, sha256};
use rayos_base::limits::TPM_NV_BYTES;
use rayos_tpm::client::{Answer, TpmError};

const MAGIC: &[u8; 8] = b"RAYOSPOL";
const FORMAT: u32 = 1;
const SUM_AT: usize = TPM_NV_BYTES - DIGEST_BYTES;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Record {
    pub policy_version: u64,
    pub policy_digest: Digest,
    /// The head of the audit trail, and its length, at that time.
    pub audit_head: Digest,
    pub audit_entries: u64,
    /// How often a record was stored, over all boots.
    pub stored: u64,
}

/// Why the NV memory has no valid record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RecordError {
    /// Nothing has been stored yet.
    Empty,
    /// Written by another system or another version of the kernel.
    Foreign,
    Damaged,
}

impl RecordError {
    pub const fn reason(self) -> &'static str {
        match self {
            Self::Empty => "nothing stored yet",
            Self::Foreign => "not a record of this kernel",
            Self::Damaged => "the record is damaged: checksum mismatch",
        }
    }
}

/// What is known about the record in the TPM.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kept {
    /// Not read yet, or there is no TPM.
    Unknown,
    Record(Record),
    Bad(RecordError),
    Unreadable(TpmError),
}

impl Kept {
    pub fn of(result: &Result<Answer, TpmError>) -> Self {
        match result {
            Ok(Answer::NvLoaded(bytes)) => match bytes[..].try_into().map(Record::parse) {
                Ok(Ok(record)) => Self::Record(record),
                Ok(Err(error)) => Self::Bad(error),
                Err(_) => Self::Bad(RecordError::Foreign),
            },
            Ok(_) => Self::Unknown,
            Err(TpmError::NotStored { .. }) => Self::Bad(RecordError::Empty),
            Err(error) => Self::Unreadable(*error),
        }
    }

    pub const fn record(&self) -> Option<&Record> {
        match self {
            Self::Record(record) => Some(record),
            _ => None,
        }
    }
}

impl fmt::Display for Kept {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unknown => f.write_str("unknown"),
            Self::Record(_) => f.write_str("stored"),
            Self::Bad(error) => f.write_str(error.reason()),
            Self::Unreadable(error) => write!(f, "{error}"),
        }
    }
}

impl Record {
    pub fn emit(&self) -> [u8; TPM_NV_BYTES] {
        let mut bytes = [0; TPM_NV_BYTES];
        let mut at = 0;
        let mut put = |part: &[u8]| {
            bytes[at..at + part.len()].copy_from_slice(part);
            at += part.len();
        };
        put(MAGIC);
        put(&FORMAT.to_le_bytes());
        put(&self.policy_version.to_le_bytes());
        put(&self.policy_digest);
        put(&self.audit_head);
        put(&self.audit_entries.to_le_bytes());
        put(&self.stored.to_le_bytes());
        let sum = sha256(&[&bytes[..SUM_AT]]);
        bytes[SUM_AT..].copy_from_slice(&sum);
        bytes
    }

    pub fn parse(bytes: &[u8; TPM_NV_BYTES]) -> Result<Self, RecordError> {
        if bytes.iter().all(|byte| *byte == 0) || bytes.iter().all(|byte| *byte == 0xff) {
            return Err(RecordError::Empty);
        }
        let (head, sum) = bytes.split_at(SUM_AT);
        let Some((magic, mut rest)) = head.split_at_checked(MAGIC.len()) else {
            return Err(RecordError::Foreign);
        };
        let format = take(&mut rest).map(u32::from_le_bytes);
        if magic != MAGIC || format != Some(FORMAT) {
            return Err(RecordError::Foreign);
        }
        if sha256(&[head]) != sum {
            return Err(RecordError::Damaged);
        }
        Self::read(&mut rest).ok_or(RecordError::Foreign)
    }

    fn read(rest: &mut &[u8]) -> Option<Self> {
        Some(Self {
            policy_version: take(rest).map(u64::from_le_bytes)?,
            policy_digest: take(rest)?,
            audit_head: take(rest)?,
            audit_entries: take(rest).map(u64::from_le_bytes)?,
            stored: take(rest).map(u64::from_le_bytes)?,
        })
    }
}

fn take<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    let (taken, others) = rest.split_first_chunk()?;
    *rest = others;
    Some(*taken)
}

#[cfg(test)]
mod tests {
    use super::*;

    const RECORD: Record = Record {
        policy_version: 7,
        policy_digest: [1; DIGEST_BYTES],
        audit_head: [2; DIGEST_BYTES],
        audit_entries: 9,
        stored: 3,
    };

    #[test]
    fn a_record_comes_back_and_a_changed_bit_is_found() {
        let bytes = RECORD.emit();
        assert_eq!(Record::parse(&bytes), Ok(RECORD));
        for at in 0..bytes.len() {
            let mut changed = bytes;
            changed[at] ^= 0x10;
            assert!(Record::parse(&changed).is_err(), "byte {at}");
        }
    }

    #[test]
    fn what_nobody_stored_is_no_damage() {
        for empty in [[0; TPM_NV_BYTES], [0xff; TPM_NV_BYTES]] {
            assert_eq!(Record::parse(&empty), Err(RecordError::Empty));
        }
        assert_eq!(Record::parse(&[7; TPM_NV_BYTES]), Err(RecordError::Foreign));
    }
}
