//! Values in RDB.
//!
//! They are decoded in steps, so that a large one need not arrive at once.

use super::encoding::PackFormat::{self, Intset, Listpack, Ziplist};
use super::encoding::{Pack, RdbReader, RdbWriter};
use super::{RdbError, RdbResult, Space, ensure, stream};
use crate::entry::TREE_WORK;
use crate::error::RedisResult;
use crate::number::float;
use crate::state::sorted::SortedSet;
use crate::state::stream::Stream;
use crate::state::value::{Hash, List, ListEnd, Set, StringValue, Value, ValueVariant};
use alloc::borrow::Cow;

const STRING: u8 = 0;
const LIST: u8 = 1;
const SET: u8 = 2;
const HASH: u8 = 4;
const ZSET: u8 = 5;
const STREAM: u8 = 19;

/// How a value is stored. All layouts but the first two start with the number of their parts.
#[derive(Clone, Copy)]
enum Layout {
    String,
    Packed(PackFormat),
    Strings,
    Pairs,
    TextScores,
    BinaryScores,
    Ziplists,
    /// Each part is a listpack or one long element.
    Quicklist,
    /// A stream with this version of the format.
    Stream(u8),
}

fn empty<T: ValueVariant>() -> Value {
    T::default().into_value()
}

pub(super) struct ValueDecoder {
    value: Value,
    layout: Layout,
    /// The number of parts that are left, once it is known.
    parts: Option<u64>,
    space: Space,
}

impl ValueDecoder {
    pub(super) fn new(kind: u8, space: Space) -> RdbResult<Self> {
        let (value, layout) = match kind {
            STRING => (empty::<StringValue>(), Layout::String),
            LIST => (empty::<List>(), Layout::Strings),
            10 => (empty::<List>(), Layout::Packed(Ziplist)),
            14 => (empty::<List>(), Layout::Ziplists),
            18 => (empty::<List>(), Layout::Quicklist),
            SET => (empty::<Set>(), Layout::Strings),
            11 => (empty::<Set>(), Layout::Packed(Intset)),
            20 => (empty::<Set>(), Layout::Packed(Listpack)),
            3 => (empty::<SortedSet>(), Layout::TextScores),
            ZSET => (empty::<SortedSet>(), Layout::BinaryScores),
            12 => (empty::<SortedSet>(), Layout::Packed(Ziplist)),
            17 => (empty::<SortedSet>(), Layout::Packed(Listpack)),
            HASH => (empty::<Hash>(), Layout::Pairs),
            13 => (empty::<Hash>(), Layout::Packed(Ziplist)),
            16 => (empty::<Hash>(), Layout::Packed(Listpack)),
            15 => (empty::<Stream>(), Layout::Stream(1)),
            STREAM => (empty::<Stream>(), Layout::Stream(2)),
            21 => (empty::<Stream>(), Layout::Stream(3)),
            26 => (empty::<Stream>(), Layout::Stream(4)),
            27 => (empty::<Stream>(), Layout::Stream(5)),
            6 | 7 => return Err(RdbError::Unsupported("values of modules")),
            22..=25 => return Err(RdbError::Unsupported("hash fields with a TTL")),
            _ => return Err(RdbError::Type(kind)),
        };

        Ok(Self {
            value,
            layout,
            parts: matches!(layout, Layout::String | Layout::Packed(_)).then_some(1),
            space,
        })
    }

    /// Reads one part, or returns the value after the last one. After `Truncated`, repeat the step with more input.
    pub(super) fn step(&mut self, input: &mut RdbReader) -> RdbResult<Option<Value>> {
        self.parts = Some(match self.parts {
            None => input.length()?,
            Some(0) => return self.finish(input).map(Some),
            Some(parts) => self.read_part(input).map(|()| parts - 1)?,
        });
        Ok(None)
    }

