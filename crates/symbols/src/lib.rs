//! Maps a code address to its function, file and line.
//!
//! xtask reads the debug information of the linked kernel, packs it as below and writes it into the section
//! `.rayos_symbols` of the same file, so that a panic can print a readable backtrace. The reader runs after the kernel
//! has failed, so it never allocates or panics: a missing, truncated or corrupt blob yields an error or no result.
//!
//! Format, little-endian; `varint` is LEB128 of at most 32 bits, `zigzag` a varint of a signed number:
//!
//! ```text
//! header    0  magic "RAYSYM00"
//!           8  u32 version; 0 in a kernel that has been linked and not filled yet
//!          12  u32 bytes used, header included; what follows in the section is zero
//!          16  u64 base: the address that every start below is relative to
//!          24  u32 function count
//!          28  u32 file count
//!          32  u32 row count, all functions together
//!          36  u32 bytes of records
//! functions    per function: u32 start, u32 offset of its record; sorted by start, for binary search
//! files        per file: u32 offset of its path in the strings
//! records      per function: varint size in bytes, varint offset of its name in the strings, varint row count, rows
//! strings      per string: varint length, UTF-8
//!
//! row          varint (distance in bytes from the row before << 2 | way), then by way:
//!              0  the same file: zigzag distance from its last line
//!              1  the file used before this one, which becomes the file before: zigzag distance from its last line
//!              2  another file, this one becomes the file before: varint file index, varint line
//!              3  no source; files and lines stay for the rows that follow
//! ```
//!
//! The rows of a function start at its first byte. There is a row only where the file or line changes. For inlined
//! code, the row names the innermost line of the kernel's own source.

#![cfg_attr(not(test), no_std)]

use core::fmt;

/// The first bytes of the `.rayos_symbols` section. They are present even before xtask adds the symbols.
pub const MAGIC: [u8; 8] = *b"RAYSYM00";
/// The version of the format that this reader understands.
pub const VERSION: u32 = 1;
/// Size of the fixed header.
pub const HEADER_BYTES: usize = 40;
/// Size of one entry in the function table.
pub const FUNCTION_ENTRY_BYTES: usize = 8;
/// Size of one entry in the file table.
pub const FILE_ENTRY_BYTES: usize = 4;

/// Number of low bits in a row's first varint that select its encoding.
pub const ROW_KIND_BITS: u32 = 2;
/// The row is in the same file as the previous row.
pub const ROW_SAME_FILE: u32 = 0;
/// The row returns to the file that was in use before the current one.
pub const ROW_PREVIOUS_FILE: u32 = 1;
/// The row names its file.
pub const ROW_OTHER_FILE: u32 = 2;
/// The row has no source line.
pub const ROW_NO_SOURCE: u32 = 3;

/// A checked view of a symbol blob.
#[derive(Clone, Copy, Debug)]
pub struct Symbols<'a> {
    base: u64,
    row_count: usize,
    used_bytes: usize,
    functions: &'a [u8],
    files: &'a [u8],
    records: &'a [u8],
    strings: &'a [u8],
}

/// The source location of an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Location<'a> {
    /// Demangled name of the function that holds the address.
    pub function: &'a str,
    /// The distance in bytes from the function's first instruction.
    pub offset: u64,
    /// The source line, or `None` for code without line information, such as assembly.
    pub source: Option<SourceLine<'a>>,
}

/// A line of a source file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SourceLine<'a> {
    /// The path relative to the workspace root. For a dependency, the path starts with the crate's name.
    pub file: &'a str,
    /// The line number, counted from 1.
    pub line: u32,
}

/// An error from parsing a symbol blob.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SymbolsError {
    /// The magic number is missing.
    NoMagic,
    /// xtask has not filled the section with symbols.
    NotEmbedded,
    /// Written by another version of xtask.
    UnknownVersion { found: u32 },
    /// The tables do not fit into the bytes given.
    Truncated { needed_bytes: u64, found_bytes: u64 },
}

/// The placeholder header compiled into the kernel. xtask finds it by its magic and fills the section after linking.
pub const fn placeholder_header() -> [u8; HEADER_BYTES] {
    let mut section = [0; HEADER_BYTES];
    let mut index = 0;
    while index < MAGIC.len() {
        section[index] = MAGIC[index];
        index += 1;
    }
    section
}

