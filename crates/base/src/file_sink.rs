//! Streams data from elsewhere in the kernel into a file.
//!
//! The producer and the file system are sibling subsystems that do not depend on each other; the kernel connects them
//! through this trait.

use crate::fixed::Text;

/// Why the file was not written.
pub type SinkError = Text<160>;

/// Identifies a file that is being written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FileId(pub u64);

/// A destination for data that is streamed into files.
pub trait FileSink {
    /// The number of bytes that `write` currently accepts. Space is freed as data reaches the disk.
    fn write_space(&mut self, of: FileId) -> usize;

    /// Writes as many bytes as fit and returns their number; the caller retries the rest later.
    fn write(&mut self, of: FileId, bytes: &[u8]) -> usize;

    /// Marks the end of the data.
    fn end(&mut self, of: FileId);

    /// Abandons the write; no file is created.
    fn abort(&mut self, of: FileId);

    /// Returns the file's size once the file is durable, or the error if writing failed. Returns `None` until then.
    fn outcome(&mut self, of: FileId) -> Option<Result<u64, SinkError>>;
}
