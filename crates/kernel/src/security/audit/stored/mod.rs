//! The trail as stored on disk: its records, and their verification.
//!
//! This module does no I/O. A record is either the start of a run of entries, which says
//! where the run continues from, or an entry with the hash after it.

mod check;
mod record;
#[cfg(test)]
mod tests;

pub use check::{StoredTrailCheck, StoredTrailFinding, StoredTrailSummary};
pub use record::{EntryBytes, RecordBytes, TrailRecord, encode_entry, encode_start};

use super::entry::ChainLink;

/// Whether the run that starts at `from` belongs to the same boot as the run that ended at `before`. Entries between
/// them may be missing.
fn is_same_boot(from: &TrailPosition, before: Option<&TrailPosition>) -> bool {
    before.is_some_and(|before| before.boot == from.boot)
}

/// A point in the trail of a boot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TrailPosition {
    /// Counts from 1; 0 if the number of the boot was dropped from the log.
    pub boot: u64,
    pub link: ChainLink,
}
