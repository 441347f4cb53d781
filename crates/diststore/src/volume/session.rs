//! One term of a primary: its links to the replicas, and who is in sync.
//!
//! A replica that fails a request is evicted. If no majority is left, the session closes, and a new one must begin.
//! Invariant: a request succeeds only once the catalog lists no replica as in sync that has not carried it out.

use super::range_lock::{LockMode, RangeLock, RangeTicket};
use super::record::{Checkpoint, ConsistentImage, HeadContents, ReplicaRecord};
use super::replica::LEASE_TIME;
use super::slow::Lateness;
use super::{
    ALL_BLOCKS, ChangeBase, ImageOperation, SessionToken, VolumeCall, VolumeFault, VolumeRecord,
    VolumeReply, VolumeRequest, VolumeResponse, WriteKind,
};
use crate::catalog::{CatalogEdit, MAP_FIELD};
use crate::error::{ObjectStoreError, ObjectStoreResult};
use crate::map::ShardMember;
use crate::node::{ObjectNode, REQUEST_TIMEOUT};
use alloc::rc::Rc;
use alloc::vec::Vec;
use core::cell::{Cell, RefCell, RefMut};
use core::ops::Range;
use rayos_base::sorted::SortedMap;
use rayos_base::task::LocalSemaphore;
use rayos_base::time::{Duration, Instant};

/// A checkpoint follows this many written bytes. They are what a failover has to copy.
const CHECKPOINT_BYTES: usize = 16 << 20;
/// A checkpoint also follows this long after a write.
pub(super) const CHECKPOINT_AFTER: Duration = Duration::from_secs(5);

/// A replica that has been opened, and gets all writes.
#[derive(Clone, Copy)]
pub(super) struct Link {
    pub member: ShardMember,
    pub token: SessionToken,
    pub boot: u64,
    /// `false` while the replica catches up.
    pub is_in_sync: bool,
}

#[derive(Clone, Copy, Default, PartialEq)]
pub(super) enum SessionPhase {
    #[default]
    Opening,
    Serving,
    Closed,
}

#[derive(Default)]
pub(super) struct SessionState {
    pub phase: SessionPhase,
    /// In the order in which reads try them.
    pub links: Vec<Link>,
    /// The last link that had no room for a write while it was catching up.
    pub full_target: Option<SessionToken>,
    /// How many of the replicas in sync had a working disk when the session began to open.
    pub initial_working_count: usize,
    /// Counts the changes of who is in sync, and of who is slow.
    pub version: u64,
    /// The surplus replicas that a scrub has just shown to have nothing that the others lack.
    pub redundant: Vec<ShardMember>,
    /// The version that the catalog has.
    saved_version: u64,
    saving: LocalSemaphore<1>,
    lease_until: Instant,
    checkpoint: Checkpoint,
    checkpoint_at: Option<Instant>,
    written_bytes: usize,
    used_bytes: u64,
}

/// What the sessions of a primary share.
#[derive(Default)]
pub(super) struct SessionShared {
    /// Orders the requests to the head, so that all replicas apply overlapping ones in the same order.
    pub lock: RangeLock,
    /// The images that replicas have reported as missing or beyond repair.
    pub bad_images: RefCell<Vec<(ShardMember, u64)>>,
    pub wants_scrub: Cell<bool>,
    /// The replicas that have reported damage while their disks took no writes.
    pub unpurged: RefCell<Vec<ShardMember>>,
    /// The first block that the last scrub could not read. Only a change there is worth another scrub.
    pub unreadable: Cell<Option<UnreadableBlock>>,
    pub lateness: RefCell<SortedMap<ShardMember, Lateness>>,
}

#[derive(Clone, Copy)]
pub(super) struct UnreadableBlock {
    pub image: u64,
    pub block: u64,
    pub retry_at: Instant,
}

/// Holds no node, because the node's state holds it.
pub(super) struct SessionData {
    pub volume: u64,
    pub term: u64,
    pub head: u64,
    pub shared: Rc<SessionShared>,
    pub state: RefCell<SessionState>,
}

#[derive(Clone)]
pub(super) struct Session {
    pub node: ObjectNode,
    pub data: Rc<SessionData>,
}

