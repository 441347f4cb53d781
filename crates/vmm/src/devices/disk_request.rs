//! Requests to a guest's disk (virtio 1.2, 5.2.6), split into transfers.
//!
//! Data is copied once, because the guest must not be able to change it while the volume checksums it.

use super::virtio::{DescriptorChain, GuestTransport};
use alloc::rc::Rc;
use alloc::vec::Vec;
use core::cell::Cell;
use core::ops::Range;
use rayos_platform::memory::guest::GuestMemory;
use rayos_volumes::limits::VOLUME_REQUEST_BLOCKS_MAX;
use rayos_volumes::{BLOCK_BYTES, BLOCK_SECTORS, VolumeOperation};

/// `SIZE_MAX`, `SEG_MAX`, `BLK_SIZE`, `FLUSH` and `TOPOLOGY`. Writable disks also have `DISCARD`.
pub(crate) const FEATURES: u64 = 1 << 1 | 1 << 2 | 1 << 6 | FLUSH | 1 << 10;
pub const READ_ONLY: u64 = 1 << 5;
const FLUSH: u64 = 1 << 9;
pub const DISCARD: u64 = 1 << 13;
/// Served as a discard, so only for a disk whose discards are never skipped. Linux zeroes partial blocks itself.
pub const WRITE_ZEROES: u64 = 1 << 14;

pub const SECTOR_BYTES: usize = 512;
pub(crate) const SEGMENTS_MAX: usize = 256;
const SEGMENT_BYTES_MAX: usize = 64 << 10;
const DISCARD_SECTORS_MAX: u32 = 1 << 21;
const HEADER_BYTES: usize = 16;
const ID_BYTES: usize = 20;

const TYPE_IN: u32 = 0;
const TYPE_OUT: u32 = 1;
const TYPE_FLUSH: u32 = 4;
const TYPE_GET_ID: u32 = 8;
const TYPE_DISCARD: u32 = 11;
const TYPE_WRITE_ZEROES: u32 = 13;

const STATUS_OK: u8 = 0;
const STATUS_IOERR: u8 = 1;
const STATUS_UNSUPP: u8 = 2;

/// The words of `virtio_blk_config`.
pub fn config_space(blocks: u64, sector_bytes: usize) -> [u32; 15] {
    let per_block = (BLOCK_BYTES / sector_bytes) as u32;
    let mut words = [0; 15];
    set_capacity(&mut words, blocks);
    words[2] = SEGMENT_BYTES_MAX as u32;
    words[3] = SEGMENTS_MAX as u32;
    // `blk_size`, then `physical_block_exp` and `min_io_size`.
    words[5] = sector_bytes as u32;
    words[6] = per_block.ilog2() | per_block << 16;
    words[9] = DISCARD_SECTORS_MAX;
    words[10] = 1;
    words[11] = BLOCK_SECTORS as u32;
    // `max_write_zeroes_sectors`, `max_write_zeroes_seg` and `write_zeroes_may_unmap`.
    words[12] = DISCARD_SECTORS_MAX;
    words[13] = 1;
    words[14] = 1;
    words
}

pub const fn set_capacity(config_space: &mut [u32], blocks: u64) {
    let sectors = blocks * BLOCK_SECTORS;
    config_space[0] = sectors as u32;
    config_space[1] = (sectors >> 32) as u32;
}

struct GuestDiskRequest {
    chain: DescriptorChain,
    resets: u64,
    status: Cell<u8>,
}

/// As much of a request as one transfer moves. The request completes with the last of its parts.
pub struct RequestPart {
    request: Rc<GuestDiskRequest>,
    pub operation: VolumeOperation,
    pub sectors: Range<u64>,
    /// Where the part's data begins in that of the request.
    offset: usize,
    /// What the first and last block hold outside of `sectors`. A write of partial blocks reads it first.
    margins: Option<[Vec<u8>; 2]>,
}

