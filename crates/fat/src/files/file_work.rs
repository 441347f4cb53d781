//! A file that a subsystem reads or writes, a piece in each step.

use super::{Act, Files, Wish};
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::file_sink::{FileId, FileSink};
use rayos_base::heap::TryGrow;

pub struct FileWork {
    id: FileId,
    kind: Kind,
}

enum Kind {
    /// What has come, and how much may.
    Read(Vec<u8>, usize),
    /// What is to be written, and how much of it was taken.
    Write(Vec<u8>, usize),
}

impl FileWork {
    /// Reads a whole file or directory, if it has at most so many bytes.
    pub fn read(files: &mut Files, path: &str, act: Act, most: usize) -> Result<Self, String> {
        Self::start(files, path, act, Kind::Read(Vec::new(), most))
    }

    /// Replaces a file, or does something that needs no bytes.
    pub fn write(files: &mut Files, path: &str, act: Act, bytes: Vec<u8>) -> Result<Self, String> {
        Self::start(files, path, act, Kind::Write(bytes, 0))
    }

    fn start(files: &mut Files, path: &str, act: Act, kind: Kind) -> Result<Self, String> {
        let wish = Wish::new(path, act).map_err(|error| error.to_string())?;
        let id = files.start(wish, None)?;
        Ok(Self { id, kind })
    }

    pub fn give_up(self, files: &mut Files) {
        files.forget(self.id);
    }

    /// What was read, once it is whole, or nothing, once what was written is safe.
    pub fn step(&mut self, files: &mut Files) -> Option<Result<Vec<u8>, String>> {
        let result = match &mut self.kind {
            Kind::Read(whole, most) => loop {
                match files.read(self.id) {
                    None => break Ok(core::mem::take(whole)),
                    Some(Err(error)) => break Err(error.as_str().into()),
                    Some(Ok(piece)) if piece.is_empty() => return None,
                    Some(Ok(piece)) => {
                        let fits = whole.len() + piece.len() <= *most;
                        if !fits || whole.try_grow(piece.len()).is_err() {
                            break Err("the file is too large".into());
                        }
                        whole.extend_from_slice(&piece);
                    }
                }
            },
            Kind::Write(bytes, taken) => {
                *taken += files.take(self.id, &bytes[*taken..]);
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
        files.forget(self.id);
        Some(result)
    }
}
