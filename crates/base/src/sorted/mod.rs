//! A map and a set on a sorted `Vec`, for tables that are small and bounded.
//!
//! They have the methods, the order, the `Debug` output and the serialized form of `BTreeMap` and `BTreeSet`. A B-tree
//! is compiled again for each type of key and value, and is several times as much code.
//!
//! Inserting and removing take time in proportion to the length, and all entries share one allocation. So use a
//! B-tree for a table that can grow beyond a few thousand entries, above all if input from outside decides that.
//! Collecting and deserializing sort once, and take O(n log n) for any input.

mod iter;
mod map;
mod set;
#[cfg(test)]
mod tests;

pub use iter::{Iter, IterMut, Keys, Values, ValuesMut};
pub use map::{Entry, OccupiedEntry, SortedMap, VacantEntry};
pub use set::SortedSet;
