//! HyperLogLogs, stored as strings in the format of Redis.
//!
//! ```text
//! "HYLL", encoding, 3 unused bytes, cached count (8 bytes; its highest bit marks it as stale)
//! dense:   6 bits for each register, lowest bit first
//! sparse:  00llllll  or  01llllll llllllll   l + 1 registers are 0
//!          1vvvvvll                          l + 1 registers are v + 1
//! ```
//!
//! The cached count is always left stale, so that `PFCOUNT` does not have to go through the log.

use super::strings::replace;
use super::{ALL_KEYS, KEY, RedisCommand, grow, read, since};
use crate::arguments::Arguments;
use crate::entry::BYTE_WORK;
use crate::error::{RedisError, RedisResult};
use crate::notify::EventClass;
use crate::resp::RespWriter;
use crate::state::value::StringValue;
use crate::state::{ReadContext, WriteContext};
use alloc::vec::Vec;
use core::cmp::Reverse;

pub(crate) const COMMANDS: &[RedisCommand] = &since(
    6,
    [
        grow("pfadd", -2, KEY, add),
        read("pfcount", -2, ALL_KEYS, |from, args, reply| {
            reply.integer(estimate(&union(from, args.after(1))?));
            Ok(())
        })
        .note("does not cache the count in the string"),
        grow("pfmerge", -2, ALL_KEYS, |to, args, reply| {
            let ranks = union(&to.as_read(), args.after(1))?;
            let registers: Vec<_> = (0..).zip(ranks).filter(|it| it.1 > 0).collect();
            store(to, args.at(1), &registers)?;
            reply.ok();
            Ok(())
        }),
    ],
);

const INDEX_BITS: usize = 14;
const RANK_BITS: usize = 64 - INDEX_BITS;
const REGISTERS: u16 = 1 << INDEX_BITS;
const HEADER_BYTES: usize = 16;
const DENSE_HEADER: &[u8; HEADER_BYTES] = b"HYLL\0\0\0\0\0\0\0\0\0\0\0\x80";
const SPARSE_HEADER: &[u8; HEADER_BYTES] = b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\x80";
const DENSE_BYTES: usize = HEADER_BYTES + REGISTERS as usize * 6 / 8;
/// The default of `hll-sparse-max-bytes` in Redis.
const SPARSE_BYTES_MAX: usize = 3000;
const SPARSE_RANK_MAX: u8 = 32;
/// The work of a pass over all registers, and of an estimate with floats in software.
const UNION_WORK: usize = 4 * REGISTERS as usize;
const CORRUPTED: RedisError = RedisError::Other("INVALIDOBJ Corrupted HLL object detected");

/// A register's index and rank. Lists of them are in order, and leave out those of rank 0.
type Register = (u16, u8);

enum Sketch<'a> {
    Absent,
    Dense(&'a [u8]),
    Sparse(Vec<Register>),
}

fn load<'a>(from: &ReadContext<'a>, key: &[u8]) -> RedisResult<Sketch<'a>> {
    let Some(bytes) = from.get(key)?.map(StringValue::get) else {
        return Ok(Sketch::Absent);
    };
    match (bytes.first_chunk(), bytes.len()) {
        (Some(b"HYLL\0"), DENSE_BYTES) => Ok(Sketch::Dense(bytes)),
        (Some(b"HYLL\x01"), HEADER_BYTES..) => {
            from.budget.charge(BYTE_WORK * bytes.len())?;
            let registers = decode_sparse(&bytes[HEADER_BYTES..]).ok_or(CORRUPTED)?;
            from.budget.charge(BYTE_WORK * registers.len())?;
            Ok(Sketch::Sparse(registers))
        }
        _ => Err(RedisError::Other(
            "WRONGTYPE Key is not a valid HyperLogLog string value.",
        )),
    }
}

fn decode_sparse(bytes: &[u8]) -> Option<Vec<Register>> {
    let mut bytes = bytes.iter();
    let mut registers = Vec::new();
    let mut index = 0;
    while index < REGISTERS {
        index += 1 + match *bytes.next()? {
            byte @ ..0x40 => byte.into(),
            byte @ ..0x80 => u16::from_be_bytes([byte & 0x3f, *bytes.next()?]),
            byte => {
                let rank = (byte >> 2 & 0x1f) + 1;
                let more = u16::from(byte & 3);
                registers.extend((index..=index + more).map(|index| (index, rank)));
                more
            }
        };
    }
    (index == REGISTERS && bytes.len() == 0).then_some(registers)
}

fn encode_sparse(registers: &[Register]) -> Vec<u8> {
    let push_zeros = |bytes: &mut Vec<u8>, count: u16| match count {
        0 => {}
        1..=64 => bytes.push(count as u8 - 1),
        _ => bytes.extend((0x4000 | (count - 1)).to_be_bytes()),
    };
    let mut bytes = SPARSE_HEADER.to_vec();
    let mut next = 0;
    let runs = registers.chunk_by(|one, other| (one.0 + 1, one.1) == *other);
    for run in runs.flat_map(|run| run.chunks(4)) {
        let (index, rank) = run[0];
        push_zeros(&mut bytes, index - next);
        bytes.push(0x80 | (rank - 1) << 2 | (run.len() as u8 - 1));
        next = index + run.len() as u16;
    }
    push_zeros(&mut bytes, REGISTERS - next);
    bytes
}

/// Three bytes hold four dense registers. Returns their offset, their value, and the register's shift in it.
fn dense_group(bytes: &[u8], index: u16) -> (usize, u32, u16) {
    let at = HEADER_BYTES + 3 * usize::from(index / 4);
    let group = u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], 0]);
    (at, group, index % 4 * 6)
}

