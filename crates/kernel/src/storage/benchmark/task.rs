//! The timed loads that make up a disk benchmark.

use crate::storage::limits::DISK_BENCH_DEPTH_MAX;
use rayos_base::disk::{DiskOperation, SECTOR_BYTES};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct DiskBenchTask {
    pub name: &'static str,
    pub operation: DiskOperation,
    pub bytes: usize,
    pub is_random: bool,
    /// Number of requests kept in flight.
    pub depth: usize,
    /// Whether each write is flushed before the next one.
    pub is_synced: bool,
}

const SMALL: usize = 4 << 10;
/// The size of the largest request, in bytes.
pub(super) const LARGE_REQUEST_BYTES: usize = 128 << 10;

const fn task(
    name: &'static str,
    operation: DiskOperation,
    bytes: usize,
    is_random: bool,
    depth: usize,
) -> DiskBenchTask {
    DiskBenchTask {
        name,
        operation,
        bytes,
        is_random,
        depth,
        is_synced: false,
    }
}

const DEEP: usize = DISK_BENCH_DEPTH_MAX;

/// All benchmark tasks, in order. Sequential writes come first, to fill a thinly provisioned disk before it is read.
pub(super) const TASKS: [DiskBenchTask; 17] = {
    use DiskOperation::{Read, Write};
    [
        task("write-128k", Write, LARGE_REQUEST_BYTES, false, 1),
        task("write-128k", Write, LARGE_REQUEST_BYTES, false, DEEP),
        task("read-128k", Read, LARGE_REQUEST_BYTES, false, 1),
        task("read-128k", Read, LARGE_REQUEST_BYTES, false, DEEP),
        task("randread-128k", Read, LARGE_REQUEST_BYTES, true, 1),
        task("randread-128k", Read, LARGE_REQUEST_BYTES, true, DEEP),
        task("read-4k", Read, SMALL, false, 1),
        task("read-4k", Read, SMALL, false, DEEP),
        task("randread-4k", Read, SMALL, true, 1),
        task("randread-4k", Read, SMALL, true, DEEP),
        task("randwrite-128k", Write, LARGE_REQUEST_BYTES, true, 1),
        task("randwrite-128k", Write, LARGE_REQUEST_BYTES, true, DEEP),
        task("write-4k", Write, SMALL, false, 1),
        task("write-4k", Write, SMALL, false, DEEP),
        task("randwrite-4k", Write, SMALL, true, 1),
        task("randwrite-4k", Write, SMALL, true, DEEP),
        DiskBenchTask {
            is_synced: true,
            ..task("sync-write-4k", Write, SMALL, false, 1)
        },
    ]
};

/// The read-only loads.
pub(crate) const READ_LOAD_NAMES: &[&str] =
    &["read-128k", "randread-128k", "read-4k", "randread-4k"];

/// The names of the loads, in the order in which they run.
pub(crate) const LOAD_NAMES: &[&str] = &[
    "write-128k",
    "read-128k",
    "randread-128k",
    "read-4k",
    "randread-4k",
    "randwrite-128k",
    "write-4k",
    "randwrite-4k",
    "sync-write-4k",
];

impl DiskBenchTask {
    pub(super) const fn sectors(&self) -> u64 {
        (self.bytes / SECTOR_BYTES) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_load_has_a_name_that_can_be_asked_for() {
        assert!(TASKS.iter().all(|task| LOAD_NAMES.contains(&task.name)));
        for name in LOAD_NAMES {
            assert!(TASKS.iter().any(|task| task.name == *name), "{name}");
        }
        for task in TASKS {
            let is_read = task.operation == DiskOperation::Read;
            assert_eq!(
                READ_LOAD_NAMES.contains(&task.name),
                is_read,
                "{}",
                task.name
            );
        }
    }
}