impl<'a> Symbols<'a> {
    /// Checks the header and locates the tables; their contents are checked on lookup.
    pub fn parse(bytes: &'a [u8]) -> Result<Self, SymbolsError> {
        if !bytes.starts_with(&MAGIC) {
            return Err(SymbolsError::NoMagic);
        }
        let truncated = |needed_bytes| SymbolsError::Truncated {
            needed_bytes,
            found_bytes: bytes.len() as u64,
        };
        let (header, _) = bytes
            .split_first_chunk::<HEADER_BYTES>()
            .ok_or(truncated(HEADER_BYTES as u64))?;
        let word = |offset| u32_at(header, offset).unwrap_or(0);
        match word(8) {
            VERSION => {}
            0 => return Err(SymbolsError::NotEmbedded),
            found => return Err(SymbolsError::UnknownVersion { found }),
        }

        let used_bytes = word(12) as usize;
        let base = u64::from(word(16)) | u64::from(word(20)) << 32;
        let mut tables = bytes
            .get(HEADER_BYTES..used_bytes)
            .ok_or(truncated(used_bytes as u64))?;
        let mut take = |count: u32, entry_bytes: usize| {
            let needed = u64::from(count) * entry_bytes as u64;
            let (table, rest) = usize::try_from(needed)
                .ok()
                .and_then(|needed| tables.split_at_checked(needed))
                .ok_or(truncated(needed))?;
            tables = rest;
            Ok(table)
        };
        let functions = take(word(24), FUNCTION_ENTRY_BYTES)?;
        let files = take(word(28), FILE_ENTRY_BYTES)?;
        let records = take(word(36), 1)?;
        Ok(Self {
            base,
            row_count: word(32) as usize,
            used_bytes,
            functions,
            files,
            records,
            strings: tables,
        })
    }

    /// How many functions have a name.
    pub fn function_count(&self) -> usize {
        self.functions.len() / FUNCTION_ENTRY_BYTES
    }

    /// The number of rows in the line tables.
    pub fn row_count(&self) -> usize {
        self.row_count
    }

    /// How much of the section is in use.
    pub fn used_bytes(&self) -> usize {
        self.used_bytes
    }

    /// The location of the instruction at `address`; `None` outside every function.
    pub fn lookup(&self, address: u64) -> Option<Location<'a>> {
        let from_base = u32::try_from(address.checked_sub(self.base)?).ok()?;
        let (start, record) = self.function_before(from_base)?;
        let offset = from_base - start;

