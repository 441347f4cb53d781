//! In-memory disks for tests; requests complete on demand.

use crate::limits::IO_REQUESTS_MAX;
use crate::{IoCompletion, IoError, IoMemory, IoRequest, SubmitIo};
use alloc::collections::VecDeque;
use alloc::vec;
use alloc::vec::Vec;
use rayos_base::buffer::Buffer;
use rayos_base::disk::{DiskError, DiskInfo, DiskOperation, SECTOR_BYTES};
use rayos_base::time::Instant;

#[derive(Default)]
pub struct RamDisks {
    pub disks: Vec<Vec<u8>>,
    /// The sectors per logical block that each disk reports; 1 for a disk without an entry.
    pub block_sectors: Vec<u64>,
    pub waiting: VecDeque<IoRequest>,
    /// Requests to these sectors fail.
    pub bad_sectors: Vec<u64>,
    /// Simulates disks without a write cache, which need no flushes.
    pub has_no_cache: bool,
    /// The executed requests, in order.
    pub done: Vec<(DiskOperation, u64, u64)>,
}

impl RamDisks {
    /// Creates disks of the given sizes in sectors.
    pub fn new(sectors: &[u64]) -> Self {
        let disk = |sectors: &u64| vec![0; *sectors as usize * SECTOR_BYTES];
        Self {
            disks: sectors.iter().map(disk).collect(),
            ..Self::default()
        }
    }

    /// Executes the oldest request.
    pub fn complete_next(&mut self) -> Option<IoCompletion> {
        let request = self.waiting.pop_front()?;
        Some(self.execute(request))
    }

    pub fn execute(&mut self, mut request: IoRequest) -> IoCompletion {
        let first = request.sector;
        let end = request.sector + request.sectors;
        self.done.push((request.operation, first, request.sectors));
        if let Some(sector) = self
            .bad_sectors
            .iter()
            .find(|bad| (first..end).contains(bad))
        {
            let result = Err(IoError::Disk(DiskError::Device { sector: *sector }));
            return IoCompletion { request, result };
        }
        let range = first as usize * SECTOR_BYTES..end as usize * SECTOR_BYTES;
        let disk = &mut self.disks[request.disk];
        match (request.operation, request.data.as_mut()) {
            (DiskOperation::Read, Some(data)) => {
                data.bytes_mut()[..range.len()].copy_from_slice(&disk[range]);
            }
            (DiskOperation::Write, Some(data)) => {
                let length = range.len();
                disk[range].copy_from_slice(&data.bytes()[..length]);
            }
            (DiskOperation::WriteZeroes | DiskOperation::Discard, _) => disk[range].fill(0),
            _ => {}
        }
        IoCompletion {
            request,
            result: Ok(()),
        }
    }
}

impl SubmitIo for RamDisks {
    fn facts(&self, disk: usize) -> Option<DiskInfo> {
        let sectors = (self.disks.get(disk)?.len() / SECTOR_BYTES) as u64;
        Some(DiskInfo {
            name: "disk0",
            sectors,
            block_sectors: self.block_sectors.get(disk).copied().unwrap_or(1),
            is_read_only: false,
            has_write_cache: !self.has_no_cache,
            can_discard: true,
            can_write_zeroes: true,
            requests_max: 64,
            segments_max: 1,
            transfer_bytes_max: 1 << 20,
            starts: 1,
        })
    }

    fn space(&self, _: usize) -> usize {
        IO_REQUESTS_MAX - self.waiting.len()
    }

    fn submit(&mut self, _: Instant, request: IoRequest) -> Result<(), (IoError, IoRequest)> {
        let Some(facts) = self.facts(request.disk) else {
            return Err((IoError::NoDisk, request));
        };
        if self.waiting.len() == IO_REQUESTS_MAX {
            return Err((IoError::Full, request));
        }
        if request.sector + request.sectors > facts.sectors {
            let sector = request.sector;
            return Err((IoError::Disk(DiskError::OutOfRange { sector }), request));
        }
        self.waiting.push_back(request);
        Ok(())
    }
}

impl IoMemory for RamDisks {
    fn take_buffer(&mut self, bytes: usize) -> Option<Buffer> {
        Some(Buffer::new(vec![0xa5; bytes].leak(), 0))
    }
}
