//! Disks with power cuts: unflushed sectors are lost or torn.

use crate::{BLOCK_BYTES, BLOCK_SECTORS};
use rayos_base::buffer::Buffer;
use rayos_base::disk::{DiskError, DiskInfo, DiskOperation, SECTOR_BYTES};
use rayos_base::prng::Prng;
use rayos_base::time::Instant;
use rayos_block::{IoCompletion, IoError, IoMemory, IoRequest, SubmitIo};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::vec::Vec;

const REQUESTS_MAX: usize = 24;

#[derive(Clone, Default)]
pub(crate) struct Image {
    pub sectors: u64,
    /// The contents that reads return.
    pub bytes: Vec<u8>,
    /// The blocks beyond `bytes` that were written. Clones share them.
    sparse: BTreeMap<u64, Rc<[u8; BLOCK_BYTES]>>,
    /// All versions of each sector written since the last flush.
    unflushed: BTreeMap<u64, Vec<[u8; SECTOR_BYTES]>>,
    pub bad_sectors: Vec<u64>,
    pub is_gone: bool,
    pub lacks_discard: bool,
    /// The number of blocks that were discarded.
    pub discarded: u64,
}

#[derive(Default)]
pub(crate) struct Disks {
    pub images: Vec<Image>,
    pub waiting: VecDeque<IoRequest>,
    pub spare: Vec<Buffer>,
    pub transfer_bytes_max: usize,
    /// The numbers of reads, writes and flushes.
    pub executed: [u64; 3],
}

impl Image {
    pub(crate) fn new(sectors: u64) -> Self {
        Self {
            bytes: std::vec![0; sectors as usize * SECTOR_BYTES],
            ..Self::sparse(sectors)
        }
    }

    pub(crate) fn sparse(sectors: u64) -> Self {
        Self {
            sectors,
            ..Self::default()
        }
    }

    /// Returns the block that begins at `sector`.
    pub(crate) fn block(&self, sector: u64) -> &[u8] {
        let at = sector as usize * SECTOR_BYTES;
        let sparse = || self.sparse.get(&(sector / BLOCK_SECTORS)).map(|it| &it[..]);
        let found = self.bytes.get(at..at + BLOCK_BYTES).or_else(sparse);
        found.unwrap_or(&[0; BLOCK_BYTES])
    }

    pub(crate) fn sector_mut(&mut self, sector: u64) -> &mut [u8; SECTOR_BYTES] {
        if let Some(bytes) = self.bytes.as_chunks_mut().0.get_mut(sector as usize) {
            return bytes;
        }
        let block = self.sparse.entry(sector / BLOCK_SECTORS);
        let block = Rc::make_mut(block.or_insert_with(|| Rc::new([0; BLOCK_BYTES])));
        &mut block.as_chunks_mut().0[(sector % BLOCK_SECTORS) as usize]
    }

    fn write(&mut self, first: u64, data: &[u8]) {
        // So zeroes take no memory in a sparse image.
        let mut blocks = (first..)
            .step_by(BLOCK_SECTORS as usize)
            .zip(data.chunks(BLOCK_BYTES));
        if blocks.all(|(sector, bytes)| self.block(sector) == bytes) {
            return;
        }
        for (sector, bytes) in (first..).zip(data.as_chunks().0) {
            let before = core::mem::replace(self.sector_mut(sector), *bytes);
            let versions = self.unflushed.entry(sector);
            versions.or_insert_with(|| [before].into()).push(*bytes);
        }
    }

    /// Destroys the contents of the blocks.
    fn discard(&mut self, request: &IoRequest) {
        assert!(!self.lacks_discard);
        for at in (0..request.sectors).step_by(BLOCK_SECTORS as usize) {
            self.write(request.sector + at, &[0xdd; SECTOR_BYTES]);
            self.discarded += 1;
        }
    }

    /// Simulates a power cut: each unflushed sector independently keeps one of its versions.
    pub(crate) fn cut(&mut self, prng: &mut Prng) {
        for (sector, versions) in core::mem::take(&mut self.unflushed) {
            *self.sector_mut(sector) = versions[prng.below(versions.len() as u64) as usize];
        }
    }
}

