//! A read-only disk that the engines can write to.
//!
//! A log repairs itself when it is opened, and a pool replays its intents. Such writes go to an *overlay* in memory.
//! Requests complete at once, and time passes only when an engine waits for it.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io::{self, ErrorKind, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use rayos_base::buffer::Buffer;
use rayos_base::disk::{DiskError, DiskInfo, DiskOperation, SECTOR_BYTES};
use rayos_base::time::Instant;
use rayos_block::limits::{IO_MERGED_BYTES_MAX, IO_REQUESTS_MAX};
use rayos_block::xts::Xts;
use rayos_block::{IoCompletion, IoError, IoMemory, IoRequest, SubmitIo};

use crate::Result;

/// The overlay may hold so many sectors, and a part of the disk's. Only the rebuild of a space map comes close.
const OVERLAY_SECTORS: u64 = 1 << 18;
const OVERLAY_DIVISOR: u64 = 512;
const STEPS_MIN: u64 = 1024;

type DiskResult = std::result::Result<(), DiskError>;

/// The bytes of a disk.
pub trait DiskSource {
    fn size_bytes(&self) -> io::Result<u64>;
    fn read(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()>;
}

impl DiskSource for File {
    /// The metadata of a block device has no size.
    fn size_bytes(&self) -> io::Result<u64> {
        Seek::seek(&mut &*self, SeekFrom::End(0))
    }

    fn read(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.read_exact_at(bytes, offset)
    }
}

impl DiskSource for Vec<u8> {
    fn size_bytes(&self) -> io::Result<u64> {
        Ok(self.len() as u64)
    }

    fn read(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        let stored = self.get(offset as usize..offset as usize + bytes.len());
        bytes.copy_from_slice(stored.ok_or(ErrorKind::UnexpectedEof)?);
        Ok(())
    }
}

pub(super) struct Device {
    source: Box<dyn DiskSource>,
    pub sectors: u64,
    /// The sectors in a logical block, on which the partition table depends.
    pub block_sectors: u64,
    /// Set once the partition table and the key slots have been read, which are plain.
    pub cipher: Option<Arc<Xts>>,
    /// The plaintext of the written sectors.
    overlay: BTreeMap<u64, Box<[u8]>>,
    completions: VecDeque<IoCompletion>,
    pub now: Instant,
}

/// What `Device::run` needs of a state machine.
pub(super) trait Engine {
    fn step(&mut self, device: &mut Device);
    fn on_done(&mut self, done: IoCompletion, device: &mut Device);
    fn next_deadline(&self) -> Option<Instant>;
}

impl Device {
    pub(super) fn new(source: Box<dyn DiskSource>) -> Result<Self> {
        Ok(Self {
            sectors: source.size_bytes()? / SECTOR_BYTES as u64,
            source,
            block_sectors: 1,
            cipher: None,
            overlay: BTreeMap::new(),
            completions: VecDeque::new(),
            now: Instant::ZERO,
        })
    }

    /// Steps `engine` until `poll` has a result. No request is in flight afterwards.
    pub(super) fn run<E: Engine, T>(
        &mut self,
        engine: &mut E,
        mut poll: impl FnMut(&mut E) -> Option<T>,
    ) -> Result<T> {
        // Nothing that is honest takes several steps for each sector.
        for _ in 0..STEPS_MIN + 4 * self.sectors {
            if let Some(result) = poll(engine) {
                return Ok(result);
            }
            engine.step(self);
            if self.completions.is_empty() {
                self.now = self.now.max(engine.next_deadline().unwrap_or(self.now));
            }
            while let Some(done) = self.completions.pop_front() {
                engine.on_done(done, self);
            }
        }
        Err("the disk's structures contradict each other; reading them does not end".into())
    }

    fn execute(&mut self, request: &mut IoRequest) -> DiskResult {
        let sector = request.sector;
        let end = sector.saturating_add(request.sectors);
        if end > self.sectors {
            return Err(DiskError::OutOfRange { sector });
        }
        let buffer = request.data.as_mut().map(Buffer::bytes_mut);
        let bytes = buffer.and_then(|it| it.get_mut(..request.sectors as usize * SECTOR_BYTES));

        match (request.operation, bytes) {
            (DiskOperation::Flush, _) => Ok(()),
            (DiskOperation::Read, Some(bytes)) => self.read(sector, bytes),
            (DiskOperation::Write, Some(bytes)) => self.write(sector, bytes),
            _ => Err(DiskError::Unsupported),
        }
    }

    fn read(&self, first: u64, bytes: &mut [u8]) -> DiskResult {
        let count = bytes.len() / SECTOR_BYTES;
        let written = self.overlay.range(first..first + count as u64);

        // An engine expects a bad sector to be readable once it has rewritten it.
        if written.clone().count() < count {
            let read = self.source.read(first * SECTOR_BYTES as u64, bytes);
            read.map_err(|_| DiskError::Device { sector: first })?;
            if let Some(cipher) = &self.cipher {
                cipher.decrypt(first, bytes);
            }
        }
        for (sector, data) in written {
            let offset = (sector - first) as usize * SECTOR_BYTES;
            bytes[offset..][..SECTOR_BYTES].copy_from_slice(data);
        }
        Ok(())
    }

    fn write(&mut self, first: u64, bytes: &[u8]) -> DiskResult {
        if self.overlay.len() as u64 > OVERLAY_SECTORS + self.sectors / OVERLAY_DIVISOR {
            return Err(DiskError::ReadOnly);
        }
        let sectors = bytes.chunks(SECTOR_BYTES).map(Box::from);
        self.overlay.extend((first..).zip(sectors));
        Ok(())
    }
}

impl SubmitIo for Device {
    fn facts(&self, disk: usize) -> Option<DiskInfo> {
        (disk == 0).then_some(DiskInfo {
            name: "disk0",
            sectors: self.sectors,
            block_sectors: self.block_sectors,
            // This keeps the probe from extending the partitions of a disk that was copied to a larger one.
            is_read_only: true,
            has_write_cache: false,
            can_discard: false,
            can_write_zeroes: false,
            requests_max: IO_REQUESTS_MAX,
            segments_max: 1,
            transfer_bytes_max: IO_MERGED_BYTES_MAX,
            starts: 1,
        })
    }

    fn space(&self, _: usize) -> usize {
        IO_REQUESTS_MAX
    }

    fn submit(
        &mut self,
        _: Instant,
        mut request: IoRequest,
    ) -> std::result::Result<(), (IoError, IoRequest)> {
        let result = self.execute(&mut request).map_err(IoError::Disk);
        self.completions.push_back(IoCompletion { request, result });
        Ok(())
    }
}

/// Buffers have a static lifetime and cannot be freed. So they are reused, for callers that open many disks.
pub struct Buffers;

thread_local!(static SPARE_BUFFERS: RefCell<Vec<Buffer>> = const { RefCell::new(Vec::new()) });

impl Buffers {
    pub(super) fn take(bytes: usize) -> Buffer {
        let spare = SPARE_BUFFERS.with_borrow_mut(|spare| {
            let index = spare.iter().rposition(|it| it.capacity() == bytes)?;
            Some(spare.swap_remove(index))
        });
        spare.unwrap_or_else(|| Buffer::new(vec![0; bytes].leak(), 0))
    }

    pub fn release(buffer: Buffer) {
        SPARE_BUFFERS.with_borrow_mut(|spare| spare.push(buffer));
    }
}

impl IoMemory for Buffers {
    fn take_buffer(&mut self, bytes: usize) -> Option<Buffer> {
        Some(Self::take(bytes))
    }
}
