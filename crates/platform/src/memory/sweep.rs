//! Page sweeps: ageing, and selection for compression or compaction.
//!
//! This is the clock algorithm with ages, which approximates LRU. A page's age is the number of sweeps that have found
//! it unused; it is kept in bits of its entry that the processor ignores.

use rayos_base::memory_settings::CompressionLevel;

pub(super) const ACCESSED: u64 = 1 << 5;
const AGE_SHIFT: u32 = 9;
const AGE_MAX: u64 = 7;
/// Marks a page that did not compress. Compression is not retried until the page has been accessed.
pub(super) const INCOMPRESSIBLE: u64 = 1 << 52;
/// Maximum pages scanned in one step of a sweep.
pub(super) const SCANNED_MAX: u64 = 8192;
pub(super) const BATCH_MAX: usize = 256;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SweepMode {
    /// Compresses the pages whose age is at least `age`.
    Compress { level: CompressionLevel, age: u64 },
    /// Moves pages into the highest free frames.
    Compact,
}

/// The result of one step of a sweep.
#[derive(Clone, Copy, Debug, Default)]
pub struct SweepProgress {
    /// The position at which the next step starts, or `None` if the sweep is complete.
    pub next: Option<u64>,
    pub scanned: u64,
    /// Number of pages compressed or moved.
    pub done: u64,
}

impl SweepMode {
    /// Returns the number of pages per step, which is chosen so that a step takes milliseconds.
    pub(super) const fn batch_size(self) -> usize {
        match self {
            Self::Compact
            | Self::Compress {
                level: CompressionLevel::Fast,
                ..
            } => BATCH_MAX,
            Self::Compress { .. } => BATCH_MAX / 16,
        }
    }
}

/// Returns the page table entry with its age updated, and whether the page should be compressed.
pub(super) fn age_entry(entry: u64, cold_age: u64) -> (u64, bool) {
    let (entry, age) = match entry & ACCESSED {
        0 => (entry, AGE_MAX.min((entry >> AGE_SHIFT & AGE_MAX) + 1)),
        _ => (entry & !(ACCESSED | INCOMPRESSIBLE), 0),
    };
    (
        entry & !(AGE_MAX << AGE_SHIFT) | age << AGE_SHIFT,
        age >= cold_age && entry & INCOMPRESSIBLE == 0,
    )
}
