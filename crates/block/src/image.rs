//! The initial contents of partitions, piece by piece.

use alloc::boxed::Box;
use alloc::vec::Vec;
use rayos_base::buffer::Buffer;

/// Drafts of one disk, each with its first sector.
pub type FormatImages = Vec<(u64, Box<dyn FormatImage>)>;

/// Made by whoever lives in the region; written by whoever lays the disk out.
pub trait FormatImage {
    /// Fills the buffer from its beginning with the next run: where in the region it
    /// begins, and its sectors. `None` when there is no more.
    fn next(&mut self, buffer: &mut [u8]) -> Option<(u64, u64)>;
}

/// Fills the buffer with the next run of the first draft that has one.
pub fn next_run(images: &mut FormatImages, buffer: Option<&mut Buffer>) -> Option<(u64, u64)> {
    let buffer = buffer?;
    while let Some((first, image)) = images.first_mut() {
        if let Some((sector, sectors)) = image.next(buffer.bytes_mut()) {
            return Some((*first + sector, sectors));
        }
        images.remove(0);
    }
    None
}
