//! The policy record in the TPM's NV memory.
//!
//! The record survives reboots and disk changes, so it reveals a boot with a different or older policy.

use core::fmt;
use rayos_base::codec::{ByteReader, LITTLE_ENDIAN, ReadError};
use rayos_base::digest::{DIGEST_BYTES, Digest, sha256};
use rayos_tpm::client::{TpmError, TpmOutput};
use rayos_tpm::limits::TPM_NV_BYTES;

const MAGIC: &[u8; 8] = b"RAYOSPOL";
const FORMAT: u32 = 1;
const CHECKSUM_AT: usize = TPM_NV_BYTES - DIGEST_BYTES;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PolicyRecord {
    pub policy_version: u64,
    pub policy_digest: Digest,
    /// The head and length of the audit trail when the record was stored.
    pub audit_head: Digest,
    pub audit_entries: u64,
    /// Number of times a record was stored, over all boots.
    pub stored: u64,
}

/// Why the NV memory has no valid record.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PolicyRecordError {
    /// Nothing has been stored yet.
    #[error("nothing stored yet")]
    Empty,
    /// Written by another system or another version of the kernel.
    #[error("not a record of this kernel")]
    Foreign,
    #[error("the record is damaged: checksum mismatch")]
    Damaged,
}

/// The last known state of the record in the TPM.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NvRecordState {
    /// Not read yet, or there is no TPM.
    Unknown,
    PolicyRecord(PolicyRecord),
    Invalid(PolicyRecordError),
    ReadFailed(TpmError),
}

impl NvRecordState {
    pub fn from_result(result: &Result<TpmOutput, TpmError>) -> Self {
        match result {
            Ok(TpmOutput::NvLoaded(bytes)) => match bytes[..].try_into().map(PolicyRecord::parse) {
                Ok(Ok(record)) => Self::PolicyRecord(record),
                Ok(Err(error)) => Self::Invalid(error),
                Err(_) => Self::Invalid(PolicyRecordError::Foreign),
            },
            Ok(_) => Self::Unknown,
            Err(TpmError::NotStored { .. }) => Self::Invalid(PolicyRecordError::Empty),
            Err(error) => Self::ReadFailed(*error),
        }
    }

    pub const fn record(&self) -> Option<&PolicyRecord> {
        match self {
            Self::PolicyRecord(record) => Some(record),
            _ => None,
        }
    }
}

impl fmt::Display for NvRecordState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unknown => f.write_str("unknown"),
            Self::PolicyRecord(_) => f.write_str("stored"),
            Self::Invalid(error) => write!(f, "{error}"),
            Self::ReadFailed(error) => write!(f, "{error}"),
        }
    }
}

impl PolicyRecord {
    pub fn to_bytes(&self) -> [u8; TPM_NV_BYTES] {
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
        let sum = sha256(&[&bytes[..CHECKSUM_AT]]);
        bytes[CHECKSUM_AT..].copy_from_slice(&sum);
        bytes
    }

    pub fn parse(bytes: &[u8; TPM_NV_BYTES]) -> Result<Self, PolicyRecordError> {
        if bytes.iter().all(|byte| *byte == 0) || bytes.iter().all(|byte| *byte == 0xff) {
            return Err(PolicyRecordError::Empty);
        }
        let (head, sum) = bytes.split_at(CHECKSUM_AT);
        let mut reader = ByteReader::<PolicyRecordError, LITTLE_ENDIAN>::over(head);
        if reader.bytes(MAGIC.len())? != MAGIC || reader.u32()? != FORMAT {
            return Err(PolicyRecordError::Foreign);
        }
        if sha256(&[head]) != sum {
            return Err(PolicyRecordError::Damaged);
        }
        Ok(Self {
            policy_version: reader.u64()?,
            policy_digest: reader.array()?,
            audit_head: reader.array()?,
            audit_entries: reader.u64()?,
            stored: reader.u64()?,
        })
    }
}

impl ReadError for PolicyRecordError {
    const TRUNCATED: Self = Self::Foreign;
}

#[cfg(test)]
mod tests {
    use super::*;

    const RECORD: PolicyRecord = PolicyRecord {
        policy_version: 7,
        policy_digest: [1; DIGEST_BYTES],
        audit_head: [2; DIGEST_BYTES],
        audit_entries: 9,
        stored: 3,
    };

    #[test]
    fn a_record_round_trips_and_a_flipped_bit_is_detected() {
        let bytes = RECORD.to_bytes();
        assert_eq!(PolicyRecord::parse(&bytes), Ok(RECORD));
        for at in 0..bytes.len() {
            let mut changed = bytes;
            changed[at] ^= 0x10;
            assert!(PolicyRecord::parse(&changed).is_err(), "byte {at}");
        }
    }

    #[test]
    fn blank_nv_memory_is_empty_not_damaged() {
        for empty in [[0; TPM_NV_BYTES], [0xff; TPM_NV_BYTES]] {
            assert_eq!(PolicyRecord::parse(&empty), Err(PolicyRecordError::Empty));
        }
        assert_eq!(
            PolicyRecord::parse(&[7; TPM_NV_BYTES]),
            Err(PolicyRecordError::Foreign)
        );
    }
}
