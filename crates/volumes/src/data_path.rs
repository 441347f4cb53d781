//! Transfers the data of requests, at once or in one-block segments.

use crate::Volumes;
use crate::error::{DamageKind, VolumeDamage, VolumeError};
use crate::objects::VALUES_AT;
use crate::pointer::{BLOCK_BYTES, BlockPointer};
use crate::request::VolumeCaller;
use crate::requests::{RequestStage, SuspectBlock};
use crate::serve::RequestStep;
use crate::state::VolumeEvent;
use crate::transfers::{CompletedTransfer, TransferPurpose, TransferSpec};
use crate::tree::PAGES_PER_CHANGE;
use rayos_base::buffer::Buffer;
use rayos_base::crc32c::crc32c;
use rayos_base::disk::{DiskError, DiskOperation};
use rayos_base::tenant::Tenant;
use rayos_block::{IoError, IoPriority, SubmitIo};

/// 1/n of the pool's blocks is reserved for map pages.
const RESERVE_DIVISOR: u32 = 64;
const RESERVE_BLOCKS: u32 = 16;

impl Volumes {
    /// Whether a write fits without using the reserve for map pages.
    pub(crate) fn has_blocks(&self, slot: usize) -> bool {
        let Some(running) = &self.requests.slots[slot] else {
            return false;
        };
        let request = &running.request;
        // Deleting a key from a full pool still needs a directory write.
        let is_directory = request.caller == VolumeCaller::Objects && request.block < VALUES_AT;
        let reserve = match is_directory {
            true => PAGES_PER_CHANGE as u32,
            false => self.reserve(),
        };
        u64::from(self.counts.free()) >= request.blocks + u64::from(reserve)
    }

    pub(crate) fn reserve(&self) -> u32 {
        RESERVE_BLOCKS + self.counts.blocks() / RESERVE_DIVISOR
    }

    /// Waits if blocks may be about to be freed; otherwise fails the request with `NoSpace`.
    pub(crate) fn wait_for_blocks(&mut self, slot: usize) -> RequestStep {
        let may_free_blocks =
            self.has_deferred_frees() || !self.reaper.is_idle() || !self.commit.is_idle();
        if may_free_blocks {
            self.open.is_commit_requested |= self.open.has_changes();
            return RequestStep::Blocked;
        }
        self.free_request_blocks(slot);
        self.finish(slot, Err(VolumeError::NoSpace))
    }

    fn transfer_spec(
        &self,
        slot: usize,
        segment: Option<usize>,
        operation: DiskOperation,
    ) -> Option<TransferSpec> {
        let running = self.requests.slots[slot].as_ref()?;
        let request = &running.request;
        let blocks = match segment {
            Some(_) => 1,
            None => request.blocks as u32,
        };
        Some(TransferSpec {
            purpose: TransferPurpose::Request { slot, segment },
            operation,
            block: running.pointers[segment.unwrap_or(0)].block,
            blocks,
            priority: request.priority,
            tenant: match request.caller {
                VolumeCaller::Tenant(tenant) => tenant,
                _ => Tenant::KERNEL,
            },
        })
    }

    /// Whether every member can transfer `blocks` blocks at once.
    fn fits_one_transfer(&self, blocks: usize, io: &dyn SubmitIo) -> bool {
        let mut members = self.members.iter();
        members.all(|(_, member)| {
            let facts = member.region.and_then(|region| io.facts(region.disk));
            facts.is_none_or(|facts| blocks * BLOCK_BYTES <= facts.transfer_bytes_max)
        })
    }

    pub(crate) fn begin_read(&mut self, slot: usize, io: &mut dyn SubmitIo) -> RequestStep {
        let Some(running) = &mut self.requests.slots[slot] else {
            return RequestStep::Blocked;
        };
        let blocks = running.request.blocks as usize;
        let is_contiguous = is_run(&running.pointers[..blocks]) && !running.is_split;
        running.next_segment = 0;
        if is_contiguous && self.fits_one_transfer(blocks, io) {
            return self.transfer_whole(slot, DiskOperation::Read, RequestStage::Reading);
        }
        if let Some(running) = &mut self.requests.slots[slot] {
            running.is_split = true;
        }
        self.set_stage(slot, RequestStage::Reading)
    }

    fn transfer_whole(
        &mut self,
        slot: usize,
        operation: DiskOperation,
        next: RequestStage,
    ) -> RequestStep {
        let spec = self.transfer_spec(slot, None, operation);
        let (Some(spec), Some(running)) = (spec, &mut self.requests.slots[slot]) else {
            return RequestStep::Blocked;
        };
        if self.transfers.space() == 0 {
            return RequestStep::Blocked;
        }
        running.in_flight = 1;
        running.next_segment = running.request.blocks as usize;
        running.stage = next;
        let buffer = running.request.data.take();
        self.transfers.start(spec, buffer, &self.members);
        RequestStep::Progressed
    }

