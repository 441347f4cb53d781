//! Read-only steps: listing directories and reading files.
//!
//! Output is streamed: whenever the buffer is full, the operation waits until the caller has consumed it.

use super::{FatContext, FileOperation, Phase};
use crate::files::listing;
use crate::files::request::FileAction;
use crate::{FatAbort, FatEntry, FatReader};
use rayos_base::digest::Hasher;
use rayos_base::disk::SECTOR_BYTES;

/// File chunks or directory entries handled per step.
pub(crate) const CHUNKS_PER_STEP: usize = 64;
/// The largest chunk: a sector of a file, or an entry with the longest name.
pub(crate) const CHUNK_BYTES_MAX: usize = 1024;

impl FileOperation {
    /// Whether the output is delivered in chunks.
    pub(crate) const fn streams_output(&self) -> bool {
        matches!(
            self.request.action,
            FileAction::List | FileAction::Show | FileAction::Send
        )
    }

    /// Whether the caller must consume output before another chunk fits.
    pub(crate) const fn is_full(&self) -> bool {
        self.buffer.capacity() - self.filled < CHUNK_BYTES_MAX
    }

    /// Drops the first `bytes` of output, which the caller has consumed.
    pub(crate) fn consume_output(&mut self, bytes: usize) {
        self.buffer.bytes_mut().copy_within(bytes..self.filled, 0);
        self.filled -= bytes;
        self.has_shown = true;
    }

    /// Ends the operation because no more output is wanted.
    pub(crate) fn stop_output(&mut self) {
        self.phase = Phase::Ended;
        self.filled = 0;
    }

    /// Returns and clears the flag that earlier output is stale and will be sent again.
    pub(crate) const fn take_stale(&mut self) -> bool {
        core::mem::replace(&mut self.is_output_stale, false)
    }

    pub(super) const fn restart_output(&mut self) {
        self.filled = 0;
        self.is_output_stale = self.has_shown;
        self.has_shown = false;
    }

    /// Adds an entry to the listing.
    pub(super) fn push_entry(&mut self, item: &FatEntry) {
        if let Some(end) = listing::push(self.buffer.bytes_mut(), self.filled, item) {
            self.filled = end;
        }
    }

    /// Starts reading, or resumes if only other files have changed. A replacement is always detected: to get its old
    /// clusters back, the file would have to be replaced twice between two steps, which cannot happen.
    pub(super) fn begin_reading(&mut self, item: &FatEntry) -> Phase {
        let paused = self.paused.take();
        if let Some(reading) = paused.filter(|reading| reading.is_reading(item)) {
            return Phase::Reading(reading);
        }
        self.restart_output();
        self.hasher = Hasher::default();
        self.size = u64::from(item.size);
        Phase::Reading(FatReader::new(item.first, item.size))
    }

    pub(super) fn list(&mut self, cx: &mut FatContext<'_>) -> Result<(), FatAbort> {
        for _ in 0..CHUNKS_PER_STEP {
            let is_full = self.is_full();
            let Phase::Listing(walk) = &mut self.phase else {
                return Ok(());
            };
            if is_full {
                return Ok(());
            }
            match walk.next(cx.sectors, cx.geometry)? {
                Some(item) => self.push_entry(&item),
                None => self.phase = Phase::Ended,
            }
        }
        Ok(())
    }

    pub(super) fn read(&mut self, cx: &mut FatContext<'_>) -> Result<(), FatAbort> {
        for _ in 0..CHUNKS_PER_STEP {
            let Phase::Reading(reading) = &mut self.phase else {
                return Ok(());
            };
            let (buffer, filled) = (&mut self.buffer, &mut self.filled);
            let (is_sum, hasher) = (self.request.action == FileAction::Sum, &mut self.hasher);
            let has_space = is_sum || *filled + SECTOR_BYTES <= buffer.capacity();
            let has_more = (has_space || reading.is_at_end())
                && reading.next(cx.sectors, cx.geometry, &mut |chunk| {
                    if is_sum {
                        return hasher.update(chunk);
                    }
                    let free = &mut buffer.bytes_mut()[*filled..];
                    let count = free.len().min(chunk.len());
                    free[..count].copy_from_slice(&chunk[..count]);
                    *filled += count;
                })?;
            if has_more {
                continue;
            }
            let is_done = reading.is_done();
            match self.request.action {
                FileAction::Copy { .. } => self.begin_writing(),
                // The caller must consume the buffer first.
                FileAction::Show | FileAction::Send if !is_done => {}
                _ => self.phase = Phase::Ended,
            }
            return Ok(());
        }
        Ok(())
    }
}
