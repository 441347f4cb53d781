//! Named, checksummed, copy-on-write volumes over one pool of blocks.
//!
//! Data in use is never overwritten. A transaction writes data, changed map pages and changed
//! reference counts to unused blocks, flushes, and appends one record with the new roots to the
//! log. The blocks that it replaced are free once that record is durable. So a power cut leaves
//! exactly the state of the last durable record. A flush after small writes only logs where their
//! blocks are, and a mount replays that.
//!
//! [`Volumes`] is the pool and [`Journal`] its log. A [`VolumeChange`] creates, snapshots or
//! deletes a volume; a [`VolumeRequest`] reads or writes its blocks. Every name belongs to a
//! [`VolumeOwner`], and a request needs the [`VolumeId`] that only a lookup by that owner returns.
//!
//! Limits: `VOLUMES_MAX`, `VOLUME_SNAPSHOTS_MAX`, `VOLUME_REQUESTS_MAX` and those beside them.
//! Invariants: a block is free only when nothing points to it, neither in memory nor in the last
//! durable transaction; every byte that is read is checked against a checksum stored elsewhere.
//!
//! # Example
//!
//! Create a volume in a mounted pool. `run` drives the journal, [`Volumes::step`] and [`Volumes::on_done`].
//!
//! ```
//! use rayos_volumes::{VolumeChange, VolumeError, VolumeKind, VolumeName, VolumeOwner, Volumes};
//!
//! fn create(pool: &mut Volumes, mut run: impl FnMut(&mut Volumes)) -> Result<(), VolumeError> {
//!     let name = VolumeName::truncated("db");
//!     let change = VolumeChange::Create { name, kind: VolumeKind::Block, bytes: 1 << 20, user: None };
//!     let id = pool.submit_change(VolumeOwner::Users, change)?;
//!     loop {
//!         match pool.poll_change(id) {
//!             Some(result) => break result?,
//!             None => run(pool),
//!         }
//!     }
//!     assert!(pool.volume_named(VolumeOwner::Users, "db").is_ok());
//!     Ok(())
//! }
//! ```
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

extern crate alloc;
#[macro_use]
extern crate rayos_base;

mod apply;
mod cache;
mod changes;
pub mod commands;
mod commit;
mod diff;
pub mod directory;
mod distributed;
mod error;
mod intent;
mod journal;
pub mod limits;
mod live;
mod lock;
mod members;
mod mount;
mod objects;
mod owner;
pub mod page;
mod raw;
mod reaper;
mod ref_counts;
mod repair;
mod request;
pub mod row;
mod scrub;
mod serve;
mod share;
mod space_map;
mod table;
#[cfg(test)]
mod tests;
mod transfers;
mod tree;
mod view;
mod walk;

pub use changes::{ChangeId, VolumeChange};
pub use commands::VolumeCommand;
pub use diff::ChangeBase;
pub use distributed::{
    DistributedAction, DistributedChange, DistributedSpace, DistributedVolume, DistributedVolumes,
    room_for_files,
};
pub use error::{DamageKind, PoolFailure, VolumeDamage, VolumeError};
pub use journal::{Journal, JournalError, Lsn};
pub use live::VolumeCounters;
pub use live::VolumeState;
pub use members::{MemberState, PoolMember};
pub use mount::{MemberLocation, MemberLocations};
pub use objects::{KeyListing, KeyOperation, VolumeKey};
pub use owner::VolumeOwner;
pub use page::{BLOCK_BYTES, BLOCK_SECTORS};
pub use raw::RawVolume;
pub use repair::PoolRepair;
pub use request::{VolumeCaller, VolumeCompletion, VolumeId, VolumeOperation, VolumeRequest};
pub use row::{PoolOrigin, PoolRow, RowError, VolumeKind, VolumeLimits, VolumeName, is_valid_name};
pub use scrub::{LostBlock, ScrubMode, ScrubProgress};
pub use share::Charge;
pub use space_map::{SpaceEntry, SpaceState};
pub use table::VolumeTable;
pub use view::{PoolView, SnapshotView, VolumeView};

