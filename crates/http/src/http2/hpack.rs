//! Header compression (RFC 7541).
//!
//! The encoder uses only the static table. It is therefore stateless, and the compressed size of one client's headers
//! reveals nothing about another client's headers on the same connection (7.1).

use super::frame::Http2Reason;
use super::{HTTP2_HEADER_BYTES_MAX, huffman};
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use rayos_base::codec::{BIG_ENDIAN, ByteReader, DecodeError};

const TABLE_BYTES_MAX: usize = 4096;
/// The size of a field is this overhead plus the lengths of its name and value (4.1).
const FIELD_OVERHEAD: usize = 32;
/// The instruction that sets the size of the dynamic table to 0 (6.3).
pub(crate) const NO_TABLE: u8 = 0x20;

/// The static table (RFC 7541, appendix A).
static STATIC_TABLE: [(&str, &str); 61] = [
    (":authority", ""),
    (":method", "GET"),
    (":method", "POST"),
    (":path", "/"),
    (":path", "/index.html"),
    (":scheme", "http"),
    (":scheme", "https"),
    (":status", "200"),
    (":status", "204"),
    (":status", "206"),
    (":status", "304"),
    (":status", "400"),
    (":status", "404"),
    (":status", "500"),
    ("accept-charset", ""),
    ("accept-encoding", "gzip, deflate"),
    ("accept-language", ""),
    ("accept-ranges", ""),
    ("accept", ""),
    ("access-control-allow-origin", ""),
    ("age", ""),
    ("allow", ""),
    ("authorization", ""),
    ("cache-control", ""),
    ("content-disposition", ""),
    ("content-encoding", ""),
    ("content-language", ""),
    ("content-length", ""),
    ("content-location", ""),
    ("content-range", ""),
    ("content-type", ""),
    ("cookie", ""),
    ("date", ""),
    ("etag", ""),
    ("expect", ""),
    ("expires", ""),
    ("from", ""),
    ("host", ""),
    ("if-match", ""),
    ("if-modified-since", ""),
    ("if-none-match", ""),
    ("if-range", ""),
    ("if-unmodified-since", ""),
    ("last-modified", ""),
    ("link", ""),
    ("location", ""),
    ("max-forwards", ""),
    ("proxy-authenticate", ""),
    ("proxy-authorization", ""),
    ("range", ""),
    ("referer", ""),
    ("refresh", ""),
    ("retry-after", ""),
    ("server", ""),
    ("set-cookie", ""),
    ("strict-transport-security", ""),
    ("transfer-encoding", ""),
    ("user-agent", ""),
    ("vary", ""),
    ("via", ""),
    ("www-authenticate", ""),
];

pub(crate) type BlockReader<'a> = ByteReader<'a, DecodeError, BIG_ENDIAN>;

/// The fields of a header block.
pub(crate) struct HeaderFields {
    pub bytes: Vec<u8>,
    /// Offsets of each field: start of the name, start of the value, and end of the value.
    pub bounds: Vec<[usize; 3]>,
}

impl HeaderFields {
    pub(crate) fn new() -> Self {
        Self {
            bytes: Vec::with_capacity(256),
            bounds: Vec::with_capacity(16),
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let bounds = self.bounds.iter();
        bounds.map(|&[name, value, end]| (&self.bytes[name..value], &self.bytes[value..end]))
    }

    pub(crate) const fn size(&self) -> usize {
        self.bytes.len() + self.bounds.len() * FIELD_OVERHEAD
    }
}

pub(crate) struct HpackDecoder {
    /// The dynamic table, newest first. Each entry holds the concatenated name and value, and the name's length.
    table: VecDeque<(Box<[u8]>, usize)>,
    size: usize,
    size_max: usize,
}

impl HpackDecoder {
    pub(crate) const fn new() -> Self {
        Self {
            table: VecDeque::new(),
            size: 0,
            size_max: TABLE_BYTES_MAX,
        }
    }

    pub(crate) const fn size(&self) -> usize {
        self.size
    }

    pub(crate) fn decode(&mut self, block: &[u8]) -> Result<HeaderFields, Http2Reason> {
        let mut block = BlockReader::over(block);
        let mut fields = HeaderFields::new();
        while !block.is_empty() {
            self.decode_one(&mut block, &mut fields)
                .ok_or(Http2Reason::Compression)?;
            (fields.size() <= HTTP2_HEADER_BYTES_MAX).ok_or(Http2Reason::HeaderBomb)?;
        }
        Ok(fields)
    }

