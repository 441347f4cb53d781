//! Standard input and output of a program that handles one HTTP request.
//!
//! Limits: `OUTPUT_BYTES_MAX`.

use crate::errno::Errno;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use rayos_base::heap::TryGrow;

const OUTPUT_BYTES_MAX: usize = 1 << 20;

pub struct CgiExchange {
    /// The unread part of the request body; empty if the program is not a handler.
    pub input: VecDeque<u8>,
    /// `None` once a write has failed, so that a partial response is never sent as complete.
    pub output: Option<Vec<u8>>,
    /// Memory that the container has left for the output.
    pub output_budget_bytes: usize,
    /// Requests that the kernel has not counted yet.
    pub answered: u64,
    pub failed: u64,
}

impl CgiExchange {
    pub(crate) const EMPTY: Self = Self {
        input: VecDeque::new(),
        output: Some(Vec::new()),
        output_budget_bytes: 0,
        answered: 0,
        failed: 0,
    };

    pub(crate) fn read(&mut self, into: &mut [u8]) -> usize {
        let rest = self.input.make_contiguous();
        let count = rest.len().min(into.len());
        into[..count].copy_from_slice(&rest[..count]);
        self.input.drain(..count);
        count
    }

    pub(crate) fn write(&mut self, bytes: &[u8]) -> Result<usize, Errno> {
        let (count, max_bytes) = (bytes.len(), self.output_budget_bytes.min(OUTPUT_BYTES_MAX));
        self.output
            .take_if(|it| it.len() + count > max_bytes || it.try_grow(count).is_err());
        let output = self.output.as_mut().ok_or(Errno::FileTooBig)?;
        output.extend_from_slice(bytes);
        Ok(count)
    }
}
