//! Parses a YAML document into a tree with line numbers.
//!
//! Aliases and merge keys (`<<`) are resolved. Scalars stay text; `is_plain` tells which may stand for other types.
//!
//! Limits: `DEPTH_MAX`, `NODES_MAX` and `TEXT_BYTES_MAX`. An alias counts as a copy of its anchor, so they also bound
//! the stack and the time needed to walk or drop the tree.

#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

extern crate alloc;

mod builder;
#[cfg(test)]
mod tests;

pub use builder::parse;

use alloc::rc::Rc;
use alloc::string::String;

/// The maximum number of collections inside each other.
const DEPTH_MAX: usize = 32;
/// The maximum number of keys and values.
const NODES_MAX: usize = 8192;
/// The maximum size of all keys and scalars together.
const TEXT_BYTES_MAX: usize = 256 << 10;

/// A value and its position. A clone shares the children.
#[derive(Clone, Debug)]
pub struct YamlNode {
    /// The first line is 1.
    pub line: usize,
    pub value: YamlValue,
    /// Whether this is a scalar without quotes or a tag, whose text may stand for a number or a boolean.
    pub is_plain: bool,
}

impl YamlNode {
    /// Returns the value of a key, if this is a mapping that has it.
    pub fn get(&self, key: &str) -> Option<&Self> {
        let YamlValue::Mapping(entries) = &self.value else {
            return None;
        };
        let entry = entries.iter().find(|entry| &*entry.key == key)?;
        Some(&entry.node)
    }
}

#[derive(Clone, Debug)]
pub enum YamlValue {
    Null,
    Scalar(Rc<str>),
    Sequence(Rc<[YamlNode]>),
    /// The mapping's own entries in their order, followed by the merged ones. Keys are unique.
    Mapping(Rc<[YamlEntry]>),
}

#[derive(Clone, Debug)]
pub struct YamlEntry {
    pub key: Rc<str>,
    /// The line of the key.
    pub line: usize,
    pub node: YamlNode,
}

#[derive(PartialEq, Eq, Debug, thiserror::Error)]
#[error("line {line}: {kind}")]
pub struct YamlError {
    line: usize,
    kind: ErrorKind,
}

impl YamlError {
    pub const fn line(&self) -> usize {
        self.line
    }

    pub fn reason(&self) -> impl core::fmt::Display {
        &self.kind
    }
}

#[derive(PartialEq, Eq, Debug, thiserror::Error)]
enum ErrorKind {
    #[error("{0}")]
    Syntax(String),
    #[error("the file has more than one document")]
    SecondDocument,
    #[error("a key cannot be a list or a mapping")]
    ComplexKey,
    #[error("duplicate key")]
    DuplicateKey,
    #[error("<< needs a mapping, or a list of mappings")]
    InvalidMerge,
    #[error("an alias cannot be inside its own anchor")]
    RecursiveAlias,
    #[error("nested too deeply (at most {DEPTH_MAX} levels)")]
    TooDeep,
    #[error("too many keys and values (at most {NODES_MAX}, with aliases expanded)")]
    TooManyNodes,
    #[error("too much text (at most {TEXT_BYTES_MAX} bytes, with aliases expanded)")]
    TooMuchText,
}