impl RequestPart {
    /// Splits a request to disk number `index`, which has `blocks`. One that needs no transfer is completed at once.
    pub fn split(
        chain: DescriptorChain,
        index: usize,
        blocks: u64,
        transport: &mut GuestTransport,
        memory: &mut GuestMemory,
    ) -> Vec<Self> {
        let parsed = parse(&chain, index, blocks, transport.driver_features, memory);
        let (operation, all) = match parsed {
            Ok(parsed) => parsed,
            Err(status) => {
                complete(transport, memory, chain, status);
                return Vec::new();
            }
        };

        let resets = transport.resets;
        let status = Cell::new(STATUS_OK);
        let request = Rc::new(GuestDiskRequest {
            chain,
            resets,
            status,
        });

        let mut parts = Vec::new();
        let mut start = all.start;
        loop {
            let end = if operation == VolumeOperation::Discard {
                all.end
            } else {
                let end_block = start / BLOCK_SECTORS + VOLUME_REQUEST_BLOCKS_MAX as u64;
                all.end.min(end_block * BLOCK_SECTORS)
            };
            parts.push(Self {
                request: request.clone(),
                operation,
                sectors: start..end,
                offset: (start - all.start) as usize * SECTOR_BYTES,
                margins: None,
            });

            if end == all.end {
                return parts;
            }
            start = end;
        }
    }

    #[inline]
    pub const fn blocks(&self) -> Range<u64> {
        self.sectors.start / BLOCK_SECTORS..self.sectors.end.div_ceil(BLOCK_SECTORS)
    }

    /// Where the guest's data is within `blocks`.
    const fn bytes(&self) -> Range<usize> {
        let first = self.blocks().start * BLOCK_SECTORS;
        (self.sectors.start - first) as usize * SECTOR_BYTES
            ..(self.sectors.end - first) as usize * SECTOR_BYTES
    }

    const fn needs_margins(&self) -> bool {
        let is_aligned = (self.sectors.start | self.sectors.end).is_multiple_of(BLOCK_SECTORS);
        self.operation.is_change() && !is_aligned && self.margins.is_none()
    }

    /// Whether both change the same block, so that one could write back what the other has replaced.
    #[inline]
    pub const fn conflicts_with(&self, other: &Self) -> bool {
        let own = self.blocks();
        let others = other.blocks();
        let overlaps = own.start < others.end && others.start < own.end;
        overlaps && self.operation.is_change() && other.operation.is_change()
    }

    /// Whether the driver has reset the device, and so taken its buffers back.
    #[inline]
    pub fn is_cancelled(&self, transport: &GuestTransport) -> bool {
        self.request.resets != transport.resets
    }

    /// The operation of the next transfer of `blocks`.
    #[inline]
    pub const fn next_operation(&self) -> VolumeOperation {
        if self.needs_margins() {
            VolumeOperation::Read
        } else {
            self.operation
        }
    }

    /// Provides the blocks of a write.
    pub fn fill(&self, memory: &GuestMemory, blocks: &mut [u8]) {
        let chain = &self.request.chain;
        let bytes = self.bytes();
        if let Some([before, after]) = &self.margins {
            blocks[..bytes.start].copy_from_slice(before);
            blocks[bytes.end..].copy_from_slice(after);
        }
        chain.read_into(memory, HEADER_BYTES + self.offset, &mut blocks[bytes]);
    }

    /// Takes the blocks of a transfer, or `None` if it failed. Returns the part if it needs another transfer.
    pub fn on_transferred(
        mut self,
        blocks: Option<&[u8]>,
        transport: &mut GuestTransport,
        memory: &mut GuestMemory,
    ) -> Option<Self> {
        let chain = &self.request.chain;
        let bytes = self.bytes();
        if self.is_cancelled(transport) {
            return None;
        }

        let has_succeeded = match blocks {
            Some(blocks) if self.needs_margins() => {
                self.margins = Some([blocks[..bytes.start].into(), blocks[bytes.end..].into()]);
                return Some(self);
            }
            Some(blocks) if self.operation == VolumeOperation::Read => {
                let data = &blocks[bytes];
                let written = chain.write(memory, self.offset, data);
                written == data.len()
            }
            _ => blocks.is_some(),
        };
        if !has_succeeded {
            self.request.status.set(STATUS_IOERR);
        }

        if let Some(request) = Rc::into_inner(self.request) {
            complete(transport, memory, request.chain, request.status.get());
        }
        None
    }
}

