//! A volume's primary, which carries requests from one session to the next.
//!
//! It keeps each write until it is flushed, and repeats it in a new session. So a write is lost only together with its
//! writer, even if all replicas lose their caches.

use super::range_lock::{LockMode, RangeTicket};
use super::resync::Repair;
use super::session::{Link, Session, SessionData, SessionPhase, SessionShared};
use super::{ImageOperation, POLL_INTERVAL, VolumeClient, VolumeRecord, VolumeReply, WriteKind};
use crate::chunk::BLOCK_BYTES;
use crate::error::{ObjectStoreError, ObjectStoreResult};
use crate::map::{Consistency, DrainState};
use crate::node::{ObjectNode, REQUEST_TIMEOUT};
use crate::quorum::RETRY_AFTER;
use alloc::collections::VecDeque;
use alloc::rc::Rc;
use alloc::vec::Vec;
use core::cell::{Cell, RefCell, RefMut};
use core::mem::take;
use core::ops::Range;
use rayos_base::sorted::SortedMap;
use rayos_base::task::{LocalSemaphore, SemaphorePermit};
use rayos_base::time::{Duration, Instant};

/// A writer that keeps more than this, or than a 32nd of the spare heap, flushes by itself.
const UNFLUSHED_BYTES_MAX: usize = 4 << 20;
/// A reader becomes the primary once that has been silent for this long.
const TAKE_OVER_AFTER: Duration = Duration::from_secs(2);
/// How often the delay after a failed repair doubles, and that after a failed session.
const REPAIR_BACKOFF_MAX: u32 = 6;
const OPEN_BACKOFF_MAX: u32 = 3;
/// The free space of a busy pool varies. Only a gain of this part of the pool counts as new room.
const NEW_ROOM_DIVISOR: u64 = 100;

#[derive(Clone)]
struct UnflushedWrite {
    serial: u64,
    operation: ImageOperation,
    data: Rc<Vec<u8>>,
}

impl UnflushedWrite {
    /// A discard counts as a block, so that their number is bounded too.
    fn cost_bytes(&self) -> usize {
        self.data.len().max(BLOCK_BYTES)
    }
}

/// Background work that runs once at a time, and less often while it fails.
#[derive(Default)]
struct BackgroundJob {
    running: LocalSemaphore<1>,
    failures: u32,
    retry_at: Instant,
}

impl BackgroundJob {
    fn try_start(&self, now: Instant) -> Option<SemaphorePermit> {
        self.running.try_acquire().filter(|_| self.retry_at <= now)
    }

    fn finish(&mut self, now: Instant, has_succeeded: bool, backoff_max: u32) {
        if has_succeeded {
            self.failures = 0;
        } else {
            self.retry_at = now + POLL_INTERVAL.doubled(self.failures);
            self.failures = backoff_max.min(self.failures + 1);
        }
    }
}

/// A node that had no room for a copy of the volume, or of a snapshot.
#[derive(Clone, Copy)]
struct SpaceShortage {
    node: u8,
    /// The node's free space before the latest failed attempt began.
    free_bytes: u64,
}

impl SpaceShortage {
    /// The shortage to note if `repair`, which is about to begin, finds no room.
    fn before(node: &ObjectNode, repair: Repair) -> Option<Self> {
        let member = match repair {
            Repair::Join(member) | Repair::CopySnapshot(Link { member, .. }, _) => member,
            Repair::ForgetImage(..) | Repair::Purge(_) | Repair::Probe(_) | Repair::DropSurplus => {
                return None;
            }
        };
        let disk = node.heartbeat_of(member.node)?.disk?;
        Some(Self {
            node: member.node,
            free_bytes: disk.free_bytes,
        })
    }

