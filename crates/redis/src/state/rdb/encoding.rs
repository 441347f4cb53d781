//! The building blocks of RDB: lengths, strings, LZF, and packed sequences.

use super::{RdbError, RdbResult, ensure};
use crate::entry::{BYTE_WORK, WorkBudget};
use crate::error::{RedisError, RedisResult};
use crate::{STORE_REPLY_BYTES_MAX, STORE_STRING_BYTES_MAX};
use alloc::borrow::Cow;
use alloc::string::ToString;
use alloc::vec::Vec;
use rayos_base::codec::{ByteReader, LITTLE_ENDIAN, ReadError};

/// The maximum size of a packed sequence. Redis starts a new one after a long element.
const PACK_BYTES_MAX: usize = 2 * STORE_STRING_BYTES_MAX;
const PACK_END: u8 = 0xff;

type Reader<'a> = ByteReader<'a, RdbError, LITTLE_ENDIAN>;

impl ReadError for RdbError {
    const TRUNCATED: Self = Self::Truncated;
}

/// Maps an error in a string that has arrived completely, where more input cannot help.
pub(super) fn damaged<E>(_: E) -> RdbError {
    RdbError::Damaged
}

pub(super) struct RdbReader<'a> {
    pub raw: Reader<'a>,
    budget: &'a WorkBudget,
}

impl<'a> RdbReader<'a> {
    pub(super) const fn new(bytes: &'a [u8], budget: &'a WorkBudget) -> Self {
        let raw = Reader::over(bytes);
        Self { raw, budget }
    }

    pub(super) fn charge(&self, work: usize) -> RdbResult {
        self.budget.charge(work).or(Err(RdbError::TooMuchWork))
    }

    pub(super) fn length(&mut self) -> RdbResult<u64> {
        read_length(self.raw.u8()?, &mut self.raw)
    }

    pub(super) fn time_ms(&mut self) -> RdbResult<u64> {
        Ok((self.raw.u64()? as i64).max(0) as u64)
    }

    pub(super) fn skip_lengths(&mut self, count: usize) -> RdbResult {
        (0..count).try_for_each(|_| self.length().map(drop))
    }

    pub(super) fn string(&mut self) -> RdbResult<Cow<'a, [u8]>> {
        self.string_within(STORE_STRING_BYTES_MAX)
    }

    /// Reads a string that holds a `Pack`.
    pub(super) fn packed(&mut self) -> RdbResult<Cow<'a, [u8]>> {
        self.string_within(PACK_BYTES_MAX)
    }

    fn string_within(&mut self, bytes_max: usize) -> RdbResult<Cow<'a, [u8]>> {
        let bounded = |length: u64| {
            if length <= bytes_max as u64 {
                Ok(length as usize)
            } else {
                Err(RdbError::LongString)
            }
        };
        match self.raw.u8()? {
            first @ 0xc0..=0xc2 => read_integer(&mut self.raw, 1 << (first & 3)),
            0xc3 => {
                let stored = bounded(self.length()?)?;
                let length = bounded(self.length()?)?;
                let compressed = Reader::over(self.raw.bytes(stored)?);
                self.charge(BYTE_WORK * length)?;
                Ok(decompress(compressed, length).map_err(damaged)?.into())
            }
            first => {
                let length = bounded(read_length(first, &mut self.raw)?)?;
                Ok(self.raw.bytes(length)?.into())
            }
        }
    }
}

fn read_length(first: u8, rest: &mut Reader) -> RdbResult<u64> {
    Ok(match first {
        ..0x40 => first.into(),
        0x40..0x80 => u16::from_be_bytes([first & 0x3f, rest.u8()?]).into(),
        0x80 => u32::from_be_bytes(rest.array()?).into(),
        0x81 => u64::from_be_bytes(rest.array()?),
        _ => return Err(RdbError::Damaged),
    })
}

