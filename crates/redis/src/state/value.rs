//! What a key can hold.

use super::list::List;
use super::sorted::Sorted;
use super::table::{Table, Weight};
use alloc::boxed::Box;
use alloc::vec::Vec;

pub type Hash = Table<Box<[u8]>>;
pub type Set = Table<()>;

pub enum Value {
    Bytes(Bytes),
    Hash(Hash),
    List(List),
    Set(Set),
    Sorted(Box<Sorted>),
}

impl Value {
    /// As `TYPE` says it.
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Bytes(_) => "string",
            Self::Hash(_) => "hash",
            Self::List(_) => "list",
            Self::Set(_) => "set",
            Self::Sorted(_) => "zset",
        }
    }

    /// The number of its elements.
    pub fn len(&self) -> usize {
        match self {
            Self::Bytes(_) => 1,
            Self::Hash(hash) => hash.len(),
            Self::List(list) => list.len(),
            Self::Set(set) => set.len(),
            Self::Sorted(sorted) => sorted.len(),
        }
    }

    /// A string without bytes is one all the same.
    pub fn is_empty(&self) -> bool {
        match self {
            Self::Bytes(_) => false,
            Self::Hash(hash) => hash.is_empty(),
            Self::List(list) => list.is_empty(),
            Self::Set(set) => set.is_empty(),
            Self::Sorted(sorted) => sorted.is_empty(),
        }
    }

    fn bytes(&self) -> usize {
        match self {
            Self::Bytes(bytes) => bytes.0.len() + bytes.0.len() / Bytes::RESERVE,
            // Each has room for some elements from the beginning.
            Self::Hash(hash) => 450 + hash.bytes(),
            Self::List(list) => 80 + list.bytes(),
            Self::Set(set) => 300 + set.bytes(),
            Self::Sorted(sorted) => 600 + sorted.bytes(),
        }
    }
}

/// A kind of value by its type, so that a command says once which one it works on.
pub trait Stored: Default {
    fn of(value: &Value) -> Option<&Self>;
    fn of_mut(value: &mut Value) -> Option<&mut Self>;
    fn into_value(self) -> Value;
}

macro_rules! stored {
    ($($type:ty => $variant:ident),+) => {
        $(impl Stored for $type {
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

stored!(Bytes => Bytes, Hash => Hash, List => List, Set => Set, Sorted => Sorted);

/// A string.
#[derive(Default)]
pub struct Bytes(Vec<u8>);

impl Bytes {
    /// One that grows gets an eighth more than it needs, so that it is not copied each time.
    const RESERVE: usize = 8;

    pub fn new(bytes: &[u8]) -> Self {
        Self(bytes.into())
    }

    pub fn get(&self) -> &[u8] {
        &self.0
    }

    /// Writes from `at` on; what is missing in front becomes zeros.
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

/// A key's value with what is known of it.
pub struct Item {
    pub value: Value,
    /// The number of the last change; never used twice in a database.
    pub version: u64,
    /// In milliseconds since 1970; `NEVER` for most.
    pub expires: u64,
}

impl Item {
    pub const NEVER: u64 = u64::MAX;
}

impl Weight for Item {
    const ENTRY: usize = 192;

    fn weight(&self) -> usize {
        self.value.bytes()
    }
}

impl Weight for Box<[u8]> {
    const ENTRY: usize = 96;

    fn weight(&self) -> usize {
        self.len()
    }
}

impl Weight for () {
    const ENTRY: usize = 64;

    fn weight(&self) -> usize {
        0
    }
}
