//! The initial contents of partitions, generated in chunks.

use alloc::boxed::Box;
use alloc::vec::Vec;

/// The images of one disk, each with its first sector.
pub type FormatImages = Vec<(u64, Box<dyn FormatImage>)>;

/// The initial contents of a region. The component that uses the region generates them for the formatter.
pub trait FormatImage {
    /// Fills the start of `buffer` with the next run of sectors. Returns the run's offset in the region and its length,
    /// or `None` after the last run.
    fn next(&mut self, buffer: &mut [u8]) -> Option<(u64, u64)>;
}
