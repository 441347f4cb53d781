//! Begins a session, and brings replicas and their snapshots up to date.
//!
//! Replicas that are in sync may still differ in writes that were not flushed. So a session first makes them equal and
//! durable: as on a disk, what is read after a power cut stays.

use super::copy::{ChangeQuery, WalkAction};
use super::record::{Checkpoint, ConsistentImage, HeadContents, ResyncProgress};
use super::session::{CHECKPOINT_AFTER, Link, Session};
use super::{
    ALL_BLOCKS, ChangeBase, ImageOperation, SessionToken, VolumeCall, VolumeFault, VolumeRecord,
    VolumeReply, VolumeRequest, VolumeResponse,
};
use crate::catalog::MAP_FIELD;
use crate::error::{ObjectStoreError, ObjectStoreResult};
use crate::map::ShardMember;
use alloc::rc::Rc;
use alloc::vec;
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::mem::take;
use core::ops::Range;
use rayos_base::sort::IndirectSort;
use rayos_base::time::Instant;

/// One step towards a settled volume.
#[derive(Clone, Copy)]
pub(super) enum Repair {
    /// Takes a replica off the holders of a snapshot.
    ForgetImage(Link, u64),
    /// Deletes the images with damaged block maps from a replica's read-only pool.
    Purge(ShardMember),
    Join(ShardMember),
    /// Finds out whether a slow replica may join.
    Probe(ShardMember),
    CopySnapshot(Link, u64),
    DropSurplus,
}

/// Whether the replica's disk is an older copy of itself, so that its generations mean nothing.
///
/// A head that has been emptied since the checkpoint looks the same.
fn has_regressed(record: &VolumeRecord, member: ShardMember, opened: &VolumeReply) -> bool {
    let partial = record.resyncs.get(&member).map(|it| &it.checkpoint);
    let whole = record.replica(member).map(|it| &it.checkpoint);
    let known = partial.or(whole).and_then(|it| it.get(&member));
    known.is_some_and(|it| opened.generation < *it)
}

impl Session {
    /// Links a majority of equal replicas.
    pub(super) async fn gather(&self) -> ObjectStoreResult<()> {
        let record = self.record()?;
        self.state().initial_working_count = self.node.volumes().working_count(&record);
        let mut failure = ObjectStoreError::NoQuorum;
        let mut opened = Vec::new();
        let responses = self.open_links(record.in_sync().collect(), true).await;
        let replies: Vec<_> = responses.iter().flat_map(|it| &it.1).collect();
        let is_emptied =
            replies.len() >= self.quorum()? && replies.iter().all(|it| it.generation == 0);
        for (link, response) in responses {
            match response {
                Ok(reply)
                    if !is_emptied
                        && has_regressed(&record, link.member, &reply)
                        && self.record()?.in_sync().count() > 1 =>
                {
                    // A later session must not take it for the last replica in sync.
                    self.invalidate(link.member).await?;
                }
                Ok(reply) => opened.push((link, reply.term)),
                Err(fault) => failure = fault.into(),
            }
        }

        // The first is the source. One that has not rebooted has the unflushed writes too.
        opened.sort_unstable_by_key(|(link, term)| (Reverse(*term), self.distance(link)));
        self.state().links = opened.into_iter().map(|it| it.0).collect();
        self.reconcile(&record).await?;
        self.state()
            .links
            .sort_unstable_by_key(|it| self.distance(it));

        let mut absent = self.absent_members(&record);
        absent.sort_indirect_by_key(|it| record.slow_members.contains(it));
        for member in absent {
            if !self.has_quorum()? && !self.links().is_empty() {
                failure = self.join(member).await.err().unwrap_or(failure);
            }
        }
        if !self.has_quorum()? {
            return Err(failure);
        }
        Ok(())
    }

    /// Sorts this node's replica first.
    const fn distance(&self, link: &Link) -> u8 {
        link.member.node.wrapping_sub(self.node.number)
    }

    /// A link with a new token, which the replica has yet to accept.
    pub(super) fn new_link(&self, member: ShardMember, is_in_sync: bool) -> Link {
        let token = SessionToken {
            term: self.data.term,
            serial: self.node.state().next_serial(),
            disk: member.disk,
        };
        Link {
            member,
            token,
            boot: self.node.heartbeat_of(member.node).unwrap_or_default().boot,
            is_in_sync,
        }
    }

