//! Transfers of blocks between memory and all disks of the pool.
//!
//! A write goes to each member in sequence, from the same buffer. A read uses one member and fails over to the others.
//!
//! Limits: `VOLUME_TRANSFERS_MAX` at the same time.
//! Invariants: a transfer completes exactly once; its buffer is held by a disk, held here, or returned.

use crate::error::DamageKind;
use crate::limits::VOLUME_TRANSFERS_MAX;
use crate::members::{MemberState, PoolMembers};
use crate::page::{BLOCK_BYTES, BLOCK_SECTORS};
use crate::space_map::SpacePage;
use alloc::boxed::Box;
use rayos_base::buffer::Buffer;
use rayos_base::crc32c::crc32c;
use rayos_base::disk::DiskOperation;
use rayos_base::fixed::Queue;
use rayos_base::metric::Usage;
use rayos_base::tenant::Tenant;
use rayos_base::time::{Duration, Instant};
use rayos_block::{IoCompletion, IoError, IoOwner, IoPriority, IoRequest, IoTag, SubmitIo};

/// Delay before retrying a disk whose queue is full.
const RETRY_DELAY: Duration = Duration::from_millis(5);

/// What a transfer is for, which determines who receives its result.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum TransferPurpose {
    Header(usize),
    /// Reads a page into this cache frame.
    PageIn(usize),
    PageOut(usize),
    /// Reads or writes a page of the space map.
    Space(SpacePage),
    Flush,
    /// Transfers the data of a whole request, or one block of a request.
    Request {
        slot: usize,
        segment: Option<usize>,
    },
    Repair,
    Discard,
    /// Transfers a block for the scrub job with this index.
    Scrub(usize),
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct TransferSpec {
    pub purpose: TransferPurpose,
    pub operation: DiskOperation,
    pub block: u32,
    pub blocks: u32,
    pub priority: IoPriority,
    pub tenant: Tenant,
}

impl TransferPurpose {
    /// Describes a flush, or a transfer of one block, on behalf of the kernel.
    pub(crate) fn spec(
        self,
        operation: DiskOperation,
        block: u32,
        priority: IoPriority,
    ) -> TransferSpec {
        TransferSpec {
            purpose: self,
            operation,
            block,
            blocks: u32::from(operation != DiskOperation::Flush),
            priority,
            tenant: Tenant::KERNEL,
        }
    }
}

pub(crate) struct CompletedTransfer {
    pub spec: TransferSpec,
    pub buffer: Option<Buffer>,
    pub result: Result<(), IoError>,
    /// The member that served the read.
    pub member: usize,
    /// Bitmask of members already tried or excluded.
    tried: u8,
}

struct Transfer {
    spec: TransferSpec,
    member: usize,
    tried: u8,
    /// Whether the write succeeded on at least one member.
    is_written: bool,
    error: Option<IoError>,
    buffer: Option<Buffer>,
    /// Whether a disk is processing the request and therefore holds the buffer.
    is_in_flight: bool,
}

pub(crate) struct PoolTransfers {
    slots: Box<[Option<Transfer>]>,
    serials: Box<[u32]>,
    completed: Box<Queue<CompletedTransfer, VOLUME_TRANSFERS_MAX>>,
    used: usize,
    high_water: usize,
    pub stray_completions: u64,
    /// Round-robin counter that spreads reads over the members.
    read_cursor: usize,
    /// When a disk whose queue was full is tried again.
    paused_until: Option<Instant>,
}

impl PoolTransfers {
    #[inline(never)]
    pub(crate) fn new() -> Self {
        Self {
            slots: (0..VOLUME_TRANSFERS_MAX).map(|_| None).collect(),
            serials: alloc::vec![0; VOLUME_TRANSFERS_MAX].into_boxed_slice(),
            completed: Box::default(),
            used: 0,
            high_water: 0,
            stray_completions: 0,
            read_cursor: 0,
            paused_until: None,
        }
    }

    pub(crate) fn space(&self) -> usize {
        VOLUME_TRANSFERS_MAX - self.used - self.completed.len()
    }

    /// Whether no transfer is in flight or waiting to be collected.
    pub(crate) fn is_idle(&self) -> bool {
        self.used == 0 && self.completed.is_empty()
    }

    /// Queues a transfer for the next `submit_ready`. The caller must check `space` first.
    pub(crate) fn start(
        &mut self,
        spec: TransferSpec,
        buffer: Option<Buffer>,
        members: &PoolMembers,
    ) {
        let read_cursor = self.read_cursor;
        self.read_cursor = self.read_cursor.wrapping_add(1);
        let first = match spec.operation {
            DiskOperation::Read => {
                let count = members.healthy().count().max(1);
                members.healthy().nth(read_cursor % count)
            }
            _ => members.writable().next(),
        };
        self.start_at(spec, buffer, first, 0);
    }