    /// Whether the node needs no more copies, or has gained room. A retry alone does not end a shortage.
    fn has_ended(self, node: &ObjectNode, record: &VolumeRecord) -> bool {
        let disk = node.heartbeat_of(self.node).and_then(|it| it.disk);
        let has_new_room = disk.is_some_and(|it| {
            it.free_bytes.saturating_sub(self.free_bytes) > it.pool_bytes / NEW_ROOM_DIVISOR
        });
        has_new_room || record.is_complete_on(&node.map(), self.node)
    }
}

#[derive(Default)]
pub(super) struct PrimaryState {
    session: Option<Rc<SessionData>>,
    unflushed: VecDeque<UnflushedWrite>,
    unflushed_bytes: usize,
    /// Whether an acknowledged write has failed since the last flush.
    pub has_lost_writes: bool,
    /// Why the last session could not begin.
    pub open_failure: Option<ObjectStoreError>,
    /// The image of a snapshot, and the lock that holds back writes for it.
    pub frozen: Option<(u64, Rc<RangeTicket>)>,
    shortage: Option<SpaceShortage>,
    opening: BackgroundJob,
    checkpointing: BackgroundJob,
    repairing: BackgroundJob,
    scrubbing: BackgroundJob,
}

/// Lasts for one attachment of a volume.
#[derive(Default)]
pub(super) struct Primary {
    volume: u64,
    attachment: u64,
    pub shared: Rc<SessionShared>,
    state: RefCell<PrimaryState>,
}

/// The unflushed writes of an engine that has stopped while their writers live on.
#[derive(Default)]
pub struct SuspendedWrites {
    map_id: u32,
    primaries: SortedMap<u64, Rc<Primary>>,
}

impl VolumeClient<'_> {
    /// Call this before dropping the engine, and give the result to the next one.
    pub fn suspend(&self) -> SuspendedWrites {
        let primaries = take(&mut self.state().primaries);
        let has_early_writes = self.state().early_writes.used_permits() > 0;
        for (id, primary) in &primaries {
            let is_weak = self
                .find(*id)
                .is_ok_and(|it| it.consistency != Consistency::Strong);
            let mut state = primary.state();
            state.has_lost_writes |= is_weak && has_early_writes;
            state.session = None;
            state.frozen = None;
            // The next engine counts from the start.
            state.unflushed.iter_mut().for_each(|it| it.serial = 0);
        }
        let map_id = self.node.map().id;
        SuspendedWrites { map_id, primaries }
    }

    pub fn resume(&self, suspended: SuspendedWrites) {
        if suspended.map_id == self.node.map().id {
            self.state().primaries = suspended.primaries;
        }
    }

    pub(super) fn primary_of(&self, record: &VolumeRecord) -> Rc<Primary> {
        let primaries = &mut self.state().primaries;
        let known = primaries.get(&record.id);
        if let Some(primary) = known.filter(|it| it.attachment == record.attachment) {
            return primary.clone();
        }
        let primary = Rc::new(Primary {
            volume: record.id,
            attachment: record.attachment,
            ..Primary::default()
        });
        primaries.insert(record.id, primary.clone());
        primary
    }

    /// Whether this node is the volume's primary, or may make itself that.
    pub(super) fn may_lead(&self, record: &VolumeRecord) -> bool {
        [record.writer, record.primary].contains(&self.node.number)
            || self.is_gone(record.primary, TAKE_OVER_AFTER)
    }

    /// A node that has no room for a volume which this node leads, and of which a leaving node has a replica.
    pub(crate) fn full_destination(&self) -> Option<u8> {
        let map = self.node.map();
        let primaries = self.state().primaries.clone();
        primaries.values().find_map(|primary| {
            let shortage = primary.state().shortage?;
            let record = self.find(primary.volume).ok()?;
            let mut holders = record.replicas.iter().map(|it| it.member.node);
            let is_leaving = holders.any(|it| map.drain_state(it) == DrainState::Leaving);
            is_leaving.then_some(shortage.node)
        })
    }

    /// The primary for another node's request.
    pub(super) fn acting_primary(&self, volume: u64) -> ObjectStoreResult<Rc<Primary>> {
        let record = self.find(volume)?;
        if record.primary != self.node.number {
            return Err(ObjectStoreError::NotAttached);
        }
        Ok(self.primary_of(&record))
    }
}

