//! Raw ACPI tables: root pointer, table list, headers, checksums.

/// Reads `length` bytes of physical memory; `None` if it is not RAM.
pub(crate) type Reader<'f, 'a> = &'f dyn Fn(u64, usize) -> Option<&'a [u8]>;

const HEADER_BYTES: usize = 36;
/// Longer tables are considered damaged.
const TABLE_BYTES_MAX: usize = 4 << 20;

/// A complete table with a valid checksum.
pub(crate) struct Table<'a> {
    bytes: &'a [u8],
}

impl<'a> Table<'a> {
    pub(crate) fn read(address: u64, read: Reader<'_, 'a>) -> Option<Self> {
        let header = read(address, HEADER_BYTES)?;
        let length = u32_at(header, 4)? as usize;
        if !(HEADER_BYTES..=TABLE_BYTES_MAX).contains(&length) {
            return None;
        }
        let bytes = read(address, length)?;
        is_checksum_valid(bytes).then_some(Self { bytes })
    }

    pub(crate) fn signature(&self) -> &[u8; 4] {
        self.bytes.first_chunk().unwrap_or(b"????")
    }

    pub(crate) fn bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// Iterates over entries that begin with a type and a length, as (offset, (type, length)).
    pub(crate) fn entries(&self, mut next: usize) -> impl Iterator<Item = (usize, (u8, usize))> {
        core::iter::from_fn(move || {
            let (offset, length) = (next, usize::from(self.u8_at(next + 1)?));
            next += length;
            let is_whole = length >= 2 && next <= self.bytes().len();
            is_whole.then_some((offset, (self.u8_at(offset)?, length)))
        })
    }

    pub(crate) fn u8_at(&self, offset: usize) -> Option<u8> {
        self.bytes.get(offset).copied()
    }

    pub(crate) fn u16_at(&self, offset: usize) -> Option<u16> {
        let bytes = self.bytes.get(offset..offset + 2)?;
        bytes.try_into().ok().map(u16::from_le_bytes)
    }

    pub(crate) fn u32_at(&self, offset: usize) -> Option<u32> {
        u32_at(self.bytes, offset)
    }

    pub(crate) fn u64_at(&self, offset: usize) -> Option<u64> {
        u64_at(self.bytes, offset)
    }
}

/// The RSDT (32-bit) or XSDT (64-bit addresses).
pub(crate) struct List<'a> {
    table: Table<'a>,
    entry_bytes: usize,
}

impl List<'_> {
    pub(crate) fn addresses(&self) -> impl Iterator<Item = u64> {
        let entries = self.table.bytes[HEADER_BYTES..].chunks_exact(self.entry_bytes);
        entries.map(|entry| match entry.len() {
            4 => u64::from(u32_at(entry, 0).unwrap_or(0)),
            _ => u64_at(entry, 0).unwrap_or(0),
        })
    }
}

/// Reads the table list from the root pointer (ACPI 6.5, 5.2.5).
pub(crate) fn list<'a>(root: u64, read: Reader<'_, 'a>) -> Option<List<'a>> {
    let pointer = read(root, 20)?;
    if !pointer.starts_with(b"RSD PTR ") || !is_checksum_valid(pointer) {
        return None;
    }
    let revision = *pointer.get(15)?;
    if revision >= 2 {
        let extended = read(root, 36).filter(|bytes| is_checksum_valid(bytes));
        let address = extended
            .and_then(|bytes| u64_at(bytes, 24))
            .filter(|address| *address != 0);
        let table = address.and_then(|address| Table::read(address, read));
        if let Some(table) = table.filter(|table| table.signature() == b"XSDT") {
            return Some(List {
                table,
                entry_bytes: 8,
            });
        }
    }
    let table = Table::read(u64::from(u32_at(pointer, 16)?), read)?;
    (table.signature() == b"RSDT").then_some(List {
        table,
        entry_bytes: 4,
    })
}

/// Searches for the root pointer where BIOSes keep it (5.2.5.1).
pub(crate) fn search_root(read: Reader<'_, '_>) -> Option<u64> {
    let is_root = |address: &u64| {
        read(*address, 20)
            .is_some_and(|bytes| bytes.starts_with(b"RSD PTR ") && is_checksum_valid(bytes))
    };
    (0xe_0000..0x10_0000u64).step_by(16).find(is_root)
}

fn is_checksum_valid(bytes: &[u8]) -> bool {
    bytes.iter().fold(0u8, |sum, byte| sum.wrapping_add(*byte)) == 0
}

fn u32_at(bytes: &[u8], offset: usize) -> Option<u32> {
    bytes
        .get(offset..offset + 4)?
        .try_into()
        .ok()
        .map(u32::from_le_bytes)
}

pub(super) fn u64_at(bytes: &[u8], offset: usize) -> Option<u64> {
    bytes
        .get(offset..offset + 8)?
        .try_into()
        .ok()
        .map(u64::from_le_bytes)
}