    fn read_part(&mut self, input: &mut RdbReader) -> RdbResult {
        if let Value::Stream(stream) = &mut self.value {
            return stream::read_node(stream, input, self.space);
        }
        let (member, other) = match self.layout {
            Layout::Packed(format) => return self.read_pack(format, input),
            Layout::Ziplists => return self.read_pack(Ziplist, input),
            Layout::Quicklist => match input.length()? {
                1 => (input.string()?, Cow::default()),
                2 => return self.read_pack(Listpack, input),
                _ => return Err(RdbError::Damaged),
            },
            Layout::Pairs => (input.string()?, input.string()?),
            Layout::BinaryScores => (input.string()?, input.raw.bytes(8)?.into()),
            Layout::TextScores => match (input.string()?, input.raw.u8()?) {
                (member, 254) => (member, b"inf".into()),
                (member, 255) => (member, b"-inf".into()),
                (member, length) => (member, input.raw.bytes(length.into())?.into()),
            },
            _ => (input.string()?, Cow::default()),
        };
        self.insert(&member, &other, input)
    }

    fn read_pack(&mut self, format: PackFormat, input: &mut RdbReader) -> RdbResult {
        let bytes = input.packed()?;
        let mut pack = Pack::new(format, &bytes)?;
        while !pack.is_empty() {
            let (member, other) = match self.value {
                Value::Hash(_) | Value::Sorted(_) => (pack.element()?, pack.element()?),
                _ => (pack.element()?, Cow::default()),
            };
            self.insert(&member, &other, input)?;
        }
        Ok(())
    }

    /// Adds an element. `other` is the value of a field, or a score.
    fn insert(&mut self, member: &[u8], other: &[u8], input: &RdbReader) -> RdbResult {
        let before = self.value.bytes();
        match &mut self.value {
            Value::List(list) => list.push(ListEnd::Right, member),
            Value::Set(set) => ensure(set.insert(member, ()).is_none())?,
            Value::Hash(hash) => ensure(hash.insert(member, other.into()).is_none())?,
            Value::Sorted(sorted) => {
                let score = match self.layout {
                    Layout::BinaryScores => other.try_into().map(f64::from_le_bytes).ok(),
                    _ => float(other).ok(),
                };
                let score = score.filter(|it| !it.is_nan()).ok_or(RdbError::Damaged)?;
                ensure(sorted.insert_unsorted(member, score).is_none())?;
            }
            string => *string = StringValue::new(member).into_value(),
        }
        self.space.check(self.value.bytes())?;
        input.charge(TREE_WORK * (self.value.bytes() - before))
    }

    fn finish(&mut self, input: &mut RdbReader) -> RdbResult<Value> {
        match (&mut self.value, self.layout) {
            (Value::Sorted(sorted), _) => sorted.sort(),
            (Value::Stream(stream), Layout::Stream(version)) => {
                stream::read_metadata(stream, version, input, self.space)?;
            }
            _ => {}
        }
        self.space.check(self.value.bytes())?;
        Ok(core::mem::replace(&mut self.value, empty::<Set>()))
    }
}

/// Writes the type and the value. Redis packs small collections itself when it loads them.
pub(super) fn encode(value: &Value, out: &mut RdbWriter) -> RedisResult {
    let count = value.len() as u64;
    match value {
        Value::Bytes(bytes) => out.raw(&[STRING])?.string(bytes.get()),
        Value::List(list) => {
            let out = out.raw(&[LIST])?.length(count)?;
            list.iter().try_fold(out, RdbWriter::string)
        }
        Value::Set(set) => {
            let out = out.raw(&[SET])?.length(count)?;
            set.iter().try_fold(out, |out, (it, ())| out.string(it))
        }
        Value::Hash(hash) => {
            let out = out.raw(&[HASH])?.length(count)?;
            (hash.iter()).try_fold(out, |out, (field, value)| out.string(field)?.string(value))
        }
        Value::Sorted(sorted) => {
            let out = out.raw(&[ZSET])?.length(count)?;
            sorted.iter().try_fold(out, |out, (member, score)| {
                out.string(member)?.raw(&score.to_le_bytes())
            })
        }
        Value::Stream(stream) => return stream::encode(stream, out.raw(&[STREAM])?),
    }
    .map(drop)
}
