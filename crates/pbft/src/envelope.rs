//! What goes from node to node, and its bytes.

use crate::statement::Tag;
use crate::{EraNumber, Sequence};
use alloc::vec::Vec;
use rayos_base::codec::{Reader, Unreadable, Writer};

/// Messages without an envelope had version 1, and introductions have 2.
const VERSION: u8 = 3;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Envelope<'a> {
    /// A message between members of an era, with its MAC.
    Sealed(EraNumber, Tag, &'a [u8]),
    /// The sender is in that era, and has the ledger up to that batch.
    Position(EraNumber, Sequence),
    /// A batch or the last state of a past era. It has signatures, so anybody may send it.
    Past(EraNumber, &'a [u8]),
}

impl<'a> Envelope<'a> {
    pub fn bytes(&self) -> Vec<u8> {
        // Enough for a vote.
        let mut bytes = Vec::with_capacity(144);
        let mut out = Writer::new(&mut bytes, VERSION);
        match *self {
            Self::Sealed(era, tag, message) => out.u8(1).u8(era).bytes(&tag).bytes(message),
            Self::Position(era, certified) => out.u8(2).u8(era).u64(certified),
            Self::Past(era, message) => out.u8(3).u8(era).bytes(message),
        };
        bytes
    }

    pub fn parse(bytes: &'a [u8]) -> Result<Self, Unreadable> {
        let mut reader = Reader::new(bytes, VERSION)?;
        let envelope = match (reader.u8()?, reader.u8()?) {
            (1, era) => Self::Sealed(era, reader.array()?, reader.rest()),
            (2, era) => Self::Position(era, reader.number()?),
            (3, era) => Self::Past(era, reader.rest()),
            _ => return Err(Unreadable::Malformed),
        };
        reader.end()?;
        Ok(envelope)
    }
}
