//! The initial contents of partitions, generated in chunks.

use alloc::boxed::Box;
use alloc::vec::Vec;

/// The images of one disk, each with its first sector.
pub type FormatImages = Vec<(u64, Box<dyn FormatImage>)>;

/// The initial contents of a region. The component that uses the region generates them for the formatter.
pub trait FormatImage {
    /// Fills the start of `buffer` with the next run of sectors. Returns its offset in the region and its length, or
    /// `None` at the end.
    fn next(&mut self, buffer: &mut [u8]) -> Option<(u64, u64)>;
}
