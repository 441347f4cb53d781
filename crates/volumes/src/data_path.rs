//! Transfers the data of requests, at once or in one-block segments.

use crate::BlockPool;
use crate::error::{DamageKind, VolumeDamage, VolumeError};
use crate::objects::VALUES_AT;
use crate::pointer::{BLOCK_BYTES, BlockPointer};
use crate::request::VolumeCaller;
use crate::requests::{RequestStage, RunningRequest, SuspectBlock};
use crate::serve::RequestStep;
use crate::state::VolumeEvent;
use crate::transfers::{CompletedTransfer, TransferPurpose, TransferSpec};
use crate::tree::PAGES_PER_CHANGE;
use rayos_base::buffer::Buffer;
use rayos_base::crc32c::crc32c;
use rayos_base::disk::DiskOperation;
use rayos_base::tenant::Tenant;
use rayos_block::{IoPriority, SubmitIo};

/// 1/n of the pool's blocks is reserved for map pages.
const RESERVE_DIVISOR: u32 = 64;
const RESERVE_BLOCKS: u32 = 16;

impl RunningRequest {
    /// Whether a write fits without using the reserve for map pages.
    pub(crate) fn has_blocks(&self, pool: &BlockPool) -> bool {
        let request = &self.request;
        // Deleting a key from a full pool still needs a directory write.
        let is_directory = request.caller == VolumeCaller::Objects && request.block < VALUES_AT;
        let reserve = match is_directory {
            true => PAGES_PER_CHANGE as u32,
            false => RESERVE_BLOCKS + pool.counts.blocks() / RESERVE_DIVISOR,
        };
        u64::from(pool.counts.free()) >= request.blocks + u64::from(reserve)
    }

    /// Waits if blocks may be about to be freed; otherwise fails the request with `NoSpace`.
    pub(crate) fn wait_for_blocks(&mut self, pool: &mut BlockPool) -> RequestStep {
        let may_free_blocks =
            pool.has_deferred_frees() || !pool.reaper.is_idle() || !pool.commit.is_idle();
        if may_free_blocks {
            pool.open.is_commit_requested |= pool.open.has_changes();
            return RequestStep::Blocked;
        }
        self.abort(pool, VolumeError::NoSpace)
    }

    /// Starts the transfer of the next block, or of all blocks unless the request is split. Returns `false` if it must
    /// wait for a transfer slot or a buffer.
    fn start_transfer(&mut self, pool: &mut BlockPool, operation: DiskOperation) -> bool {
        if pool.transfers.space() == 0 {
            return false;
        }
        let (request, first) = (&mut self.request, self.next_segment);
        let (buffer, blocks) = if self.is_split {
            let Some(mut bounce) = pool.bounce_buffers.pop() else {
                return false;
            };
            if let (DiskOperation::Write, Some(data)) = (operation, &request.data) {
                block_mut(&mut bounce, 0).copy_from_slice(block_of(data, first));
            }
            (Some(bounce), 1)
        } else {
            (request.data.take(), request.blocks as u32)
        };
        let (slot, segment) = (self.slot, self.is_split.then_some(first));
        let spec = TransferSpec {
            purpose: TransferPurpose::Request { slot, segment },
            operation,
            block: self.pointers[first].block,
            blocks,
            priority: request.priority,
            tenant: match request.caller {
                VolumeCaller::Tenant(tenant) => tenant,
                _ => Tenant::KERNEL,
            },
        };
        self.next_segment += blocks as usize;
        self.in_flight += 1;
        pool.transfers.start(spec, buffer, &pool.members);
        true
    }

    /// Whether every member can transfer the whole request at once.
    fn fits_one_transfer(&self, pool: &BlockPool, io: &dyn SubmitIo) -> bool {
        let blocks = self.request.blocks as usize;
        let mut members = pool.members.iter();
        members.all(|(_, member)| {
            let facts = member.region.and_then(|region| io.facts(region.disk));
            facts.is_none_or(|facts| blocks * BLOCK_BYTES <= facts.transfer_bytes_max)
        })
    }