/// Reads a signed integer of `size` bytes, and returns the string that it stands for.
fn read_integer(input: &mut Reader, size: usize) -> RdbResult<Cow<'static, [u8]>> {
    let mut bytes = [0; 8];
    bytes[8 - size..].copy_from_slice(input.bytes(size)?);
    Ok(decimal(i64::from_le_bytes(bytes) >> (64 - 8 * size)))
}

fn decimal(number: impl ToString) -> Cow<'static, [u8]> {
    number.to_string().into_bytes().into()
}

/// Decompresses LZF, a sequence of literal runs and back references.
fn decompress(mut input: Reader, length: usize) -> RdbResult<Vec<u8>> {
    let mut out = Vec::with_capacity(length);
    while out.len() < length {
        let control = usize::from(input.u8()?);
        let count = match control >> 5 {
            0 => {
                out.extend_from_slice(input.bytes(control + 1)?);
                continue;
            }
            7 => 9 + usize::from(input.u8()?),
            short => 2 + short,
        };
        let distance = 1 + ((control & 0x1f) << 8) + usize::from(input.u8()?);
        ensure(distance <= out.len())?;
        (0..count).for_each(|_| out.push(out[out.len() - distance]));
    }
    ensure(input.is_empty() && out.len() == length).map(|()| out)
}

#[derive(Clone, Copy)]
pub(super) enum PackFormat {
    Intset,
    Ziplist,
    Listpack,
}

/// A reader for a sequence of elements that Redis stores as one string.
#[derive(Clone)]
pub(super) struct Pack<'a> {
    format: PackFormat,
    /// The size of an element in an intset, and otherwise that of the sequence.
    size: usize,
    rest: Reader<'a>,
}

impl<'a> Pack<'a> {
    pub(super) fn new(format: PackFormat, bytes: &'a [u8]) -> RdbResult<Self> {
        let mut header = Reader::over(bytes);
        let size = header.u32().map_err(damaged)? as usize;
        let body = (bytes.strip_suffix(&[PACK_END])).filter(|_| size == bytes.len());
        let elements = match format {
            PackFormat::Intset => {
                let count = header.u32().map_err(damaged)? as usize;
                Some(header.rest())
                    .filter(|it| matches!(size, 2 | 4 | 8) && it.len() == count * size)
            }
            PackFormat::Ziplist => body.and_then(|it| it.get(10..)),
            PackFormat::Listpack => body.and_then(|it| it.get(6..)),
        };
        let rest = Reader::over(elements.ok_or(RdbError::Damaged)?);
        Ok(Self { format, size, rest })
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    pub(super) fn element(&mut self) -> RdbResult<Cow<'a, [u8]>> {
        let element = match self.format {
            PackFormat::Intset => read_integer(&mut self.rest, self.size),
            PackFormat::Ziplist => read_ziplist_entry(&mut self.rest),
            PackFormat::Listpack => read_listpack_entry(&mut self.rest),
        };
        match element.map_err(damaged)? {
            element if element.len() > STORE_STRING_BYTES_MAX => Err(RdbError::LongString),
            element => Ok(element),
        }
    }

    /// Reads an integer. A negative one wraps around.
    pub(super) fn number(&mut self) -> RdbResult<u64> {
        Ok(crate::number::integer(&self.element()?).map_err(damaged)? as u64)
    }
}

fn read_ziplist_entry<'a>(input: &mut Reader<'a>) -> RdbResult<Cow<'a, [u8]>> {
    // The length of the previous entry comes first.
    if input.u8()? == 0xfe {
        input.u32()?;
    }
    match input.u8()? {
        first @ 0xf1..=0xfd => Ok(decimal(first - 0xf1)),
        0xfe => read_integer(input, 1),
        0xc0 => read_integer(input, 2),
        0xf0 => read_integer(input, 3),
        0xd0 => read_integer(input, 4),
        0xe0 => read_integer(input, 8),
        first => {
            let length = read_length(first, input)?;
            Ok(input.bytes(length as usize)?.into())
        }
    }
}