fn dense_rank(bytes: &[u8], index: u16) -> u8 {
    let (_, group, shift) = dense_group(bytes, index);
    (group >> shift & 0x3f) as u8
}

/// Sets the given registers of a dense string, or of an empty one.
fn write_dense(string: &mut StringValue, registers: &[Register]) {
    string.write(DENSE_BYTES, &[]);
    string.write(0, DENSE_HEADER);
    for &(index, rank) in registers {
        let (at, group, shift) = dense_group(string.get(), index);
        let group = group & !(0x3f << shift) | u32::from(rank) << shift;
        string.write(at, &group.to_le_bytes()[..3]);
    }
}

fn store(to: &mut WriteContext, key: &[u8], registers: &[Register]) -> RedisResult {
    to.budget.charge(BYTE_WORK * registers.len())?;
    let mut string = StringValue::new(&encode_sparse(registers));
    if string.get().len() > SPARSE_BYTES_MAX || registers.iter().any(|it| it.1 > SPARSE_RANK_MAX) {
        string = StringValue::default();
        write_dense(&mut string, registers);
    }
    to.check_quota(string.get().len())?;
    replace(to, key, string.get())?;
    to.notify(EventClass::String, "pfadd", key);
    Ok(())
}

/// Hashes an element with MurmurHash64A and the seed of Redis.
fn register_of(element: &[u8]) -> Register {
    let multiply = |word: u64| word.wrapping_mul(0xc6a4_a793_5bd1_e995);
    let mix = |word: u64| word ^ word >> 47;
    let (words, rest) = element.as_chunks();
    let mut hash = 0xadc8_3b19 ^ multiply(element.len() as u64);
    for word in words {
        hash = multiply(hash ^ multiply(mix(multiply(u64::from_le_bytes(*word)))));
    }
    if !rest.is_empty() {
        hash = multiply(hash ^ rest.iter().rfold(0, |word, it| word << 8 | u64::from(*it)));
    }
    hash = mix(multiply(mix(hash)));
    let zeros = (hash >> INDEX_BITS | 1 << RANK_BITS).trailing_zeros();
    (hash as u16 % REGISTERS, zeros as u8 + 1)
}

fn add(to: &mut WriteContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let key = args.at(1);
    let sketch = load(&to.as_read(), key)?;
    let mut registers = match &sketch {
        Sketch::Sparse(old) => old.clone(),
        Sketch::Absent | Sketch::Dense(_) => Vec::new(),
    };
    registers.extend(args.after(2).map(register_of));
    registers.sort_by_key(|&(index, rank)| (index, Reverse(rank)));
    registers.dedup_by_key(|it| it.0);
    match sketch {
        Sketch::Dense(bytes) => {
            registers.retain(|&(index, rank)| rank > dense_rank(bytes, index));
            if !registers.is_empty() {
                to.change(key, |string| {
                    write_dense(string, &registers);
                    Ok(())
                })?;
                to.notify(EventClass::String, "pfadd", key);
            }
            reply.boolean(!registers.is_empty());
        }
        Sketch::Sparse(old) if old == registers => reply.boolean(false),
        Sketch::Sparse(_) | Sketch::Absent => {
            store(to, key, &registers)?;
            reply.boolean(true);
        }
    }
    Ok(())
}

/// The highest rank of each register.
fn union(from: &ReadContext, keys: Arguments) -> RedisResult<Vec<u8>> {
    from.budget.charge(UNION_WORK)?;
    let mut ranks = alloc::vec![0; REGISTERS.into()];
    let mut raise = |(index, rank): Register| {
        let old = &mut ranks[usize::from(index)];
        *old = rank.max(*old);
    };
    for key in keys {
        match load(from, key)? {
            Sketch::Absent => {}
            Sketch::Sparse(registers) => registers.into_iter().for_each(&mut raise),
            Sketch::Dense(bytes) => {
                from.budget.charge(UNION_WORK)?;
                (0..REGISTERS).for_each(|index| raise((index, dense_rank(bytes, index))));
            }
        }
    }
    Ok(ranks)
}

/// The improved raw estimator of Ertl, "New cardinality estimation algorithms for HyperLogLog sketches" (2017).
fn estimate(ranks: &[u8]) -> i64 {
    let mut histogram = [0_u16; 64];
    ranks.iter().for_each(|it| histogram[usize::from(*it)] += 1);
    let share = |rank: usize| f64::from(histogram[rank]) / f64::from(REGISTERS);
    let saturated = tau(1.0 - share(RANK_BITS + 1));
    let sum = (1..=RANK_BITS).rfold(saturated, |sum, rank| (sum + share(rank)) / 2.0);
    let alpha = 0.5 / core::f64::consts::LN_2;
    libm::round(alpha * f64::from(REGISTERS) / (sum + sigma(share(0)))) as i64
}

/// The number of terms after which both series have converged. `sigma(1)` diverges, far enough for an estimate of 0.
const TERMS: u32 = 24;

fn sigma(mut x: f64) -> f64 {
    (0..TERMS).fold(x, |sum, k| {
        x *= x;
        sum + x * f64::from(1 << k)
    })
}

fn tau(mut x: f64) -> f64 {
    let sum = (1..=TERMS).fold(1.0 - x, |sum, k| {
        x = libm::sqrt(x);
        sum - (1.0 - x) * (1.0 - x) / f64::from(1 << k)
    });
    sum / 3.0
}