    pub(crate) fn begin_read(
        &mut self,
        pool: &mut BlockPool,
        io: &mut dyn SubmitIo,
    ) -> RequestStep {
        let blocks = self.request.blocks as usize;
        self.is_split |= !is_run(&self.pointers[..blocks]) || !self.fits_one_transfer(pool, io);
        self.next_segment = 0;
        if !self.is_split && !self.start_transfer(pool, DiskOperation::Read) {
            return RequestStep::Blocked;
        }
        self.set_stage(RequestStage::Reading)
    }

    pub(crate) fn read_segments(&mut self, pool: &mut BlockPool) -> RequestStep {
        loop {
            let (segment, blocks) = (self.next_segment, self.request.blocks as usize);
            if segment == blocks || self.suspect.is_some() || self.error.is_some() {
                break;
            }
            if self.pointers[segment].is_none() {
                if let Some(data) = &mut self.request.data {
                    block_mut(data, segment).fill(0);
                }
                self.next_segment += 1;
                continue;
            }
            if !self.start_transfer(pool, DiskOperation::Read) {
                return RequestStep::Blocked;
            }
        }
        if self.in_flight > 0 {
            return RequestStep::Blocked;
        }
        if let Some(error) = self.error.take() {
            return RequestStep::Done(Err(error));
        }
        match self.suspect.take() {
            Some(suspect) => self.set_stage(RequestStage::Rechecking(suspect)),
            None => RequestStep::Done(Ok(())),
        }
    }

    /// Allocates blocks for a write and starts it.
    pub(crate) fn begin_write(
        &mut self,
        pool: &mut BlockPool,
        io: &mut dyn SubmitIo,
    ) -> RequestStep {
        let blocks = self.request.blocks;
        let is_split = !self.fits_one_transfer(pool, io);
        let run = pool.counts.allocate_run(blocks as u32);
        for segment in 0..blocks as usize {
            let block = match run {
                Some(first) => Some(first + segment as u32),
                None => pool.counts.allocate_run(1),
            };
            let data = self.request.data.as_ref();
            self.pointers[segment] = BlockPointer {
                // `has_blocks` has checked that there are enough.
                block: block.unwrap_or(0),
                crc: data.map_or(0, |data| crc32c(block_of(data, segment))),
                birth: 0,
            };
        }
        self.is_split = is_split || run.is_none();
        self.set_stage(RequestStage::Writing)
    }

    pub(crate) fn write_segments(&mut self, pool: &mut BlockPool) -> RequestStep {
        while self.next_segment < self.request.blocks as usize && self.error.is_none() {
            if !self.start_transfer(pool, DiskOperation::Write) {
                return RequestStep::Blocked;
            }
        }
        if self.in_flight > 0 {
            return RequestStep::Blocked;
        }
        match self.error.take() {
            Some(error) => self.abort(pool, error),
            None => self.set_stage(RequestStage::Mapping),
        }
    }

    /// Handles a completed transfer of a request.
    pub(crate) fn on_io(
        &mut self,
        pool: &mut BlockPool,
        segment: Option<usize>,
        completed: CompletedTransfer,
    ) {
        let is_read = completed.spec.operation == DiskOperation::Read;
        match (segment, is_read) {
            (None, true) => self.on_whole_read(completed),
            (Some(segment), true) => self.on_segment_read(pool, segment, completed),
            (_, false) => {
                self.in_flight -= 1;
                if let Err(error) = completed.result {
                    self.error = Some(VolumeError::Io(error));
                }
                match segment {
                    None => self.request.data = completed.buffer,
                    Some(_) => pool.bounce_buffers.extend(completed.buffer),
                }
            }
        }
    }

    fn on_whole_read(&mut self, completed: CompletedTransfer) {
        self.in_flight = 0;
        self.request.data = completed.buffer;
        let Some(data) = &self.request.data else {
            return;
        };
        let mut segments = 0..self.request.blocks as usize;
        let is_good =
            |segment: usize| crc32c(block_of(data, segment)) == self.pointers[segment].crc;
        if completed.result.is_err() || !segments.all(is_good) {
            // Retry block by block, to find the bad block and try other members.
            self.is_split = true;
            self.stage = RequestStage::Resolving;
        }
    }

