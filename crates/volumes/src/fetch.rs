//! Reads map pages, and handles completed transfers.

use crate::cache::BadPage;
use crate::error::{DamageKind, PoolFailure, VolumeDamage};
use crate::page::{self, PagePosition};
use crate::pointer::{BLOCK_BYTES, BLOCK_SECTORS, BlockPointer};
use crate::transfers::{CompletedTransfer, TransferPurpose};
use crate::tree::TreeMiss;
use crate::walk::TreeWalk;
use crate::{BlockPool, Volumes};
use rayos_base::disk::DiskOperation::Read;
use rayos_block::IoPriority;

/// Transfer slots reserved for writers.
const SPARE_TRANSFERS: usize = 32;
/// Maximum read-ahead of a walk, in pages.
const READ_AHEAD_MAX: usize = 8;

impl BlockPool {
    /// Starts a page read if a transfer slot and a frame are free.
    pub(crate) fn fetch(
        &mut self,
        pointer: BlockPointer,
        position: PagePosition,
        priority: IoPriority,
    ) {
        if self.transfers.space() <= SPARE_TRANSFERS {
            return;
        }
        let Some((frame, buffer)) = self.cache.begin_reading(pointer, position) else {
            return;
        };
        let spec = TransferPurpose::PageIn(frame).spec(Read, pointer.block, priority);
        self.transfers.start(spec, Some(buffer), &self.members);
    }

    /// Fetches the page that a walk needs; fails if that page is unreadable.
    pub(crate) fn fetch_for(
        &mut self,
        walk: &TreeWalk,
        miss: TreeMiss,
        priority: IoPriority,
    ) -> Result<(), (PagePosition, BadPage)> {
        match miss {
            TreeMiss::NotCached(pointer, position) => {
                self.fetch(pointer, position, priority);
                let mut ahead = rayos_base::fixed::Vec::<_, READ_AHEAD_MAX>::new();
                walk.visit_ahead(&mut self.cache, &mut |pointer, position| {
                    // Any further pages are fetched later.
                    let _ = ahead.push((pointer, position));
                });
                for (pointer, position) in &ahead {
                    if self.cache.is_unknown(pointer) {
                        self.fetch(*pointer, *position, priority);
                    }
                }
                Ok(())
            }
            TreeMiss::Bad(_, position, bad) => Err((position, bad)),
            TreeMiss::InFlight | TreeMiss::Full | TreeMiss::NoSpace => Ok(()),
        }
    }
}

impl Volumes {
    /// Handles all completed transfers. Returns whether there were any.
    pub(crate) fn poll_transfers(&mut self) -> bool {
        let mut has_progressed = false;
        while let Some(completed) = self.pool.transfers.next_completed() {
            has_progressed = true;
            self.on_transfer_done(completed);
        }
        has_progressed
    }

    fn on_transfer_done(&mut self, completed: CompletedTransfer) {
        let pool = &mut self.pool;
        match completed.spec.purpose {
            TransferPurpose::Header(member) => self.mount.on_header(pool, member, completed),
            TransferPurpose::PageIn(frame) => pool.on_page_read(frame, completed),
            TransferPurpose::PageOut(frame) => {
                pool.cache.end_writing(frame, completed.buffer);
                pool.on_page_written();
                if let Err(error) = completed.result {
                    pool.fail(PoolFailure::Disk(error));
                }
            }
            TransferPurpose::Flush => match completed.result {
                Ok(()) => pool.on_flushed(),
                Err(error) => pool.fail(PoolFailure::Disk(error)),
            },
            TransferPurpose::Request { slot, segment } => {
                self.requests.get_mut(slot).on_io(pool, segment, completed);
            }
            TransferPurpose::Scrub(job) => self.scrub.on_io(pool, job, completed),
            TransferPurpose::Repair => pool.on_repaired(completed),
        }
        pool.update_stale_members();
    }
}

impl BlockPool {
    fn on_page_read(&mut self, frame: usize, completed: CompletedTransfer) {
        let (pointer, position) = self.cache.expected(frame);
        let bytes = completed
            .buffer
            .as_ref()
            .map_or(&[][..], |buffer| buffer.bytes());
        let result = match completed.result {
            Err(error) => Err(DamageKind::Unreadable(error)),
            Ok(()) => {
                let bytes = bytes.get(..BLOCK_BYTES).unwrap_or_default();
                page::check(bytes, position, &pointer, self.counts.blocks())
                    .map_err(DamageKind::Map)
            }
        };
        let Err(kind) = result else {
            self.cache.end_reading(frame, completed.buffer, None);
            return;
        };
        let member = completed.member;
        if let Err(completed) = self.transfers.fail_over(completed, &self.members) {
            let bad = BadPage { kind, member };
            self.cache.end_reading(frame, completed.buffer, Some(bad));
        }
    }

    /// Describes damage by disk and sector, for the user.
    pub(crate) fn damage(
        &self,
        block: u64,
        at: u32,
        member: usize,
        kind: DamageKind,
    ) -> VolumeDamage {
        let location = self.members.locate(member, at, 1);
        VolumeDamage {
            block,
            sector: location.map_or(u64::from(at) * BLOCK_SECTORS, |(_, sector)| sector),
            disk: location.map_or(member, |(disk, _)| disk),
            kind,
        }
    }
}