    /// Like `start`, but uses only `member`.
    pub(crate) fn start_on(&mut self, spec: TransferSpec, buffer: Option<Buffer>, member: usize) {
        self.start_at(spec, buffer, Some(member), !(1 << member));
    }

    /// Like `start`, but reads from any member except the given one.
    pub(crate) fn start_excluding(
        &mut self,
        spec: TransferSpec,
        buffer: Option<Buffer>,
        member: usize,
        members: &PoolMembers,
    ) {
        let other = members.healthy().find(|other| *other != member);
        self.start_at(spec, buffer, other, 1 << member);
    }

    fn start_at(
        &mut self,
        spec: TransferSpec,
        buffer: Option<Buffer>,
        member: Option<usize>,
        tried: u8,
    ) {
        let Some(member) = member else {
            self.end(CompletedTransfer {
                spec,
                buffer,
                result: Err(IoError::NoDisk),
                member: 0,
                tried,
            });
            return;
        };

        let slot = self.slots.iter().position(Option::is_none);
        let slot = slot.filter(|_| self.space() > 0);
        let slot = invariant!(some slot, "the caller has checked `space`");

        self.serials[slot] = self.serials[slot].wrapping_add(1);
        self.used += 1;
        self.high_water = self.high_water.max(self.used);
        self.slots[slot] = Some(Transfer {
            spec,
            member,
            tried,
            is_written: false,
            error: None,
            buffer,
            is_in_flight: false,
        });
    }

    /// Retries a corrupt read on another member, if there is one.
    pub(crate) fn fail_over(
        &mut self,
        completed: CompletedTransfer,
        members: &PoolMembers,
    ) -> Result<(), CompletedTransfer> {
        let tried = completed.tried | 1 << completed.member;
        let other = members.healthy().find(|member| tried & 1 << member == 0);
        if other.is_none() || self.space() == 0 {
            return Err(completed);
        }
        self.start_at(completed.spec, completed.buffer, other, tried);
        Ok(())
    }

    /// Submits all ready transfers. Returns whether any completed immediately.
    pub(crate) fn submit_ready(
        &mut self,
        now: Instant,
        members: &mut PoolMembers,
        io: &mut dyn SubmitIo,
    ) -> bool {
        self.paused_until = None;
        if self.used == 0 {
            return false;
        }
        let before = self.completed.len();
        for slot in 0..self.slots.len() {
            while self.submit(slot, now, members, io) {}
        }
        self.completed.len() > before
    }

    /// Submits a transfer to a member's disk. Returns whether to try again with another member.
    fn submit(
        &mut self,
        slot: usize,
        now: Instant,
        members: &mut PoolMembers,
        io: &mut dyn SubmitIo,
    ) -> bool {
        let Some(transfer) = self.slots[slot].as_mut().filter(|it| !it.is_in_flight) else {
            return false;
        };

        let spec = &transfer.spec;
        let Some((disk, sector)) = members.locate(transfer.member, spec.block, spec.blocks) else {
            return self.on_member_result(slot, Err(IoError::NoDisk), members);
        };
        let can_discard = || io.facts(disk).is_some_and(|facts| facts.can_discard);
        if spec.operation == DiskOperation::Discard && !can_discard() {
            return self.on_member_result(slot, Ok(()), members);
        }
        if io.space(disk) == 0 && io.facts(disk).is_some() {
            self.paused_until = Some(now + RETRY_DELAY);
            return false;
        }

        let request = IoRequest {
            disk,
            tag: IoTag {
                owner: IoOwner::Volume,
                number: u64::from(self.serials[slot]) << 32 | slot as u64,
            },
            operation: spec.operation,
            sector: if spec.operation == DiskOperation::Flush {
                0
            } else {
                sector
            },
            sectors: u64::from(spec.blocks) * BLOCK_SECTORS,
            data: transfer.buffer.take(),
            priority: spec.priority,
            deadline: None,
            tenant: spec.tenant,
        };

        transfer.is_in_flight = true;
        match io.submit(now, request) {
            Ok(()) => false,
            Err((error, request)) => {
                transfer.buffer = request.data;
                transfer.is_in_flight = false;
                if error == IoError::Full {
                    self.paused_until = Some(now + RETRY_DELAY);
                    return false;
                }
                self.on_member_result(slot, Err(error), members)
            }
        }
    }