impl Primary {
    pub(super) fn state(&self) -> RefMut<'_, PrimaryState> {
        self.state.borrow_mut()
    }

    /// Fails if this node must not lead the volume any more.
    pub(super) fn record(&self, node: &ObjectNode) -> ObjectStoreResult<Rc<VolumeRecord>> {
        let record = node.volumes().find(self.volume)?;
        if record.is_lost() {
            return Err(ObjectStoreError::LostInRescue);
        }
        if record.attachment != self.attachment || !node.volumes().may_lead(&record) {
            return Err(ObjectStoreError::NotAttached);
        }
        Ok(record)
    }

    pub(super) fn session(&self, node: &ObjectNode) -> Option<Session> {
        let data = self.state().session.clone()?;
        let node = node.clone();
        Some(Session { node, data }).filter(|it| it.record().is_ok())
    }

    pub(super) async fn lock(
        &self,
        node: &ObjectNode,
        blocks: Range<u64>,
        mode: LockMode,
    ) -> ObjectStoreResult<Rc<RangeTicket>> {
        let ticket = self.shared.lock.enqueue(blocks, mode);
        let is_granted = || self.shared.lock.is_granted(&ticket).then_some(());
        let granted = node.tasks.timeout(REQUEST_TIMEOUT, is_granted).await;
        granted.map(|()| ticket).ok_or(ObjectStoreError::NoQuorum)
    }

    /// Runs `work` in one session after the other, until it no longer fails for lack of replicas.
    pub(super) async fn with_session<T>(
        self: &Rc<Self>,
        node: &ObjectNode,
        work: impl AsyncFn(Session) -> ObjectStoreResult<T>,
    ) -> ObjectStoreResult<T> {
        let started_at = node.now();
        loop {
            self.record(node)?;
            if let Some(session) = self.session(node) {
                match work(session).await {
                    Err(ObjectStoreError::NoQuorum) => node.count_retry(started_at),
                    result => return result,
                }
            } else if node.now() >= started_at + TAKE_OVER_AFTER {
                node.count_retry(started_at);
            }
            if node.now() >= started_at + REQUEST_TIMEOUT {
                let is_full = self.state().open_failure == Some(ObjectStoreError::Full);
                return Err(if is_full {
                    ObjectStoreError::Full
                } else {
                    ObjectStoreError::NoQuorum
                });
            }
            self.maybe_maintain(node);
            node.tasks.sleep(RETRY_AFTER).await;
        }
    }

    /// Reads a snapshot or the head, or lists its changes.
    pub(super) async fn query(
        self: &Rc<Self>,
        node: &ObjectNode,
        snapshot: Option<u64>,
        operation: ImageOperation,
    ) -> ObjectStoreResult<VolumeReply> {
        let is_query = matches!(
            operation,
            ImageOperation::Read(_) | ImageOperation::ListChanges(..)
        );
        if !is_query || !operation.is_valid(&[]) {
            return Err(ObjectStoreError::BadSize);
        }

        let blocks = snapshot.map_or(operation.blocks(), |_| 0..0);
        let _locked = self.lock(node, blocks, LockMode::Shared).await?;
        let query = async |session: Session| {
            if snapshot.is_none() {
                session.check_lease().await?;
            }

            let slot = node.quorum().transfer_slot(false).await?;
            let reply = session
                .query(snapshot.unwrap_or(session.data.head), &operation)
                .await;
            node.quorum().release(slot);
            if matches!(reply, Err(ObjectStoreError::Lost)) {
                // If this fails, the next read or scrub reports the block.
                let _ = session.set_lost_blocks(true).await;
            }
            reply
        };

        self.with_session(node, query).await
    }

    /// Writes or discards blocks that the caller has locked.
    pub(super) async fn change(
        self: &Rc<Self>,
        node: &ObjectNode,
        operation: &ImageOperation,
        data: &Rc<Vec<u8>>,
    ) -> ObjectStoreResult<()> {
        let bytes_max = UNFLUSHED_BYTES_MAX.min(node.state().spare_bytes / 32);
        if self.state().unflushed_bytes > bytes_max {
            self.flush(node).await?;
        }
        let replicate = async |session: Session| {
            let slot = node.quorum().transfer_slot(true).await?;
            let replicated = session.replicate(operation, data).await;
            node.quorum().release(slot);
            self.maybe_checkpoint(&session);
            replicated
        };
        self.with_session(node, replicate).await?;
        let write = UnflushedWrite {
            serial: node.state().next_serial(),
            operation: operation.clone(),
            data: data.clone(),
        };
        self.state().unflushed_bytes += write.cost_bytes();
        self.state().unflushed.push_back(write);
        Ok(())
    }

    pub(super) async fn flush(self: &Rc<Self>, node: &ObjectNode) -> ObjectStoreResult<()> {
        let Some(serial) = self.state().unflushed.back().map(|it| it.serial) else {
            return Ok(());
        };
        let flush = async |it: Session| it.replicate(&ImageOperation::Flush, &Rc::default()).await;
        self.with_session(node, flush).await?;
        self.forget_writes(serial);
        Ok(())
    }

    fn forget_writes(&self, last_serial: u64) {
        let state = &mut *self.state();
        let count = state
            .unflushed
            .partition_point(|it| it.serial <= last_serial);
        for write in state.unflushed.drain(..count) {
            state.unflushed_bytes -= write.cost_bytes();
        }
    }

    /// Starts the background work that is due.
    pub(super) fn maybe_maintain(self: &Rc<Self>, node: &ObjectNode) {
        let Some(session) = self.session(node) else {
            let open = async |primary: &Rc<Self>, node| {
                let result = primary.open(node).await;
                primary.state().open_failure = result.err();
                result
            };
            return self.maybe_start(node, |it| &mut it.opening, OPEN_BACKOFF_MAX, open);
        };
        session.evict_rebooted();
        self.maybe_checkpoint(&session);
        let Ok(record) = session.record() else { return };
        self.state()
            .shortage
            .take_if(|it| it.has_ended(node, &record));

        let needs_repair = !session.due_repairs(&record).is_empty();
        if needs_repair {
            let session = session.clone();
            let repair = async move |primary: &Rc<Self>, _| primary.repair(session).await;
            self.maybe_start(node, |it| &mut it.repairing, REPAIR_BACKOFF_MAX, repair);
        }
        let is_repairing = self.state().repairing.running.used_permits() > 0;
        // A replica that is catching up would be left out. One that has missed a pending snapshot must build it first,
        // because a repair ends the sharing of blocks.
        let must_wait = is_repairing || record.pending_image.is_some();
        if (self.shared.wants_scrub.get() || session.is_scrub_due(&record)) && !must_wait {
            let scrub = async move |primary: &Rc<Self>, _| primary.scrub(session).await;
            self.maybe_start(node, |it| &mut it.scrubbing, REPAIR_BACKOFF_MAX, scrub);
        }
    }

    /// Runs the repairs that are due, and notes if a destination has no room.
    async fn repair(&self, session: Session) -> ObjectStoreResult<()> {
        let mut result = Ok(());
        let mut has_found_shortage = false;
        for repair in session.due_repairs(&*session.record()?) {
            let shortage = SpaceShortage::before(&session.node, repair);
            let repaired = session.repair(repair).await;

            // Only a round's first shortage counts, because the next copy begins before a failed one's space is free.
            if repaired == Err(ObjectStoreError::Full) && shortage.is_some() && !has_found_shortage
            {
                self.state().shortage = shortage;
                has_found_shortage = true;
            }
            result = result.and(repaired);
        }
        result
    }

    fn maybe_start(
        self: &Rc<Self>,
        node: &ObjectNode,
        job: fn(&mut PrimaryState) -> &mut BackgroundJob,
        backoff_max: u32,
        work: impl AsyncFnOnce(&Rc<Self>, ObjectNode) -> ObjectStoreResult<()> + 'static,
    ) {
        let Some(permit) = job(&mut self.state()).try_start(node.now()) else {
            return;
        };
        let primary = self.clone();
        node.spawn(async move |node| {
            let result = work(&primary, node.clone()).await;
            job(&mut primary.state()).finish(node.now(), result.is_ok(), backoff_max);
            drop(permit);
        });
    }

    fn maybe_checkpoint(self: &Rc<Self>, session: &Session) {
        if !session.is_checkpoint_due() && !session.has_unsaved_members() {
            return;
        }
        let node = &session.node;
        let session = session.clone();
        let checkpoint = async move |primary: &Rc<Self>, _| {
            session.checkpoint(None).await?;
            primary.forget_writes(u64::MAX);
            session.save().await
        };
        self.maybe_start(node, |it| &mut it.checkpointing, 0, checkpoint);
    }

    async fn scrub(&self, session: Session) -> ObjectStoreResult<()> {
        if !self.shared.wants_scrub.get() && session.is_still_unreadable().await? {
            return Ok(());
        }
        self.shared.wants_scrub.set(true);
        let result = session.verify().await;
        if matches!(result, Ok(()) | Err(ObjectStoreError::Lost)) {
            self.shared.wants_scrub.set(false);
        }
        // What the scrub has shown gets out of date, so a drop must not wait for the backoff of other repairs.
        if !session.state().redundant.is_empty() {
            self.state().repairing.retry_at = Instant::ZERO;
        }
        result
    }

    async fn open(self: &Rc<Self>, node: ObjectNode) -> ObjectStoreResult<()> {
        let record = self.record(&node)?;
        let map = node.map();
        // A term that cannot succeed would only cost a commit, and might depose a primary that works.
        let up_count = record.members(&map).filter(|it| node.is_up(*it)).count();
        if up_count < record.quorum(&map) || !record.in_sync().any(|it| node.is_up(it)) {
            return Err(ObjectStoreError::NoQuorum);
        }
        let data = Rc::new(SessionData {
            volume: self.volume,
            term: self.begin_term(&node).await?,
            head: record.head,
            shared: self.shared.clone(),
            state: RefCell::default(),
        });
        let session = Session { node, data };
        session.gather().await?;
        self.replay(&session).await?;
        session.checkpoint(None).await?;
        session.save().await?;
        self.forget_writes(u64::MAX);
        session.state().phase = SessionPhase::Serving;
        self.state().session = Some(session.data);
        Ok(())
    }

    async fn begin_term(self: &Rc<Self>, node: &ObjectNode) -> ObjectStoreResult<u64> {
        let term = Rc::new(Cell::new(0));
        let chosen = term.clone();
        let primary = self.clone();
        let own = node.clone();
        let volumes = node.volumes();
        let begun = volumes.edit(self.volume, move |_, record| {
            primary.record(&own)?;
            record.primary = own.number;
            record.term += 1;
            chosen.set(record.term);
            Ok(())
        });
        begun.await.map(|()| term.get())
    }

    async fn replay(&self, session: &Session) -> ObjectStoreResult<()> {
        let writes = self.state().unflushed.clone();
        for mut write in writes {
            if let ImageOperation::Write(_, kind) = &mut write.operation {
                *kind = WriteKind::Log;
            }
            match session.replicate(&write.operation, &write.data).await {
                Ok(_) => {}
                // The volume must open all the same, or nothing could be deleted from it.
                Err(ObjectStoreError::Full) => self.state().has_lost_writes = true,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}
