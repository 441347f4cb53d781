//! Strings as bitmaps and as arrays of integers.
//!
//! Bit 0 is the highest bit of the first byte.

use super::{KEY, KeySpec, RedisCommand, grow, is, read, since};
use crate::STORE_STRING_BYTES_MAX;
use crate::arguments::Arguments;
use crate::error::{RedisError, RedisResult};
use crate::notify::EventClass;
use crate::number::{integer, span};
use crate::resp::RespWriter;
use crate::state::value::{StringValue, ValueVariant};
use crate::state::{ReadContext, WriteContext};
use alloc::vec::Vec;
use core::ops::Range;

pub(crate) const COMMANDS: &[RedisCommand] = &since(
    6,
    [
        grow("setbit", 4, KEY, set_bit)
            .note("offsets end at 8,388,607, because strings have at most 1 MiB"),
        read("getbit", 3, KEY, |from, args, reply| {
            reply.integer(BitField::bit(args.at(2))?.get(bitmap(from, args.at(1))?));
            Ok(())
        }),
        read("bitcount", -2, KEY, count),
        read("bitpos", -3, KEY, position),
        grow("bitop", -4, KeySpec::At(2, -1, 1), combine),
        grow("bitfield", -2, KEY, |to, args, reply| {
            let operations = parse_operations(args.after(2))?;
            let results = write_fields(to, args.at(1), &operations)?;
            reply_fields(&results, reply);
            Ok(())
        }),
        read("bitfield_ro", -2, KEY, |from, args, reply| {
            let operations = parse_operations(args.after(2))?;
            if written_end(&operations).is_some() {
                return Err(RedisError::Other(
                    "ERR BITFIELD_RO only supports the GET subcommand",
                ));
            }
            reply_fields(&read_fields(&operations, bitmap(from, args.at(1))?), reply);
            Ok(())
        }),
    ],
);

/// The work of counting, searching or combining the bits of one byte.
const SCAN_WORK: usize = 2;

fn bitmap<'a>(from: &ReadContext<'a>, key: &[u8]) -> RedisResult<&'a [u8]> {
    Ok(from.get(key)?.map_or(&[], StringValue::get))
}

/// An integer in a string. The offset and the width are in bits.
#[derive(Clone, Copy)]
struct BitField {
    offset: usize,
    width: usize,
    is_signed: bool,
}

#[derive(Clone, Copy)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

enum FieldOperation {
    Get,
    Set(i64, Overflow),
    Increment(i64, Overflow),
}

fn parse_offset(arg: &[u8], scale: i64) -> RedisResult<usize> {
    let offset = integer(arg)
        .ok()
        .and_then(|it| u32::try_from(it.saturating_mul(scale)).ok());
    Ok(offset.ok_or(RedisError::Other(
        "ERR bit offset is not an integer or out of range",
    ))? as usize)
}

impl BitField {
    fn bit(offset: &[u8]) -> RedisResult<Self> {
        Ok(Self {
            offset: parse_offset(offset, 1)?,
            width: 1,
            is_signed: false,
        })
    }

    fn parse(encoding: &[u8], offset: &[u8]) -> RedisResult<Self> {
        let (is_signed, width) = match encoding.split_first().map(|it| (it.0, integer(it.1))) {
            Some((b'i', Ok(width @ 1..=64))) => (true, width),
            Some((b'u', Ok(width @ 1..=63))) => (false, width),
            _ => {
                return Err(RedisError::Other(
                    "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.",
                ));
            }
        };
        let offset = match offset {
            [b'#', index @ ..] => parse_offset(index, width)?,
            _ => parse_offset(offset, 1)?,
        };
        Ok(Self {
            offset,
            width: width as usize,
            is_signed,
        })
    }

    const fn bytes(self) -> Range<usize> {
        self.offset / 8..(self.offset + self.width).div_ceil(8)
    }

    /// The bytes that hold the field as one number, and how many of its bits follow the field.
    fn window(self, bytes: &[u8]) -> (i128, usize) {
        let byte = |at: usize| i128::from(bytes.get(at).copied().unwrap_or(0));
        let window = self.bytes().fold(0, |window, at| window << 8 | byte(at));
        (window, 8 * self.bytes().end - self.offset - self.width)
    }

    fn get(self, bytes: &[u8]) -> i64 {
        let (window, shift) = self.window(bytes);
        self.wrap(window >> shift)
    }

    fn set(self, string: &mut StringValue, number: i64) {
        let (window, shift) = self.window(string.get());
        let window = window & !(self.mask() << shift) | (i128::from(number) & self.mask()) << shift;
        string.write(
            self.bytes().start,
            &window.to_be_bytes()[16 - self.bytes().len()..],
        );
    }

    const fn mask(self) -> i128 {
        (1 << self.width) - 1
    }

    const fn min(self) -> i128 {
        -(self.is_signed as i128) << (self.width - 1)
    }