use alloc::boxed::Box;
use alloc::vec::Vec;
use cache::MapCache;
use changes::ChangeQueue;
use commands::VolumeCommands;
use commit::{CommittingTransaction, OpenTransaction};
use live::LiveVolume;
use members::PoolMembers;
use mount::MountProgress;
use objects::Objects;
use rayos_base::buffer::Buffer;
use rayos_base::fixed::Ring;
use rayos_base::offload::Offload;
use rayos_base::time::{Duration, Instant};
use rayos_block::{IoCompletion, IoError, SubmitIo};
use reaper::Reaper;
use ref_counts::RefCounts;
use request::VolumeRequests;
use scrub::{DAMAGES_SHOWN, Scrub};
use transfers::PoolTransfers;
use walk::PageCursor;

/// The longest time until a change is committed, if no caller flushes it.
pub(crate) const COMMIT_AFTER: Duration = Duration::from_secs(1);
/// Maximum passes over the state machines in one step.
const PASSES_MAX: usize = 16;
/// The delay before a read for the reaper or the space map is repeated after a transient error.
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// The number of such delays in a row after which the pool fails.
const RETRIES_MAX: u32 = 40;

/// A pool and the state machines that work on it.
pub struct Volumes {
    pub distributed: DistributedVolumes,
    /// Completed requests of `VolumeCaller::Store`.
    pub store_done: Vec<VolumeCompletion>,
    /// Completed requests of `VolumeCaller::Files`.
    pub files_done: Vec<VolumeCompletion>,
    /// Completed requests of `VolumeCaller::History`.
    pub history_done: Vec<VolumeCompletion>,
    pool: BlockPool,
    mount: MountProgress,
    changes: ChangeQueue,
    requests: VolumeRequests,
    scrub: Scrub,
    objects: Objects,
    commands: VolumeCommands,
    raw: raw::RawAccess,
    /// Whether the lost pages have been reported in the kernel log.
    is_loss_logged: bool,
    /// Whether work remains that needs another step immediately.
    has_more_work: bool,
}

/// The transactional store: blocks, maps and the table. It knows nothing of the state machines in [`Volumes`].
struct BlockPool {
    phase: Phase,
    table: VolumeTable,
    members: PoolMembers,
    transfers: PoolTransfers,
    cache: MapCache,
    counts: RefCounts,
    /// The volumes, by slot. A deleted volume stays until its requests have ended.
    live: Vec<Option<LiveVolume>>,
    locked: Vec<VolumeId>,
    /// The volumes of temporary owners that the mount has found, until they are deleted.
    leftovers: Vec<VolumeId>,
    /// The lowest id of a volume that the last transaction has given the tree of another.
    replaced_id: Option<u32>,
    unmounts: u32,
    open: OpenTransaction,
    commit: CommittingTransaction,
    reaper: Reaper,
    bounce_buffers: Vec<Buffer>,
    offload: Offload,
    /// Whether an earlier request of this pass waits for blocks to be freed.
    has_space_waiter: bool,
    retry: ReadRetry,
    /// Number of lost pages that a recount or a replay has found. The pool is read-only while this is non-zero.
    lost_pages: u64,
    /// The last of them. A recount holds up all requests, so it is repeated only once this page can be read.
    last_lost_page: Option<PageCursor>,
    lost_blocks: Ring<LostBlock, DAMAGES_SHOWN>,
    /// Set when a tree with a lost page may have been deleted, or the page is readable again.
    needs_recount: bool,
    /// Set when a volume that awaits repair may have become intact.
    needs_recheck: bool,
    rebuilds: u64,
    /// Whether a deleted volume may still have its slot.
    has_deleted: bool,
    /// Whether a volume may have become damaged or intact since `log_events`.
    has_damage_news: bool,
    journal_sectors: u64,
    is_unmounting: bool,
    /// The number of free blocks that only the store may use.
    store_reserve: u64,
    now: Instant,
}

/// Delays reads that no request could report an error for.
#[derive(Default)]
struct ReadRetry {
    until: Option<Instant>,
    failures: u32,
}

impl ReadRetry {
    const fn is_waiting(&self) -> bool {
        self.until.is_some()
    }

    const fn on_success(&mut self) {
        self.failures = 0;
    }
}

#[derive(PartialEq)]
enum Phase {
    Unmounted,
    Mounting,
    /// The space map of a mounted pool is being rebuilt. Requests are accepted, and wait.
    Rebuilding,
    Ready,
    Failed(PoolFailure),
}

impl Volumes {
    /// Creates an instance directly on the heap, because the struct is large.
    #[inline(never)]
    pub fn boxed() -> Box<Self> {
        Box::new(Self::new())
    }

