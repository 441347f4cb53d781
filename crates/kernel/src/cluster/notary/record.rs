//! The notary's own log records, stored among the consensus records.

use alloc::vec::Vec;
use rayos_base::codec::{DecodeError, WireReader, WireWriter};
use rayos_pbft::{LedgerMembers, PublicKey};

/// Consensus records have version 1.
const VERSION: u8 = 2;

#[derive(Clone, PartialEq, Eq)]
pub enum NotaryRecord {
    /// The secret key, written before the public key is announced.
    Key([u8; 32]),
    Bootstrapped(LedgerMembers),
    /// The public key; the secret key is in the TPM.
    KeyInTpm(PublicKey),
}

impl NotaryRecord {
    pub fn matches(record: &[u8]) -> bool {
        record.first() == Some(&VERSION)
    }

    pub fn bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut out = WireWriter::new(&mut bytes, VERSION);
        match self {
            Self::Key(key) => {
                out.u8(1).bytes(key);
            }
            Self::Bootstrapped(members) => members.emit(out.u8(2)),
            Self::KeyInTpm(key) => {
                out.u8(3).bytes(key);
            }
        }
        bytes
    }

    pub fn parse(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = WireReader::new(bytes, VERSION)?;
        let record = match reader.u8()? {
            1 => Self::Key(reader.array()?),
            2 => Self::Bootstrapped(LedgerMembers::parse(&mut reader)?),
            3 => Self::KeyInTpm(reader.array()?),
            _ => return Err(DecodeError::Malformed),
        };
        reader.end()?;
        Ok(record)
    }
}
