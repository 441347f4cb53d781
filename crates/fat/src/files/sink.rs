//! Streams file contents to and from other parts of the kernel.

use super::{FileError, Files};
use alloc::vec::Vec;
use rayos_base::file_sink::{FileId, FileSink, SinkError};

impl FileSink for Files {
    fn write_space(&mut self, id: FileId) -> usize {
        self.operation(id)
            .map_or(0, |operation| operation.free_space())
    }

    fn write(&mut self, id: FileId, bytes: &[u8]) -> usize {
        let taken = self
            .operation(id)
            .map_or(0, |operation| operation.push_input(bytes));
        self.has_more |= taken > 0;
        taken
    }

    fn end(&mut self, id: FileId) {
        if let Some(operation) = self.operation(id) {
            operation.end_input();
            self.has_more = true;
        }
    }

    fn abort(&mut self, id: FileId) {
        self.cancel(id);
    }

    fn outcome(&mut self, id: FileId) -> Option<Result<u64, SinkError>> {
        let result = self.write_result(id)?;
        Some(result.map_err(|error| SinkError::format(format_args!("{error}"))))
    }
}

impl Files {
    /// Returns the file's size once it is durable, or the error; `None` while pending.
    pub fn write_result(&mut self, id: FileId) -> Option<Result<u64, FileError>> {
        let operation = self
            .operation(id)
            .filter(|operation| !operation.streams_output());
        let Some(operation) = operation else {
            return Some(Err(FileError::NotOpen));
        };
        if !operation.is_ended() {
            return None;
        }
        let outcome = operation.result.map(|()| operation.size);
        operation.abandon();
        self.drop_ended();
        Some(outcome)
    }

    /// Returns the bytes read since the last call, possibly none; `None` at the end of the file. The caller is notified
    /// when there are more.
    pub fn read(&mut self, id: FileId) -> Option<Result<Vec<u8>, FileError>> {
        let Some(operation) = self.operation(id) else {
            return Some(Err(FileError::NotOpen));
        };
        if operation.take_stale() {
            return Some(Err(FileError::Changed));
        }
        if let Err(error) = operation.result {
            return Some(Err(error));
        }
        if !operation.needs_caller() {
            return Some(Ok(Vec::new()));
        }
        let bytes = operation.buffer.bytes()[..operation.filled].to_vec();
        if bytes.is_empty() && operation.is_ended() {
            return None;
        }
        operation.consume_output(bytes.len());
        self.has_more = true;
        Some(Ok(bytes))
    }
}