    /// Creates an instance with no pool mounted.
    #[inline(never)]
    pub(crate) fn new() -> Self {
        let pool = BlockPool {
            phase: Phase::Unmounted,
            table: VolumeTable::new(),
            members: PoolMembers::default(),
            transfers: PoolTransfers::new(),
            cache: MapCache::new(),
            counts: RefCounts::default(),
            live: Vec::new(),
            locked: Vec::new(),
            leftovers: Vec::new(),
            replaced_id: None,
            unmounts: 0,
            open: OpenTransaction::new(),
            commit: CommittingTransaction::default(),
            reaper: Reaper::default(),
            bounce_buffers: Vec::new(),
            offload: Offload::default(),
            has_space_waiter: false,
            retry: ReadRetry::default(),
            lost_pages: 0,
            last_lost_page: None,
            lost_blocks: Ring::new(),
            needs_recount: false,
            needs_recheck: false,
            rebuilds: 0,
            has_deleted: false,
            has_damage_news: false,
            journal_sectors: 0,
            is_unmounting: false,
            store_reserve: 0,
            now: Instant::ZERO,
        };

        Self {
            distributed: DistributedVolumes::default(),
            store_done: Vec::new(),
            files_done: Vec::new(),
            history_done: Vec::new(),
            pool,
            mount: MountProgress::default(),
            changes: ChangeQueue::default(),
            requests: VolumeRequests::new(),
            scrub: Scrub::new(),
            objects: Objects::default(),
            commands: VolumeCommands::default(),
            raw: raw::RawAccess::default(),
            is_loss_logged: false,
            has_more_work: false,
        }
    }

    /// Handles a completed disk request.
    pub fn on_done(&mut self, done: IoCompletion) {
        self.pool.transfers.on_done(done, &mut self.pool.members);
    }

    /// Advances all state machines as far as possible.
    pub fn step(&mut self, now: Instant, io: &mut dyn SubmitIo, journal: &mut dyn Journal) {
        self.pool.now = now;
        self.pool.journal_sectors = journal.sectors();
        self.has_more_work = false;
        self.pool.retry.until.take_if(|until| *until <= now);

        for _ in 0..PASSES_MAX {
            let mut has_progressed = self.poll_transfers() | self.poll_internal_requests();
            has_progressed |= match &self.pool.phase {
                Phase::Unmounted => false,
                Phase::Mounting | Phase::Rebuilding => {
                    self.mount.advance(&mut self.pool, &mut self.scrub, journal)
                }
                Phase::Ready => self.work(io, journal),
                Phase::Failed(failure) => {
                    let error = VolumeError::PoolFailed(*failure);
                    self.changes.fail_all(&error)
                        | self.requests.fail_next(&mut self.pool, error)
                        | self.maybe_drop_failed_pool()
                }
            };

            has_progressed |= self.advance_commands();
            self.pool.read_counts();
            has_progressed |= self
                .pool
                .transfers
                .submit_ready(now, &mut self.pool.members, io);
            if !has_progressed {
                return;
            }
        }

        self.has_more_work = true;
    }

    fn work(&mut self, io: &mut dyn SubmitIo, journal: &mut dyn Journal) -> bool {
        let pool = &mut self.pool;
        let changes = &mut self.changes;
        let objects = &self.objects;
        let durable = pool.commit.durable;
        let mut has_progressed = pool.advance_commit(journal);
        if pool.commit.durable != durable {
            changes.on_durable(pool);
        }

        if pool.commit.generation().is_none() {
            pool.purge_deleted();
        }
        pool.start_discards();
        pool.probe_before_commit();

        let is_recount_due = pool.is_recount_due();
        pool.open.is_commit_requested |=
            (is_recount_due || pool.is_unmounting) && pool.open.has_changes();
        if pool.commit.is_idle() && (pool.is_commit_due() || changes.has_ready(pool, objects)) {
            pool.seal(|pool| changes.apply(pool, objects, &self.distributed));
            self.scrub.maybe_pin_root(pool);
            has_progressed = true;
        }
        if pool.commit.is_idle() && pool.open.is_flush_requested {
            pool.log_intents();
            has_progressed = true;
        }

        if is_recount_due {
            // Nothing else runs, so that this is the last transaction.
            let is_committed = pool.commit.is_idle() && !pool.open.has_changes();
            if is_committed {
                self.mount.recount(pool);
            }
            return has_progressed | is_committed;
        }

        has_progressed |= self.requests.serve(pool, io);
        // A blocked request may have asked for a commit.
        has_progressed |= pool.commit.is_idle() && pool.is_commit_due();
        has_progressed |= pool.reap();
        has_progressed |= self.scrub.advance(pool, !self.requests.is_empty());
        has_progressed | self.maybe_finish_unmount()
    }