impl Session {
    pub(super) fn state(&self) -> RefMut<'_, SessionState> {
        self.data.state.borrow_mut()
    }

    /// Fails once the session has ended.
    pub(super) fn record(&self) -> ObjectStoreResult<Rc<VolumeRecord>> {
        let record = self.node.volumes().find(self.data.volume)?;
        if record.term != self.data.term || self.state().phase == SessionPhase::Closed {
            return Err(ObjectStoreError::NoQuorum);
        }
        Ok(record)
    }

    /// Returns the error that makes requests wait for the next session.
    pub(super) fn close(&self) -> ObjectStoreError {
        self.state().phase = SessionPhase::Closed;
        ObjectStoreError::NoQuorum
    }

    pub(super) fn links(&self) -> Vec<Link> {
        self.state().links.clone()
    }

    /// The links that have the whole of an image.
    pub(super) fn holders(&self, image: u64) -> ObjectStoreResult<Vec<Link>> {
        let record = self.record()?;
        let mut links = self.links();
        if image == self.data.head {
            links.retain(|it| it.is_in_sync);
        } else {
            let snapshot = record.snapshot_with(image)?;
            links.retain(|it| snapshot.holders.contains(&it.member));
        }
        Ok(links)
    }

    /// The holders that have not reported `image` as missing or beyond repair.
    pub(super) fn sound_holders(&self, image: u64) -> ObjectStoreResult<Vec<Link>> {
        let bad_images = self.data.shared.bad_images.borrow();
        let mut holders = self.holders(image)?;
        holders.retain(|it| !bad_images.contains(&(it.member, image)));
        Ok(holders)
    }

    /// Whether `image` has holders, and all have reported it as missing or beyond repair.
    pub(super) fn is_bad_on_all_holders(&self, image: u64) -> bool {
        let has_holders = self.holders(image).is_ok_and(|it| !it.is_empty());
        has_holders && self.sound_holders(image).is_ok_and(|it| it.is_empty())
    }

    pub(super) fn quorum(&self) -> ObjectStoreResult<usize> {
        Ok(self.record()?.quorum(&self.node.map()))
    }

    pub(super) fn has_quorum(&self) -> ObjectStoreResult<bool> {
        let count = self.state().links.iter().filter(|it| it.is_in_sync).count();
        Ok(count >= self.quorum()?)
    }

    pub(super) fn evict(&self, link: Link) {
        let state = &mut *self.state();
        for evicted in state.links.extract_if(.., |it| it.token == link.token) {
            state.version += u64::from(evicted.is_in_sync);
            state.redundant.clear();
        }
    }

    /// Holds back the writes to `blocks`. Before the session serves, the holders of the lock are waiting for it.
    pub(super) async fn pause_writes(
        &self,
        blocks: Range<u64>,
    ) -> ObjectStoreResult<Rc<RangeTicket>> {
        let lock = &self.data.shared.lock;
        let ticket = lock.enqueue(blocks, LockMode::Shared);
        let is_ready = || {
            let is_opening = self.state().phase == SessionPhase::Opening;
            (is_opening || lock.is_granted(&ticket) || self.record().is_err()).then_some(())
        };
        let ready = self.node.tasks.timeout(REQUEST_TIMEOUT, is_ready).await;
        ready.ok_or(ObjectStoreError::NoQuorum)?;
        self.record().map(|_| ticket)
    }

    /// Makes a call about `image` on each link. Evicts those whose head may no longer match.
    pub(super) async fn call_each(
        &self,
        links: &[Link],
        image: u64,
        call: &dyn Fn(SessionToken) -> VolumeCall,
        data: &Rc<Vec<u8>>,
    ) -> Vec<VolumeResponse> {
        let request = |link: &Link| VolumeRequest {
            volume: self.data.volume,
            call: call(link.token),
            data: data.clone(),
        };
        let calls: Vec<_> = links
            .iter()
            .map(|it| (it.member.node, request(it)))
            .collect();
        let responses = self.node.volumes().call_all(&calls).await;
        for (link, response) in links.iter().zip(&responses) {
            match response {
                Err(VolumeFault::Unavailable) => self.evict(*link),
                Err(VolumeFault::NoImage) if !call(link.token).has_base_image() => {
                    self.on_bad_image(*link, image)
                }
                _ => {}
            }
        }
        responses
    }

    pub(super) fn on_bad_image(&self, link: Link, image: u64) {
        let mut bad_images = self.data.shared.bad_images.borrow_mut();
        if !bad_images.contains(&(link.member, image)) {
            bad_images.push((link.member, image));
        }
        if image == self.data.head {
            self.evict(link);
        }
    }

    pub(super) fn clear_bad_image(&self, link: Link, image: u64) {
        let mut bad_images = self.data.shared.bad_images.borrow_mut();
        bad_images.retain(|it| *it != (link.member, image));
    }

    pub(super) async fn run_on_each(
        &self,
        links: &[Link],
        image: u64,
        operation: &ImageOperation,
        data: &Rc<Vec<u8>>,
    ) -> Vec<VolumeResponse> {
        let call = |token| VolumeCall::Image(token, image, operation.clone());
        self.call_each(links, image, &call, data).await
    }

    pub(super) async fn run_on(
        &self,
        link: Link,
        image: u64,
        operation: ImageOperation,
    ) -> VolumeResponse {
        self.run_on_each(&[link], image, &operation, &Rc::default())
            .await
            .remove(0)
    }

    /// Carries out an operation on all heads. Returns the replies of those that remain.
    pub(super) async fn replicate(
        &self,
        operation: &ImageOperation,
        data: &Rc<Vec<u8>>,
    ) -> ObjectStoreResult<Vec<(Link, VolumeReply)>> {
        self.forget_stranded(operation.blocks()).await?;
        let quorum = self.quorum()?;
        let links = self.links();
        let sent_at = self.node.now();
        let responses = self
            .run_on_each(&links, self.data.head, operation, data)
            .await;

        let mut replies = Vec::new();
        let mut full = Vec::new();
        let mut unanswered = Vec::new();
        for (link, response) in links.into_iter().zip(responses) {
            match response {
                Ok(reply) => replies.push((link, reply)),
                Err(VolumeFault::Full) if link.is_in_sync => full.push(link),
                Err(VolumeFault::Full) => {
                    self.state().full_target = Some(link.token);
                    self.evict(link);
                }
                // `call_each` has evicted the link.
                Err(VolumeFault::Unavailable) => unanswered.push(link),
                Err(_) => self.evict(link),
            }
        }
        self.count_change(operation, data.len());

        let is_refused = replies.iter().filter(|it| it.0.is_in_sync).count() < quorum;
        if is_refused && !full.is_empty() {
            // Undo the change where it was made, so that the replicas stay equal.
            let undone = self
                .copy_blocks(self.data.head, operation.blocks(), &full, &self.links())
                .await;
            return Err(undone.map_or_else(|_| self.close(), |()| ObjectStoreError::Full));
        }

        full.into_iter().for_each(|it| self.evict(it));
        self.evict_slow(operation, sent_at, &replies, &unanswered)?;
        self.confirm(sent_at).await?;
        Ok(replies)
    }

    fn count_change(&self, operation: &ImageOperation, bytes: usize) {
        if operation.blocks().is_empty() {
            return;
        }
        let now = self.node.now();
        let mut state = self.state();
        state.written_bytes += bytes;
        if state.written_bytes >= CHECKPOINT_BYTES {
            state.checkpoint_at = Some(now);
        }
        state.checkpoint_at.get_or_insert(now + CHECKPOINT_AFTER);
    }

    /// Ends a round that all remaining links have answered.
    async fn confirm(&self, sent_at: Instant) -> ObjectStoreResult<()> {
        let is_serving = self.state().phase == SessionPhase::Serving;
        if is_serving && self.has_unsaved_members() {
            self.save().await?;
        }
        self.record()?;
        if is_serving {
            let mut state = self.state();
            state.lease_until = state.lease_until.max(sent_at + LEASE_TIME);
        }
        Ok(())
    }

    /// Succeeds if no later session had begun when this was called.
    pub(super) async fn check_lease(&self) -> ObjectStoreResult<()> {
        let now = self.node.now();
        if now < self.state().lease_until {
            return Ok(());
        }
        self.call_each(
            &self.links(),
            self.data.head,
            &VolumeCall::Renew,
            &Rc::default(),
        )
        .await;
        self.confirm(now).await
    }

    /// Reads or lists an image on one of its holders.
    pub(super) async fn query(
        &self,
        image: u64,
        operation: &ImageOperation,
    ) -> ObjectStoreResult<VolumeReply> {
        let mut sources = self.holders(image)?;
        if let ImageOperation::ListChanges(_, ChangeBase::Image(base)) = operation {
            let with_base = self.holders(*base)?;
            sources.retain(|link| with_base.iter().any(|it| it.token == link.token));
        }
        let reply = match self.query_any(&sources, image, operation).await {
            Err(ObjectStoreError::Lost) if operation.blocks().count() > 1 => {
                self.read_singly(&sources, image, operation.blocks())
                    .await?
            }
            result => result?.1,
        };
        if image == self.data.head {
            self.forget_stranded(operation.blocks()).await?;
        }
        Ok(reply)
    }

    /// Reads one block at a time, because each source may have lost a different one.
    async fn read_singly(
        &self,
        sources: &[Link],
        image: u64,
        blocks: Range<u64>,
    ) -> ObjectStoreResult<VolumeReply> {
        let mut data = Vec::new();
        for block in blocks {
            let read = ImageOperation::Read(block..block + 1);
            data.extend_from_slice(&self.query_any(sources, image, &read).await?.1.data);
        }
        Ok(VolumeReply {
            data: data.into(),
            ..VolumeReply::default()
        })
    }

    /// Returns the first link that can answer, and its reply. Repairs the damaged blocks that it finds on the way.
    pub(super) async fn query_any(
        &self,
        sources: &[Link],
        image: u64,
        operation: &ImageOperation,
    ) -> ObjectStoreResult<(Link, VolumeReply)> {
        let mut damaged = Vec::new();
        for &source in sources {
            match self.run_on(source, image, operation.clone()).await {
                Ok(reply) => {
                    // Snapshots may share the damaged blocks.
                    if !damaged.is_empty() && !self.record()?.snapshots.is_empty() {
                        self.data.shared.wants_scrub.set(true);
                    }

                    // A repair would end the sharing, so it is left to a scrub, which repairs the snapshots first.
                    damaged.retain(|it| self.snapshots_for(*it, source).is_empty());
                    let write = ImageOperation::Write(operation.blocks(), WriteKind::Data);
                    let repairs = self.run_on_each(&damaged, image, &write, &reply.data).await;
                    self.node.state().counters.repaired += repairs.iter().flatten().count() as u64;
                    return Ok((source, reply));
                }
                Err(VolumeFault::Damaged) => damaged.push(source),
                Err(_) => {}
            }
        }
        if !damaged.is_empty() && damaged.len() == sources.len() {
            return Err(ObjectStoreError::Lost);
        }
        Err(ObjectStoreError::NoQuorum)
    }

    /// The snapshots that `holder` has, and that `target` has yet to build from its own blocks.
    ///
    /// Only the blocks that `holder` shares between its images are known to be equal, and a repair ends that sharing.
    pub(super) fn snapshots_for(&self, holder: Link, target: Link) -> Vec<u64> {
        let Ok(record) = self.record() else {
            return Vec::new();
        };
        let missing = record.snapshots.iter().filter(|snapshot| {
            snapshot.holders.contains(&holder.member) && !snapshot.holders.contains(&target.member)
        });
        missing.map(|it| it.image).collect()
    }

    pub(super) async fn set_lost_blocks(&self, has_lost_blocks: bool) -> ObjectStoreResult<()> {
        if self.record()?.has_lost_blocks == has_lost_blocks {
            return Ok(());
        }
        let recorded = self.edit(move |_, record| {
            record.has_lost_blocks = has_lost_blocks;
            Ok(())
        });
        recorded.await
    }

    pub(super) fn is_checkpoint_due(&self) -> bool {
        self.state()
            .checkpoint_at
            .is_some_and(|it| it <= self.node.now())
    }

    /// Commits all heads while they are equal. From then on, `caught_up` is in sync too.
    pub(super) async fn checkpoint(&self, caught_up: Option<Link>) -> ObjectStoreResult<()> {
        let _paused = self.pause_writes(ALL_BLOCKS).await?;
        let replies = self
            .replicate(&ImageOperation::Commit, &Rc::default())
            .await?;
        let state = &mut *self.state();
        let is_caught_up = |link: &&mut Link| caught_up.is_some_and(|it| it.token == link.token);
        if let Some(link) = state.links.iter_mut().find(is_caught_up) {
            link.is_in_sync = true;
            state.version += 1;
        }
        // A replica may have caught up during this round. No write came between the two, so its entry must stay.
        for (link, reply) in &replies {
            state.checkpoint.insert(link.member, reply.generation);
        }
        state.used_bytes = replies.iter().map(|it| it.1.used_bytes).max().unwrap_or(0);
        state.checkpoint_at = None;
        state.written_bytes = 0;
        Ok(())
    }

    pub(super) fn has_unsaved_members(&self) -> bool {
        let state = self.state();
        state.version != state.saved_version
    }

    /// Writes the members and the checkpoint to the catalog.
    pub(super) async fn save(&self) -> ObjectStoreResult<()> {
        let is_required = self.has_unsaved_members();
        let acquire = || self.state().saving.try_acquire();
        let _permit = self
            .node
            .tasks
            .timeout_at(Instant::FAR_FUTURE, acquire)
            .await;

        let has_new_members = self.has_unsaved_members();
        if is_required && !has_new_members {
            return Ok(());
        }
        if !self.has_quorum()? {
            return Err(self.close());
        }

        let in_sync = self.holders(self.data.head)?;
        let version = self.state().version;
        let used_bytes = self.state().used_bytes;
        let mut checkpoint = self.state().checkpoint.clone();
        checkpoint.retain(|member, _| in_sync.iter().any(|it| it.member == *member));

        let slow = self.deferred_members();
        let node = self.node.clone();
        let saved = self.edit(move |edit, record| {
            record.contents = HeadContents::Stored;
            record.used_bytes = used_bytes;
            record.slow_members.retain(|it| !slow.contains(it));
            record.slow_members.extend(&slow);
            set_in_sync(&node, edit, record, &checkpoint)
        });
        match saved.await {
            Ok(()) => self.state().saved_version = version,
            // The edit may still take effect. Only a new term rules that out.
            Err(_) if has_new_members => return Err(self.close()),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Changes the record, unless the term has ended.
    pub(super) async fn edit(
        &self,
        change: impl Fn(&mut CatalogEdit<'_>, &mut VolumeRecord) -> ObjectStoreResult<()> + 'static,
    ) -> ObjectStoreResult<()> {
        let term = self.data.term;
        let checked = move |edit: &mut CatalogEdit<'_>, record: &mut VolumeRecord| {
            if record.term != term {
                return Err(ObjectStoreError::NoQuorum);
            }
            change(edit, record)
        };
        self.node.volumes().edit(self.data.volume, checked).await
    }
}

/// Records that exactly the members of `checkpoint` are in sync.
fn set_in_sync(
    node: &ObjectNode,
    edit: &mut CatalogEdit<'_>,
    record: &mut VolumeRecord,
    checkpoint: &Checkpoint,
) -> ObjectStoreResult<()> {
    for &member in checkpoint.keys() {
        if record.replica(member).is_none() {
            // If the placement has changed again, the node may have deleted its image.
            edit.depend_on(MAP_FIELD);
            if record.placement(&node.map()).all(|it| it != member) {
                return Err(ObjectStoreError::NoQuorum);
            }
            record.replicas.push(ReplicaRecord::new(member, true));
        }
    }

    let members: Vec<_> = record.members(&node.map()).collect();
    let is_behind = |it: &ShardMember| members.contains(it) && !checkpoint.contains_key(it);
    record.resyncs.retain(|member, _| is_behind(member));
    record.slow_members.retain(is_behind);

    for replica in &mut record.replicas {
        replica.is_in_sync = checkpoint.contains_key(&replica.member);
        if replica.is_in_sync {
            replica.checkpoint = checkpoint.clone();
            if replica.consistent == ConsistentImage::Dropped {
                replica.consistent = ConsistentImage::Head;
            }
        }
    }

    record
        .stranded_blocks
        .retain(|it| !checkpoint.contains_key(&it.1));
    record.release_clones();
    Ok(())
}
