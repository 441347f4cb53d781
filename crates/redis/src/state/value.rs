//! The value types of the store.

use super::eviction::AccessStamp;
use super::sorted::SortedSet;
use super::stream::Stream;
use super::table::{QuotaSize, Table};
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

/// Overhead per element, in bytes.
pub(crate) const ELEMENT_OVERHEAD: usize = 40;

pub type Hash = Table<Box<[u8]>>;
pub type Set = Table<()>;

#[derive(Clone)]
pub enum Value {
    Bytes(StringValue),
    Hash(Hash),
    List(List),
    Set(Set),
    Sorted(Box<SortedSet>),
    Stream(Box<Stream>),
}

impl Value {
    /// The name that `TYPE` reports.
    pub const fn type_name(&self) -> &'static str {
        match self {
            Self::Bytes(_) => "string",
            Self::Hash(_) => "hash",
            Self::List(_) => "list",
            Self::Set(_) => "set",
            Self::Sorted(_) => "zset",
            Self::Stream(_) => "stream",
        }
    }

    /// Number of elements; 1 for a string.
    pub fn len(&self) -> usize {
        match self {
            Self::Bytes(_) => 1,
            Self::Hash(hash) => hash.len(),
            Self::List(list) => list.len(),
            Self::Set(set) => set.len(),
            Self::Sorted(sorted) => sorted.len(),
            Self::Stream(stream) => stream.len(),
        }
    }

    /// Whether this is a collection without elements. An empty string or stream is still a value.
    pub fn is_empty(&self) -> bool {
        self.len() == 0 && !matches!(self, Self::Stream(_))
    }

    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Bytes(bytes) => bytes.0.len() + bytes.0.len() / StringValue::RESERVE,
            // Each collection has a base cost for its initial capacity.
            Self::Hash(hash) => 450 + hash.size_bytes(),
            Self::List(list) => 80 + list.size_bytes(),
            Self::Set(set) => 300 + set.size_bytes(),
            Self::Sorted(sorted) => 600 + sorted.size_bytes(),
            Self::Stream(stream) => stream.size_bytes(),
        }
    }
}

/// Maps a Rust type to its `Value` variant, so that a command names its type only once.
pub trait ValueVariant: Default {
    fn of(value: &Value) -> Option<&Self>;
    fn of_mut(value: &mut Value) -> Option<&mut Self>;
    fn into_value(self) -> Value;
}

macro_rules! stored {
    ($($type:ty => $variant:ident),+) => {
        $(impl ValueVariant for $type {
            fn of(value: &Value) -> Option<&Self> {
                let Value::$variant(value) = value else { return None };
                Some(value)
            }

            fn of_mut(value: &mut Value) -> Option<&mut Self> {
                let Value::$variant(value) = value else { return None };
                Some(value)
            }

            fn into_value(self) -> Value {
                Value::$variant(self.into())
            }
        })+
    };
}

stored!(StringValue => Bytes, Hash => Hash, List => List, Set => Set, SortedSet => Sorted, Stream => Stream);

/// A Redis string, which may hold any bytes.
#[derive(Clone, Default)]
pub struct StringValue(Vec<u8>);

impl StringValue {
    /// A growing string reserves an extra eighth, so that it is not copied on every write.
    const RESERVE: usize = 8;

    pub(crate) fn new(bytes: &[u8]) -> Self {
        Self(bytes.into())
    }

    pub(crate) fn get(&self) -> &[u8] {
        &self.0
    }

    /// Writes at offset `at`, padding with zeros if the string is shorter.
    pub fn write(&mut self, at: usize, bytes: &[u8]) {
        let length = self.0.len().max(at + bytes.len());
        if length > self.0.capacity() {
            self.0
                .reserve_exact(length - self.0.len() + length / Self::RESERVE);
        }
        self.0.resize(length, 0);
        self.0[at..at + bytes.len()].copy_from_slice(bytes);
    }
}

/// A key's value and metadata.
pub struct Item {
    pub value: Value,
    /// The sequence number of the key's last change. No number is used twice within a database.
    pub version: u64,
    /// Expiry time in milliseconds since 1970, or `NEVER`.
    pub expires: u64,
    pub(crate) access: AccessStamp,
}

impl Item {
    pub(crate) const NEVER: u64 = u64::MAX;
}

impl QuotaSize for Item {
    const ENTRY: usize = 192;

    fn weight(&self) -> usize {
        self.value.bytes()
    }
}

impl QuotaSize for Box<[u8]> {
    const ENTRY: usize = 96;

    fn weight(&self) -> usize {
        self.len()
    }
}

impl QuotaSize for () {
    const ENTRY: usize = 64;
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ListEnd {
    Left,
    Right,
}

#[derive(Clone, Default)]
pub struct List {
    elements: VecDeque<Box<[u8]>>,
    bytes: usize,
}

impl List {
    pub(crate) fn len(&self) -> usize {
        self.elements.len()
    }

    pub const fn size_bytes(&self) -> usize {
        self.bytes
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &[u8]> + ExactSizeIterator {
        self.elements.iter().map(|element| &**element)
    }

    pub(crate) fn get(&self, index: usize) -> Option<&[u8]> {
        self.elements.get(index).map(|element| &**element)
    }

    pub(crate) fn range(&self, indexes: core::ops::Range<usize>) -> impl Iterator<Item = &[u8]> {
        self.elements.range(indexes).map(|element| &**element)
    }

    pub(crate) fn push(&mut self, end: ListEnd, element: &[u8]) {
        self.bytes += ELEMENT_OVERHEAD + element.len();
        match end {
            ListEnd::Left => self.elements.push_front(element.into()),
            ListEnd::Right => self.elements.push_back(element.into()),
        }
    }

    pub(crate) fn pop(&mut self, end: ListEnd) -> Option<Box<[u8]>> {
        let element = match end {
            ListEnd::Left => self.elements.pop_front(),
            ListEnd::Right => self.elements.pop_back(),
        }?;
        self.bytes -= ELEMENT_OVERHEAD + element.len();
        shrink(&mut self.elements);
        Some(element)
    }

    /// Inserts `element` at `index`. The index must not exceed the list's length.
    pub(crate) fn insert(&mut self, index: usize, element: &[u8]) {
        self.bytes += ELEMENT_OVERHEAD + element.len();
        self.elements.insert(index, element.into());
    }

    pub(crate) fn replace(&mut self, index: usize, element: &[u8]) {
        if let Some(old) = self.elements.get_mut(index) {
            self.bytes = self.bytes - old.len() + element.len();
            *old = element.into();
        }
    }

    pub(crate) fn retain(&mut self, mut keep: impl FnMut(&[u8]) -> bool) {
        let bytes = &mut self.bytes;
        self.elements.retain(|element| {
            let keep = keep(element);
            if !keep {
                *bytes -= ELEMENT_OVERHEAD + element.len();
            }
            keep
        });
        shrink(&mut self.elements);
    }
}

/// Frees spare capacity, which the quota does not count.
pub(super) fn shrink<T>(elements: &mut VecDeque<T>) {
    if elements.capacity() > 3 * elements.len() + 4 {
        elements.shrink_to(elements.len() * 3 / 2);
    }
}