/// Returns the operation and its sectors, or the status of a request that needs no transfer.
fn parse(
    chain: &DescriptorChain,
    index: usize,
    blocks: u64,
    features: u64,
    memory: &mut GuestMemory,
) -> Result<(VolumeOperation, Range<u64>), u8> {
    let read_at = |offset| {
        let bytes = chain.read(memory, offset, HEADER_BYTES).try_into();
        bytes.map(u128::from_le_bytes).or(Err(STATUS_IOERR))
    };
    let sectors = |first: u64, count: u64| {
        let end = first.saturating_add(count);
        if end > blocks * BLOCK_SECTORS {
            return Err(STATUS_IOERR);
        }
        Ok(first..end)
    };

    let header = read_at(0)?;
    let data = |bytes: usize| match bytes % SECTOR_BYTES {
        0 if bytes <= SEGMENTS_MAX * SEGMENT_BYTES_MAX => {
            sectors((header >> 64) as u64, (bytes / SECTOR_BYTES) as u64)
        }
        _ => Err(STATUS_IOERR),
    };

    let readable = chain.readable_len() - HEADER_BYTES;
    let writable = chain.writable_len().checked_sub(1).ok_or(STATUS_IOERR)?;
    // A driver that cannot flush expects every write to be durable (5.2.6.2).
    let is_synced = features & FLUSH == 0;

    let (operation, sectors) = match header as u32 {
        TYPE_IN => (VolumeOperation::Read, data(writable)?),
        TYPE_OUT => (VolumeOperation::Write { is_synced }, data(readable)?),
        TYPE_FLUSH => return Ok((VolumeOperation::Flush, 0..0)),
        TYPE_GET_ID => {
            let mut id = [0; ID_BYTES];
            id[0] = b'0' + index as u8;
            chain.write(memory, 0, &id[..writable.min(ID_BYTES)]);
            return Err(STATUS_OK);
        }
        TYPE_DISCARD if features & DISCARD != 0 && readable == size_of::<u128>() => {
            let segment = read_at(HEADER_BYTES)?;
            // The flags, none of which applies to a discard, follow the count.
            let count = (segment >> 64) as u64;
            if count > DISCARD_SECTORS_MAX.into() {
                return Err(STATUS_UNSUPP);
            }
            let Range { start, end } = sectors(segment as u64, count)?;
            let whole_blocks = start.next_multiple_of(BLOCK_SECTORS)..end - end % BLOCK_SECTORS;
            (VolumeOperation::Discard, whole_blocks)
        }
        TYPE_WRITE_ZEROES if features & WRITE_ZEROES != 0 && readable == size_of::<u128>() => {
            let segment = read_at(HEADER_BYTES)?;
            let count = (segment >> 64) as u32;
            let zeroed = sectors(segment as u64, count.into())?;
            let is_aligned = (zeroed.start | zeroed.end).is_multiple_of(BLOCK_SECTORS);
            if count > DISCARD_SECTORS_MAX || !is_aligned {
                return Err(STATUS_UNSUPP);
            }
            (VolumeOperation::Discard, zeroed)
        }
        _ => return Err(STATUS_UNSUPP),
    };

    if sectors.is_empty() {
        return Err(STATUS_OK);
    }
    Ok((operation, sectors))
}

/// Completes a request; the status goes in the chain's last byte.
fn complete(
    transport: &mut GuestTransport,
    memory: &mut GuestMemory,
    chain: DescriptorChain,
    status: u8,
) {
    let writable = chain.writable_len();
    chain.write(memory, writable.saturating_sub(1), &[status]);
    transport.add_used(0, memory, &[(chain, writable)]);
}
