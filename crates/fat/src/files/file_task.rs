//! Polled whole-file reads and writes for subsystems.

use super::{FileAction, FileRequest, Files};
use alloc::string::{String, ToString};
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
    ) -> Result<Self, String> {
        Self::start(files, path, action, Kind::Read(Vec::new(), max))
    }

    /// Replaces a file, or runs an action that needs no data.
    pub fn write(
        files: &mut Files,
        path: &str,
        action: FileAction,
        bytes: Vec<u8>,
    ) -> Result<Self, String> {
        Self::start(files, path, action, Kind::Write(bytes, 0))
    }

    fn start(
        files: &mut Files,
        path: &str,
        action: FileAction,
        kind: Kind,
    ) -> Result<Self, String> {
        let request = FileRequest::new(path, action).map_err(|error| error.to_string())?;
        let id = files.start(request, None)?;
        Ok(Self { id, kind })
    }

    pub fn abort(self, files: &mut Files) {
        files.cancel(self.id);
    }

    /// Returns the contents once a read is complete, or an empty vector once a write is durable.
    pub fn step(&mut self, files: &mut Files) -> Option<Result<Vec<u8>, String>> {
        let result = match &mut self.kind {
            Kind::Read(contents, max) => loop {
                match files.read(self.id) {
                    None => break Ok(core::mem::take(contents)),
                    Some(Err(error)) => break Err(error.as_str().into()),
                    Some(Ok(chunk)) if chunk.is_empty() => return None,
                    Some(Ok(chunk)) => {
                        let fits = contents.len() + chunk.len() <= *max;
                        if !fits || contents.try_grow(chunk.len()).is_err() {
                            break Err("the file is too large".into());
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
                let outcome = files.outcome(self.id)?;
                return Some(match outcome {
                    Ok(_) => Ok(Vec::new()),
                    Err(error) => Err(error.as_str().into()),
                });
            }
        };
        files.cancel(self.id);
        Some(result)
    }
}