fn read_listpack_entry<'a>(input: &mut Reader<'a>) -> RdbResult<Cow<'a, [u8]>> {
    let before = input.0.len();
    let first = input.u8()?;
    let element = match first {
        ..0x80 => decimal(first),
        0xc0..0xe0 => decimal(i16::from_be_bytes([first, input.u8()?]) << 3 >> 3),
        0xf1..=0xf4 => read_integer(input, [2, 3, 4, 8][usize::from(first - 0xf1)])?,
        _ => {
            let length = match first {
                0x80..0xc0 => u32::from(first & 0x3f),
                0xe0..0xf0 => u16::from_be_bytes([first & 0xf, input.u8()?]).into(),
                0xf0 => input.u32()?,
                _ => return Err(RdbError::Damaged),
            };
            input.bytes(length as usize)?.into()
        }
    };
    // Versions differ in whether the size 16,383 takes two bytes or three, with a leading zero.
    let size = before - input.0.len();
    let padding = usize::from(input.0.first() == Some(&0));
    input.bytes(padding + size.ilog2() as usize / 7 + 1)?;
    Ok(element)
}

#[derive(Default)]
pub(super) struct ListpackWriter {
    pub entries: Vec<u8>,
    count: u16,
}

impl ListpackWriter {
    pub(super) fn numbers(&mut self, numbers: &[u64]) {
        for &number in numbers {
            match number {
                ..0x80 => self.entry(&[&[number as u8]]),
                _ => self.entry(&[&[0xf4], &number.to_le_bytes()]),
            }
        }
    }

    pub(super) fn string(&mut self, bytes: &[u8]) {
        match bytes.len() as u32 {
            length @ ..0x40 => self.entry(&[&[0x80 | length as u8], bytes]),
            length => self.entry(&[&[0xf0], &length.to_le_bytes(), bytes]),
        }
    }

    /// Appends an entry and its size, with seven bits in each byte. 16,383 takes three bytes, as in Redis 7.0.
    fn entry(&mut self, parts: &[&[u8]]) {
        parts.iter().for_each(|it| self.entries.extend(*it));
        let size: usize = parts.iter().map(|it| it.len()).sum();
        let more = usize::from(size > 127) + usize::from(size >= 16_383);
        self.entries.push((size >> (7 * more)) as u8);
        let rest = (0..more).rev().map(|it| 0x80 | (size >> (7 * it)) as u8);
        self.entries.extend(rest);
        self.count = self.count.saturating_add(1);
    }

    pub(super) fn finish(self) -> Vec<u8> {
        let size = (self.entries.len() as u32 + 7).to_le_bytes();
        let count = self.count.to_le_bytes();
        [&size[..], &count, &self.entries, &[PACK_END]].concat()
    }
}

/// Writes a payload, and fails as soon as it is too long for a reply.
#[derive(Default)]
pub(super) struct RdbWriter(pub Vec<u8>);

impl RdbWriter {
    pub(super) fn check_room(&self, bytes: usize) -> RedisResult {
        let fits = self.0.len() + bytes <= STORE_REPLY_BYTES_MAX;
        if !fits {
            return Err(RedisError::LongReply);
        }
        Ok(())
    }

    pub(super) fn raw(&mut self, bytes: &[u8]) -> RedisResult<&mut Self> {
        self.check_room(bytes.len())?;
        self.0.extend_from_slice(bytes);
        Ok(self)
    }

    pub(super) fn length(&mut self, length: u64) -> RedisResult<&mut Self> {
        match length {
            ..0x40 => self.raw(&[length as u8]),
            0x40..0x4000 => self.raw(&(0x4000 | length as u16).to_be_bytes()),
            _ => self.raw(&[0x81])?.raw(&length.to_be_bytes()),
        }
    }

    pub(super) fn string(&mut self, bytes: &[u8]) -> RedisResult<&mut Self> {
        self.length(bytes.len() as u64)?.raw(bytes)
    }
}
