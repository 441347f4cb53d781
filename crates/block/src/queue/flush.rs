//! Flush batching: requests that arrive during a flush share the next one.

use super::BlockQueue;
use super::slots::IoStage;
use super::transfer::BlockTransfer;
use crate::limits::IO_REQUESTS_MAX;
use crate::schedulers::SlotIndex;
use crate::{IoError, IoOwner, IoTag};
use rayos_base::disk::{Disk, DiskError, DiskOperation};
use rayos_base::time::Instant;

impl BlockQueue {
    /// Sends one flush for all waiting flush requests.
    pub(crate) fn maybe_flush(&mut self, now: Instant, disk: &mut dyn Disk) {
        if self.is_flushing {
            return;
        }
        let Some(first) = self.slots.at_stage(IoStage::AwaitingFlush).next() else {
            return;
        };

        let mut chain: Option<SlotIndex> = None;
        let mut transfer = BlockTransfer::of(&self.slots, first);
        let suspect = self.suspect;
        let mut requesters = WriterSet::NONE;
        for index in (0..IO_REQUESTS_MAX as u16).rev() {
            let slot = SlotIndex(index);
            let Some(queued) = self.slots.get_mut(slot) else {
                continue;
            };
            if queued.stage != IoStage::AwaitingFlush {
                continue;
            }

            let tag = queued.request.tag;
            if suspect.has(tag) {
                self.suspect.remove(WriterSet::of(tag));
                self.complete(slot, Err(IoError::Disk(DiskError::Gone)));
                continue;
            }

            requesters.add(WriterSet::of(tag));
            queued.stage = IoStage::Sent;
            queued.next = chain;
            chain = Some(slot);
        }

        let Some(first) = chain else {
            return;
        };
        transfer.first = first;

        // This flush does not cover writes that complete from now on.
        let covered = self.unflushed.take();
        self.also_flushing = covered;
        self.also_flushing.remove(requesters);
        if self.send(now, transfer, disk) {
            return;
        }

        self.also_flushing = WriterSet::NONE;
        self.unflushed.add(covered);
        // The disk cannot accept another transfer now, so the flush requests must wait again.
        if let Some(stalled) = self
            .stalled
            .take_if(|each| each.operation == DiskOperation::Flush)
        {
            let mut next = Some(stalled.first);
            while let Some(queued) = next.and_then(|slot| self.slots.get_mut(slot)) {
                queued.stage = IoStage::AwaitingFlush;
                next = queued.next.take();
            }
        }
    }

    /// Records the result of a flush. A failure is reported at once to the writers that requested the flush. Other
    /// writers whose data was being flushed get an error at their next flush.
    pub(crate) fn on_flushed(&mut self, result: Result<(), DiskError>) {
        self.is_flushing = false;
        let others = self.also_flushing.take();
        if result.is_err() {
            self.suspect.add(others);
        }
    }
}

/// A set of writers, used to report a lost write to its owner. Each `IoOwner` is one writer, except `Log`. Every log is
/// a separate writer, identified by the top byte of its tag number.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct WriterSet {
    /// One bit for each `IoOwner` other than `Log`.
    owners: u64,
    /// A bit for each log.
    logs: [u64; 4],
}

impl WriterSet {
    pub(crate) const NONE: Self = Self {
        owners: 0,
        logs: [0; 4],
    };

    pub(crate) const fn of(tag: IoTag) -> Self {
        let mut it = Self::NONE;
        match tag.owner {
            IoOwner::Log => {
                let log = (tag.number >> 56) as usize;
                it.logs[log / 64] = 1 << (log % 64);
            }
            owner => it.owners = 1 << owner.index(),
        }
        it
    }

    pub(crate) fn add(&mut self, others: Self) {
        self.owners |= others.owners;
        let logs = self.logs.iter_mut().zip(others.logs);
        logs.for_each(|(own, others)| *own |= others);
    }

    pub(crate) fn remove(&mut self, others: Self) {
        self.owners &= !others.owners;
        let logs = self.logs.iter_mut().zip(others.logs);
        logs.for_each(|(own, others)| *own &= !others);
    }

    pub(crate) fn has(&self, tag: IoTag) -> bool {
        let mut both = Self::of(tag);
        both.remove(*self);
        both == Self::NONE
    }

    /// Returns the set and leaves it empty.
    pub(crate) const fn take(&mut self) -> Self {
        core::mem::replace(self, Self::NONE)
    }
}
