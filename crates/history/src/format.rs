//! The volume's layout: a table of streams, one of segments, and the segments.
//!
//! Each page of a table is stored twice. A segment is a sequence of records, one for each chunk.

use crate::time::TimeRange;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use core::ops::Range;
use rayos_base::codec::WireReader;

/// The size before compression.
pub const CHUNK_BYTES_MAX: usize = 64 << 10;
pub const STREAM_NAME_BYTES_MAX: usize = 255;
pub const VOLUME_BYTES: u64 = segment_blocks(SEGMENT_TABLE.rows).start * BLOCK_BYTES as u64;

pub(crate) const BLOCK_BYTES: usize = 4096;
/// A segment fits into one request to the pool.
pub(crate) const SEGMENT_BLOCKS: u64 = 32;
pub(crate) const SEGMENT_BYTES: usize = SEGMENT_BLOCKS as usize * BLOCK_BYTES;
/// The first byte of a page. The first page without it ends its table.
pub(crate) const PAGE_VERSION: u8 = 1;
pub(crate) const PAGE_COPIES: u64 = 2;
/// Stored counters are below this, so they cannot overflow.
const COUNTER_END: u64 = 1 << 62;

pub(crate) const STREAM_TABLE: TableLayout = TableLayout {
    first_block: 0,
    rows: 1 << 14,
    row_bytes: 25 + STREAM_NAME_BYTES_MAX,
};
pub(crate) const SEGMENT_TABLE: TableLayout = TableLayout {
    first_block: STREAM_TABLE.end_block(),
    rows: 1 << 18,
    row_bytes: 44,
};

named_enum! {
    /// The first part of a stream's name. Each class has its own budget.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum StreamClass {
        Logs => "logs",
        Metrics => "metrics",
        Events => "events",
    }
}

/// Returns the class of a valid name, and its prefix `CLASS/GROUP/`.
pub(crate) fn split_name(name: &str) -> Option<(StreamClass, &str)> {
    if name.len() > STREAM_NAME_BYTES_MAX {
        return None;
    }
    let (class, rest) = name.split_once('/')?;
    let (_, rest) = rest.split_once('/')?;
    Some((StreamClass::parse(class)?, name.strip_suffix(rest)?))
}

pub(crate) const fn segment_blocks(slot: usize) -> Range<u64> {
    let first = SEGMENT_TABLE.end_block() + slot as u64 * SEGMENT_BLOCKS;
    first..first + SEGMENT_BLOCKS
}

#[derive(Clone, Copy)]
pub(crate) struct TableLayout {
    first_block: u64,
    pub rows: usize,
    pub row_bytes: usize,
}

impl TableLayout {
    pub(crate) const fn rows_per_page(self) -> usize {
        (BLOCK_BYTES - 1) / self.row_bytes
    }

    pub(crate) const fn page_block(self, page: usize) -> u64 {
        self.first_block + page as u64 * PAGE_COPIES
    }

    pub(crate) const fn end_block(self) -> u64 {
        self.page_block(self.rows.div_ceil(self.rows_per_page()))
    }
}

#[derive(Clone, Copy, PartialEq)]
pub(crate) struct Retention {
    pub bytes: u64,
    pub age_ns: u64,
}

pub(crate) struct StreamRow {
    /// From the same counter as the ids of segments.
    pub id: u64,
    pub retention: Retention,
    pub name: String,
}

impl StreamRow {
    pub(crate) fn emit(&self, page: &mut Vec<u8>) {
        for field in [self.id, self.retention.bytes, self.retention.age_ns] {
            page.extend_from_slice(&field.to_le_bytes());
        }
        page.push(self.name.len() as u8);
        page.extend_from_slice(self.name.as_bytes());
    }

    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        let mut reader = WireReader::over(bytes);
        let id = read_counter(&mut reader)?;
        let retention = Retention {
            bytes: reader.u64().ok()?,
            age_ns: reader.u64().ok()?,
        };
        let length = reader.u8().ok()?;
        let name = core::str::from_utf8(reader.bytes(length.into()).ok()?).ok()?;
        split_name(name)?;
        Some(Self {
            id,
            retention,
            name: name.into(),
        })
    }
}

