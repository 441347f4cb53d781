//! Files whose contents come from elsewhere in the kernel, or go there.

use super::Files;
use alloc::vec::Vec;
use rayos_base::file_sink::{FileId, FileSink, SinkError};

impl FileSink for Files {
    fn room(&mut self, of: FileId) -> usize {
        self.work(of).map_or(0, |work| work.room())
    }

    fn take(&mut self, of: FileId, bytes: &[u8]) -> usize {
        let taken = self.work(of).map_or(0, |work| work.take(bytes));
        self.has_more |= taken > 0;
        taken
    }

    fn end(&mut self, of: FileId) {
        if let Some(work) = self.work(of) {
            work.end();
            self.has_more = true;
        }
    }

    fn give_up(&mut self, of: FileId) {
        self.forget(of);
    }

    fn outcome(&mut self, of: FileId) -> Option<Result<u64, SinkError>> {
        let work = self.work(of).filter(|work| !work.is_shown());
        let Some(work) = work else {
            return Some(Err(SinkError::cut_from("the file was given up")));
        };
        if !work.is_ended() {
            return None;
        }
        let outcome = match work.result {
            Ok(()) => Ok(work.size),
            Err(error) => Err(SinkError::format(format_args!("{error}"))),
        };
        work.abandon();
        self.drop_ended();
        Some(outcome)
    }
}

impl Files {
    /// What was read of a file since the last call, maybe nothing; `None` behind its end. The bell rings when there is
    /// more.
    pub fn read(&mut self, of: FileId) -> Option<Result<Vec<u8>, SinkError>> {
        let Some(work) = self.work(of) else {
            return Some(Err(SinkError::cut_from("the file was given up")));
        };
        if work.take_void() {
            return Some(Err(SinkError::cut_from(Self::CHANGED)));
        }
        if let Err(error) = work.result {
            return Some(Err(SinkError::format(format_args!("{error}"))));
        }
        if !work.has_answer() {
            return Some(Ok(Vec::new()));
        }
        let bytes = work.buffer.bytes()[..work.filled].to_vec();
        if bytes.is_empty() && work.is_ended() {
            return None;
        }
        work.on_shown(bytes.len());
        self.has_more = true;
        Some(Ok(bytes))
    }
}