    pub(crate) fn read_segments(&mut self, slot: usize) -> RequestStep {
        while let Some(running) = &mut self.requests.slots[slot] {
            let (segment, blocks) = (running.next_segment, running.request.blocks as usize);
            if segment == blocks || running.suspect.is_some() || running.error.is_some() {
                break;
            }
            if running.pointers[segment].is_none() {
                if let Some(data) = &mut running.request.data {
                    block_mut(data, segment).fill(0);
                }
                running.next_segment += 1;
                continue;
            }
            let spec = self.transfer_spec(slot, Some(segment), DiskOperation::Read);
            let Some(spec) = spec.filter(|_| self.transfers.space() > 0) else {
                return RequestStep::Blocked;
            };
            let Some(bounce) = self.bounce_buffers.pop() else {
                return RequestStep::Blocked;
            };
            if let Some(running) = &mut self.requests.slots[slot] {
                running.next_segment += 1;
                running.in_flight += 1;
            }
            self.transfers.start(spec, Some(bounce), &self.members);
        }
        let Some(running) = &mut self.requests.slots[slot] else {
            return RequestStep::Blocked;
        };
        if running.in_flight > 0 {
            return RequestStep::Blocked;
        }
        if let Some(error) = running.error.take() {
            return self.finish(slot, Err(error));
        }
        match running.suspect.take() {
            Some(suspect) => self.set_stage(slot, RequestStage::Rechecking(suspect)),
            None => self.finish(slot, Ok(())),
        }
    }

    /// Allocates blocks for a write and starts it.
    pub(crate) fn begin_write(&mut self, slot: usize, io: &mut dyn SubmitIo) -> RequestStep {
        let blocks = self.requests.slots[slot]
            .as_ref()
            .map_or(0, |it| it.request.blocks);
        let is_split = !self.fits_one_transfer(blocks as usize, io);
        let run = self.counts.allocate_run(blocks as u32);
        let Some(running) = &mut self.requests.slots[slot] else {
            return RequestStep::Blocked;
        };
        for segment in 0..blocks as usize {
            let block = match run {
                Some(first) => Some(first + segment as u32),
                None => self.counts.allocate_run(1),
            };
            let data = running.request.data.as_ref();
            running.pointers[segment] = BlockPointer {
                // `has_blocks` has checked that there are enough.
                block: block.unwrap_or(0),
                crc: data.map_or(0, |data| crc32c(block_of(data, segment))),
                birth: 0,
            };
        }
        running.is_split = is_split || run.is_none();
        self.set_stage(slot, RequestStage::Writing)
    }

    pub(crate) fn write_segments(&mut self, slot: usize) -> RequestStep {
        let is_whole = self.requests.slots[slot]
            .as_ref()
            .is_some_and(|running| !running.is_split && running.next_segment == 0);
        if is_whole {
            return self.transfer_whole(slot, DiskOperation::Write, RequestStage::Writing);
        }
        while let Some(running) = &self.requests.slots[slot]
            && running.next_segment < running.request.blocks as usize
            && running.error.is_none()
        {
            let segment = running.next_segment;
            let spec = self.transfer_spec(slot, Some(segment), DiskOperation::Write);
            let Some(spec) = spec.filter(|_| self.transfers.space() > 0) else {
                return RequestStep::Blocked;
            };
            let Some(mut bounce) = self.bounce_buffers.pop() else {
                return RequestStep::Blocked;
            };
            if let Some(running) = &mut self.requests.slots[slot] {
                running.next_segment += 1;
                running.in_flight += 1;
                if let Some(data) = &running.request.data {
                    bounce.bytes_mut()[..BLOCK_BYTES].copy_from_slice(block_of(data, segment));
                }
            }
            self.transfers.start(spec, Some(bounce), &self.members);
        }
        let Some(running) = &mut self.requests.slots[slot] else {
            return RequestStep::Blocked;
        };
        if running.in_flight > 0 {
            return RequestStep::Blocked;
        }
        match running.error.take() {
            Some(error) => {
                self.free_request_blocks(slot);
                self.finish(slot, Err(error))
            }
            None => self.set_stage(slot, RequestStage::Mapping),
        }
    }