    /// Handles a completed disk request.
    pub(crate) fn on_done(&mut self, done: IoCompletion, members: &mut PoolMembers) {
        let number = done.request.tag.number;
        let slot = number as u32 as usize;
        let serial = (number >> 32) as u32;
        let transfer = self.slots.get_mut(slot).and_then(Option::as_mut);
        let Some(transfer) = transfer.filter(|it| it.is_in_flight && self.serials[slot] == serial)
        else {
            self.stray_completions += 1;
            return;
        };
        transfer.buffer = done.request.data;
        transfer.is_in_flight = false;
        self.on_member_result(slot, done.result, members);
    }

    /// Handles one member's result. Returns whether the transfer continues with another member.
    fn on_member_result(
        &mut self,
        slot: usize,
        result: Result<(), IoError>,
        members: &mut PoolMembers,
    ) -> bool {
        let transfer = invariant!(some self.slots[slot].as_mut(), "the transfer is running");
        let member = transfer.member;
        let is_read = transfer.spec.operation == DiskOperation::Read;
        transfer.tried |= 1 << member;
        match result {
            Ok(()) if is_read => {
                transfer.tried &= !(1 << member);
                return self.finish(slot, Ok(()));
            }
            Ok(()) => transfer.is_written = true,
            // A member that misses a discard lacks no data.
            Err(_) if transfer.spec.operation == DiskOperation::Discard => {}
            Err(error) => {
                members.count_error(member);
                transfer.error = Some(error);
                let has_others = members.healthy().any(|other| other != member);
                if !is_read && (has_others || members.state(member) == MemberState::Resyncing) {
                    members.set_state(member, MemberState::Stale);
                } else if !is_read {
                    // The only healthy member failed the write, so the transfer fails even if a resyncing member has
                    // the data.
                    return self.finish(slot, Err(error));
                }
            }
        }

        let tried = transfer.tried;
        let is_untried = |other: &usize| tried & 1 << other == 0;
        let next = if is_read {
            members.healthy().find(is_untried)
        } else {
            members.writable().find(is_untried)
        };
        if let Some(next) = next {
            transfer.member = next;
            return true;
        }

        let result = match transfer.error {
            Some(error) if !transfer.is_written => Err(error),
            _ => Ok(()),
        };
        self.finish(slot, result)
    }

    fn finish(&mut self, slot: usize, result: Result<(), IoError>) -> bool {
        let transfer = invariant!(some self.slots[slot].take(), "the transfer is running");
        self.used -= 1;
        self.end(CompletedTransfer {
            spec: transfer.spec,
            buffer: transfer.buffer,
            result,
            member: transfer.member,
            tried: transfer.tried,
        });
        false
    }

    fn end(&mut self, completed: CompletedTransfer) {
        let is_queued = self.completed.push(completed).is_ok();
        invariant!(is_queued, "more transfers completed than were started");
    }

    pub(crate) fn next_completed(&mut self) -> Option<CompletedTransfer> {
        self.completed.pop()
    }

    pub(crate) const fn next_deadline(&self) -> Option<Instant> {
        self.paused_until
    }

    pub(crate) fn usage(&self) -> Usage {
        usage!(VOLUME_TRANSFERS_MAX, used: self.used, high_water: self.high_water, refused: 0_u64)
    }
}

impl CompletedTransfer {
    /// The block that was read, if it matches `crc`.
    pub(crate) fn verify(&self, crc: u32) -> Result<&[u8], DamageKind> {
        self.result.map_err(DamageKind::Unreadable)?;
        let block = self.buffer.as_ref().map(|it| &it.bytes()[..BLOCK_BYTES]);
        let block = block.ok_or(DamageKind::Data)?;
        match crc32c(block) ^ crc {
            0 => Ok(block),
            u32::MAX => Err(DamageKind::Poisoned),
            _ => Err(DamageKind::Data),
        }
    }

    /// Returns the members that failed the read before another member served it.
    pub(crate) fn failed_members(&self) -> impl Iterator<Item = usize> + use<> {
        let tried = self.tried;
        (0..u8::BITS as usize).filter(move |member| tried & 1 << member != 0)
    }
}

#[cfg(not(target_os = "none"))]
impl PoolTransfers {
    pub(crate) fn into_buffers(mut self) -> impl Iterator<Item = Buffer> {
        let running = self.slots.into_iter().flat_map(|it| it?.buffer);
        running.chain(core::iter::from_fn(move || self.completed.pop()).flat_map(|it| it.buffer))
    }
}