    const fn wrap(self, number: i128) -> i64 {
        (((number - self.min()) & self.mask()) + self.min()) as i64
    }

    fn fit(self, number: i128, overflow: Overflow) -> Option<i64> {
        let nearest = number.clamp(self.min(), self.min() + self.mask());
        match overflow {
            Overflow::Wrap => Some(self.wrap(number)),
            Overflow::Fail if nearest != number => None,
            Overflow::Fail | Overflow::Saturate => Some(nearest as i64),
        }
    }

    /// Returns the field's new value and the reply, or `None` after `Overflow::Fail`.
    fn apply(self, operation: &FieldOperation, old: i64) -> Option<(i64, i64)> {
        Some(match *operation {
            FieldOperation::Get => (old, old),
            FieldOperation::Set(new, overflow) if self.is_signed => {
                (self.fit(new.into(), overflow)?, old)
            }
            // In Redis, a negative number is too large for an unsigned field, not too small.
            FieldOperation::Set(new, overflow) => (self.fit((new as u64).into(), overflow)?, old),
            FieldOperation::Increment(amount, overflow) => {
                let new = self.fit(i128::from(old) + i128::from(amount), overflow)?;
                (new, new)
            }
        })
    }
}

fn parse_operations(mut args: Arguments) -> RedisResult<Vec<(BitField, FieldOperation)>> {
    let mut operations = Vec::new();
    let mut overflow = Overflow::Wrap;
    while let Some(name) = args.next() {
        if is(name, "overflow") {
            overflow = match args.operands()? {
                [arg] if is(arg, "wrap") => Overflow::Wrap,
                [arg] if is(arg, "sat") => Overflow::Saturate,
                [arg] if is(arg, "fail") => Overflow::Fail,
                _ => return Err(RedisError::Other("ERR Invalid OVERFLOW type specified")),
            };
        } else if is(name, "get") {
            let [encoding, offset] = args.operands()?;
            operations.push((BitField::parse(encoding, offset)?, FieldOperation::Get));
        } else {
            let operation = match name {
                _ if is(name, "set") => FieldOperation::Set,
                _ if is(name, "incrby") => FieldOperation::Increment,
                _ => return Err(RedisError::Syntax),
            };
            let [encoding, offset, number] = args.operands()?;
            let field = BitField::parse(encoding, offset)?;
            operations.push((field, operation(integer(number)?, overflow)));
        }
    }
    Ok(operations)
}

/// The length that the string needs for the writes among `operations`, if there are any.
fn written_end(operations: &[(BitField, FieldOperation)]) -> Option<usize> {
    let writes = operations
        .iter()
        .filter(|it| !matches!(it.1, FieldOperation::Get));
    writes.map(|(field, _)| field.bytes().end).max()
}

fn reply_fields(results: &[Option<i64>], reply: &mut RespWriter) {
    reply.begin_array(results.len());
    for result in results {
        match *result {
            Some(number) => reply.integer(number),
            None => reply.null(),
        }
    }
}

fn read_fields(operations: &[(BitField, FieldOperation)], bytes: &[u8]) -> Vec<Option<i64>> {
    operations.iter().map(|it| Some(it.0.get(bytes))).collect()
}

fn write_fields(
    to: &mut WriteContext,
    key: &[u8],
    operations: &[(BitField, FieldOperation)],
) -> RedisResult<Vec<Option<i64>>> {
    let bytes = bitmap(&to.as_read(), key)?;
    let Some(end) = written_end(operations) else {
        return Ok(read_fields(operations, bytes));
    };

    if end > STORE_STRING_BYTES_MAX {
        return Err(RedisError::LongString);
    }
    to.check_quota(end.saturating_sub(bytes.len()))?;

    let mut has_changed = end > bytes.len();
    let results = to.change(key, |string: &mut StringValue| {
        string.write(end, &[]);
        let results = operations.iter().map(|(field, operation)| {
            let old = field.get(string.get());
            let (new, result) = field.apply(operation, old)?;
            if new != old {
                field.set(string, new);
                has_changed = true;
            }
            Some(result)
        });
        Ok(results.collect())
    })?;

    if has_changed {
        to.notify(EventClass::String, "setbit", key);
    }
    Ok(results)
}

fn set_bit(to: &mut WriteContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let field = BitField::bit(args.at(2))?;
    let Ok(bit @ 0..=1) = integer(args.at(3)) else {
        return Err(RedisError::Other(
            "ERR bit is not an integer or out of range",
        ));
    };
    let operation = FieldOperation::Set(bit, Overflow::Wrap);
    reply.boolean(write_fields(to, args.at(1), &[(field, operation)])? == [Some(1)]);
    Ok(())
}