    async fn open_links(
        &self,
        members: Vec<ShardMember>,
        is_in_sync: bool,
    ) -> Vec<(Link, VolumeResponse)> {
        let mut links = Vec::new();
        let mut calls = Vec::new();
        for member in members.into_iter().filter(|it| self.node.is_up(*it)) {
            let link = self.new_link(member, is_in_sync);
            links.push(link);
            calls.push((
                member.node,
                VolumeRequest::new(self.data.volume, VolumeCall::Open(link.token)),
            ));
        }
        let responses = self.node.volumes().call_all(&calls).await;
        links.into_iter().zip(responses).collect()
    }

    async fn reconcile(&self, record: &VolumeRecord) -> ObjectStoreResult<()> {
        let in_sync = record.replicas.iter().find(|it| it.is_in_sync);
        let checkpoint = &in_sync.ok_or(ObjectStoreError::Lost)?.checkpoint;
        loop {
            let links = self.links();
            if links.len() < 2 || record.contents != HeadContents::Stored {
                return Ok(());
            }
            let queries: Vec<_> = links
                .iter()
                .map(|it| self.changes_since(*it, checkpoint))
                .collect();
            match self
                .walk(record.head, &queries, WalkAction::Reconcile)
                .await
            {
                Ok(()) | Err(ObjectStoreError::Lost) => return Ok(()),
                Err(_) if self.links().len() < links.len() => {}
                Err(error) => return Err(error),
            }
        }
    }

    fn changes_since(&self, link: Link, checkpoint: &Checkpoint) -> ChangeQuery {
        let generation = checkpoint.get(&link.member).copied().unwrap_or(0);
        ChangeQuery {
            link,
            image: self.data.head,
            base: ChangeBase::Generation(generation),
        }
    }

    /// The members that have no link, but could.
    fn absent_members(&self, record: &VolumeRecord) -> Vec<ShardMember> {
        let links = self.links();
        let is_absent = |member: &ShardMember| {
            links.iter().all(|it| it.member != *member) && self.node.is_writable(*member)
        };
        record.members(&self.node.map()).filter(is_absent).collect()
    }

    /// A replica that has rebooted would fail its next request anyway.
    pub(super) fn evict_rebooted(&self) {
        for link in self.links() {
            let heartbeat = self.node.heartbeat_of(link.member.node);
            if heartbeat.is_some_and(|it| it.boot != link.boot) {
                self.evict(link);
            }
        }
    }

    /// The repairs that are possible now, most urgent first.
    pub(super) fn due_repairs(&self, record: &VolumeRecord) -> Vec<Repair> {
        let map = self.node.map();
        let surplus = record.surplus(&map);
        if !self.state().redundant.is_empty() || surplus.iter().any(|it| map.has_new_disk(*it)) {
            return [Repair::DropSurplus].into();
        }

        let links = self.links();
        let unpurged = self.data.shared.unpurged.borrow();
        let mut repairs = Vec::from_iter(unpurged.iter().copied().map(Repair::Purge));
        for &(member, image) in self.data.shared.bad_images.borrow().iter() {
            // No replica could build the snapshot anew.
            if self.is_bad_on_all_holders(image) {
                continue;
            }
            let link = links
                .iter()
                .find(|it| it.member == member && image != record.head);
            repairs.extend(link.map(|it| Repair::ForgetImage(*it, image)));
        }

        // A surplus replica joins only so that a scrub can repair lost blocks from it.
        let mut absent = self.absent_members(record);
        absent.retain(|it| record.has_lost_blocks || !surplus.contains(it));
        for member in absent {
            if !self.is_left_out(record, member) {
                repairs.push(Repair::Join(member));
            } else if !self.deferred_members().contains(&member) {
                repairs.push(Repair::Probe(member));
            }
        }

        // Newest first, because each is built from its successor.
        for link in links {
            let missing = record
                .snapshots
                .iter()
                .rev()
                .filter(|it| !it.holders.contains(&link.member));
            repairs.extend(missing.map(|it| Repair::CopySnapshot(link, it.image)));
        }

        repairs
    }

