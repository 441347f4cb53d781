//! Raw disk commands on single sectors, and their output.

use alloc::boxed::Box;
use core::fmt;
use rayos_base::disk::{DiskInfo, DiskOperation, SECTOR_BYTES};
use rayos_base::limits::DISK_ERRAND_BYTES;
use rayos_base::report::Report;
use rayos_base::report::{ByteCount, dump_from};
use rayos_base::time::Duration;
use rayos_block::overwrite::OverwritePermit;

/// Maximum number of sectors that one command reads.
pub const SECTORS_MAX: u64 = (DISK_ERRAND_BYTES / SECTOR_BYTES) as u64;
/// Long enough for any disk, even one that has to spin up first.
pub const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RawDiskCommand {
    /// The disk's index.
    pub disk: usize,
    pub action: RawDiskAction,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RawDiskAction {
    Read {
        sector: u64,
        sectors: u64,
    },
    /// The text, padded with zeroes to one sector.
    Write {
        sector: u64,
        text: Box<str>,
        permission: OverwritePermit,
    },
    /// Writes part of a kernel slot, or the boot state.
    Update {
        sector: u64,
        bytes: Box<[u8]>,
    },
    Flush,
    Zero {
        sector: u64,
        sectors: u64,
        permission: OverwritePermit,
    },
    Discard {
        sector: u64,
        sectors: u64,
        permission: OverwritePermit,
    },
}

/// Displays as "sector N" or "sectors N to M".
struct SectorSpan {
    first: u64,
    count: u64,
}

impl RawDiskAction {
    /// The permission that the disk queue requires for a write.
    pub const fn permission(&self) -> Option<OverwritePermit> {
        match self {
            Self::Read { .. } | Self::Update { .. } | Self::Flush => None,
            Self::Write { permission, .. }
            | Self::Zero { permission, .. }
            | Self::Discard { permission, .. } => Some(*permission),
        }
    }

    /// The data of a write, stored from the start of its first sector.
    pub fn bytes(&self) -> Option<&[u8]> {
        match self {
            Self::Write { text, .. } => Some(text.as_bytes()),
            Self::Update { bytes, .. } => Some(bytes),
            _ => None,
        }
    }

    /// The operation, the first sector and the number of sectors.
    pub const fn request(&self) -> (DiskOperation, u64, u64) {
        match *self {
            Self::Read { sector, sectors } => (DiskOperation::Read, sector, sectors),
            Self::Write { sector, .. } => (DiskOperation::Write, sector, 1),
            Self::Update { sector, ref bytes } => (
                DiskOperation::Write,
                sector,
                bytes.len().div_ceil(SECTOR_BYTES) as u64,
            ),
            Self::Flush => (DiskOperation::Flush, 0, 0),
            Self::Zero {
                sector, sectors, ..
            } => (DiskOperation::WriteZeroes, sector, sectors),
            Self::Discard {
                sector, sectors, ..
            } => (DiskOperation::Discard, sector, sectors),
        }
    }

    pub fn report(&self, facts: &DiskInfo, bytes: &[u8], report: &mut Report) {
        let name = facts.name;
        let (_, first, count) = self.request();
        let sectors = SectorSpan { first, count };
        match self {
            Self::Read { .. } => {
                report
                    .fields("")
                    .text("disk", name)
                    .count("sector", first)
                    .count("sectors", count);
                dump_from(0, bytes, report);
            }
            Self::Write { text, .. } => done(
                report,
                format_args!(
                    "wrote {} to {sectors} of {name}; run disk flush {name} to make them durable",
                    ByteCount(text.len() as u64)
                ),
            ),
            Self::Update { .. } => done(report, format_args!("wrote {sectors} of {name}")),
            Self::Flush => done(report, format_args!("flushed the write cache of {name}")),
            Self::Zero { .. } => done(report, format_args!("zeroed {sectors} of {name}")),
            Self::Discard { .. } => done(report, format_args!("discarded {sectors} of {name}")),
        }
    }
}

impl fmt::Display for SectorSpan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let last = self.first.saturating_add(self.count.saturating_sub(1));
        match self.count {
            0 | 1 => write!(f, "sector {}", self.first),
            _ => write!(f, "sectors {} to {last}", self.first),
        }
    }
}

fn done(report: &mut Report, text: fmt::Arguments<'_>) {
    report.text("").line(text);
}