/// Parses `[first [last [BYTE | BIT]]]` into a range of the bits of `bytes`.
fn parse_range(mut args: Arguments, bytes: &[u8]) -> RedisResult<Range<usize>> {
    let first = args.next().map_or(Ok(0), integer)?;
    let last = args.next().map_or(Ok(-1), integer)?;
    let unit = match (args.next().unwrap_or(b"byte"), args.next()) {
        (unit, None) if is(unit, "byte") => 8,
        (unit, None) if is(unit, "bit") => 1,
        _ => return Err(RedisError::Syntax),
    };
    let length = 8 * bytes.len() / unit;
    let range = span(first, last.max(-(length as i64)), length);
    Ok(unit * range.start..unit * range.end)
}

/// The bytes that hold a range of bits, and the masks of the other bits in the first and in the last of them.
fn covering<'a>(bytes: &'a [u8], bits: &Range<usize>) -> (&'a [u8], u8, u8) {
    let end = bits.end.div_ceil(8);
    let before = !(0xff >> (bits.start % 8));
    let after = !(0xff << (8 * end - bits.end));
    (&bytes[bits.start / 8..end], before, after)
}

fn count(from: &ReadContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let Some(bytes) = from.get(args.at(1))?.map(StringValue::get) else {
        reply.integer(0);
        return Ok(());
    };
    let bits = match (integer(args.at(2)), integer(args.at(3))) {
        _ if args.len() == 3 => return Err(RedisError::Syntax),
        (Ok(first @ ..0), Ok(last)) if first > last => 0..0,
        _ => parse_range(args.after(2), bytes)?,
    };
    let (bytes, before, after) = covering(bytes, &bits);
    from.budget.charge(SCAN_WORK * bytes.len())?;
    let (words, rest) = bytes.as_chunks();
    let words = words.iter().map(|it| u64::from_le_bytes(*it).count_ones());
    let all: u32 = words.chain(rest.iter().map(|it| it.count_ones())).sum();
    let ones = |byte: Option<&u8>, mask: u8| byte.map_or(0, |it| (it & mask).count_ones());
    reply.integer((all - ones(bytes.first(), before) - ones(bytes.last(), after)).into());
    Ok(())
}

fn position(from: &ReadContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let bit @ 0..=1 = integer(args.at(2))? else {
        return Err(RedisError::Other("ERR The bit argument must be 1 or 0."));
    };
    let Some(bytes) = from.get(args.at(1))?.map(StringValue::get) else {
        reply.integer(if bit == 0 { 0 } else { -1 });
        return Ok(());
    };
    let bits = parse_range(args.after(3), bytes)?;
    let (bytes, mut before, _) = covering(bytes, &bits);
    from.budget.charge(SCAN_WORK * bytes.len())?;
    let found = bytes.iter().zip(bits.start / 8..).find_map(|(&byte, at)| {
        let matching = if bit == 0 { !byte } else { byte } & !core::mem::take(&mut before);
        (matching != 0).then(|| 8 * at + matching.leading_zeros() as usize)
    });
    match found.filter(|at| *at < bits.end) {
        Some(at) => reply.unsigned_integer(at),
        // A range without an end goes on with zeros.
        None if bit == 0 && args.len() < 5 && !bits.is_empty() => reply.unsigned_integer(bits.end),
        None => reply.integer(-1),
    }
    Ok(())
}

fn combine(to: &mut WriteContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let from = to.as_read();
    let keys = args.after(3);
    let result = match args.at(1) {
        name if is(name, "and") => fold(&from, keys, 0xff, |one, other| one & other),
        name if is(name, "or") => fold(&from, keys, 0, |one, other| one | other),
        name if is(name, "xor") => fold(&from, keys, 0, |one, other| one ^ other),
        name if !is(name, "not") => Err(RedisError::Syntax),
        _ if keys.len() == 1 => fold(&from, keys, 0, |_, byte| !byte),
        _ => Err(RedisError::Other(
            "ERR BITOP NOT must be called with a single source key.",
        )),
    }?;
    to.check_quota(result.len())?;
    if result.is_empty() {
        to.delete(args.at(2));
    } else {
        let value = StringValue::new(&result).into_value();
        to.store(args.at(2), value, EventClass::String, "set");
    }
    reply.unsigned_integer(result.len());
    Ok(())
}

/// Folds strings byte by byte. Shorter ones are padded with zeros.
fn fold(
    from: &ReadContext,
    keys: Arguments,
    initial: u8,
    operator: impl Fn(u8, u8) -> u8,
) -> RedisResult<Vec<u8>> {
    let sources: Vec<_> = keys
        .map(|key| bitmap(from, key))
        .collect::<RedisResult<_>>()?;
    let length = sources.iter().map(|it| it.len()).max().unwrap_or(0);
    from.budget.charge(SCAN_WORK * length * sources.len())?;
    let mut result = alloc::vec![initial; length];
    for source in sources {
        let (common, padded) = result.split_at_mut(source.len());
        for (byte, other) in common.iter_mut().zip(source) {
            *byte = operator(*byte, *other);
        }
        padded.iter_mut().for_each(|it| *it = operator(*it, 0));
    }
    Ok(result)
}