    pub(super) async fn repair(&self, repair: Repair) -> ObjectStoreResult<()> {
        match repair {
            Repair::ForgetImage(link, image) => self.forget_image(link, image).await,
            Repair::Purge(member) => self.purge(member).await,
            Repair::Join(member) => {
                self.join(member).await?;
                self.data.shared.unreadable.take();
                self.save().await
            }
            Repair::Probe(member) => self.probe(member).await,
            Repair::CopySnapshot(link, image) => {
                let copied = self.copy_snapshot(link, image).await;
                self.make_room(link.member, copied).await
            }
            Repair::DropSurplus => self.drop_surplus().await,
        }
    }

    /// Brings a replica's head in sync, while writes go on.
    async fn join(&self, member: ShardMember) -> ObjectStoreResult<()> {
        // Opening refreshes the replica's catalog, so a rescue there knows of the clone.
        if self.consistent_image(member)? == Some(ConsistentImage::Head) {
            let reserved = self.edit(move |edit, record| {
                let image = edit.allocate_images(1)?;
                record.set_consistent(member, ConsistentImage::BeforeResync(image));
                Ok(())
            });
            reserved.await?;
        }
        let result = self.resync(member).await;
        self.make_room(member, result).await
    }

    /// Gives up the clone of a replica if a copy to it has failed for lack of space. Passes `result` on.
    async fn make_room(
        &self,
        member: ShardMember,
        result: ObjectStoreResult<()>,
    ) -> ObjectStoreResult<()> {
        if result == Err(ObjectStoreError::Full)
            && matches!(
                self.consistent_image(member)?,
                Some(ConsistentImage::BeforeResync(_))
            )
        {
            let dropped = self.edit(move |_, record| {
                let consistent = if record.in_sync().any(|it| it == member) {
                    ConsistentImage::Head
                } else {
                    ConsistentImage::Dropped
                };
                record.set_consistent(member, consistent);
                Ok(())
            });
            dropped.await?;
        }
        result
    }

    /// `None` if the replica has never been complete.
    fn consistent_image(&self, member: ShardMember) -> ObjectStoreResult<Option<ConsistentImage>> {
        let record = self.record()?;
        let replica = record
            .replica(member)
            .filter(|it| !it.checkpoint.is_empty());
        Ok(replica.map(|it| it.consistent))
    }

    async fn resync(&self, member: ShardMember) -> ObjectStoreResult<()> {
        let opened = self.open_links([member].into(), false).await.pop();
        let (link, response) = opened.ok_or(ObjectStoreError::NoQuorum)?;
        let record = self.record()?;
        let has_head = match response {
            Ok(reply) => !has_regressed(&record, member, &reply),
            Err(VolumeFault::NoImage) => false,
            Err(fault) => return Err(fault.into()),
        };
        if !has_head {
            self.on_bad_image(link, record.head);
        }
        let is_bad = self
            .data
            .shared
            .bad_images
            .borrow()
            .contains(&(member, record.head));
        if is_bad && has_head && record.has_head_on(member) {
            self.salvage_image(link, record.head).await?;
        }

        let checkpoint = record.replica(member).map(|it| &it.checkpoint);
        let queries: Vec<_> = match checkpoint.filter(|it| !is_bad && !it.is_empty()) {
            Some(checkpoint) => self.differences_since(link, checkpoint)?.into(),
            None if !is_bad && record.resyncs.contains_key(&member) => {
                self.unshared_blocks(link, &record)?.into()
            }
            None => [self.replace_head(link, &record).await?].into(),
        };
        let caught_up = self.catch_up(link, &queries).await;
        if caught_up.is_err() {
            self.evict(link);
        }
        caught_up
    }

    /// The queries for what a source, and then `target`, have changed.
    pub(super) fn differences_since(
        &self,
        target: Link,
        checkpoint: &Checkpoint,
    ) -> ObjectStoreResult<[ChangeQuery; 2]> {
        let holders = self.holders(self.data.head)?.into_iter();
        let source = holders.min_by_key(|it| !checkpoint.contains_key(&it.member));
        let source = source.ok_or(ObjectStoreError::NoQuorum)?;
        Ok([source, target].map(|it| self.changes_since(it, checkpoint)))
    }