        let mut record = Cursor::new(self.records, record)?;
        let size = record.varint()?;
        if offset >= size {
            return None;
        }
        let function = self.string(record.varint()?)?;
        Some(Location {
            function,
            offset: u64::from(offset),
            source: self.source(&mut record, offset),
        })
    }

    /// The start and name of the function containing `address`; faster than `lookup`.
    pub fn function_at(&self, address: u64) -> Option<(u64, &'a str)> {
        let from_base = u32::try_from(address.checked_sub(self.base)?).ok()?;
        let (start, record) = self.function_before(from_base)?;
        let mut record = Cursor::new(self.records, record)?;
        let size = record.varint()?;
        let name = self.string(record.varint()?)?;
        (from_base - start < size).then_some((self.base + u64::from(start), name))
    }

    /// The location of the call that returns to `address`.
    ///
    /// A return address is the first byte after the call. When the call never returns, that byte may belong to the
    /// next line or the next function, so the call's last byte is what is looked up.
    pub fn lookup_return_address(&self, address: u64) -> Option<Location<'a>> {
        let mut location = self.lookup(address.checked_sub(1)?)?;
        location.offset += 1;
        Some(location)
    }

    /// Finds the last function that starts at or before `from_base`. Returns its start and the offset of its record.
    fn function_before(&self, from_base: u32) -> Option<(u32, usize)> {
        let mut low = 0;
        let mut high = self.function_count();
        while low < high {
            let middle = low + (high - low) / 2;
            if u32_at(self.functions, middle * FUNCTION_ENTRY_BYTES)? <= from_base {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        let entry = low.checked_sub(1)? * FUNCTION_ENTRY_BYTES;
        let start = u32_at(self.functions, entry)?;
        let record = u32_at(self.functions, entry + 4)?;
        // In a damaged blob the table may be unsorted, so the search may find a function that starts after `from_base`.
        (start <= from_base).then_some((start, record as usize))
    }

    /// Returns the source line of the last row at or before `offset`. The caller must already have read the function's
    /// size and name from `record`.
    fn source(&self, record: &mut Cursor<'a>, offset: u32) -> Option<SourceLine<'a>> {
        let row_count = record.varint()?;
        let mut row_offset = 0u32;
        let mut here = FileLine::default();
        let mut before = FileLine::default();
        let mut is_known = false;

        for _ in 0..row_count {
            let step = record.varint()?;
            row_offset = row_offset.checked_add(step >> ROW_KIND_BITS)?;
            if row_offset > offset {
                break;
            }

            let way = step & ((1 << ROW_KIND_BITS) - 1);
            match way {
                ROW_SAME_FILE => here.move_by(record.zigzag()?)?,
                ROW_PREVIOUS_FILE => {
                    core::mem::swap(&mut here, &mut before);
                    here.move_by(record.zigzag()?)?;
                }
                ROW_OTHER_FILE => {
                    before = here;
                    here = FileLine {
                        file: record.varint()?,
                        line: record.varint()?,
                    };
                }
                _ => {}
            }
            is_known = way != ROW_NO_SOURCE;
        }

        let path = u32_at(
            self.files,
            (here.file as usize).checked_mul(FILE_ENTRY_BYTES)?,
        )?;
        let file = self.string(path)?;
        is_known.then_some(SourceLine {
            file,
            line: here.line,
        })
    }

    fn string(&self, offset: u32) -> Option<&'a str> {
        let mut cursor = Cursor::new(self.strings, offset as usize)?;
        let length = cursor.varint()? as usize;
        core::str::from_utf8(cursor.rest.get(..length)?).ok()
    }
}

/// Formats the location as `function+0x1f at file:line`, for use in a backtrace.
impl fmt::Display for Location<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}+{:#x}", self.function, self.offset)?;
        match self.source {
            Some(SourceLine { file, line }) => write!(formatter, " at {file}:{line}"),
            None => Ok(()),
        }
    }
}

impl fmt::Display for SymbolsError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoMagic => write!(formatter, "the symbol section is damaged"),
            Self::NotEmbedded => write!(
                formatter,
                "no symbols in this kernel; build it with cargo xtask"
            ),
            Self::UnknownVersion { found } => write!(
                formatter,
                "symbols have version {found}, expected {VERSION}; rebuild with cargo xtask"
            ),
            Self::Truncated {
                needed_bytes,
                found_bytes,
            } => write!(
                formatter,
                "a symbol table needs {needed_bytes} bytes of the {found_bytes} in the section; \
                 build it again with cargo xtask"
            ),
        }
    }
}

impl core::error::Error for SymbolsError {}

/// A file index and the most recently decoded line in that file.
#[derive(Clone, Copy, Default)]
struct FileLine {
    file: u32,
    line: u32,
}

impl FileLine {
    fn move_by(&mut self, lines: i32) -> Option<()> {
        self.line = self.line.checked_add_signed(lines)?;
        Some(())
    }
}

/// A cursor that decodes numbers from a byte slice.
struct Cursor<'a> {
    rest: &'a [u8],
}

impl<'a> Cursor<'a> {
    fn new(bytes: &'a [u8], offset: usize) -> Option<Self> {
        Some(Self {
            rest: bytes.get(offset..)?,
        })
    }

    fn varint(&mut self) -> Option<u32> {
        let mut value = 0u64;
        for shift in [0, 7, 14, 21, 28] {
            let (&byte, rest) = self.rest.split_first()?;
            self.rest = rest;
            value |= u64::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return u32::try_from(value).ok();
            }
        }
        None
    }

    fn zigzag(&mut self) -> Option<i32> {
        let value = self.varint()?;
        Some((value >> 1) as i32 ^ -((value & 1) as i32))
    }
}

fn u32_at(bytes: &[u8], offset: usize) -> Option<u32> {
    let word = bytes.get(offset..)?.first_chunk::<4>()?;
    Some(u32::from_le_bytes(*word))
}

#[cfg(test)]
mod tests;