    /// Handles a completed transfer of a request.
    pub(crate) fn on_request_io(
        &mut self,
        slot: usize,
        segment: Option<usize>,
        completed: CompletedTransfer,
    ) {
        let is_read = completed.spec.operation == DiskOperation::Read;
        match (segment, is_read) {
            (None, true) => self.on_whole_read(slot, completed),
            (Some(segment), true) => self.on_segment_read(slot, segment, completed),
            (_, false) => {
                let Some(running) = &mut self.requests.slots[slot] else {
                    return;
                };
                running.in_flight -= 1;
                if let Err(error) = completed.result {
                    running.error = Some(VolumeError::Io(error));
                }
                match segment {
                    None => running.request.data = completed.buffer,
                    Some(_) => self.bounce_buffers.extend(completed.buffer),
                }
            }
        }
    }

    fn on_whole_read(&mut self, slot: usize, completed: CompletedTransfer) {
        let Some(running) = &mut self.requests.slots[slot] else {
            return;
        };
        running.in_flight = 0;
        running.request.data = completed.buffer;
        let Some(data) = &running.request.data else {
            return;
        };
        let mut segments = 0..running.request.blocks as usize;
        let is_good =
            |segment: usize| crc32c(block_of(data, segment)) == running.pointers[segment].crc;
        if completed.result.is_err() || !segments.all(is_good) {
            // Retry block by block, to find the bad block and try other members.
            running.is_split = true;
            running.stage = RequestStage::Resolving;
        }
    }

    fn on_segment_read(&mut self, slot: usize, segment: usize, completed: CompletedTransfer) {
        let Some(running) = &mut self.requests.slots[slot] else {
            return;
        };
        let pointer = running.pointers[segment];
        let kind = match (&completed.result, &completed.buffer) {
            (Ok(()), Some(buffer)) => {
                let bytes = &buffer.bytes()[..BLOCK_BYTES];
                if crc32c(bytes) == pointer.crc {
                    if let Some(data) = &mut running.request.data {
                        block_mut(data, segment).copy_from_slice(bytes);
                    }
                    running.in_flight -= 1;
                    return self.maybe_repair(slot, segment, completed);
                }
                DamageKind::Data
            }
            (Ok(()), None) => DamageKind::Data,
            (Err(error), _) => DamageKind::Unreadable(*error),
        };
        let member = completed.member;
        let Err(completed) = self.transfers.fail_over(completed, &self.members) else {
            return;
        };
        self.bounce_buffers.extend(completed.buffer);
        let Some(running) = &mut self.requests.slots[slot] else {
            return;
        };
        running.in_flight -= 1;
        match kind {
            DamageKind::Unreadable(error) if !is_medium_error(&error) => {
                running.error = Some(VolumeError::Io(error));
            }
            _ => {
                running.suspect = Some(SuspectBlock {
                    segment,
                    pointer,
                    member,
                    kind,
                });
            }
        }
    }

    /// Read repair: rewrites a block on the first member that failed to supply it, if the map still points to it.
    fn maybe_repair(&mut self, slot: usize, segment: usize, completed: CompletedTransfer) {
        let first = completed
            .failed_members()
            .find(|member| self.members.healthy().any(|healthy| healthy == *member));
        let Some(buffer) = completed.buffer else {
            return;
        };
        let Some(member) = first else {
            self.bounce_buffers.push(buffer);
            return;
        };
        let Some(running) = &self.requests.slots[slot] else {
            self.bounce_buffers.push(buffer);
            return;
        };
        let (pointer, request) = (running.pointers[segment], &running.request);
        let block = request.block + segment as u64;
        let live = self.live[request.volume.slot].as_mut();
        let found = live.and_then(|live| {
            live.counters.damaged += 1;
            let (root, levels) = (live.tree.root, live.levels);
            crate::tree::look_up(&mut self.cache, root, levels, block).ok()
        });
        if found != Some(pointer) || self.transfers.space() == 0 {
            self.bounce_buffers.push(buffer);
            return;
        }
        self.repair(pointer, member, buffer);
        if let Some(live) = self.requests.slots[slot]
            .as_ref()
            .and_then(|running| self.live[running.request.volume.slot].as_mut())
        {
            live.counters.repaired += 1;
        }
    }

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

    /// Records data loss and fails the request.
    pub(crate) fn on_damage(&mut self, slot: usize, damage: VolumeDamage) -> RequestStep {
        if let Some(running) = &self.requests.slots[slot] {
            self.record_damage(running.request.volume.slot, damage);
        }
        self.finish(slot, Err(VolumeError::Damaged { damage }))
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

/// Whether the medium is unreadable. All other errors are treated as transient.
pub(crate) const fn is_medium_error(error: &IoError) -> bool {
    matches!(error, IoError::Disk(DiskError::Device { .. }))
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