    /// The queries for what a source, and then `target`, do not share with a snapshot that both have.
    fn unshared_blocks(
        &self,
        target: Link,
        record: &VolumeRecord,
    ) -> ObjectStoreResult<[ChangeQuery; 2]> {
        let image = record.head;
        let sources = self.holders(image)?;
        let source = *sources.first().ok_or(ObjectStoreError::NoQuorum)?;
        let origin = self.common_snapshots(record, [source, target]).pop();
        let base = origin.map_or(ChangeBase::Empty, ChangeBase::Image);
        Ok([source, target].map(|link| ChangeQuery { link, image, base }))
    }

    async fn catch_up(&self, link: Link, queries: &[ChangeQuery]) -> ObjectStoreResult<()> {
        let head = self.data.head;
        // Each write must either precede the lists of changes, or go to the new link.
        let paused = self.pause_writes(ALL_BLOCKS).await?;
        self.state().links.push(link);
        self.state()
            .links
            .sort_unstable_by_key(|it| self.distance(it));
        drop(paused);
        let copied = self.copy_head(link, queries).await;
        // A busy writer finds the pool full before the copy does.
        let has_refused_write = self.state().full_target == Some(link.token);
        if has_refused_write || copied == Err(ObjectStoreError::Full) {
            // The discards that the replica has missed may make room for the next attempt.
            let _ = self
                .walk(head, &queries[..1], WalkAction::TrimOn(link))
                .await;
            if !self.record()?.has_head_on(link.member) {
                // A first copy that does not fit must give its space back.
                self.on_bad_image(link, head);
            }
            return Err(ObjectStoreError::Full);
        }
        copied?;
        self.checkpoint(Some(link)).await
    }

    /// Updates what earlier attempts have copied, and then copies what the queries report in the remaining blocks.
    async fn copy_head(&self, link: Link, queries: &[ChangeQuery]) -> ObjectStoreResult<()> {
        let head = self.data.head;
        let action = WalkAction::CopyTo(link);
        let progress = self.record()?.resyncs.get(&link.member).cloned();
        let progress = progress.unwrap_or_default();
        let updates = self.differences_since(link, &progress.checkpoint)?;
        let mut copied = 0..progress.end;
        self.walk_until(head, &updates, action, &mut copied, Instant::FAR_FUTURE)
            .await?;
        let mut rest = progress.end..ALL_BLOCKS.end;
        loop {
            let deadline = self.node.now() + CHECKPOINT_AFTER;
            self.walk_until(head, queries, action, &mut rest, deadline)
                .await?;
            if rest.is_empty() {
                return Ok(());
            }
            self.save_progress(link.member, rest.start).await?;
        }
    }

    async fn save_progress(&self, member: ShardMember, end: u64) -> ObjectStoreResult<()> {
        let paused = self.pause_writes(ALL_BLOCKS).await?;
        let replies = self
            .replicate(&ImageOperation::Commit, &Rc::default())
            .await?;
        drop(paused);
        let checkpoint: Checkpoint = replies
            .iter()
            .map(|(link, reply)| (link.member, reply.generation))
            .collect();
        if !checkpoint.contains_key(&member) {
            return Err(ObjectStoreError::NoQuorum);
        }
        let progress = ResyncProgress { end, checkpoint };
        let saved = self.edit(move |_, record| {
            record.resyncs.insert(member, progress.clone());
            Ok(())
        });
        // The edit may still take effect, so the head must not be replaced in this term.
        saved.await.map_err(|_| self.close())
    }

    async fn invalidate(&self, member: ShardMember) -> ObjectStoreResult<()> {
        let invalidated = self.edit(move |_, record| {
            record.invalidate(member);
            Ok(())
        });
        invalidated.await
    }

    /// Gives a replica a new head, from its newest snapshot if it has one. Returns the query for what it lacks.
    async fn replace_head(
        &self,
        link: Link,
        record: &VolumeRecord,
    ) -> ObjectStoreResult<ChangeQuery> {
        let head = record.head;
        let sources = self.holders(head)?;
        let source = *sources.first().ok_or(ObjectStoreError::NoQuorum)?;
        self.invalidate(link.member).await?;
        let origin = self.common_snapshots(record, [source, link]).pop();
        if let Some(origin) = origin {
            self.check_block_map(link, origin, ALL_BLOCKS).await?;
        }
        self.recreate(link, head, origin).await?;
        // A copy that cannot fit would only take the space of other volumes.
        let disk = self
            .node
            .heartbeat_of(link.member.node)
            .and_then(|it| it.disk);
        if origin.is_none() && disk.is_some_and(|it| it.free_bytes < record.used_bytes) {
            return Err(ObjectStoreError::Full);
        }
        Ok(ChangeQuery {
            link: source,
            image: head,
            base: origin.map_or(ChangeBase::Empty, ChangeBase::Image),
        })
    }

