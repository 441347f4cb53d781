//! The outer framing of messages between nodes.

use crate::statement::MacTag;
use crate::{EpochNumber, Sequence};
use alloc::vec::Vec;
use rayos_base::codec::{DecodeError, WireReader, WireWriter};

/// The envelope's version. Version 1 was used by messages without an envelope, and 2 is used by introductions.
const VERSION: u8 = 3;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BftEnvelope<'a> {
    /// A message between members of an epoch, with its MAC.
    Authenticated(EpochNumber, MacTag, &'a [u8]),
    /// The sender's epoch and last certified sequence number.
    Position(EpochNumber, Sequence),
    /// A batch or the final checkpoint of a past epoch. It is signed, so any node may send it.
    History(EpochNumber, &'a [u8]),
}

impl<'a> BftEnvelope<'a> {
    pub fn to_bytes(&self) -> Vec<u8> {
        // This capacity is enough for a vote.
        let mut bytes = Vec::with_capacity(144);
        let mut out = WireWriter::new(&mut bytes, VERSION);
        match *self {
            Self::Authenticated(epoch, tag, message) => {
                out.u8(1).u8(epoch).bytes(&tag).bytes(message)
            }
            Self::Position(epoch, certified) => out.u8(2).u8(epoch).u64(certified),
            Self::History(epoch, message) => out.u8(3).u8(epoch).bytes(message),
        };
        bytes
    }

    pub fn parse(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        let mut reader = WireReader::new(bytes, VERSION)?;
        let envelope = match (reader.u8()?, reader.u8()?) {
            (1, epoch) => Self::Authenticated(epoch, reader.array()?, reader.rest()),
            (2, epoch) => Self::Position(epoch, reader.term_or_index()?),
            (3, epoch) => Self::History(epoch, reader.rest()),
            _ => return Err(DecodeError::Malformed),
        };
        reader.expect_end()?;
        Ok(envelope)
    }
}
