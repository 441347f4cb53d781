//! Raw ACPI tables: root pointer, table list, headers, checksums.

/// Reads `length` bytes of physical memory; `None` if it is not RAM.
pub(crate) type Reader<'f, 'a> = &'f dyn Fn(u64, usize) -> Option<&'a [u8]>;

/// Where the BIOS stores the segment of its extended data area.
const EBDA_SEGMENT: u64 = 0x40e;
const HEADER_BYTES: usize = 36;
/// The maximum size of a table. A longer table is considered damaged.
const TABLE_BYTES_MAX: usize = 4 << 20;

/// A complete table. Its checksum may be wrong, because some firmware patches a table and does not update it.
pub(crate) struct Table<'a> {
    bytes: &'a [u8],
}

impl<'a> Table<'a> {
    pub(crate) fn read(address: u64, read: Reader<'_, 'a>) -> Option<Self> {
        let header = read(address, HEADER_BYTES)?;
        let length = u32::from_le_bytes(array_at(header, 4)?) as usize;
        if !(HEADER_BYTES..=TABLE_BYTES_MAX).contains(&length) {
            return None;
        }
        let bytes = read(address, length)?;
        Some(Self { bytes })
    }

    pub(crate) fn has_valid_checksum(&self) -> bool {
        is_checksum_valid(self.bytes)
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
            let offset = next;
            let length = usize::from(self.u8_at(next + 1)?);
            next += length;
            let is_whole = length >= 2 && next <= self.bytes().len();
            is_whole.then_some((offset, (self.u8_at(offset)?, length)))
        })
    }

    /// Returns the entries of the XSDT (64-bit addresses) or the RSDT (32-bit addresses).
    pub(crate) fn addresses(&self) -> impl Iterator<Item = u64> {
        (0..).map_while(|index| match self.signature() {
            b"XSDT" => self.u64_at(HEADER_BYTES + 8 * index),
            _ => self.u32_at(HEADER_BYTES + 4 * index).map(u64::from),
        })
    }

    pub(crate) fn u8_at(&self, offset: usize) -> Option<u8> {
        self.bytes.get(offset).copied()
    }

    pub(crate) fn u16_at(&self, offset: usize) -> Option<u16> {
        array_at(self.bytes, offset).map(u16::from_le_bytes)
    }

    pub(crate) fn u32_at(&self, offset: usize) -> Option<u32> {
        array_at(self.bytes, offset).map(u32::from_le_bytes)
    }

    pub(crate) fn u64_at(&self, offset: usize) -> Option<u64> {
        array_at(self.bytes, offset).map(u64::from_le_bytes)
    }
}

/// Reads the table list from the root pointer (ACPI 6.5, 5.2.5).
pub(crate) fn list<'a>(root: u64, read: Reader<'_, 'a>) -> Option<Table<'a>> {
    let pointer = read(root, 20).filter(|bytes| is_root_pointer(bytes))?;
    let revision = *pointer.get(15)?;
    if revision >= 2
        && let Some(extended) = read(root, 36).filter(|bytes| is_checksum_valid(bytes))
        && let Some(address @ 1..) = array_at(extended, 24).map(u64::from_le_bytes)
        && let Some(table) = Table::read(address, read).filter(|it| it.signature() == b"XSDT")
    {
        return Some(table);
    }
    let address = u32::from_le_bytes(array_at(pointer, 16)?);
    Table::read(address.into(), read).filter(|it| it.signature() == b"RSDT")
}

fn is_root_pointer(bytes: &[u8]) -> bool {
    bytes.starts_with(b"RSD PTR ") && is_checksum_valid(bytes)
}

/// Searches for the root pointer where BIOSes keep it (5.2.5.1).
pub(crate) fn search_root(read: Reader<'_, '_>) -> Option<u64> {
    let is_root = |address: &u64| read(*address, 20).is_some_and(is_root_pointer);
    let segment = read(EBDA_SEGMENT, 2).and_then(|bytes| array_at(bytes, 0));
    let ebda = u64::from(segment.map_or(0, u16::from_le_bytes)) << 4;
    (ebda..ebda + 1024)
        .chain(0xe_0000..0x10_0000)
        .step_by(16)
        .find(is_root)
}

fn is_checksum_valid(bytes: &[u8]) -> bool {
    bytes.iter().fold(0u8, |sum, byte| sum.wrapping_add(*byte)) == 0
}

fn array_at<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}