    /// Fails, and marks the image as bad, if its block map is damaged. A clone would share the damaged page.
    pub(super) async fn check_block_map(
        &self,
        link: Link,
        image: u64,
        mut rest: Range<u64>,
    ) -> ObjectStoreResult<()> {
        let base = ChangeBase::Empty;
        let queries = [ChangeQuery { link, image, base }];
        while !rest.is_empty() {
            self.next_changes(&queries, &mut rest).await?;
        }
        Ok(())
    }

    /// The images of the snapshots that both replicas have, oldest first.
    fn common_snapshots(&self, record: &VolumeRecord, links: [Link; 2]) -> Vec<u64> {
        let bad_images = self.data.shared.bad_images.borrow();
        let common = record.snapshots.iter().filter(|snapshot| {
            links.iter().all(|it| {
                snapshot.holders.contains(&it.member)
                    && !bad_images.contains(&(it.member, snapshot.image))
            })
        });
        common.map(|it| it.image).collect()
    }

    async fn recreate(&self, link: Link, image: u64, origin: Option<u64>) -> ObjectStoreResult<()> {
        self.run_on(link, image, ImageOperation::Delete).await?;
        let created = self
            .run_on(link, image, ImageOperation::Create { origin })
            .await;
        if let (Err(VolumeFault::NoImage), Some(origin)) = (&created, origin) {
            self.on_bad_image(link, origin);
        }
        created?;
        self.clear_bad_image(link, image);
        Ok(())
    }

    /// Builds a snapshot from the next newer image, so that the two share their blocks as they do on the source.
    async fn copy_snapshot(&self, link: Link, image: u64) -> ObjectStoreResult<()> {
        let paused = self.pause_writes(ALL_BLOCKS).await?;
        let record = self.record()?;
        let is_in_sync = self
            .holders(record.head)?
            .iter()
            .any(|it| it.token == link.token);
        let sources = self.holders(image)?;
        let source = *sources
            .first()
            .filter(|_| is_in_sync)
            .ok_or(ObjectStoreError::NoQuorum)?;

        let mut common = self.common_snapshots(&record, [source, link]).into_iter();
        let origin = common.find(|it| *it > image).unwrap_or(record.head);
        let generation = self
            .run_on(source, origin, ImageOperation::Commit)
            .await?
            .generation;
        self.recreate(link, image, Some(origin)).await?;
        drop(paused);

        // The second query finds the blocks that the head has discarded since it was cloned.
        let bases = [
            (image, ChangeBase::Image(origin)),
            (origin, ChangeBase::Generation(generation)),
        ];
        let queries = bases.map(|(image, base)| ChangeQuery {
            link: source,
            image,
            base,
        });
        if let Err(error) = self.walk(image, &queries, WalkAction::CopyTo(link)).await {
            self.run_on(link, image, ImageOperation::Delete).await?;
            return Err(error);
        }
        self.run_on(link, image, ImageOperation::Flush).await?;

        let recorded = self.edit(move |_, record| {
            for snapshot in record.snapshots.iter_mut().filter(|it| it.image == image) {
                snapshot.holders.push(link.member);
            }
            record.release_clones();
            Ok(())
        });
        // The edit may still take effect, so the image must not be replaced in this term.
        recorded.await.map_err(|_| self.close())
    }

    async fn forget_image(&self, link: Link, image: u64) -> ObjectStoreResult<()> {
        let member = link.member;
        let has_other = self.sound_holders(image).is_ok_and(|it| !it.is_empty());
        if has_other {
            self.salvage_image(link, image).await?;
        }

        let forgotten = self.edit(move |_, record| {
            for snapshot in &mut record.snapshots {
                if snapshot.image == image && has_other {
                    snapshot.holders.retain(|it| *it != member);
                }
            }
            Ok(())
        });
        forgotten.await?;
        self.clear_bad_image(link, image);
        Ok(())
    }