    fn decode_one(&mut self, block: &mut BlockReader<'_>, fields: &mut HeaderFields) -> Option<()> {
        let (is_indexed, adds_to_table, prefix) = match block.0.first()? {
            0x80.. => (true, false, 0x7f),
            0x40.. => (false, true, 0x3f),
            0x20.. => {
                self.size_max = read_integer(block, 0x1f)?;
                self.evict();
                return (fields.bounds.is_empty() && self.size_max <= TABLE_BYTES_MAX)
                    .then_some(());
            }
            _ => (false, false, 0x0f),
        };

        let index = read_integer(block, prefix)?;
        let bytes = &mut fields.bytes;
        let name = bytes.len();
        match index {
            0 if !is_indexed => read_string(block, 0x7f, bytes)?,
            _ => bytes.extend_from_slice(self.entry(index)?.0),
        }

        let value = bytes.len();
        if is_indexed {
            bytes.extend_from_slice(self.entry(index)?.1);
        } else {
            read_string(block, 0x7f, bytes)?;
        }
        fields.bounds.push([name, value, bytes.len()]);

        if adds_to_table {
            self.size += bytes.len() - name + FIELD_OVERHEAD;
            self.table.push_front((bytes[name..].into(), value - name));
            self.evict();
        }
        Some(())
    }

    fn entry(&self, index: usize) -> Option<(&[u8], &[u8])> {
        let index = index.checked_sub(1)?;
        if let Some((name, value)) = STATIC_TABLE.get(index) {
            return Some((name.as_bytes(), value.as_bytes()));
        }
        let (bytes, name_length) = self.table.get(index - STATIC_TABLE.len())?;
        Some(bytes.split_at(*name_length))
    }

    fn evict(&mut self) {
        while self.size > self.size_max
            && let Some((bytes, _)) = self.table.pop_back()
        {
            self.size -= bytes.len() + FIELD_OVERHEAD;
        }
    }
}

/// Reads a prefixed integer (5.1). `prefix` is the mask of the integer's bits in the first byte.
pub(crate) fn read_integer(block: &mut BlockReader<'_>, prefix: u8) -> Option<usize> {
    let mut value = usize::from(block.u8().ok()? & prefix);
    if value < usize::from(prefix) {
        return Some(value);
    }
    for shift in [0, 7, 14, 21] {
        let byte = block.u8().ok()?;
        value += usize::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}

/// Reads a string literal; the bit above `prefix` is the Huffman flag.
pub(crate) fn read_string(
    block: &mut BlockReader<'_>,
    prefix: u8,
    out: &mut Vec<u8>,
) -> Option<()> {
    let is_huffman = block.0.first()? & (prefix + 1) != 0;
    let length = read_integer(block, prefix)?;
    let bytes = block.bytes(length).ok()?;
    if is_huffman {
        huffman::decode(bytes, out)?;
    } else {
        out.extend_from_slice(bytes);
    }
    Some(())
}

/// Encodes a field with its name in lower case, and appends it to `out`.
pub(crate) fn encode(name: &str, value: &[u8], out: &mut Vec<u8>) {
    let mut known = STATIC_TABLE.iter();
    match known.position(|(it, _)| it.eq_ignore_ascii_case(name)) {
        Some(index) if STATIC_TABLE[index].1.as_bytes() == value => {
            return out.push(0x80 | (index as u8 + 1));
        }
        Some(index) => write_integer(index + 1, 0x0f, out),
        None => {
            out.push(0);
            write_integer(name.len(), 0x7f, out);
            out.extend(name.bytes().map(|byte| byte.to_ascii_lowercase()));
        }
    }
    write_integer(value.len(), 0x7f, out);
    out.extend_from_slice(value);
}

pub(crate) fn write_integer(value: usize, prefix: u8, out: &mut Vec<u8>) {
    let Some(mut rest) = value.checked_sub(usize::from(prefix)) else {
        return out.push(value as u8);
    };
    out.push(prefix);
    while rest >= 0x80 {
        out.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    out.push(rest as u8);
}
