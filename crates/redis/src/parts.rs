//! Splitting and reassembly of entries that are too long for the log.
//!
//! A part is an entry header, then node (4 bytes), client (8), offset (4), and a slice of the long entry.

use crate::entry::{EntryError, FIRST_SYSTEM_CLIENT, HEADER_BYTES, PART, PART_END, header};
use crate::{STORE_ENTRY_BYTES_MAX, STORE_PARTS_BYTES_MAX};
use alloc::vec::Vec;

const PART_HEADER_BYTES: usize = 16;
const PART_BYTES_MAX: usize = STORE_ENTRY_BYTES_MAX - HEADER_BYTES - PART_HEADER_BYTES;

/// The node and client that sent a long entry. A client sends one at a time.
pub(crate) type PartOwner = (u32, u64);

#[derive(Clone, Copy)]
pub(crate) struct EntryPart<'a> {
    pub owner: PartOwner,
    offset: usize,
    pub is_last: bool,
    bytes: &'a [u8],
}

impl<'a> EntryPart<'a> {
    /// The part of an entry at `offset`.
    pub(crate) fn of(entry: &'a [u8], offset: usize, owner: PartOwner) -> Self {
        let rest = entry.get(offset..).unwrap_or_default();
        Self {
            owner,
            offset,
            is_last: rest.len() <= PART_BYTES_MAX,
            bytes: &rest[..rest.len().min(PART_BYTES_MAX)],
        }
    }

    pub(crate) const fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Whether the parts before this one exceed the limit of `PartialEntries`, even without other clients.
    pub(crate) fn exceeds(&self, quota: u64) -> bool {
        self.offset > bytes_max(quota)
    }

    pub(crate) fn write_to(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&header(PART | if self.is_last { PART_END } else { 0 }, 0));
        out.extend_from_slice(&self.owner.0.to_le_bytes());
        out.extend_from_slice(&self.owner.1.to_le_bytes());
        out.extend_from_slice(&(self.offset as u32).to_le_bytes());
        out.extend_from_slice(self.bytes);
    }

    /// Parses the bytes after the entry header.
    pub(crate) fn parse(rest: &'a [u8], is_last: bool) -> Result<Self, EntryError> {
        let (node, rest) = rest.split_first_chunk().ok_or(EntryError::Malformed)?;
        let (client, rest) = rest.split_first_chunk().ok_or(EntryError::Malformed)?;
        let (offset, bytes) = rest.split_first_chunk().ok_or(EntryError::Malformed)?;
        Ok(Self {
            owner: (u32::from_le_bytes(*node), u64::from_le_bytes(*client)),
            offset: u32::from_le_bytes(*offset) as usize,
            is_last,
            bytes,
        })
    }
}

/// Long entries whose last part has not arrived. They belong to the replicated state.
#[derive(Default)]
pub(crate) struct PartialEntries {
    /// Oldest first.
    pub incomplete: Vec<(PartOwner, Vec<u8>)>,
}

impl PartialEntries {
    pub(crate) fn bytes(&self) -> usize {
        self.incomplete.iter().map(|(_, bytes)| bytes.len()).sum()
    }

    /// Adds a part. Returns the whole entry after its last part, unless earlier parts are missing. All parts together
    /// may use a quarter of `quota`.
    pub(crate) fn add(&mut self, part: EntryPart<'_>, quota: u64) -> Option<Vec<u8>> {
        let index = self
            .incomplete
            .iter()
            .position(|(owner, _)| *owner == part.owner);
        let mut entry = index.map_or_else(Vec::new, |index| self.incomplete.remove(index).1);
        if part.offset == 0 {
            entry.clear();
        }
        if part.offset != entry.len() {
            return None;
        }
        entry.extend_from_slice(part.bytes);
        if part.is_last {
            return Some(entry);
        }
        self.incomplete.push((part.owner, entry));
        // Disconnected clients leave incomplete entries; evict the oldest.
        while self.bytes() > bytes_max(quota) {
            // Clients must not displace the kernel's latest entry.
            let spared = self
                .incomplete
                .iter()
                .rposition(|(owner, _)| owner.1 >= FIRST_SYSTEM_CLIENT);
            let Some(oldest) = (0..self.incomplete.len()).find(|index| Some(*index) != spared)
            else {
                break;
            };
            self.incomplete.remove(oldest);
        }
        None
    }
}

fn bytes_max(quota: u64) -> usize {
    STORE_PARTS_BYTES_MAX.min((quota / 4) as usize)
}