    async fn drop_surplus(&self) -> ObjectStoreResult<()> {
        let redundant = take(&mut self.state().redundant);
        let map = self.node.map();
        let record = self.record()?;
        for member in record.surplus(&map) {
            let is_redundant = redundant.contains(&member) && !record.has_lost_blocks;
            if is_redundant || map.has_new_disk(member) {
                self.drop_replica(member).await?;
            }
        }
        Ok(())
    }

    async fn drop_replica(&self, member: ShardMember) -> ObjectStoreResult<()> {
        // If a remaining replica has been evicted, this records it as out of sync, and `member` is no longer surplus.
        self.save().await?;
        let node = self.node.clone();
        let dropped = self.edit(move |edit, record| {
            edit.depend_on(MAP_FIELD);
            if record.surplus(&node.map()).contains(&member) {
                record.remove_replica(member);
            }
            Ok(())
        });
        let dropped = dropped.await;

        // If the volume shrinks, the quorum needs the link until the record has one replica less.
        for link in self.links().into_iter().filter(|it| it.member == member) {
            self.evict(link);
        }
        dropped
    }

    /// Reads all blocks of all replicas. A block that images share is read once; a repair ends the sharing.
    ///
    /// The head takes the long pass, because schedules delete the oldest snapshots at any time.
    pub(super) async fn scrub(&self) -> ObjectStoreResult<()> {
        let mut images = vec![self.data.head];
        let mut bases = Vec::new();
        let mut result = Ok(());
        while let Some(image) = images.pop() {
            let holders = self.holders(image).unwrap_or_default();
            match self
                .scrub_image(image, &holders, &bases, WalkAction::Scrub)
                .await
            {
                _ if !self.has_image(image)? => continue,
                Err(ObjectStoreError::Lost) => result = Err(ObjectStoreError::Lost),
                scrubbed => scrubbed?,
            }
            if self.holders(image)?.len() == self.links().len() {
                bases.push(image);
            }
            // A snapshot that was taken meanwhile may have a block from before its repair.
            if image == self.data.head {
                images.extend(self.record()?.snapshots.iter().map(|it| it.image));
            }
        }
        result
    }

    /// Scrubs the blocks that `image` does not share with the last of `bases` that still exists.
    pub(super) async fn scrub_image(
        &self,
        image: u64,
        holders: &[Link],
        bases: &[u64],
        action: WalkAction,
    ) -> ObjectStoreResult<()> {
        let queries = |base| {
            let links = holders.iter();
            Vec::from_iter(links.map(|&link| ChangeQuery { link, image, base }))
        };
        for &base in bases.iter().rev() {
            if !self.has_image(base)? {
                continue;
            }
            let unshared = queries(ChangeBase::Image(base));
            match self.walk(image, &unshared, action).await {
                Err(ObjectStoreError::NoQuorum) if !self.has_image(base)? => {}
                // Only a list without a base tells which of two images is bad.
                Err(ObjectStoreError::NoQuorum) if self.has_image(image)? => break,
                scrubbed => return scrubbed,
            }
        }

        let all = queries(ChangeBase::Empty);
        let mut rest = ALL_BLOCKS;
        let scrubbed = self
            .walk_until(image, &all, action, &mut rest, Instant::FAR_FUTURE)
            .await;
        // A salvage must fail instead, or the damaged image would be deleted.
        let is_scrub = matches!(action, WalkAction::Scrub);
        // A replica with a bad head has been evicted, and so is no holder any more.
        let is_bad = |link: &Link| {
            let bad_images = self.data.shared.bad_images.borrow();
            bad_images.contains(&(link.member, image))
        };
        if is_scrub && scrubbed.is_err() && !holders.is_empty() && holders.iter().all(is_bad) {
            self.watch_unreadable(image, rest.start);
            return Err(ObjectStoreError::Lost);
        }
        scrubbed
    }

    /// Whether `image` is the head, or a snapshot that has not been deleted.
    fn has_image(&self, image: u64) -> ObjectStoreResult<bool> {
        Ok(self.record()?.snapshot_with(image).is_ok() || image == self.data.head)
    }
}
