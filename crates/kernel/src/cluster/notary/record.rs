//! What a notary's log holds beside the records of the agreement.

use alloc::vec::Vec;
use rayos_base::codec::{Reader, Unreadable, Writer};
use rayos_pbft::{Members, PublicKey};

/// Records of the agreement have version 1.
const VERSION: u8 = 2;

#[derive(Clone, PartialEq, Eq)]
pub enum Own {
    /// The secret key, before anybody sees the public one.
    Key([u8; 32]),
    Founded(Members),
    /// The public key, whose secret half the TPM has.
    KeyInTpm(PublicKey),
}

impl Own {
    pub fn is_one(record: &[u8]) -> bool {
        record.first() == Some(&VERSION)
    }

    pub fn bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut out = Writer::new(&mut bytes, VERSION);
        match self {
            Self::Key(key) => {
                out.u8(1).bytes(key);
            }
            Self::Founded(members) => members.emit(out.u8(2)),
            Self::KeyInTpm(key) => {
                out.u8(3).bytes(key);
            }
        }
        bytes
    }

    pub fn parse(bytes: &[u8]) -> Result<Self, Unreadable> {
        let mut reader = Reader::new(bytes, VERSION)?;
        let own = match reader.u8()? {
            1 => Self::Key(reader.array()?),
            2 => Self::Founded(Members::parse(&mut reader)?),
            3 => Self::KeyInTpm(reader.array()?),
            _ => return Err(Unreadable::Malformed),
        };
        reader.end()?;
        Ok(own)
    }
}
