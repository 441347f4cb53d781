//! Writes data from elsewhere in the kernel to a file, piece by piece.
//!
//! Who has the bytes and who has the files are neighbours and do not know each other:
//! the kernel gives the one a sink of the other.

use crate::fixed::Text;

/// Why the file was not written.
pub type SinkError = Text<160>;

/// The number of a file that is being written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FileId(pub u64);

/// Files that are being written.
pub trait FileSink {
    /// Bytes that it takes now; there will be room again once some are on the disk.
    fn write_space(&mut self, of: FileId) -> usize;

    /// Takes as many of the bytes as there is room for; the rest is offered again later.
    fn write(&mut self, of: FileId, bytes: &[u8]) -> usize;

    /// That was all of them.
    fn end(&mut self, of: FileId);

    /// There will be no more of them, and no file.
    fn abort(&mut self, of: FileId);

    /// The file's size once it is safe on the disk, or why it never will be.
    fn outcome(&mut self, of: FileId) -> Option<Result<u64, SinkError>>;
}