    fn has_ready_changes(&self) -> bool {
        self.changes.has_ready(&self.pool, &self.objects)
    }

    /// Handles completed internal requests. Returns whether there were any.
    fn poll_internal_requests(&mut self) -> bool {
        let mut has_progressed = false;
        while let Some(done) = self.requests.internal_done.pop() {
            has_progressed = true;
            match done.request.caller {
                VolumeCaller::Objects => self.on_object_io(done),
                VolumeCaller::Backup => self.raw.on_done(done),
                VolumeCaller::Store => self.store_done.push(done),
                VolumeCaller::Files => self.files_done.push(done),
                VolumeCaller::History => self.history_done.push(done),
                VolumeCaller::Replica
                | VolumeCaller::ReplicaReserve
                | VolumeCaller::ReplicaPoison => self.distributed.replica_done.push(done),
                _ => self.on_command_io(done),
            }
        }
        has_progressed
    }

    /// Whether everything is durable and no I/O is in flight.
    fn is_quiescent(&self) -> bool {
        let is_idle = self.pool.is_idle() && self.scrub.is_idle() && self.pool.transfers.is_idle();
        is_idle && !self.has_ready_changes()
    }

    /// Requests a commit of the open transaction.
    pub fn request_commit(&mut self) {
        self.pool.open.is_commit_requested = true;
    }

    /// Whether all writes so far are durable.
    pub fn is_durable(&self) -> bool {
        let has_work = self.pool.open.unlogged_since.is_some() || self.pool.is_commit_due();
        let is_recorded = self.pool.commit.is_idle() && !has_work;
        !self.is_ready() || is_recorded && !self.has_ready_changes() && self.requests.is_empty()
    }

    /// Stops accepting requests, commits, then drops the pool's state.
    pub fn unmount(&mut self) {
        self.pool.is_unmounting = true;
        self.pool.open.is_commit_requested = true;
    }

    fn maybe_finish_unmount(&mut self) -> bool {
        let is_due = self.pool.is_unmounting && self.is_quiescent() && self.requests.is_empty();
        if is_due {
            self.drop_pool();
        }
        is_due
    }

    /// Fails all waiting requests and drops the pool. Used after the pool's disk was removed or reformatted.
    pub fn force_unmount(&mut self) {
        if self.is_mounted() {
            self.pool.is_unmounting = true;
            self.pool.phase = Phase::Failed(PoolFailure::NoMember);
        } else {
            // Even an unmounted pool may hold a table that was replayed from a journal, so drop it.
            self.drop_pool();
        }
    }

    fn maybe_drop_failed_pool(&mut self) -> bool {
        let is_due =
            self.pool.is_unmounting && self.pool.transfers.is_idle() && self.requests.is_empty();
        if is_due {
            self.drop_pool();
        }
        is_due
    }

    fn drop_pool(&mut self) {
        self.pool.reset();
        self.scrub = Scrub::new();
    }

    pub const fn is_mounted(&self) -> bool {
        !matches!(self.pool.phase, Phase::Unmounted)
    }

    pub const fn is_mounting(&self) -> bool {
        matches!(self.pool.phase, Phase::Mounting)
    }

    pub const fn is_ready(&self) -> bool {
        matches!(self.pool.phase, Phase::Ready | Phase::Rebuilding)
    }

