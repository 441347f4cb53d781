//! Entries of the log, with content that all who need it share.

use crate::Term;
use crate::membership::Membership;
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::codec::{Reader, Unreadable, Writer};

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    pub term: Term,
    pub content: Content,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Content {
    /// The first entry of a leader: once it is committed, so is everything before it.
    Start,
    Data(Arc<[u8]>),
    /// In force as soon as a node has it, committed or not.
    Members(Arc<Membership>),
}

impl Entry {
    /// Its length in a message or record.
    pub fn encoded_bytes(&self) -> usize {
        9 + match &self.content {
            Content::Start => 0,
            Content::Data(data) => 4 + data.len(),
            Content::Members(members) => members.encoded_bytes(),
        }
    }

    pub(crate) fn emit_all(entries: &[Self], out: &mut Writer<'_>) {
        for entry in entries {
            out.u64(entry.term);
            match &entry.content {
                Content::Start => {
                    out.u8(0);
                }
                Content::Data(data) => {
                    out.u8(1).shared(data);
                }
                Content::Members(members) => members.emit(out.u8(2)),
            }
        }
    }

    /// As many as there are before the end.
    pub(crate) fn parse_all(reader: &mut Reader<'_>) -> Result<Vec<Self>, Unreadable> {
        let mut entries = Vec::new();
        while !reader.is_empty() {
            let term = reader.number()?;
            let content = match reader.u8()? {
                0 => Content::Start,
                1 => Content::Data(reader.shared()?),
                2 => Content::Members(Arc::new(Membership::parse(reader)?)),
                _ => return Err(Unreadable::Malformed),
            };
            entries.push(Self { term, content });
        }
        Ok(entries)
    }
}
