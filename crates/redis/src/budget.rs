//! Limits on the work and the memory growth of one log entry.
//!
//! Work is counted, not timed, so all replicas refuse the same commands.
//!
//! The dispatcher charges every command for its arguments, its reply and the data that it adds. A handler that does
//! more than that calls `Budget::charge` before it changes anything.
//!
//! These numbers decide what an entry does. Changing one needs a new entry version.

use crate::arguments::Arguments;
use crate::error::RedisError;
use crate::{STORE_WORK_BASE, STORE_WORK_MAX, STORE_WORK_SLICE};
use core::cell::Cell;

/// The first entry version subject to these limits. Older entries may already have been acknowledged, so they are
/// replayed without limits. `CrashGuard` handles any that crash the node.
pub(crate) const BOUNDED_VERSION: u8 = 5;

/// Work for a byte of a request or a reply.
pub(crate) const BYTE_WORK: usize = 8;
/// Work to step over an element.
pub(crate) const VISIT_WORK: usize = 8;
/// Work to look up or insert members in a tree, per byte of their quota size.
pub(crate) const TREE_WORK: usize = 4;
/// Any argument may be a key or a member to look up.
const ARGUMENT_WORK: usize = 256;

pub struct Budget {
    limit: usize,
    spent: Cell<usize>,
}

impl Default for Budget {
    fn default() -> Self {
        Self::new(STORE_WORK_BASE)
    }
}

impl Budget {
    pub(crate) const fn new(limit: usize) -> Self {
        Self {
            limit,
            spent: Cell::new(0),
        }
    }

    /// Allows four passes over all data, so that linear commands work on large values.
    pub(crate) fn for_entry(version: u8, data_bytes: u64) -> Self {
        Self::new(match version {
            BOUNDED_VERSION.. => {
                STORE_WORK_MAX.min(STORE_WORK_BASE + 4 * TREE_WORK * data_bytes as usize)
            }
            _ => usize::MAX,
        })
    }

    pub(crate) const fn spent(&self) -> usize {
        self.spent.get()
    }

    /// Whether the rest of a pipeline has to wait for another entry, so that other clients are not starved.
    pub(crate) const fn ends_pipeline(&self, version: u8) -> bool {
        version >= BOUNDED_VERSION && self.spent() > STORE_WORK_SLICE
    }

    /// Fails if less than `work` is left.
    pub const fn check(&self, work: usize) -> Result<(), RedisError> {
        if work > self.limit - self.spent() {
            return Err(RedisError::TooMuchWork);
        }
        Ok(())
    }

    /// Charges for work before it is done.
    pub(crate) fn charge(&self, work: usize) -> Result<(), RedisError> {
        self.check(work).map(|()| self.record(work))
    }

    /// Charges for work that is already done, which can fail only later commands.
    pub(crate) fn record(&self, work: usize) {
        self.spent
            .set(self.limit.min(self.spent().saturating_add(work)));
    }

    /// Charges for a finished command. `elements` is only the estimate of `RedisCommand::work`, so it costs at most one
    /// slice.
    pub(crate) fn record_command(&self, elements: usize, reply_bytes: usize) {
        self.record(STORE_WORK_SLICE.min(VISIT_WORK * elements) + BYTE_WORK * reply_bytes);
    }
}

pub(crate) fn request_work(args: Arguments<'_>) -> usize {
    ARGUMENT_WORK * args.len() + BYTE_WORK * args.size()
}

/// Estimates the bytes that the arguments take once they are stored. Short ones take far more than their length.
pub(crate) fn stored_bytes(args: Arguments<'_>) -> u64 {
    /// Half of the per-key overhead, since a key and its value are two arguments. Collection elements have less
    /// overhead.
    const ARGUMENT_BYTES: usize = 96;
    (args.size() + ARGUMENT_BYTES * args.len()) as u64
}

/// Hard limit on the data size, including the margin by which a write may overshoot the quota.
pub(crate) const fn hard_quota(version: u8, quota: u64) -> u64 {
    match version {
        BOUNDED_VERSION.. => quota.saturating_add(quota / 8),
        _ => u64::MAX,
    }
}
