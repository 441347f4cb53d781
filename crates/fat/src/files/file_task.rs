//! Polled whole-file reads and writes for subsystems.

use super::{FileAction, FileError, FileRequest, Files};
use alloc::vec::Vec;
use rayos_base::file_sink::{FileId, FileSink};
use rayos_base::heap::TryGrow;

pub struct FileTask {
    id: FileId,
    kind: Kind,
}

enum Kind {
    /// The data read so far, and the maximum size.
    Read(Vec<u8>, usize),
    /// The data to write, and the number of bytes accepted so far.
    Write(Vec<u8>, usize),
}

impl FileTask {
    /// Reads a whole file or directory listing of at most `max` bytes.
    pub fn read(
        files: &mut Files,
        path: &str,
        action: FileAction,
        max: usize,
    ) -> Result<Self, FileError> {
        Self::start(files, path, action, Kind::Read(Vec::new(), max))
    }

    /// Replaces a file, or runs an action that needs no data.
    pub fn write(
        files: &mut Files,
        path: &str,
        action: FileAction,
        bytes: Vec<u8>,
    ) -> Result<Self, FileError> {
        Self::start(files, path, action, Kind::Write(bytes, 0))
    }

    fn start(
        files: &mut Files,
        path: &str,
        action: FileAction,
        kind: Kind,
    ) -> Result<Self, FileError> {
        let request = FileRequest::new(path, action)?;
        let id = files.start(request, None)?;
        Ok(Self { id, kind })
    }

    pub fn abort(self, files: &mut Files) {
        files.cancel(self.id);
    }

    /// Returns the contents once a read is complete, or an empty vector once a write is durable.
    pub fn step(&mut self, files: &mut Files) -> Option<Result<Vec<u8>, FileError>> {
        let result = match &mut self.kind {
            Kind::Read(contents, max) => loop {
                match files.read(self.id) {
                    None => break Ok(core::mem::take(contents)),
                    Some(Err(error)) => break Err(error),
                    Some(Ok(chunk)) if chunk.is_empty() => return None,
                    Some(Ok(chunk)) => {
                        let fits = contents.len() + chunk.len() <= *max;
                        if !fits || contents.try_grow(chunk.len()).is_err() {
                            break Err(FileError::TooLarge);
                        }
                        contents.extend_from_slice(&chunk);
                    }
                }
            },
            Kind::Write(bytes, taken) => {
                *taken += files.write(self.id, &bytes[*taken..]);
                if *taken == bytes.len() {
                    files.end(self.id);
                }
                return Some(files.write_result(self.id)?.map(|_| Vec::new()));
            }
        };
        files.cancel(self.id);
        Some(result)
    }
}