    /// Returns when `step` must next be called, even if nothing else happens.
    pub fn next_deadline(&self) -> Option<Instant> {
        if self.has_more_work {
            return Some(self.pool.now);
        }
        let is_ready = self.pool.phase == Phase::Ready;
        let can_seal = is_ready && self.pool.commit.is_idle();
        let discard_at = self.pool.counts.discards.next_deadline();
        let deadlines = [
            self.pool.transfers.next_deadline(),
            self.pool.retry.until,
            discard_at.filter(|_| is_ready && self.pool.can_discard()),
            self.pool.open.next_deadline().filter(|_| can_seal),
            self.requests.ready_at.filter(|_| is_ready),
            self.scrub
                .next_deadline(&self.pool, !self.requests.is_empty()),
            self.scrub.recheck_deadline(&self.pool),
            self.commands.next_deadline(),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// The size of a volume in blocks.
    pub fn size_in_blocks(&self, volume: VolumeId) -> Option<u64> {
        let local = self.pool.live_of(volume).map(|live| live.blocks);
        local.or_else(|| Some(self.distributed.get(volume)?.blocks))
    }

    /// Looks a volume up among those of `owner`. Distributed volumes belong to the users.
    pub fn volume_named(&self, owner: VolumeOwner, name: &str) -> Result<VolumeId, VolumeError> {
        self.pool.check_ready()?;
        let distributed = self.find_distributed(name);
        if let Some(volume) = distributed.filter(|_| owner == VolumeOwner::Users) {
            return Ok(VolumeId {
                slot: distributed::SLOT,
                id: volume.id,
                unmounts: 0,
            });
        }
        let (slot, row) = self.pool.table.volume_named(owner, name)?;
        Ok(self.pool.handle(slot, row.id))
    }
}

impl BlockPool {
    const fn handle(&self, slot: usize, id: u32) -> VolumeId {
        VolumeId {
            slot,
            id,
            unmounts: self.unmounts,
        }
    }

    /// Returns whether there are no changes to commit and no dropped trees to free.
    fn is_idle(&self) -> bool {
        self.commit.is_idle() && self.reaper.is_idle() && !self.open.has_changes()
    }

    fn reset(&mut self) {
        self.is_unmounting = false;
        self.needs_recount = false;
        self.rebuilds = 0;
        self.retry = ReadRetry::default();
        self.reaper = Reaper::default();
        self.counts.open(Default::default(), SpaceEntry::default());
        self.phase = Phase::Unmounted;
        self.table = VolumeTable::new();
        self.members = PoolMembers::default();
        self.cache.clear();
        self.open.reset();
        self.commit.reset(0);
        self.lost_blocks = Ring::new();
        self.lost_pages = 0;
        self.last_lost_page = None;
        self.live.clear();
        self.locked.clear();
        self.leftovers.clear();
        self.unmounts = self.unmounts.wrapping_add(1);
    }

    /// Returns an error unless the pool accepts requests.
    fn check_ready(&self) -> Result<(), VolumeError> {
        match &self.phase {
            Phase::Ready | Phase::Rebuilding if self.is_unmounting => Err(VolumeError::NotMounted),
            Phase::Unmounted => Err(VolumeError::NotMounted),
            Phase::Mounting => Err(VolumeError::Mounting),
            Phase::Ready | Phase::Rebuilding => Ok(()),
            Phase::Failed(failure) => Err(VolumeError::PoolFailed(*failure)),
        }
    }

    /// Starts to read the pages of the space map that were missed.
    fn read_counts(&mut self) {
        if !self.retry.is_waiting() && !matches!(self.phase, Phase::Failed(_)) {
            self.counts.read_wanted(&mut self.transfers, &self.members);
        }
    }

    /// Handles a transient error of a read for the reaper or the space map.
    fn retry_later(&mut self, error: IoError) {
        if !self.retry.is_waiting() {
            self.retry.until = Some(self.now + RETRY_DELAY);
            self.retry.failures += 1;
        }
        if self.retry.failures > RETRIES_MAX {
            self.fail(PoolFailure::Disk(error));
        }
    }

    fn fail(&mut self, failure: PoolFailure) {
        if !matches!(self.phase, Phase::Failed(_)) {
            self.phase = Phase::Failed(failure);
        }
    }
}

#[cfg(not(target_os = "none"))]
impl Volumes {
    /// Returns all buffers, for reuse by the next instance.
    pub fn into_buffers(mut self) -> Vec<Buffer> {
        let mut buffers = core::mem::take(&mut self.pool.bounce_buffers);
        buffers.extend(self.pool.cache.into_buffers());
        buffers.extend(self.pool.counts.buffers);
        buffers.extend(self.pool.transfers.into_buffers());
        let requests = self.requests.slots.iter_mut().flatten();
        buffers.extend(requests.filter_map(|running| running.request.data.take()));
        for queue in [&mut self.requests.done, &mut self.requests.internal_done] {
            buffers.extend(core::iter::from_fn(|| queue.pop()).flat_map(|it| it.request.data));
        }
        buffers.extend(self.objects.buffer);
        buffers.extend(self.commands.into_buffers());
        buffers
    }
}