    fn on_segment_read(
        &mut self,
        pool: &mut BlockPool,
        segment: usize,
        completed: CompletedTransfer,
    ) {
        let pointer = self.pointers[segment];
        let kind = match completed.verify(pointer.crc) {
            Ok(bytes) => {
                if let Some(data) = &mut self.request.data {
                    block_mut(data, segment).copy_from_slice(bytes);
                }
                self.in_flight -= 1;
                return self.maybe_repair(pool, segment, completed);
            }
            Err(kind) => kind,
        };
        let member = completed.member;
        let Err(completed) = pool.transfers.fail_over(completed, &pool.members) else {
            return;
        };
        pool.bounce_buffers.extend(completed.buffer);
        self.in_flight -= 1;
        match kind {
            DamageKind::Unreadable(error) if !error.is_medium_error() => {
                self.error = Some(VolumeError::Io(error));
            }
            _ => {
                self.suspect = Some(SuspectBlock {
                    segment,
                    pointer,
                    member,
                    kind,
                });
            }
        }
    }

    /// Read repair: rewrites a block on the first member that failed to supply it, if the map still points to it.
    fn maybe_repair(&mut self, pool: &mut BlockPool, segment: usize, completed: CompletedTransfer) {
        let first = completed
            .failed_members()
            .find(|member| pool.members.healthy().any(|healthy| healthy == *member));
        let Some(buffer) = completed.buffer else {
            return;
        };
        let Some(member) = first else {
            pool.bounce_buffers.push(buffer);
            return;
        };
        let (pointer, request) = (self.pointers[segment], &self.request);
        let block = request.block + segment as u64;
        let volume = request.volume.slot;
        pool.live_mut(volume).counters.damaged += 1;
        if pool.look_up(volume, block) != Ok(pointer) || pool.transfers.space() == 0 {
            pool.bounce_buffers.push(buffer);
            return;
        }
        pool.repair(pointer, member, buffer);
        pool.live_mut(volume).counters.repaired += 1;
    }

    /// Records data loss and fails the request.
    pub(crate) fn on_damage(&mut self, pool: &mut BlockPool, damage: VolumeDamage) -> RequestStep {
        pool.record_damage(self.request.volume.slot, damage);
        self.abort(pool, VolumeError::Damaged { damage })
    }
}

impl BlockPool {
    /// Rewrites a corrupt block on `member`. An extra reference prevents reallocation until the write completes.
    pub(crate) fn repair(&mut self, pointer: BlockPointer, member: usize, buffer: Buffer) {
        self.counts.increment(pointer.block);
        let spec =
            TransferPurpose::Repair.spec(DiskOperation::Write, pointer.block, IoPriority::DEFAULT);
        self.transfers.start_on(spec, Some(buffer), member);
    }

    pub(crate) fn on_repaired(&mut self, completed: CompletedTransfer) {
        self.counts.decrement(completed.spec.block);
        self.bounce_buffers.extend(completed.buffer);
    }

    pub(crate) fn record_damage(&mut self, volume: usize, damage: VolumeDamage) {
        if let Some(live) = &mut self.live[volume] {
            live.counters.damaged += 1;
            live.last_damage = Some(damage);
            live.transition(VolumeEvent::Damage);
            if !live.is_damaged && self.lost_pages == 0 {
                live.is_damaged = true;
                self.open.touch(self.now);
            }
        }
    }
}

fn is_run(pointers: &[BlockPointer]) -> bool {
    let Some(first) = pointers.first().filter(|first| !first.is_none()) else {
        return false;
    };
    let entries = pointers.iter().enumerate();
    let mut entries =
        entries.map(|(at, pointer)| first.block.checked_add(at as u32) == Some(pointer.block));
    entries.all(|is_next| is_next)
}

pub(crate) fn block_of(data: &Buffer, segment: usize) -> &[u8] {
    &data.bytes()[segment * BLOCK_BYTES..(segment + 1) * BLOCK_BYTES]
}

pub(crate) fn block_mut(data: &mut Buffer, segment: usize) -> &mut [u8] {
    &mut data.bytes_mut()[segment * BLOCK_BYTES..(segment + 1) * BLOCK_BYTES]
}
