//! The arguments of one command, stored contiguously.

use crate::error::{RedisError, RedisResult};

pub(crate) const PREFIX_BYTES: usize = 8;

/// An iterator over a command's arguments. Argument 0 of a whole command is its name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Arguments<'a> {
    /// The encoded arguments, each prefixed with its 4-byte length.
    bytes: &'a [u8],
    count: usize,
}

impl<'a> Arguments<'a> {
    /// Wraps `count` arguments that `push_arg` has written.
    pub(crate) const fn new(count: usize, bytes: &'a [u8]) -> Self {
        Self { bytes, count }
    }

    /// Decodes one command from the front of `bytes`; `None` if it is malformed.
    pub(crate) fn take(bytes: &mut &'a [u8]) -> Option<Self> {
        let (count, rest) = bytes.split_first_chunk()?;
        let (length, rest) = rest.split_first_chunk()?;
        let (args, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        let args = Self::new(u32::from_le_bytes(*count) as usize, args);
        *bytes = rest;
        (args.count() == args.count).then_some(args)
    }

    /// Returns the encoded argument count and byte size, which precede the arguments in a log entry.
    pub(crate) const fn prefix(self) -> [[u8; 4]; 2] {
        [
            (self.count as u32).to_le_bytes(),
            (self.bytes.len() as u32).to_le_bytes(),
        ]
    }

    pub(crate) fn write_to(self, out: &mut alloc::vec::Vec<u8>) {
        out.extend_from_slice(self.prefix().as_flattened());
        out.extend_from_slice(self.bytes);
    }

    /// Number of bytes that `write_to` appends.
    pub(crate) const fn size(self) -> usize {
        PREFIX_BYTES + self.bytes.len()
    }

    /// Returns the argument at `index`, or an empty slice if there is none. The arity check ensures that required
    /// arguments exist.
    pub fn at(mut self, index: usize) -> &'a [u8] {
        self.nth(index).unwrap_or_default()
    }

    /// The arguments after the first `count`.
    pub(crate) fn after(mut self, count: usize) -> Self {
        for _ in 0..count {
            self.next();
        }
        self
    }

    /// Consumes the `N` operands of an option.
    pub(crate) fn operands<const N: usize>(&mut self) -> RedisResult<[&'a [u8]; N]> {
        if self.count >= N {
            Ok(core::array::from_fn(|_| self.next().unwrap_or_default()))
        } else {
            Err(RedisError::Syntax)
        }
    }

    /// The first `count` arguments.
    pub(crate) fn first(mut self, count: usize) -> Self {
        self.count = self.count.min(count);
        self
    }
}

impl<'a> Iterator for Arguments<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        self.count = self.count.checked_sub(1)?;
        let (length, rest) = self.bytes.split_first_chunk()?;
        let (arg, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        self.bytes = rest;
        Some(arg)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.count, Some(self.count))
    }
}

impl ExactSizeIterator for Arguments<'_> {}

/// Appends an argument in the encoding of `Arguments`.
pub(crate) fn push_arg(args: &mut alloc::vec::Vec<u8>, arg: &[u8]) {
    args.extend_from_slice(&(arg.len() as u32).to_le_bytes());
    args.extend_from_slice(arg);
}
