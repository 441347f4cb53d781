//! Log entries, with reference-counted payloads.

use crate::Term;
use crate::membership::Membership;
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::codec::{DecodeError, WireReader, WireWriter};

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RaftEntry {
    pub term: Term,
    pub payload: EntryPayload,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum EntryPayload {
    /// The first entry of a leader: once it is committed, so is everything before it.
    Noop,
    Data(Arc<[u8]>),
    /// Takes effect as soon as it is appended, committed or not.
    Members(Arc<Membership>),
}

impl RaftEntry {
    /// Encoded length in a message or record.
    pub(crate) fn encoded_bytes(&self) -> usize {
        9 + match &self.payload {
            EntryPayload::Noop => 0,
            EntryPayload::Data(data) => 4 + data.len(),
            EntryPayload::Members(members) => members.encoded_bytes(),
        }
    }

    pub(crate) fn emit_all(entries: &[Self], out: &mut WireWriter<'_>) {
        for entry in entries {
            let data = entry.emit_header(out);
            out.bytes(data);
        }
    }

    /// Encodes all but the entry's data, which it returns.
    pub(crate) fn emit_header(&self, out: &mut WireWriter<'_>) -> &[u8] {
        out.u64(self.term);
        match &self.payload {
            EntryPayload::Noop => {
                out.u8(0);
            }
            EntryPayload::Data(data) => {
                out.u8(1).u32(data.len() as u32);
                return data;
            }
            EntryPayload::Members(members) => members.emit(out.u8(2)),
        }
        &[]
    }

    /// Parses entries until the end of the input.
    pub(crate) fn parse_all(reader: &mut WireReader<'_>) -> Result<Vec<Self>, DecodeError> {
        let mut entries = Vec::new();
        while !reader.is_empty() {
            let term = reader.number()?;
            let payload = match reader.u8()? {
                0 => EntryPayload::Noop,
                1 => EntryPayload::Data(reader.length_prefixed()?),
                2 => EntryPayload::Members(Arc::new(Membership::parse(reader)?)),
                _ => return Err(DecodeError::Malformed),
            };
            entries.push(Self { term, payload });
        }
        Ok(entries)
    }
}