impl Disks {
    pub(crate) fn new(images: Vec<Image>) -> Self {
        Self {
            images,
            transfer_bytes_max: 1 << 20,
            ..Self::default()
        }
    }

    /// Returns the disk images as they would be if the power were cut now. Writes in flight may or may not be applied.
    pub(crate) fn after_cut(&self, prng: &mut Prng) -> Vec<Image> {
        let mut images = self.images.clone();
        for request in &self.waiting {
            if let (DiskOperation::Write, Some(data)) = (request.operation, &request.data) {
                let bytes = request.sectors as usize * SECTOR_BYTES;
                images[request.disk].write(request.sector, &data.bytes()[..bytes]);
            } else if request.operation == DiskOperation::Discard {
                images[request.disk].discard(request);
            }
        }
        images.iter_mut().for_each(|image| image.cut(prng));
        images
    }

    /// Executes the waiting request at `index`.
    pub(crate) fn execute(&mut self, index: usize) -> Option<IoCompletion> {
        let mut request = self.waiting.remove(index)?;
        let image = &mut self.images[request.disk];
        let first = request.sector;
        let end = request.sector + request.sectors;

        if image.is_gone {
            let result = Err(IoError::Disk(DiskError::Gone));
            return Some(IoCompletion { request, result });
        }
        let mut bad = image.bad_sectors.iter();
        if let Some(sector) = bad.find(|bad| (first..end).contains(bad)) {
            let result = Err(IoError::Disk(DiskError::Device { sector: *sector }));
            return Some(IoCompletion { request, result });
        }

        let bytes = request.sectors as usize * SECTOR_BYTES;
        match (request.operation, request.data.as_mut()) {
            (DiskOperation::Read, Some(data)) => {
                let blocks = data.bytes_mut()[..bytes].chunks_mut(BLOCK_BYTES);
                for (at, block) in (0..).zip(blocks) {
                    block.copy_from_slice(image.block(first + at * BLOCK_SECTORS));
                }
                self.executed[0] += 1;
            }
            (DiskOperation::Write, Some(data)) => {
                image.write(first, &data.bytes()[..bytes]);
                self.executed[1] += 1;
            }
            (DiskOperation::Flush, _) => {
                image.unflushed.clear();
                self.executed[2] += 1;
            }
            (DiskOperation::Discard, _) => image.discard(&request),
            _ => panic!("the volumes ask for reads, writes, flushes and discards only"),
        }

        Some(IoCompletion {
            request,
            result: Ok(()),
        })
    }
}

impl SubmitIo for Disks {
    fn facts(&self, disk: usize) -> Option<DiskInfo> {
        let sectors = self.images.get(disk)?.sectors;
        Some(DiskInfo {
            name: "disk0",
            sectors,
            block_sectors: 1,
            is_read_only: false,
            has_write_cache: true,
            can_discard: !self.images[disk].lacks_discard,
            can_write_zeroes: false,
            requests_max: REQUESTS_MAX,
            segments_max: 1,
            transfer_bytes_max: self.transfer_bytes_max,
            starts: 1,
        })
    }

    fn space(&self, _: usize) -> usize {
        REQUESTS_MAX - self.waiting.len()
    }

    fn submit(&mut self, _: Instant, request: IoRequest) -> Result<(), (IoError, IoRequest)> {
        assert!(self.waiting.len() < REQUESTS_MAX, "space was not looked at");
        let facts = self.facts(request.disk).expect("there is such a disk");
        assert!(request.sector + request.sectors <= facts.sectors);
        let bytes = request.sectors as usize * SECTOR_BYTES;
        assert!(request.data.is_none() || bytes <= self.transfer_bytes_max);
        self.waiting.push_back(request);
        Ok(())
    }
}

impl IoMemory for Disks {
    fn take_buffer(&mut self, bytes: usize) -> Option<Buffer> {
        let fits = |buffer: &Buffer| buffer.capacity() == bytes;
        match self.spare.iter().position(fits) {
            Some(at) => Some(self.spare.swap_remove(at)),
            None => Some(Buffer::new(std::vec![0xa5; bytes].leak(), 0)),
        }
    }
}