#[derive(Clone, Copy)]
pub(crate) struct SegmentRow {
    /// Orders the segments of a stream.
    pub id: u64,
    pub stream_id: u64,
    /// `Index::uptime_ns` at the last append.
    pub appended_ns: u64,
    pub range: TimeRange,
    /// The bytes that the volume has.
    pub length: usize,
}

impl SegmentRow {
    pub(crate) fn emit(&self, page: &mut Vec<u8>) {
        let TimeRange { since_ns, until_ns } = self.range;
        for field in [
            self.id,
            self.stream_id,
            self.appended_ns,
            since_ns,
            until_ns,
        ] {
            page.extend_from_slice(&field.to_le_bytes());
        }
        page.extend_from_slice(&(self.length as u32).to_le_bytes());
    }

    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        let mut reader = WireReader::over(bytes);
        let row = Self {
            id: read_counter(&mut reader)?,
            stream_id: read_counter(&mut reader)?,
            appended_ns: read_counter(&mut reader)?,
            range: TimeRange::new(reader.u64().ok()?, reader.u64().ok()?),
            length: reader.u32().ok()? as usize,
        };
        (1..=SEGMENT_BYTES).contains(&row.length).then_some(row)
    }
}

fn read_counter(reader: &mut WireReader<'_>) -> Option<u64> {
    reader.u64().ok().filter(|it| *it < COUNTER_END)
}

/// What one call of `append` has stored.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Chunk {
    pub first_ns: u64,
    pub last_ns: u64,
    pub bytes: Vec<u8>,
}

pub(crate) struct ChunkRecord<'a> {
    pub range: TimeRange,
    pub plain_bytes: usize,
    /// An LZ4 block, unless its length is `plain_bytes`.
    payload: &'a [u8],
}

impl<'a> ChunkRecord<'a> {
    const HEADER_BYTES: usize = 24;

    pub(crate) fn encode(range: TimeRange, plain: &[u8]) -> Vec<u8> {
        let mut block = vec![0; lz4_flex::block::get_maximum_output_size(plain.len())];
        let payload = match lz4_flex::block::compress_into(plain, &mut block) {
            Ok(length) if length < plain.len() => &block[..length],
            _ => plain,
        };
        let fields: [&[u8]; 5] = [
            &range.since_ns.to_le_bytes(),
            &range.until_ns.to_le_bytes(),
            &(plain.len() as u32).to_le_bytes(),
            &(payload.len() as u32).to_le_bytes(),
            payload,
        ];
        fields.concat()
    }

    pub(crate) fn parse(bytes: &'a [u8]) -> Option<Self> {
        let mut reader = WireReader::over(bytes);
        let range = TimeRange::new(reader.u64().ok()?, reader.u64().ok()?);
        let plain_bytes = reader.u32().ok()? as usize;
        if !(1..=CHUNK_BYTES_MAX).contains(&plain_bytes) {
            return None;
        }
        let length = reader.u32().ok()? as usize;
        let payload = reader.bytes(length).ok()?;
        Some(Self {
            range,
            plain_bytes,
            payload,
        })
    }

    pub(crate) const fn length(&self) -> usize {
        Self::HEADER_BYTES + self.payload.len()
    }

    pub(crate) fn decode(&self) -> Option<Chunk> {
        let mut bytes = vec![0; self.plain_bytes];
        if self.payload.len() == self.plain_bytes {
            bytes.copy_from_slice(self.payload);
        } else if lz4_flex::block::decompress_into(self.payload, &mut bytes).ok()?
            != self.plain_bytes
        {
            return None;
        }
        Some(Chunk {
            first_ns: self.range.since_ns,
            last_ns: self.range.until_ns,
            bytes,
        })
    }
}
